"""The leader serves no blocked worker whose proxy or follower has stopped responding."""

import pytest

from tests.features.returns.workers import Site

pytestmark = pytest.mark.parametrize("site", ["proxy", "follower"], indirect=True)


def set_silent(site: Site, is_silent: bool) -> None:
    """Let nothing from the proxy or the follower reach the leader, without an error on any connection."""
    if site.way == "follower":
        site.cluster.leader().links.is_busy = lambda peer: True  # a frozen node's kernel acknowledges probes
        site.cluster.nodes["node1"].pause() if is_silent else site.cluster.nodes["node1"].resume()
        return
    for end in site.proxy.ends_to("node2"):
        end.peer.is_cut = is_silent
        end.peer.wake()
    site.proxy.connect_error = OSError("timed out") if is_silent else None


@pytest.mark.parametrize(
    ("wait", "fill"),
    [
        ("BLPOP jobs 0", "RPUSH jobs a"),
        ("BLMOVE jobs taken LEFT LEFT 0", "RPUSH jobs a"),
        ("BZPOPMIN jobs 0", "ZADD jobs 1 a"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s * job a"),
    ],
)
def test_other_workers_get_the_jobs_and_the_silent_one_keeps_its_place(site, wait, fill):
    site.ask("XGROUP CREATE s g $ MKSTREAM")
    silent = site.worker().send(wait)
    second = site.worker(way="leader").send(wait)
    third = site.worker(way="leader").send(wait)
    set_silent(site, True)
    site.cluster.advance(1_200)
    site.ask(fill)
    assert len(second.take()) == 1
    set_silent(site, False)
    site.cluster.advance(400)
    site.ask(fill)
    site.cluster.advance(100)
    assert (len(silent.take()), third.take()) == (1, [])


def test_job_waits_until_the_only_receiver_is_heard_again(site):
    worker = site.worker().send("BLPOP jobs 0")
    set_silent(site, True)
    site.cluster.advance(1_200)
    site.ask("RPUSH jobs a")
    assert site.jobs() == [b"a"]
    set_silent(site, False)
    site.cluster.advance(600)
    assert worker.take() == [[b"jobs", b"a"]]


def test_worker_that_has_waited_for_long_is_served_at_once(site):
    worker = site.worker().send("BLPOP jobs 0")
    site.cluster.advance(5_000)
    site.ask("RPUSH jobs a")
    assert worker.take() == [[b"jobs", b"a"]]
