"""A secured deployment as the guides recommend it: nodes, proxies and an uploader, under a load of writes.

Each process has its own TLS files, as it would on its own machine. `Deployment.check` makes every kind of new
connection, because the open ones would survive any mistake in a procedure.
"""

import json
import ssl
import subprocess
import sys
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import tomlkit
import trustme

from ironkv.admin.client.connection import Client
from ironkv.admin.local.nodes import Node, NodeFileSettings
from ironkv.admin.local.proxy import accepts_connections
from ironkv.testing import Cluster, ShardedCluster, free_ports, surroundings, wait_for
from ironkv.testing.workspace import wait_until_loaded
from tests.cluster.conftest import CALM
from tests.guides.sections import Section
from tests.support.archives import wait_until_uploaded
from tests.support.certificates import MountedSecret, for_clients_only, for_servers_only
from tests.support.real_nodes import get, section
from tests.support.write_load import Pattern, WriteLoad

RELOADED = "certificates reloaded"


class Style(NamedTuple):
    """One of the ways to set up TLS."""

    is_mutual: bool
    """Whether all clients need a certificate. The servers' certificates are then valid for servers only."""
    shards: int = 0


class Identity:
    """TLS files of one process: one set for accepting connections, and one for making them."""

    def __init__(self, path: Path, style: Style) -> None:
        path.mkdir()
        self.server = MountedSecret(path / "server")
        self.client = MountedSecret(path / "client")
        self._style = style

    def renew(self, issuer: trustme.CA, *trusted: trustme.CA) -> None:
        server_only = partial(for_servers_only, authority=issuer) if self._style.is_mutual else None
        self.client.renew(issuer, *trusted, edit=partial(for_clients_only, authority=issuer))
        self.server.renew(issuer, *trusted, edit=server_only)

    def options(self) -> list[str]:
        """Return the options with which a proxy or a tool connects to the nodes."""
        files = self.client.files
        own = [f"--cert={files.certificate}", f"--key={files.key}"] if self._style.is_mutual else []
        return ["--tls", f"--cacert={files.authority}", *own]

    def context(self) -> ssl.SSLContext:
        files = self.client.files
        context = ssl.create_default_context(cafile=files.authority)
        if self._style.is_mutual:
            context.load_cert_chain(files.certificate, files.key)
        return context


def configure(node: Node, settings: Mapping[str, Mapping[str, object]]) -> None:
    """Change the node's file, for its next start."""
    document: Any = tomlkit.parse(node.settings.config.read_text())
    for name, values in settings.items():
        document.setdefault(name, {}).update(values)
    node.settings.config.write_text(tomlkit.dumps(document))
    node.settings = NodeFileSettings.read(node.settings.config)


def restart(node: Node, settings: Mapping[str, Mapping[str, object]]) -> None:
    node.stop()
    configure(node, settings)
    node.start()
    wait_until_loaded(node)


@contextmanager
def running(log: Path, *arguments: str, password: str = "") -> Iterator[None]:
    """Run a subcommand of `ironkv` during the block, and check that it has not exited by then."""
    environment = surroundings() | ({"IRONKV_PASSWORD": password} if password else {})
    with log.open("ab") as file:
        process = subprocess.Popen(
            [sys.executable, "-m", "ironkv.cli", *arguments],
            env=environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file,
        )  # fmt: skip
    try:
        yield
        assert process.poll() is None, log.read_text()
    finally:
        process.kill()
        process.wait()


def start_proxy(stack: ExitStack, log: Path, port: int, *arguments: str) -> None:
    # A test on a busy machine must not fail because an election is slow.
    stack.enter_context(running(log, "proxy", f"--port={port}", "--failover-timeout=60", *arguments))
    wait_for(lambda: accepts_connections(port), "the proxy listens")


