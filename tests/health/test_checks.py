"""Checks whose sick state the tools cannot see, because they cannot log in at all nodes then."""

import hmac

import pytest

from ironkv.admin.diagnosis import credential_checks
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.features.management.host_info import fingerprint
from ironkv.replication.peers.identity import Identity
from tests.node.conftest import make_cluster  # noqa: F401
from tests.support.secret_files import FILES, OLD, RAW
from tests.support.virtual_cluster import Cluster, Maker


def _problems(cluster: Cluster) -> list[str]:
    nodes = [
        NodeStatus(name, "", 0, {field: str(value) for field, value in node.features.info.fields("host")})
        for name, node in cluster.nodes.items()
    ]
    return [each.text for each in credential_checks.judge(nodes) if "is not the same" in each.text]


@pytest.mark.parametrize(
    ("passwords", "differ"),
    [(["a", "a", "a"], False), (["a", "a", "b"], True), (["a", "a", ""], True), (["a", "b a", "b a"], False)],
)
def test_passwords_in_the_settings_are_compared(
    make_cluster: Maker,  # noqa: F811
    passwords: list[str],
    differ: bool,
) -> None:
    cluster = make_cluster(3).boot()
    client = cluster.elect("node1").client()
    for node, given in zip(cluster.nodes.values(), passwords, strict=True):
        node.group.links.identity = Identity("c", node.id, secret=FILES[0])
        section = node.server.settings.server
        section.requirepass, _, section.previous_requirepass = given.partition(" ")
    assert bool(_problems(cluster)) == differ
    assert client.ask("CONFIG SET requirepass logged") == [b"OK"]
    cluster.advance(100)
    assert not _problems(cluster), "the password in the log replaces those of the settings"


@pytest.mark.parametrize("file", [*FILES, *RAW])
def test_fingerprints_are_those_that_1_0_0rc2_has_for_the_same_file(make_cluster, file):  # noqa: F811
    (node,) = make_cluster(1).boot().nodes.values()
    node.group.links.identity = Identity("c", node.id, secret=file)
    node.server.settings.server.requirepass = "a"
    fields = dict(node.features.info.fields("host"))
    assert fields["host_cluster_secret"] == fingerprint(file.strip())
    assert fields["host_password"] == fingerprint(hmac.digest(file.strip(), b"a", "sha256"))


@pytest.mark.parametrize(("files", "differ"), [(FILES[:3], False), ([*FILES[1:3], RAW[0]], True)])
def test_the_encoding_of_the_secret_is_no_difference(make_cluster, files, differ):  # noqa: F811
    cluster = make_cluster(3).boot()
    for node, file, previous in zip(cluster.nodes.values(), files, (b"", OLD, b""), strict=True):
        node.group.links.identity = Identity("c", node.id, secret=file, previous_secret=previous)
    assert bool(_problems(cluster)) == differ
