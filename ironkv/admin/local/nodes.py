"""One node from outside: its settings, its process and its INFO fields."""

import contextlib
import errno
import fcntl
import os
import ssl
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import (
    PASSWORDS,
    USER,
    Client,
    ErrorReply,
    InvalidReply,
    info,
    info_of_loading,
)
from ironkv.admin.client.outcomes import Outcome, is_rejected_login, outcome_of
from ironkv.admin.local.background import BackgroundProgram
from ironkv.system.progress import progress_of
from ironkv.system.tls import load_authorities, load_certificate
from ironkv.system.user_input import expanded_in, parse_toml, secret_in

LOOPBACK_OF = {"0.0.0.0": "127.0.0.1", "*": "127.0.0.1", "::": "::1", "::*": "::1"}
"""Address at which this machine reaches a server that listens on every address."""
HTTP_ABOVE = 2000
"""Offset of the default HTTP port from the client port."""
LEADER = "leader"
FOLLOWER = "follower"
CANDIDATE = "candidate"
LOADING = "loading"
"""Role of a node that loads its state and serves nothing yet."""
SECTIONS = ("server", "persistence", "raft")
"""Sections of INFO that the tools query, often many times a second. All sections take much longer."""
LOCKED = "locked"
"""Role of a node that rejects the login: the password is missing or wrong."""


@dataclass(frozen=True, slots=True)
class NodeFileSettings:
    """Settings of a node's file that the tools need."""

    node_id: str
    host: str
    port: int
    cluster_port: int
    data_dir: str
    config: Path
    http_port: int | None
    """HTTP port; None: the node has none."""
    password: str = ""
    tls: Mapping[str, str] | None = None
    """Section [tls] if the client port accepts only TLS, else None."""
    members: tuple[str, ...] = ()
    """Ids of the cluster's initial members; empty for a standalone node."""
    has_secret: bool = False
    """True if the file sets the cluster's secret or its file."""
    priority: int = 0
    cluster_name: str = ""
    has_token: bool = False
    """True if the file sets the token of the HTTP port."""

    @property
    def client_certificate(self) -> tuple[str, str] | None:
        """Paths of the certificate and key that a tool presents to this node; None if the node requires none.

        The tool borrows the node's own files. It presents them only if it must, because they may be valid for
        servers only. The node would then reject the very tools that can diagnose that mistake.
        """
        if self.tls is None or self.tls.get("auth_clients", "yes") != "yes":
            return None
        prefix = "client_" if self.tls.get("client_cert_file") else ""
        return self.tls.get(f"{prefix}cert_file", ""), self.tls.get(f"{prefix}key_file", "")

    @classmethod
    def read(cls, path: Path) -> NodeFileSettings:
        """Read a file of the folder `config`, whose parent is the node's working directory."""
        document = parse_toml(path.read_bytes())
        node, server, cluster = (document.get(name, {}) for name in ("node", "server", "cluster"))
        bind = server.get("bind", "127.0.0.1").split()[0].removeprefix("-")
        node_id = node.get("id", path.stem)
        members = cluster.get("nodes", []) if cluster.get("enabled") else []
        http = document.get("http", {})
        tls = {
            name: expanded_in(f"tls.{name}", value, path.parent.parent) if name.endswith("_file") else value
            for name, value in document.get("tls", {}).items()
        }
        me: dict[str, Any] = next((member for member in members if member.get("id") == node_id), {})
        port = server.get("port", me.get("port", 6379))
        http_port = http.get("port", me.get("http_port", port + HTTP_ABOVE))
        return cls(
            node_id=node_id,
            host=LOOPBACK_OF.get(bind, bind),
            port=port,
            cluster_port=cluster.get("port", me.get("cluster_port", 6380)),
            data_dir=expanded_in(
                "node.data_dir", node.get("data_dir", f"data/{node_id}"), path.parent.parent
            ),
            config=path,
            http_port=http_port if http.get("enabled", True) else None,
            password=server.get("requirepass", ""),
            tls=tls if tls.get("port") == port else None,
            members=tuple(member.get("id", "") for member in members),
            has_secret=bool(cluster.get("secret") or cluster.get("secret_file")),
            priority=document.get("raft", {}).get("priority", 0),
            cluster_name=str(cluster.get("name", "ironkv")),
            has_token=bool(http.get("token")),
        )


