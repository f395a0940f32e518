"""Inventory: the file `cluster.json`, which lists the machines of a cluster, and the tools' files next to it.

The folder of `ironkv init` and /etc/ironkv on each machine both have these files, so a tool connects from
either of them in the same way:

    cluster.json   the inventory
    ca.pem         the certificate authority
    admin.secret   the password of the user `admin`; admin.secret.old overrides it (see `passwords`)
    tools.env      the same connection and the archive's credentials as environment variables, for a shell
    bin/redis-cli  runs the real redis-cli with that connection, at the first node that knows a leader
"""

import ipaddress
import json
import os
import re
import shlex
from pathlib import Path
from typing import Final, NamedTuple

from ironkv import exit_status
from ironkv.cli.failure import Refused
from ironkv.system.file_status import exists
from ironkv.system.user_input import read_utf8

INVENTORY: Final = "cluster.json"
AUTHORITY: Final = "ca.pem"
AUTHORITY_KEY: Final = "ca.key"
ADMIN: Final = "admin"
ADMIN_SECRET: Final = "admin.secret"
CREDENTIALS: Final = "archive.env"
INSTALLED: Final = Path("/etc/ironkv")
DATA: Final = Path("/var/lib/ironkv")
"""Folder with the data directories, as in deploy/systemd/ironkv@.service."""
LOST_FOLDER: Final = "docs/repair.md#the-folder-of-ironkv-init-is-lost"
PROXY_ONLY: Final = "proxy"
"""Stands in for the host in the bundle of the application's machines, which run a proxy but no node."""

_RESERVED: Final = ("archive", PROXY_ONLY, "tools")
"""Names that no node may have, because a node's unit reads /etc/ironkv/NAME.env."""
_is_host_name = re.compile(r"(?=.{1,253}$)[a-z0-9][a-z0-9_-]{0,62}(\.[a-z0-9][a-z0-9_-]{0,62})*").fullmatch

_TOOLS_ENV: Final = """\
# Written by IronKV. Load this file into a shell with the command `.`, and the tools need no options.
export IRONKV_ENDPOINTS={endpoints} IRONKV_CACERT={folder}/ca.pem
export IRONKV_USER=admin IRONKV_PASSWORD="{password}"
# The archive's credentials. The token of an earlier login to AWS would not fit them.
if grep -qs ^AWS_ACCESS_KEY_ID= {credentials}; then unset AWS_SESSION_TOKEN; fi
if test -r {credentials}; then set -a; . {credentials}; set +a; fi
DATA={data}
PATH={folder}/bin:$PATH
"""
_REDIS_CLI: Final = """\
#!/bin/sh -e
# Written by IronKV. Runs redis-cli as the user admin. Your own options, such as -h, override those below.
# Without this script's folder in the PATH, the following lines find the real redis-cli.
PATH=$(printf '%s\\n' "$PATH" | tr : '\\n' | grep -vxF -e "${{0%/*}}" -e "${{0%/*}}/" | paste -s -d : -)

# Older versions of redis-cli have no timeout, and would wait minutes for a dead machine.
status_of() (
    export REDISCLI_AUTH="{password}"
    redis-cli -h "$1" -p {port} --tls --cacert {folder}/ca.pem --user admin INFO raft &
    probe=$!
    (sleep 3; kill $probe) >/dev/null &
    trap "kill $! || true" EXIT
    wait $probe
) </dev/null 2>/dev/null

# Like the other tools, prefer a member that knows a leader, and then any node that answers.
set_host() {{
    host={first_host}
    case " $* " in *" -h "* | *" -u "*) return ;; esac
    if test "$host" = {last_host}; then return; fi
    answering=
    for host in {hosts}; do
        if ! status=$(status_of "$host"); then
            echo "note: $host does not answer" >&2
            continue
        fi
        case $status in
            *raft_member:0*) ;;
            *raft_leader:[![:space:]]* | *NOAUTH* | *NOPERM*) return ;;
        esac
        echo "note: $host does not know a leader" >&2
        answering=${{answering:-$host}}
    done
    host=${{answering:-$host}}
}}

set_host "$@"
REDISCLI_AUTH=${{IRONKV_PASSWORD:-{password}}}
export REDISCLI_AUTH
exec redis-cli -h "$host" -p {port} --tls --cacert {folder}/ca.pem --user "${{IRONKV_USER:-admin}}" "$@"
"""


