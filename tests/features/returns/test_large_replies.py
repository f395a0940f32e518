"""The reply of a pop survives a failover, whatever its size, and is freed once it has arrived."""

import pytest

from ironkv.state.tables import sessions
from ironkv.state.tables.large_replies import GRACE_MS, LargeReplies
from tests.features.returns.workers import Site

pytestmark = pytest.mark.extended
RELAYED = pytest.mark.parametrize("site", ["proxy", "follower"], indirect=True)
JOB = b"j" * (3 << 20)


def held(site: Site) -> list[int]:
    return [len(node.keyspace.tables.sessions.large.groups) for node in site.cluster.nodes.values()]


def push(site: Site, *jobs: bytes) -> None:
    assert site.cluster.leader().client().call(b"RPUSH", b"jobs", *jobs) == len(jobs)


def lose_leader_before_it_replies(site: Site, *requests: str) -> list:
    workers = [site.worker() for _ in requests]
    cluster = site.cluster
    with site.commits_held():
        for worker, request in zip(workers, requests, strict=True):
            worker.send(request)
            cluster.nodes["node2"].finish()
            cluster.settle()
        site.proxy.mute("node2")
        cluster.cut.add(("node2", "node1"))
    site.proxy.kill("node2")
    cluster.heal(lose=True)
    cluster.advance(2_000)
    return workers


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("request_", "reply"),
    [("BLPOP jobs 0", [b"jobs", JOB]), ("RPOP jobs", JOB), ("LMPOP 1 jobs LEFT", [b"jobs", [JOB]])],
    ids=["BLPOP", "RPOP", "LMPOP"],
)
@RELAYED
def test_large_job_survives_the_leader(site, request_, reply):
    push(site, JOB)
    (worker,) = lose_leader_before_it_replies(site, request_)
    assert worker.take() == [reply]
    assert held(site) == [0, 0]


@RELAYED
def test_jobs_that_together_exceed_the_memory_of_the_sessions_survive(site, monkeypatch):
    monkeypatch.setattr(sessions, "KEPT_BYTES", 1 << 20)
    job = JOB[: 600 << 10]
    push(site, job, job, job)
    workers = lose_leader_before_it_replies(site, *["BLPOP jobs 0"] * 3)
    assert [worker.take() for worker in workers] == [[[b"jobs", job]]] * 3


@RELAYED
def test_delivered_job_is_freed_on_all_nodes(site):
    push(site, JOB, JOB)
    for request in "BLPOP jobs 0", "LPOP jobs":
        assert len(site.worker().send(request).take()) == 1
        site.cluster.advance(200)
        assert held(site) == [0, 0, 0]


@pytest.mark.sweep
@pytest.mark.parametrize("kilobytes", [300, 2_100, 3_100, 4_200])
@RELAYED
def test_large_job_returns_if_its_worker_dies_while_it_reads(site, kilobytes):
    job = b"j" * (kilobytes << 10)
    push(site, job)
    worker = site.worker()
    worker.end.pause_reading()
    worker.send("BLPOP jobs 0")
    site.cluster.advance(50)  # until the followers have applied the pop
    assert held(site) == [1, 1, 1]
    worker.reset()
    assert site.jobs() == [job]
    assert held(site) == [0, 0, 0]


def test_reply_outlasts_the_first_entries_after_a_long_outage():
    large = LargeReplies()
    large.hold((b"session", 0), 1, {0: (JOB, 2)}, 1_000)
    assert large.trim(999) == 1_000
    assert large.trim(10**9) == 10**9 + GRACE_MS
    assert large.of((b"session", 0), 1)
    large.trim(10**9 + GRACE_MS)
    assert not large.groups
