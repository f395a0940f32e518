"""`ironkv proxy`: its options. `ironkv.proxy` does the work."""

import argparse
import gc
import logging
import re
import socket
import ssl
from typing import Final

from ironkv import exit_status
from ironkv.cli import arguments
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.local.directory import ClusterDirectory
from ironkv.cli.online import connection_options
from ironkv.config import parameters
from ironkv.hooks.registry import provided
from ironkv.system import log_format, systemd, tls
from ironkv.system.certificates import ContextSource
from ironkv.system.open_files import raise_open_files_limit

log = logging.getLogger("ironkv.proxy")

TLS_OPTIONS: Final = {
    "tls.cert_file": "--tls-cert-file",
    "tls.key_file": "--tls-key-file",
    "tls.ca_cert_file": "--tls-ca-cert-file",
    "tls.auth_clients": "--tls-auth-clients",
}
"""Option of the proxy for each setting of a node that an error of TLS can name."""
DIR_HELP: Final = "directory of a cluster from `ironkv cluster start`, in place of the addresses"
MEMORY_MIN: Final = 32 << 20
FILES_PER_CLIENT: Final = 100
"""File descriptors per client that the proxy requests from the system: enough for a subscriber at 49 shards.

A client needs one descriptor for its own connection, and up to two for each shard. The number is generous
because shards may be added while the proxy runs, and an unused limit costs nothing.
"""


