"""Checks whose sick state the tools cannot see, because they cannot log in at all nodes then."""

from __future__ import annotations

import pytest

from ironkv.admin.diagnosis import credential_checks
from ironkv.admin.diagnosis.node_status import NodeStatus
from tests.node.conftest import make_cluster  # noqa: F401
from tests.node.virtual import Cluster, Maker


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
        node.group.links.identity.secret = b"the secret of the cluster"
        section = node.server.settings.server
        section.requirepass, _, section.previous_requirepass = given.partition(" ")
    assert bool(_problems(cluster)) == differ
    assert client.ask("CONFIG SET requirepass logged") == [b"OK"]
    cluster.advance(100)
    assert not _problems(cluster), "the password in the log replaces those of the settings"
