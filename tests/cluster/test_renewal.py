"""Certificates and secrets of real nodes change. `tests/guides/test_security.py` has the whole procedures."""

import ssl
from pathlib import Path
from typing import Any

import pytest
import trustme

from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.testing import Cluster, Node, Server, free_ports, surroundings, wait_for
from tests.cluster.conftest import CALM
from tests.modules.migration.source_server import PASSWORD, running_source
from tests.support.certificates import MountedSecret
from tests.support.real_nodes import get, host, section

pytestmark = pytest.mark.system

OLD = {
    "CLUSTER_SECRET": "the old secret of the nodes", "SERVER_REQUIREPASS": "old password",
    "HTTP_TOKEN": "old-token",
}  # fmt: skip
NEW = {name: value.replace("old", "new") for name, value in OLD.items()}
BOTH = NEW | {name.replace("_", "_PREVIOUS_"): value for name, value in OLD.items()}


def environment(values: dict[str, str]) -> dict[str, str]:
    return {f"IRONKV_{name}": value for name, value in values.items()}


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
                assert get(node, "/status", values["HTTP_TOKEN"], None)
                page = get(node, "/metrics", values["HTTP_TOKEN"], None)
                (line,) = (
                    each for each in page.splitlines() if 'timestamp_seconds{type="certificate"' in each
                )
                assert float(line.split()[1]) == expiry
            with pytest.raises(ErrorReply, match="WRONGPASS"):
                client.authenticate("another")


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
