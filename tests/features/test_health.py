"""Facts for the judgment of health, in virtual time. tests/health/ has real clusters."""

from __future__ import annotations

from typing import Any

import pytest

from ironkv.features.health import exchange, proxies, recent
from ironkv.features.health.exchange import GatheredFacts
from ironkv.node.http.findings import HealthVerdict, verdict_of
from tests.node.virtual import Cluster, Maker, VirtualNode

REPORT = (
    "id={:016x},name={},version=1,clients=2,maxclients=9,uptime=60,leaderless={},stopping=0,"
    "abandoning=0,abandoned_ago=0"
)


def verdict(cluster: Cluster, node: VirtualNode) -> HealthVerdict:
    cluster.advance(exchange.REUSE_MS)
    gathered: list[GatheredFacts] = []
    node.do(lambda: node.features.facts.gather(gathered.append))
    cluster.settle()
    if not gathered:
        cluster.advance(1000 * exchange.ANSWER_S + 100)
    (facts,) = gathered
    return verdict_of(facts)


def errors(cluster: Cluster, node: VirtualNode) -> dict[str, str]:
    """Return the errors, without those about the machine that runs the test."""
    found = verdict(cluster, node).errors()
    return {subject: text for subject, text in found.items() if not subject.startswith(("disk", "memory"))}


def fields(node: VirtualNode) -> dict[str, Any]:
    return dict(node.features.info.fields("health"))


def test_a_follower_whose_disk_hangs_is_found(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> None:
    """It still answers the leader, so all connections and heartbeats look well."""
    cluster = make_cluster(3).boot()
    leader = cluster.elect()
    stuck, other = cluster.followers()
    assert errors(cluster, other) == {}
    monkeypatch.setattr(stuck, "finish", lambda: False)
    assert leader.client().ask("SET a 1") == [b"OK"]
    cluster.advance(12_000)
    assert f"{stuck.id} lacks the writes of the last 1" in errors(cluster, other)["followers"]


def test_counts_cover_only_the_recent_past(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recent, "RECENT_S", 4)
    monkeypatch.setattr(recent, "SAMPLE_EVERY_S", 1)
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    node.server.statistics.connections_rejected += 1
    assert (fields(node)["recent_rejected_connections"], fields(node)["recent_starts"]) == (1, 1)
    cluster.advance(6_000)
    assert (fields(node)["recent_rejected_connections"], fields(node)["recent_starts"]) == (0, 0)


@pytest.mark.extended
@pytest.mark.parametrize("is_orderly", [True, False])
def test_only_starts_after_a_crash_are_reported(make_cluster: Maker, is_orderly: bool) -> None:
    cluster = make_cluster(3).boot()
    for _ in range(5):
        cluster.elect()
        cluster.advance(100)
        for node in [*cluster.nodes.values()]:
            if is_orderly:
                node.features.recent.note_stop()
            cluster.crash(node.id)
        cluster.boot()
    subjects = {each.subject for each in verdict(cluster, cluster.elect()).findings}
    assert subjects & {"elections", "restarts"} == (set() if is_orderly else {"elections", "restarts"})


def test_the_log_says_that_maxmemory_leaves_no_room(
    make_cluster: Maker, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = make_cluster(1, maxmemory=1 << 20).boot()
    client = cluster.elect().client()
    assert caplog.text.count("without any key, so it can store nothing") == 1
    for limit in ("100gb", "0", "2mb"):
        client.ask(f"CONFIG SET maxmemory {limit}")
        cluster.advance(2_100)
    assert caplog.text.count("without any key, so it can store nothing") == 2


def test_proxies_that_die_or_lack_the_leader_are_found(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    client = node.client()

    def poll(number: int, name: str, leaderless_s: int = 0) -> None:
        client.call(b"IRONKV", b"LEADER", b"", REPORT.format(number, name, leaderless_s).encode())

    poll(1, "dead:1")
    poll(2, "restarted:1")
    cluster.advance(5_000)
    poll(3, "restarted:1")
    poll(4, "lost:1", leaderless_s=20)
    states = [(each.name, each.state) for each in verdict(cluster, node).proxies]
    assert states == [("dead:1", "silent"), ("lost:1", "no leader"), ("restarted:1", "up")]
    assert "lost:1" in errors(cluster, node)["proxies"]


def test_strangers_cannot_fill_the_list_of_proxies(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proxies, "PROXIES_MAX", 3)
    node = make_cluster(1).boot().elect()
    client = node.client()
    for number in range(9):
        client.call(b"IRONKV", b"LEADER", b"", REPORT.format(number, "a", 0).encode() + b",later=\r\nx:1")
    listed = [text for name, text in fields(node).items() if name.startswith("proxy")]
    assert len(listed) == 3
    assert "\n" not in "".join(listed)