def clients_allowed(wanted: int) -> int:
    """Raise the limit on open files. Return `wanted`, reduced so that each client has two descriptors."""
    return max(1, min(wanted, raise_open_files_limit(FILES_PER_CLIENT * wanted) // 2))


def _memory(text: str) -> int:
    try:
        size = parameters.parse_bytes(text)
    except parameters.InvalidParameter:
        size = 0
    if size < MEMORY_MIN:
        raise argparse.ArgumentTypeError("must be a size of at least 32mb")
    return size


def _mode(text: str) -> int:
    if not re.fullmatch("0?[0-7]{3}", text):
        raise argparse.ArgumentTypeError("must be permissions in octal, such as 770")
    return int(text, 8)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "The proxy discovers the other members through the nodes that you list, and sends requests to the "
        "current leader. Clients log in with their own users and passwords.\n\n"
        "example:\n  ironkv proxy --port 6379 10.0.0.1:6379 10.0.0.2:6379 10.0.0.3:6379"
    )
    port = arguments.integer(0, 65535)
    parser.add_argument(
        "nodes",
        nargs="*",
        type=connection_options.address,
        metavar="HOST:PORT",
        help=f"addresses of the nodes, with their client ports (default: {connection_options.ENDPOINTS})",
    )
    parser.add_argument("--dir", type=arguments.path, metavar="DIR", help=DIR_HELP)
    parser.add_argument(
        "--failover-timeout",
        type=arguments.seconds,
        default=10.0,
        metavar="SECONDS",
        help="how long a request waits for a leader that the proxy cannot reach. In an outage of the "
        "cluster, requests wait without a limit (default: 10)",
    )
    parser.add_argument(
        "--ordered",
        action="store_true",
        help="with shards, run pipelined commands in order even across shards; each switch to another "
        "shard then waits for a commit",
    )
    parser.add_argument(
        "--replace",
        action="store_true",
        help="take over the ports and the clients of a running proxy with the same --bind and --port; the "
        "old proxy then exits",
    )
    option = parser.add_argument_group("clients").add_argument
    option(
        "--bind",
        default="127.0.0.1 -::1",
        metavar="ADDRESS",
        help="one or more addresses to listen on, as in redis.conf (default: 127.0.0.1 -::1)",
    )
    option("--port", type=port, default=6379, help="port for clients, 0 for none (default: 6379)")
    option(
        "--fail-fast-port",
        type=port,
        default=0,
        metavar="PORT",
        help="second port, for web processes: in an outage, requests get CLUSTERDOWN there instead of "
        "waiting. With --tls-port, this port has TLS, too",
    )
    option(
        "--unixsocket", type=arguments.file_name, default="", metavar="PATH", help="Unix socket for clients"
    )
    option(
        "--unixsocketperm",
        type=_mode,
        default=0,
        metavar="MODE",
        help="permissions of the Unix socket (default: 700)",
    )
    option(
        "--protected-mode",
        choices=("yes", "no"),
        default="yes",
        help="refuse remote clients while the default user has no password (default: yes)",
    )
    option(
        "--maxclients",
        type=arguments.integer(1, 1_000_000),
        default=10_000,
        metavar="N",
        help="maximum number of clients (default: 10000)",
    )
    option(
        "--maxmemory-clients",
        type=_memory,
        default=512 << 20,
        metavar="SIZE",
        help="memory limit for the buffers of all clients; above it, large requests are refused, and at a "
        "quarter more, clients are disconnected (default: 512mb)",
    )
    option = parser.add_argument_group("TLS for clients").add_argument
    option("--tls-port", type=port, default=0, metavar="PORT", help="port for clients with TLS")
    option(
        "--tls-cert-file",
        type=arguments.file_name,
        default="",
        metavar="FILE",
        help="certificate of the proxy",
    )
    option(
        "--tls-key-file",
        type=arguments.file_name,
        default="",
        metavar="FILE",
        help="private key for that certificate",
    )
    option(
        "--tls-ca-cert-file",
        type=arguments.file_name,
        default="",
        metavar="FILE",
        help="CA certificates for verifying clients",
    )
    option(
        "--tls-auth-clients",
        choices=tuple(tls.CLIENT_CERTIFICATES),
        default="yes",
        help="whether clients need a certificate (default: yes)",
    )
    option = parser.add_argument_group("TLS to the nodes", argument_default=argparse.SUPPRESS).add_argument
    connection_options.add_tls_options(option)
    for each in provided(lambda module: module.proxy_options):
        each.add_arguments(parser)
    option = parser.add_argument_group("monitoring").add_argument
    option("--http-port", type=port, default=0, metavar="PORT", help="port for /livez, /readyz and /metrics")
    option(
        "--http-bind",
        default="127.0.0.1",
        metavar="HOST",
        help="address of the HTTP port (default: 127.0.0.1)",
    )
    option(
        "--log-level",
        choices=("debug", "info", "warning", "error"),
        default="info",
        help="minimum level of log messages (default: info)",
    )
    option("--log-format", choices=("text", "json"), default="text", help="format of the log (default: text)")


def _tls_of_clients(options: argparse.Namespace) -> ContextSource | None:
    """Return the files of the TLS port, or None without that port."""
    if not options.tls_port:
        return None
    files = tls.Files(
        options.tls_cert_file, options.tls_key_file, options.tls_ca_cert_file, options.tls_auth_clients
    )

    def make() -> ssl.SSLContext:
        try:
            return tls.server_context(files)
        except tls.TlsError as error:
            text = re.sub(
                r"(?<!\S)tls\.[a-z_]+", lambda found: TLS_OPTIONS.get(found[0], found[0]), str(error)
            )
            raise tls.TlsError(text) from None

    return ContextSource(files, make, TLS_OPTIONS)


def _name(options: argparse.Namespace) -> str:
    """Return the name under which the nodes show this proxy, such as `web1:6379`."""
    name = f"{socket.gethostname()}:{options.port or options.tls_port or options.unixsocket}"
    return re.sub(r"[^A-Za-z0-9._:/-]", "_", name)[:200]


def _nodes(options: argparse.Namespace) -> list[tuple[str, int, str]]:
    """Return the host, port and id of each node to contact first. Raises Refused.

    The ids are known only with --dir, and are empty otherwise. They matter for TLS, because a node's
    certificate may be issued for the node's id instead of its host.
    """
    addresses = options.nodes or options.endpoints
    if bool(addresses) == bool(options.dir):
        raise WrongUsage(
            f"specify the nodes either as HOST:PORT, in {connection_options.ENDPOINTS}, or with --dir"
        )
    if options.dir:
        directory = ClusterDirectory.find(options.dir)
        cluster = directory.open()
        first = directory.first_shard(cluster).nodes
        # The nodes of later shards only supply the slot map, in case the first shard is down.
        return [(node.host, node.port, node.id if node in first else "") for node in cluster.nodes]
    return [(host, port, "") for host, port in addresses]


def run(options: argparse.Namespace) -> int:
    # Late, because the help of `ironkv` need not wait for the command table. Not lazy, because these must
    # be loaded before the fork and before `gc.freeze`.
    import uvloop

    from ironkv.proxy.cluster.link import NodeAddress
    from ironkv.proxy.core import ProxyOptions
    from ironkv.proxy.program import socket_handover
    from ironkv.proxy.program.process import ProxyPorts, serve

    options = connection_options.with_environment(options)
    nodes = _nodes(options)
    if not (options.port or options.tls_port or options.unixsocket):
        raise WrongUsage("the proxy needs --port, --tls-port or --unixsocket")
    if options.fail_fast_port and options.fail_fast_port in (options.port, options.tls_port):
        raise WrongUsage("--fail-fast-port must differ from --port and --tls-port")
    if options.replace and not socket_handover.IS_SUPPORTED:
        raise WrongUsage("--replace needs Linux")
    become_main = systemd.fork_main_process() if options.replace and systemd.is_reload() else None
    log_format.begin(options.log_level, options.log_format)
    maxclients = clients_allowed(options.maxclients)
    if maxclients < options.maxclients:
        log.warning(
            "--maxclients is reduced to %d because of the limit on open files: raise `ulimit -n` to allow "
            "more clients",
            maxclients,
        )
    proxy = ProxyOptions(
        tuple(NodeAddress(*each) for each in nodes),
        options.failover_timeout,
        maxclients,
        options.maxmemory_clients,
        options.protected_mode == "yes",
        _name(options),
        options.ordered,
        options.fail_fast_port,
    )
    ports = ProxyPorts(
        options.bind, options.port, options.tls_port, options.unixsocket, options.unixsocketperm,
        options.http_bind, options.http_port, _tls_of_clients(options),
        connection_options.context_source(options), options.sni, options.replace, become_main,
    )  # fmt: skip
    frontends = [each.frontend(options) for each in provided(lambda module: module.proxy_options)]
    gc.freeze()
    gc.set_threshold(20_000)
    try:
        uvloop.run(serve(proxy, ports, next(filter(None, frontends), None)))
    except tls.TlsError as error:
        raise WrongUsage(str(error)) from None
    except OSError as error:
        raise Refused(str(error), exit_status.UNAVAILABLE) from None
    return 0
