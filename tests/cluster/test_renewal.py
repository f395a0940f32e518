"""Certificates, their authority and all secrets of real nodes change under load (docs/guides/security.md)."""

from __future__ import annotations

import json
import math
import ssl
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trustme

from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.testing import Cluster, Node, Server, free_ports, surroundings, wait_for
from tests.cluster.conftest import CALM
from tests.modules.migration.source_server import PASSWORD, running_source
from tests.system.test_certificates import MountedSecret
from tests.write_load import Pattern, WriteLoad

pytestmark = pytest.mark.system

OLD = {
    "CLUSTER_SECRET": "the old secret of the nodes", "SERVER_REQUIREPASS": "old password",
    "HTTP_TOKEN": "old-token",
}  # fmt: skip
NEW = {name: value.replace("old", "new") for name, value in OLD.items()}
BOTH = NEW | {name.replace("_", "_PREVIOUS_"): value for name, value in OLD.items()}


def environment(values: dict[str, str]) -> dict[str, str]:
    return {f"IRONKV_{name}": value for name, value in values.items()}


def section(secret: MountedSecret) -> dict[str, str]:
    files = secret.files
    return {"cert_file": files.certificate, "key_file": files.key, "ca_cert_file": files.authority}


def host(node: Node) -> dict[str, str]:
    with node.connect() as client:
        return info(client.call("INFO", "host"))


def serves(node: Node, expiry: int) -> bool:
    return host(node)["host_tls_certificate_not_after"] == str(expiry)


def test_node_serves_a_renewed_certificate_and_reports_its_expiry(tmp_path: Path) -> None:
    authority, secret, (port,) = trustme.CA(), MountedSecret(tmp_path / "tls"), free_ports(1)
    secret.renew(authority)
    settings: Any = {
        "tls": {**section(secret), "port": port, "auth_clients": "no"}, "http": {"enabled": True}
    }  # fmt: skip
    with Server(parent=tmp_path, settings=settings, environment=environment(BOTH)) as node:
        expiry = secret.renew(authority)
        wait_for(lambda: serves(node, expiry), "the new certificate")
        context = ssl.create_default_context(cafile=secret.files.authority)
        with Client("127.0.0.1", port, 10, context) as client:
            assert isinstance(client.socket, ssl.SSLSocket)
            assert ssl.cert_time_to_seconds(str((client.socket.getpeercert() or {})["notAfter"])) == expiry
            for values in (OLD, NEW):
                client.authenticate(values["SERVER_REQUIREPASS"])
                page = get(node, "/metrics", values["HTTP_TOKEN"], None)
                (line,) = (each for each in page.splitlines() if 'timestamp_seconds{of="certificate"' in each)
                assert float(line.split()[1]) == expiry
            with pytest.raises(ErrorReply, match="WRONGPASS"):
                client.authenticate("another")


def get(node: Node, path: str, token: str, context: ssl.SSLContext | None) -> str:
    url = f"http{'s' if context else ''}://127.0.0.1:{node.settings.http_port}{path}"
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request, timeout=20, context=context) as answer:
        return str(answer.read().decode())


class Users:
    """Clients of all nodes. Each opens a new connection for every 20 writes, and reads the metrics first."""

    def __init__(self, cluster: Cluster, ports: dict[str, int], *trusted: trustme.CA) -> None:
        self.context = ssl.create_default_context()
        for each in trusted:
            each.configure_trust(self.context)
        self.values = OLD
        self._ports = ports
        self._nodes = list(cluster.nodes)
        self._restarts: dict[Node, list[tuple[float, float]]] = {node: [] for node in cluster.nodes}
        """Monotonic times at which each restart has begun and ended."""
        self.logins = 0
        connects = [partial(self._connect, node) for node in cluster.nodes]
        self.load = WriteLoad(connects, pattern=Pattern(rest_s=0.002, writes_per_connection=20))

    @contextmanager
    def restarting(self, node: Node) -> Iterator[None]:
        began = time.monotonic()
        self._restarts[node].append((began, math.inf))
        yield
        self._restarts[node][-1] = (began, time.monotonic())

    def go_on(self) -> None:
        goal = self.logins + 12
        wait_for(lambda: self.logins >= goal or self.errors(), "more logins")
        assert self.errors() == []

    def errors(self) -> list[str]:
        """Return all errors, except that a stopping node may close its connections."""
        return [
            f"{node.id}: {error!r}"
            for node, writer in zip(self._nodes, self.load.writers, strict=True)
            for at_s, error in writer.ledger.failures
            if isinstance(error, ErrorReply) or not self._is_restarting(node, at_s)
        ]

    def _is_restarting(self, node: Node, at_s: float) -> bool:
        return any(began <= at_s <= ended for began, ended in self._restarts[node])

    def _connect(self, node: Node) -> Client:
        # As a load balancer does, which sends no clients to a node that is not ready.
        wait_for(lambda: not self._is_restarting(node, time.monotonic()), f"{node.id} is ready")
        get(node, "/metrics", self.values["HTTP_TOKEN"], self.context)
        with ExitStack() as on_error:
            client = on_error.enter_context(Client("127.0.0.1", self._ports[node.id], 20, self.context))
            client.authenticate(self.values["SERVER_REQUIREPASS"])
            on_error.pop_all()
        self.logins += 1
        return client


