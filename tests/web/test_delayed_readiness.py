"""`/readyz?min_ready_s=30` waits once after the start of a node."""

from ironkv.web import health


def probe_of(cluster, monkeypatch):
    """Return a function that lets some seconds pass, and tells whether the probe then passes."""
    monkeypatch.setattr(health, "readiness", lambda stats: {"leader": stats["problem"]})
    delayed = health.DelayedReadiness()

    def passes_after(seconds, problem="", is_alone=False):
        cluster.advance(1_000 * seconds)
        return not health.failures(
            delayed.checks({"problem": problem, "raft": {"reads_alone": is_alone}}, 30)
        )

    return passes_after


def test_wait_begins_when_the_node_is_ready_and_is_not_repeated(cluster, monkeypatch):
    passes_after = probe_of(cluster, monkeypatch)
    assert not passes_after(0, "no leader is known")
    assert [passes_after(seconds) for seconds in (40, 29, 2)] == [False, False, True]
    assert not passes_after(2, "no leader is known")
    assert passes_after(2)


def test_only_voter_does_not_wait(cluster, monkeypatch):
    passes_after = probe_of(cluster, monkeypatch)
    assert passes_after(0, is_alone=True)
    assert passes_after(1)
