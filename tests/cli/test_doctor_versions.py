"""The doctor names each node and proxy that is too old for this version."""

from dataclasses import replace

import pytest

from ironkv.admin.diagnosis.findings import Level
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.admin.diagnosis.version_checks import PREVIOUS_VERSION
from ironkv.state.tables.feature_level import OLDEST_PEER
from tests.support.doctor import cluster, wrong

REPORT = (
    "id=1,name=web:6379,version={},clients=2,maxclients=9,uptime=60,leaderless=0,stopping=0,abandoning=0,"
    "abandoned_ago=0,ip=127.0.0.1,silent_seconds={}"
)


def with_fields(**fields: str) -> list[NodeStatus]:
    return [replace(node, info=node.info | fields) for node in cluster()]


def errors(nodes: list[NodeStatus]) -> list[str]:
    return [each.text for each in wrong(nodes) if each.level is Level.TROUBLE]


@pytest.mark.parametrize(
    ("nodes", "named"),
    [
        (cluster(ironkv_version="0.10.0+f8c094e"), "0.10.0+f8c094e on node2."),
        (cluster(ironkv_version="1.0.0rc1+c181917"), "1.0.0rc1+c181917 on node2."),
        (with_fields(ironkv_version="0.9.0"), "0.9.0 on node1, node2, node3."),
        (with_fields(proxy0=REPORT.format("0.10.0", 0)), "0.10.0 on the proxy web:6379."),
    ],
)
def test_older_version_is_an_error_with_both_remedies(nodes: list[NodeStatus], named: str) -> None:
    (text,) = errors(nodes)
    assert f"{named} Upgrade to {PREVIOUS_VERSION} first, or stop all nodes and proxies" in text


@pytest.mark.parametrize(
    "version", [f"{PREVIOUS_VERSION}+b6854ab", "1.0.0rc10", "1.0.0", "1.10.0", "unknown"]
)
def test_other_versions_do_not_stop_an_upgrade(version: str) -> None:
    assert errors(with_fields(ironkv_version=version, proxy0=REPORT.format(version, 0))) == []


def test_a_level_that_is_held_below_that_of_the_previous_version_is_an_error() -> None:
    (text,) = errors(with_fields(raft_feature_level="6", raft_holds_feature_level="1"))
    assert f"level 6 on node1, node2, node3. Finish the upgrade to {PREVIOUS_VERSION} first" in text
    assert errors(with_fields(raft_feature_level=str(OLDEST_PEER), raft_holds_feature_level="1")) == []


def test_old_proxy_that_was_killed_does_not_stop_an_upgrade() -> None:
    assert errors(with_fields(proxy0=REPORT.format("0.10.0", 120))) == []