@pytest.mark.nightly
def test_renewal_and_rotation_under_load_cause_no_errors(tmp_path: Path) -> None:
    first = trustme.CA()
    second = trustme.CA()
    settings: Any = {
        **CALM, "server": {"on_follower_write": "forward"}, "http": {"enabled": True, "tls": True}
    }  # fmt: skip
    cluster = Cluster(parent=tmp_path, settings=settings)
    secrets = {node.id: MountedSecret(tmp_path / node.id) for node in cluster.nodes}
    ports = dict(zip(secrets, free_ports(3), strict=True))
    users = Users(cluster, ports, first, second)

    def configure(node: Node, values: dict[str, str]) -> None:
        tls = {**section(secrets[node.id]), "port": ports[node.id], "auth_clients": "no", "cluster": "true"}
        own = {f"TLS_{name.upper()}": str(value) for name, value in tls.items()}
        node.environment = surroundings() | environment(values | own)

    def check_console() -> None:
        for node in cluster.nodes:
            seen = json.loads(get(node, "/api/cluster", users.values["HTTP_TOKEN"], users.context))
            assert "returned status" not in str(seen)
            assert "certificate verify failed" not in str(seen)

    def restart(node: Node, values: dict[str, str]) -> None:
        with users.restarting(node):
            node.stop()
            configure(node, values)
            node.start()
            wait_for(lambda: (facts := node.facts()) and facts.role in ("follower", "leader"), "it serves")
            cluster.wait_for_leader()
        users.go_on()
        check_console()

    for node in cluster.nodes:
        secrets[node.id].renew(first)
        configure(node, OLD)
    with cluster:
        with users.load:
            users.go_on()
            for step in ([first], [first, first, second], [second, first, second], [second]):
                for node in cluster.nodes:
                    expiry = secrets[node.id].renew(*step)
                    wait_for(lambda node=node, expiry=expiry: serves(node, expiry), "the new certificate")
                    users.go_on()
                if len(step) == 3 and step[0] is second:  # new connections between the nodes
                    restart(cluster.nodes[0], OLD)
            for values in (BOTH, NEW):
                for node in cluster.nodes:
                    restart(node, values)
                users.values = NEW
                users.go_on()
        assert users.errors() == []
        with cluster.connect_to_leader() as client:
            assert users.load.check(client) == []
            with pytest.raises(ErrorReply, match="WRONGPASS"):
                client.authenticate(OLD["SERVER_REQUIREPASS"])
    print(f"{users.load.acknowledged:,} writes and {users.logins:,} logins, 0 errors")


@pytest.mark.nightly
def test_migration_continues_through_a_rotation(tmp_path: Path) -> None:
    with (
        running_source(tmp_path / "redis") as source,
        Cluster(parent=tmp_path, settings=CALM, environment=environment(OLD)) as cluster,
        source.connect() as client,
    ):
        cluster.write("IRONKV", "FOLLOW", "127.0.0.1", source.port, "AUTH", "default", PASSWORD)
        for values in (BOTH, NEW):
            for node in cluster.nodes:
                node.stop()
                node.environment = surroundings() | environment(values)
                node.start()
                cluster.wait_until_level()
                count = b"%d" % client.call("INCR", "count")

                def arrived(count: bytes = count) -> bool:
                    try:
                        return bool(cluster.write("GET", "count") == count)
                    except ErrorReply:  # the first transfer is not complete
                        return False

                wait_for(arrived, "the write of the source")