@dataclass(frozen=True, slots=True)
class Facts:
    """State that a node reports in INFO. Numbers are -1 where the field is missing."""

    role: str
    term: int
    commit: int
    applied: int
    recovering: bool
    """True while a node that started empty recovers: it does not vote or count for a majority yet."""
    all: Mapping[str, str]

    @property
    def leader(self) -> tuple[str | None, int]:
        """Id of the leader that the node follows, and its term."""
        return self.all.get("raft_leader"), self.term

    @property
    def awaits_founding(self) -> bool:
        """Whether the node is empty, and has heard of no cluster."""
        return self.all.get("raft_awaits_founding") == "1"

    @property
    def progress(self) -> str:
        """Progress of a loading node, such as `loading, 62 %, 8 s left`; empty for other nodes."""
        return progress_of(self.all)

    @property
    def warm_up(self) -> str:
        """Work that follows the node's start, such as `building 1 search index`; empty once it is done."""
        work = self.all.get("ironkv_warming_up", "no")
        return "" if work == "no" else work

    @classmethod
    def of(cls, fields: Mapping[str, str]) -> Facts:
        def number(name: str) -> int:
            value = fields.get(name, "")
            return int(value) if value.isdigit() else -1

        return cls(
            role=LOADING if fields.get("loading") == "1" else fields.get("raft_role", "unknown"),
            term=number("raft_term"),
            commit=number("raft_commit_index"),
            applied=number("raft_applied_index"),
            recovering=fields.get("raft_fresh") == "1",
            all=fields,
        )

    @classmethod
    def locked(cls) -> Facts:
        """Return the facts of a node that rejects the login: it runs, and nothing else is known."""
        return cls(role=LOCKED, term=-1, commit=-1, applied=-1, recovering=False, all={})


@contextlib.contextmanager
def _naming(*files: Path) -> Iterator[None]:
    """Add the names of the files to an OSError, because the errors of the ssl module lack them."""
    try:
        yield
    except OSError as error:
        names = " or ".join(dict.fromkeys(map(str, files)))
        # The number of an SSLError is not an errno.
        number = errno.EINVAL if isinstance(error, ssl.SSLError) else error.errno
        raise OSError(number, error.strerror, names) from error


