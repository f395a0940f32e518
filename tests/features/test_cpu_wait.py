"""The health checks tell a node that waits for a CPU core from one with a slow disk or network."""

from dataclasses import replace

import pytest

from ironkv.admin.diagnosis.findings import Level
from tests.support.doctor import cluster as doctor_cluster
from tests.support.doctor import judged
from tests.support.node_reports import verdict

DELAYS = ("cpu", "cpu wait", "disk speed", "commits", "event loop")


def problems(cluster, node):
    found = verdict(cluster, node).findings
    return {each.subject: each.level for each in found if each.subject in DELAYS}


def measure(cluster, node, write_ms, seconds):
    """Let the node measure one slow disk write and commit after the other, among fast ones."""
    for _ in range(1000 * seconds // write_ms):
        cluster.advance(write_ms)
        for histogram in (node.persistence.writer.took, node.stats.commits):
            histogram.add(1000 * write_ms)
            histogram.add(900, times=40)


@pytest.mark.parametrize(
    ("waiting", "write_ms", "expected"),
    [
        (0.8, 400, {"cpu wait": Level.WARNING}),
        (0.02, 400, {"disk speed": Level.TROUBLE, "commits": Level.WARNING}),
        (0.3, 4_000, {"cpu wait": Level.WARNING, "disk speed": Level.TROUBLE, "commits": Level.WARNING}),
    ],
    ids=["no CPU", "a slow disk", "both"],
)
def test_slow_writes_count_against_the_disk_unless_the_wait_for_a_core_explains_them(
    make_cluster, waiting, write_ms, expected
):
    cluster = make_cluster(1)
    cluster.clock.thread_shares = (0.1, waiting + 0.01)
    node = cluster.boot().elect()
    cluster.advance(2_000)
    measure(cluster, node, write_ms, 12)
    cluster.advance(1_000)
    assert problems(cluster, node) == expected


def test_the_disk_is_not_blamed_after_the_other_programs_have_ended(make_cluster, monkeypatch, caplog):
    cluster = make_cluster(1)
    cluster.clock.thread_shares = (0.1, 0.8)
    node = cluster.boot().elect()
    cluster.advance(2_000)
    monkeypatch.setattr(type(node.core), "write_ms", 700.0)  # the latest write of a node that is idle now
    measure(cluster, node, 700, 12)
    cluster.advance(1_000)
    cluster.clock.thread_shares = None
    cluster.advance(8_000)
    assert problems(cluster, node) == {"cpu wait": Level.WARNING}
    assert "is slow" not in caplog.text
    assert "short of CPU" in caplog.text


@pytest.mark.parametrize("fact", [{"host_cpu_wait_percent": "50"}, {"recent_cpu_short_seconds": "10"}])
def test_a_follower_that_waits_for_a_core_is_named_as_the_cause_of_the_leaders_delays(fact):
    delays = {
        "recent_commits": "500", "recent_commit_p99_usec": "900000", "raft_unapplied_seconds": "6",
        "raft_behind_seconds": "node2=20", "recent_publisher_throttle_seconds": "20",
        "recent_leader_terms": ",".join(f"{term}=election" for term in range(6)),
    }  # fmt: skip
    nodes = doctor_cluster(**fact, host_cpu_percent="3")
    nodes[0] = replace(nodes[0], info={**nodes[0].info, **delays})
    found = judged(nodes)
    texts = {each.subject: each.text for each in found if each.is_problem}
    assert texts.pop("cpu wait").startswith("node2 ")
    assert texts.keys() == {"commits", "writes", "followers", "publishers", "elections"}
    for text in texts.values():
        assert text.endswith("the wait for a CPU core on node2")
        assert "disk" not in text
        assert "network" not in text
    assert "cpu" not in {each.subject for each in found}