class Inventory(NamedTuple):
    """The machines of a cluster, and their ports."""

    id: str
    """Random id of the folder of `ironkv init`. Unlike the cluster's name, it stays the same in a restore."""
    hosts: list[str]
    """Host names or IP addresses of all machines."""
    port: int
    """Client port of the nodes."""
    proxy_port: int
    """Port on which a proxy waits during an outage. It fails fast on the next port."""
    revisions: list[str]
    """A hash of the settings, the secrets and the machines after each change of them, oldest first.

    As with the commits of Git, a bundle is up to date only if its list continues that of the machine. A
    counter would not do, because it also rises in an outdated copy of the folder.
    """
    host: str = ""
    """Machine that this copy of the inventory is for, or `PROXY_ONLY`. Empty in the folder of `init`."""

    @classmethod
    def parse(cls, content: bytes, source: object) -> Inventory:
        """Parse an inventory. Raises Refused, whose message names `source`."""
        try:
            found = cls(**json.loads(content))
            types = [*map(type, found)]
            is_for_known_host = found.host in ("", PROXY_ONLY, *found.hosts)
            if types != [str, list, int, int, list, str] or not is_for_known_host:
                raise ValueError("a field has a wrong value")
            return found._replace(hosts=[*map(checked_host, found.hosts)])
        except (ValueError, TypeError, AttributeError) as error:
            raise Refused(
                f"{source} is damaged, or was written by a newer version of IronKV: {error}",
                exit_status.FATAL_ERROR,
            ) from None

    @classmethod
    def read(cls, folder: Path) -> Inventory | None:
        """Return the inventory of a folder, or None if the folder has none. Raises Refused, OSError."""
        file = folder / INVENTORY
        return cls.parse(file.read_bytes(), file) if exists(file) else None

    def encode(self) -> bytes:
        return f"{json.dumps(self._asdict(), indent=2)}\n".encode()

    @property
    def endpoints(self) -> str:
        """Value for IRONKV_ENDPOINTS."""
        return ",".join(address(host, self.port) for host in self.hosts)

    def shell_files(self, folder: Path) -> dict[str, bytes]:
        """Return the content of `tools.env` and `bin/redis-cli` for a folder. Neither contains a secret."""
        quoted = shlex.quote(str(folder.absolute()))
        file = f"{quoted}/{ADMIN_SECRET}"
        password = secret_in_shell(f"{{ cat {file}.old 2>/dev/null || cat {file}; }}")
        values = {"folder": quoted, "password": password}
        credentials = f"generated/{node_id(self.host)}.env" if self.host else CREDENTIALS
        environment = _TOOLS_ENV.format(
            endpoints=shlex.quote(self.endpoints), credentials=f"{quoted}/{credentials}", data=DATA, **values
        )
        # On a node's machine, a command such as SHUTDOWN must not reach another node.
        hosts = [self.host] if self.host else self.hosts
        script = _REDIS_CLI.format(
            hosts=" ".join(hosts), first_host=hosts[0], last_host=hosts[-1], port=self.port, **values
        )
        return {"tools.env": os.fsencode(environment), "bin/redis-cli": os.fsencode(script)}


def checked_host(text: str) -> str:
    """Return the usual spelling of a host name or an IP address. Raises ValueError."""
    host = text.lower()
    if "%" not in host and (":" in host or host.replace(".", "").isdigit()):
        try:
            return str(ipaddress.ip_address(host))
        except ValueError:
            pass
    elif host in _RESERVED:
        raise ValueError(
            f"a node cannot be called {host}: give the machine another name, such as its full one"
        )
    elif _is_host_name(host):
        return host
    raise ValueError("must be a host name or an IP address, without a user or a port")


def node_id(host: str) -> str:
    """Return the id of a machine's node: the host itself, unless that is too long or an IPv6 address.

    Only version 0.10.0 has accepted such hosts.
    """
    return f"ip-{host.replace(':', '-')}" if ":" in host else host[:64]


def address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def admin_password(folder: Path) -> str:
    """Return the password of `admin` that the cluster knows. Raises Refused, OSError."""
    old = folder / f"{ADMIN_SECRET}.old"
    return read_secret(old if exists(old) else folder / ADMIN_SECRET)


def secret_in_shell(command: str) -> str:
    """Return a shell expression for the secret that `command` prints, which agrees with `read_secret`.

    An editor may have added a space, a carriage return or a byte order mark, which `$(cat FILE)` would keep.
    A secret in UTF-16 has a zero byte beside each character.
    """
    return f"$({command} | LC_ALL=C tr -cd '[:graph:]')"


def read_secret(file: Path) -> str:
    """Return the password or secret in a file. Raises Refused, OSError."""
    secret = read_utf8(file).strip()
    if not re.fullmatch(rb"[!-~]{16,1024}", secret):
        raise Refused(f"{file} must contain one word of at least 16 ASCII characters", exit_status.USAGE)
    return secret.decode()