class Node(BackgroundProgram):
    """A node on this machine."""

    def __init__(
        self,
        settings: NodeFileSettings,
        directory: Path,
        *,
        command: Sequence[str] = (sys.executable, "-m", "ironkv"),
        environment: Mapping[str, str] | None = None,
        process_group: int | None = None,
    ) -> None:
        super().__init__(settings.node_id, directory, environment, process_group)
        self.settings = settings
        self.command = tuple(command)

    def __repr__(self) -> str:
        return f"<{self.id} {self.address}>"

    @property
    def host(self) -> str:
        return self.settings.host

    @property
    def port(self) -> int:
        return self.settings.port

    @property
    def address(self) -> str:
        """Client address, `host:port`."""
        return f"{self.settings.host}:{self.settings.port}"

    @property
    def url(self) -> str:
        """URL for a Redis client, with the password if there is one: `redis://127.0.0.1:6379`."""
        login = f"{quote(self.user, safe='')}:{quote(self.password, safe='')}@" if self.password else ""
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{'redis' if self.settings.tls is None else 'rediss'}://{login}{host}:{self.port}"

    @property
    def data_dir(self) -> Path:
        return self.directory / self.settings.data_dir

    def _command_line(self) -> list[str]:
        config = self.settings.config
        with contextlib.suppress(ValueError):
            config = config.relative_to(self.directory)
        return [*self.command, "--config", str(config)]

    # The socket

    def connect(self, timeout: float = 10.0) -> Client:
        """Open a connection, authenticated with the password from the environment or the node's settings.

        Raises OSError, and ErrorReply if the password is wrong.
        """
        client = Client(self.settings.host, self.settings.port, timeout, self._context())
        if self.password:
            try:
                client.authenticate(self.password, self.user)
            except BaseException:
                client.close()
                raise
        return client

    @property
    def access(self) -> Access:
        """Address and login of the node, which also hold for the other nodes of its cluster."""
        return Access(self.host, self.port, self.user, self.password or None, self._context(), name=self.id)

    @property
    def _variables(self) -> Mapping[str, str]:
        return os.environ if self.environment is None else self.environment

    @property
    def password_variable(self) -> str:
        """Name of the tools' environment variable that provides the password; empty if none is set."""
        return next((name for name in PASSWORDS if self._variables.get(name)), "")

    @property
    def user(self) -> str:
        """User from the environment; empty for `default`, to whom a password from the settings belongs."""
        return (secret_in(self._variables, USER) or "") if self.password_variable else ""

    @property
    def password(self) -> str:
        """Password from the environment, else from the node's file: CONFIG SET may have changed it since."""
        return secret_in(self._variables, *PASSWORDS, "IRONKV_SERVER_REQUIREPASS") or self.settings.password

    def _context(self) -> ssl.SSLContext | None:
        """Return the TLS context for connecting to this node, or None if its client port has no TLS.

        The context trusts the CA in the node's settings, and borrows the node's certificate if clients need
        one. It does not check the host name, because a local connection often uses another name than the
        certificate has.
        """
        section = self.settings.tls
        if section is None:
            return None
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        if authorities := section.get("ca_cert_file"):
            with _naming(self.directory / authorities):
                load_authorities(context, self.directory / authorities)
            context.verify_mode = ssl.CERT_REQUIRED
        if own := self.settings.client_certificate:
            certificate, key = (self.directory / name for name in own)
            with _naming(certificate, key):
                load_certificate(context, certificate, key)
        return context

    def facts(self, timeout: float = 2.0) -> Facts | None:
        """Query INFO; None if the node does not answer within `timeout` seconds."""
        try:
            with self.connect(timeout) as client:
                return Facts.of(info(client.call("INFO", *SECTIONS)))
        except ErrorReply as error:
            if error.code == "LOADING":
                return self._loading_facts(timeout)
            return Facts.locked() if is_rejected_login(error) else None
        except OSError, InvalidReply:
            return None

    def order_founding(self, *, force: bool = False) -> None:
        """Send RAFT FOUND once. It may be too early, so repeat that until there is a leader.

        Raises ErrorReply if the node refuses for good.
        """
        try:
            with self.connect(60.0) as client:
                client.call("RAFT", "FOUND", *["FORCE"] * force)
        except OSError:
            pass
        except ErrorReply as error:
            if outcome_of(error) is not Outcome.NOTHING_DONE:
                raise

    def has_foreign_server(self, facts: Facts | None) -> bool:
        """Return whether `facts` came from another server on this node's port, such as a second cluster's.

        The node may have been started by hand, without a pid file. It then holds the lock of its directory.
        """
        if facts is None or self.process() is not None:
            return False
        try:
            handle = os.open(self.data_dir, os.O_RDONLY)
        except OSError as error:
            return isinstance(error, FileNotFoundError)
        try:
            fcntl.flock(handle, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError:
            return False
        finally:
            os.close(handle)
        return True

    def _loading_facts(self, timeout: float) -> Facts | None:
        try:
            with Client(self.settings.host, self.settings.port, timeout, self._context()) as client:
                return Facts.of(info_of_loading(client))
        except OSError, InvalidReply:
            return None
