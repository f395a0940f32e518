"""How a tool connects to a cluster: the nodes' addresses, the login and the TLS files.

Each value comes from an option, which is named as in redis-cli, or else from an environment variable, as in
etcdctl. The *endpoints* are the addresses at which a tool may enter the cluster: the one address on the
command line, or else the list in IRONKV_ENDPOINTS. The folder of `ironkv init`, and the files that `ironkv
install` writes, can stand in for the environment. Most tools only call `add_options` and `access_from`.

Take care when adding an environment variable. `ironkv serve` treats names of the form IRONKV_SECTION_KEY as
settings, and refuses the name of a setting without its section. That rules out IRONKV_TLS and IRONKV_NODES,
for example (`config.environment`).
"""

import argparse
import contextlib
import getpass
import os
import re
import ssl
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import unquote, urlsplit

from ironkv import exit_status
from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import PASSWORDS, USER
from ironkv.admin.client.endpoints import choose_endpoint
from ironkv.cli import arguments
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.local.directory import ClusterDirectory
from ironkv.cli.production import inventory
from ironkv.system import tls
from ironkv.system.certificates import ContextSource
from ironkv.system.user_input import expanded_in, secret_in

DEFAULTS: Final[dict[str, object]] = {
    "host": "127.0.0.1", "port": 6379, "user": "", "password": None, "askpass": False, "tls": False,
    "sni": "", "cacert": None, "cacertdir": None, "insecure": False, "cert": None, "key": None,
}  # fmt: skip
ENDPOINTS: Final = "IRONKV_ENDPOINTS"
TLS_VARIABLES: Final = {
    "sni": "IRONKV_SNI", "cacert": "IRONKV_CACERT", "cert": "IRONKV_CERT", "key": "IRONKV_KEY",
}  # fmt: skip
"""Environment variables by the options that override them."""
URL_FORM: Final = "redis://[USER:PASSWORD@]HOST[:PORT]"
DIR_HELP: Final = "folder of `ironkv init` or `ironkv cluster start`, in place of an address"


class Url(NamedTuple):
    """Parts of a `redis://` URL, without their percent-encoding."""

    host: str
    port: int
    user: str
    password: str | None
    tls: bool
    database: int | None


def host(text: str) -> str:
    """Check a host name or an IP address."""
    try:
        arguments.name(text).encode("idna")
    except argparse.ArgumentTypeError, UnicodeError:
        raise argparse.ArgumentTypeError("must be a host name or an IP address") from None
    if "/" in text or text.count(":") == 1:
        raise argparse.ArgumentTypeError("must be only a host: use -p for the port, or -u for a URL")
    return text


def address(text: str) -> tuple[str, int]:
    """Parse the client address of a node, which may have the form of a URL."""
    if "://" in text:
        given = url(text)
        if given.user or given.password is not None or given.tls:
            raise argparse.ArgumentTypeError(
                "must be only an address: use separate options for a login or TLS"
            )
        return given.host, given.port
    match = re.fullmatch(r"(?:\[(.+)\]|([^:]+))(?::([0-9]+))?", text)
    if match is None:
        raise argparse.ArgumentTypeError("must have the form HOST[:PORT]")
    return host(match[1] or match[2]), arguments.port(match[3] or "6379")


def url(text: str) -> Url:
    """Parse a URL. The message of the error does not repeat it, because it may hold a password."""
    wrong = argparse.ArgumentTypeError(f"must have the form {URL_FORM}, or rediss://... for TLS")
    try:
        parts = urlsplit(text)
        name = host(parts.hostname or "")
        port = 6379 if parts.port is None else parts.port
    except ValueError, argparse.ArgumentTypeError:
        raise wrong from None
    scheme = re.fullmatch("(?:redis|valkey)(s?)", parts.scheme)
    database = re.fullmatch("/?|/([0-9]{1,9})/?", parts.path)
    if scheme is None or database is None or not port:
        raise wrong
    password = None if parts.password is None else unquote(parts.password)
    number = None if database[1] is None else int(database[1])
    return Url(name, port, unquote(parts.username or ""), password, bool(scheme[1]), number)