class Deployment:
    """Nodes with the settings of security.md, two proxies, and an uploader that runs on its own.

    One proxy is a sidecar without a TLS port. Unless the style is mutual, it has no certificate at all.
    """

    def __init__(self, path: Path, style: Style, authority: trustme.CA, stack: ExitStack) -> None:
        self._path = path
        self._style = style
        self._authority = authority
        self.password = "old password"
        """Password that the clients use now."""
        self.token = "old-token"
        self._identities: dict[Path, Identity] = {}
        """Files of each process that reloads them, by the path of its log."""
        self.clusters = self._start_nodes(stack)
        self.nodes = [node for cluster in self.clusters for node in cluster.nodes]
        self.application = Identity(path / "application", style)
        self.application.renew(authority)
        self._context = self.application.context()
        self._sidecar_port, self._shared_port = free_ports(2)
        self._start_proxies(stack)
        self._uploader = stack.enter_context(ExitStack())
        self.restart_uploader()
        connects = [self.connect_to_sidecar, self.connect_to_shared_proxy]
        self.load = stack.enter_context(WriteLoad(connects, pattern=Pattern(writes_per_connection=10)))

    def _identity(self, name: str, log: Path) -> Identity:
        identity = Identity(self._path / name, self._style)
        identity.renew(self._authority)
        self._identities[log] = identity
        return identity

    def _start_nodes(self, stack: ExitStack) -> list[Cluster]:
        secret_file = self._path / "secret"
        secret_file.write_text("the old secret of the nodes")
        page = Section("security.md", "A cluster on a shared network", self._path)
        values = {"a long random password": self.password, '"/etc/ironkv/secret"': f'"{secret_file}"'}
        text = page.block("toml")
        for old, new in values.items():
            assert old in text
            text = text.replace(old, new)
        settings: Any = tomllib.loads(text)
        settings["server"]["bind"] = "127.0.0.1"
        settings |= {**CALM, "http": {"enabled": True, "tls": True, "token": self.token}}

        def secured(cluster: Cluster) -> Cluster:
            for node in cluster.nodes:
                identity = self._identity(f"node-{node.port}", node.log_path)
                tls: dict[str, object] = {"port": node.port, **section(identity.server)}
                if self._style.is_mutual:
                    files = identity.client.files
                    tls["auth_clients"] = "yes"
                    tls["client_cert_file"] = files.certificate
                    tls["client_key_file"] = files.key
                configure(node, {"tls": tls})
            return cluster

        class SecuredShards(ShardedCluster):
            def _cluster(self) -> Cluster:
                return secured(super()._cluster())

        if self._style.shards:
            sharded = SecuredShards(self._style.shards, parent=self._path, settings=settings)
            return list(stack.enter_context(sharded).shards.values())
        return [stack.enter_context(secured(Cluster(parent=self._path, settings=settings)))]

    def _start_proxies(self, stack: ExitStack) -> None:
        seeds = [node.address for node in self.clusters[0].nodes]
        log = self._path / "sidecar.log"
        start_proxy(stack, log, self._sidecar_port, *seeds, *self._identity("sidecar", log).options())
        log = self._path / "shared.log"
        identity = self._identity("shared", log)
        files = identity.server.files
        own = [
            f"--tls-port={self._shared_port}",
            f"--tls-cert-file={files.certificate}",
            f"--tls-key-file={files.key}",
        ]
        own.append(
            f"--tls-ca-cert-file={files.authority}" if self._style.is_mutual else "--tls-auth-clients=no"
        )
        start_proxy(stack, log, self._shared_port, *seeds, *own, *identity.options())

    def restart_uploader(self) -> None:
        """Start the uploader with the present password. It has the same TLS files as the application."""
        self._uploader.close()
        first, *others = self.clusters[0].nodes
        arguments = [
            "archive", f"file://{self._path}/archive", "--interval=0.2", f"--port={first.port}",
            *(f"--node={node.address}" for node in others), *self.application.options(),
        ]  # fmt: skip
        self._uploader.enter_context(running(self._path / "uploader.log", *arguments, password=self.password))

    # -- clients

    def connect(self, port: int, *, has_tls: bool = True) -> Client:
        with ExitStack() as on_error:
            client = on_error.enter_context(Client("127.0.0.1", port, 90, self._context if has_tls else None))
            client.authenticate(self.password)
            on_error.pop_all()
        return client

    def connect_to_sidecar(self) -> Client:
        return self.connect(self._sidecar_port, has_tls=False)

    def connect_to_shared_proxy(self) -> Client:
        return self.connect(self._shared_port)

    # -- steps of the procedures

    def replace_files(self, issuer: trustme.CA, *trusted: trustme.CA) -> None:
        """Give one process after the other new certificates and authorities, and wait until it says so."""
        self.application.renew(issuer, *trusted)
        self._context = self.application.context()
        for log, identity in self._identities.items():
            sides = 2 if log.name == "shared.log" else 1
            goal = log.read_text().count(RELOADED) + sides
            identity.renew(issuer, *trusted)
            wait_for(
                lambda log=log, goal=goal: log.read_text().count(RELOADED) >= goal, f"{log} shows a reload"
            )

    def restart_nodes(self, settings: Mapping[str, Mapping[str, object]]) -> None:
        """Do a rolling restart with changed settings."""
        for cluster in self.clusters:
            for node in cluster.nodes:
                self._restart(cluster, node, settings)

    def _restart(self, cluster: Cluster, node: Node, settings: Mapping[str, Mapping[str, object]]) -> None:
        restart(node, settings)
        cluster.wait_for_leader()
        cluster.wait_until_level()
        self.load.wait_acknowledged(30)

    def check(self) -> None:
        """Check that the processes can make new connections to each other, and that no write has failed."""
        for cluster in self.clusters:  # the peers, the proxies and the uploader all lose a connection
            self._restart(cluster, cluster.wait_for_leader(), {})
            wait_until_uploaded(cluster.wait_for_leader())
        for node in self.nodes:
            with self.connect(node.port) as client:
                assert client.call("PING") == "PONG"
            seen = json.loads(get(node, "/api/cluster", self.token, self._context))
            assert "returned status" not in str(seen)
            assert "certificate verify failed" not in str(seen)
        wait_for(lambda: not self.doctor_errors(), "the doctor finds no error", pause=0.5)
        assert self.load.errors == []

    def doctor_errors(self) -> Sequence[str]:
        words = ["doctor", "--json", f"--port={self.nodes[0].port}", *self.application.options()]
        done = subprocess.run(
            [sys.executable, "-m", "ironkv.cli", *words],
            env=surroundings() | {"IRONKV_PASSWORD": self.password}, capture_output=True, check=False,
        )  # fmt: skip
        assert done.stdout, done.stderr
        subjects = ("nodes", "links", "leader", "certificates", "secrets", "proxies", "shards")
        findings = json.loads(done.stdout)
        return [each["text"] for each in findings if each["level"] == "error" and each["subject"] in subjects]

    def finish(self) -> None:
        """Stop the load, and check that all of its writes are there."""
        self.load.stop()
        assert self.load.errors == []
        with self.connect_to_sidecar() as client:
            assert self.load.check(client) == []
        print(f"{self.load.acknowledged:,} writes, with a new connection for each ten, and no error")