class _SetFromUrl(argparse.Action):
    """Option -u. As in redis-cli, later options override its parts, and it overrides earlier ones."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        options: argparse.Namespace,
        given: object,
        flag: str | None = None,
    ) -> None:
        assert isinstance(given, Url)
        options.url = given
        options.host = given.host
        options.port = given.port
        if given.password is not None:
            options.user = given.user
            options.password = given.password
        elif given.user:  # redis://PASSWORD@HOST
            options.password = given.user
        if given.tls:
            options.tls = True


def add_options(parser: argparse.ArgumentParser, *, with_dir: bool = True) -> None:
    """Add the connection options, such as --host, to a parser.

    The options have no argparse defaults. So a command and its subcommand can both have them, and the
    subcommand's defaults do not overwrite what the user gave before the subcommand.

    The option --dir names the directory of a local cluster. `with_dir` is False for a command that reads or
    writes data directories, where --dir would be ambiguous.
    """
    parser.set_defaults(has_connection_options=True)
    option = parser.add_argument_group("connection", argument_default=argparse.SUPPRESS).add_argument
    option(
        "-h",
        "--host",
        type=host,
        help=f"address of any node, in place of {ENDPOINTS} (default: 127.0.0.1)",
    )
    option("-p", "--port", type=arguments.port, help="client port of that node or of a proxy (default: 6379)")
    option("-u", "--url", type=url, action=_SetFromUrl, help=f"{URL_FORM}, or rediss://... for TLS")
    if with_dir:
        option("--dir", type=arguments.path, metavar="DIR", help=DIR_HELP)
    option("--user", help=f"user to authenticate as (default: {USER}, or else default)")
    option(
        "-a",
        "--password",
        "--pass",
        type=arguments.password,
        help=f"password of the user; prefer {' or '.join(PASSWORDS)}",
    )
    option("--askpass", action="store_true", help="prompt for the password")
    add_tls_options(option)


def add_tls_options(option: Callable[..., object]) -> None:
    """Add the options for TLS to a node. `option` is the `add_argument` of a group without defaults."""
    option("--tls", action="store_true", help="use TLS")
    option("--no-tls", action="store_false", dest="tls", help="do not use TLS, whatever the environment says")
    option("--sni", type=host, metavar="NAME", help="name to expect in the certificates (default: the host)")
    option(
        "--cacert",
        type=arguments.file_name,
        metavar="FILE",
        help="trusted certificate authorities (default: those of the system)",
    )
    option(
        "--cacertdir",
        type=arguments.file_name,
        metavar="DIR",
        help="directory of trusted certificate authorities",
    )
    option("--insecure", action="store_true", help="accept any certificate")
    option("--cert", type=arguments.file_name, metavar="FILE", help="client certificate")
    option("--key", type=arguments.file_name, metavar="FILE", help="private key of the client certificate")


def with_environment(options: argparse.Namespace) -> argparse.Namespace:
    """Return a copy of the parsed options, completed from the environment and then from `DEFAULTS`.

    The result also has `endpoints`, the hosts and ports in IRONKV_ENDPOINTS. An empty variable counts as
    unset. The option --dir names a directory whose files give the addresses and the TLS settings. So with
    --dir, only the login is taken from the environment. Raises WrongUsage if IRONKV_ENDPOINTS is invalid.
    """
    environment: dict[str, object] = {
        "user": secret_in(os.environ, USER) or "",
    }
    if "password" not in options:
        environment["password"] = secret_in(os.environ, *PASSWORDS)
    urls = []
    if getattr(options, "dir", None) is None:
        urls = _listed_urls()
        for option, variable in TLS_VARIABLES.items():
            if value := os.environ.get(variable):
                environment[option] = value if option == "sni" else expanded_in(variable, value)
        environment["tls"] = (
            "cacert" in environment or "cert" in environment or any(each.tls for each in urls)
        )
    environment["endpoints"] = [(each.host, each.port) for each in urls]
    return argparse.Namespace(**{**DEFAULTS, **environment, **vars(options)})


def _listed_urls() -> list[Url]:
    """Parse IRONKV_ENDPOINTS. The message of the error does not repeat it, because it may hold a password."""
    wrong = WrongUsage(
        f"{ENDPOINTS} must be a list of HOST[:PORT] or rediss://HOST[:PORT], separated by commas. The login "
        f"belongs in {USER} and {PASSWORDS[0]}"
    )
    words = os.environ.get(ENDPOINTS, "").replace(",", " ").split()
    try:
        urls = [url(word if "://" in word else f"redis://{word}") for word in words]
    except argparse.ArgumentTypeError:
        raise wrong from None
    if any(each.user or each.password is not None or each.database for each in urls):
        raise wrong
    return urls


def endpoints_from(options: argparse.Namespace) -> list[Access]:
    """Return the address and login of each endpoint, without connecting. Raises Refused, OSError."""
    given = with_environment(options)
    password = given.password
    if given.askpass:
        try:
            password = getpass.getpass("Password: ")
        except EOFError:
            raise Refused("no password was entered", exit_status.NO_PERMISSION) from None
    has_address = "host" in options or "port" in options
    if "dir" in options and has_address:
        raise WrongUsage("use either --dir or an address, not both")
    folder: Path | None = getattr(options, "dir", None)
    is_installed = os.access(inventory.INSTALLED / inventory.ADMIN_SECRET, os.R_OK)
    if is_installed and not (folder or has_address or given.endpoints):
        folder = inventory.INSTALLED
    if folder is not None and (listed := inventory.Inventory.read(folder)) and listed.hosts:
        # The shell may have loaded the `tools.env` of another cluster, whose password must not be sent here.
        if "user" not in options and os.environ.get(ENDPOINTS, "") not in ("", listed.endpoints):
            given.user = ""
        # A password without a user may be in the environment for another server, such as the old Redis.
        if not (given.user or given.askpass or "password" in options):
            password = inventory.admin_password(folder)
        context = tls_context(str(folder / inventory.AUTHORITY))
        user = given.user or inventory.ADMIN
        return [Access(each, listed.port, user, password, context) for each in listed.hosts]
    if "dir" in options:
        local = ClusterDirectory.find(options.dir).access()
        return [local if password is None else replace(local, user=given.user, password=password)]
    access = Access(given.host, given.port, given.user, password, context_of(given), given.sni)
    if has_address:
        return [access]
    if given.endpoints:
        return [access.for_node(*each) for each in given.endpoints]
    # The default address may belong to the local cluster in the working directory.
    addresses = [(access.host, access.port)]
    with contextlib.suppress(Refused):
        addresses = ClusterDirectory.find(None).endpoints_for(access.host, access.port)
    return [access.for_node(*each) for each in addresses]


def access_from(options: argparse.Namespace) -> Access:
    """Return the address and login of the endpoint that a tool should use. Raises Refused, OSError."""
    return choose_endpoint(endpoints_from(options))


def context_of(given: argparse.Namespace) -> ssl.SSLContext | None:
    """Return the TLS context that the result of `with_environment` describes. Raises Refused, OSError."""
    context = None
    if given.tls:
        context = tls_context(given.cacert, given.cacertdir)
        if given.insecure:
            context.verify_mode = ssl.CERT_NONE
        if given.cert:
            _must_be_readable(given.cert, given.key)
            try:
                tls.load_certificate(context, given.cert, given.key)
            except ssl.SSLError:
                names = " and ".join(filter(None, (given.cert, given.key)))
                raise WrongUsage(
                    f"--cert and --key must be a certificate and its key in PEM format: check {names}"
                ) from None
    return context


def context_source(given: argparse.Namespace) -> ContextSource | None:
    """Return the files behind `context_of`, for a program that reloads them. Return None without TLS."""
    if not given.tls:
        return None

    def make() -> ssl.SSLContext:
        try:
            context = context_of(given)
        except (Refused, OSError) as error:
            raise tls.TlsError(str(error)) from None
        assert context is not None
        return context

    files = tls.Files(given.cert or "", given.key or "", given.cacert or "")
    return ContextSource(files, make, {"tls.cert_file": "--cert", "tls.ca_cert_file": "--cacert"})


def tls_context(cacert: str | None, cacertdir: str | None = None) -> ssl.SSLContext:
    """Return a context that trusts these authorities, or those of the system. Raises Refused, OSError."""
    _must_be_readable(cacert)
    if cacertdir:
        os.listdir(cacertdir)
    try:
        context = tls.verifying_context(cacert, cacertdir)
    except ssl.SSLError:
        raise WrongUsage(f"--cacert: {cacert} contains no certificate in PEM format") from None
    context.check_hostname = False  # `Access` checks it: a certificate may be for the node's id
    return context


def _must_be_readable(*files: str | None) -> None:
    """Raise OSError with the file's name, which the errors of the ssl module lack."""
    for file in files:
        if file:
            Path(file).open("rb").close()
