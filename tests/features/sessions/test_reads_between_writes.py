"""Reads between the writes of a request group: they run on a draft, and the log keeps their replies."""

import pytest

from ironkv.replication.writes import preparation
from ironkv.server import admission
from tests.support.call_counts import calls_in
from tests.support.sessions import Sender, cluster

__all__ = ["cluster"]


def replies_and_entries(cluster, *requests):
    """Run a request group that ends with a write, and check that the next leader has the same replies."""
    sender = Sender(cluster)
    client = sender.client()
    before = cluster.leader().group.keyspace.applied_index
    client.send(sender.head(1, len(requests)), *requests)
    cluster.advance(10)
    sent = client.transport.sent
    entries = cluster.leader().group.keyspace.applied_index - before
    cluster.elect("node2")
    [kept] = sender.client().ask(sender.resume(1))
    assert b"+OK\r\n" + b"".join(kept) == sent
    return client.take()[1:], entries


def test_each_read_sees_the_writes_before_it_and_no_others(cluster):
    requests = [
        "INCR n",
        "GET n",
        "RPUSH l a",
        "LRANGE l 0 -1",
        "GET n",
        "SELECT 1",
        "INCR n",
        "INCR n",
        "GET n",
    ]
    replies, _ = replies_and_entries(cluster, *requests, "DEL n")
    assert replies == [1, b"1", 1, [b"a"], b"1", b"OK", 1, 2, b"2", 1]


def test_reads_and_scripts_share_one_entry(cluster):
    script = "EVAL return(redis.call('incr','n')) 0"
    replies, entries = replies_and_entries(cluster, "INCR n", "GET n", script, "INCR n", "GET n", "INCR n")
    assert (replies, entries) == ([1, b"1", 2, 3, b"3", 4], 1)


def test_a_read_does_not_rely_on_a_random_choice_of_the_draft(cluster):
    cluster.leader().client().ask("SADD s " + " ".join(map(str, range(100))))
    requests = ["MULTI", "SPOP s 99", "EXEC", "SMEMBERS s", "SPOP s"]
    (*_, left, last), entries = replies_and_entries(cluster, *requests)
    assert (left, entries) == ([last], 2)


def test_large_replies_are_spread_over_entries(cluster, monkeypatch):
    monkeypatch.setattr(preparation, "EFFECTS_PER_ENTRY", 150)
    cluster.leader().client().ask("SET k " + "x" * 100)
    replies, entries = replies_and_entries(cluster, *["INCR n", "GET k"] * 6, "INCR n")
    assert (replies[::2], replies[1::2]) == ([*range(1, 8)], [b"x" * 100] * 6)
    assert entries == 3


@pytest.mark.parametrize("rounds", [1, 3])
def test_an_entry_that_is_full_ends_between_any_two_requests(cluster, monkeypatch, rounds):
    monkeypatch.setattr(admission, "ENTRY_WORK_NS", 0)
    replies, _ = replies_and_entries(cluster, *["INCR n", "GET n", "GET n"] * rounds, "INCR n")
    assert [*map(int, replies)] == [*sorted([*range(1, rounds + 1)] * 3), rounds + 1]


def test_a_refused_write_leaves_the_reads_around_it_right(cluster):
    cluster.leader().client().ask("CONFIG SET maxmemory 20mb")
    requests = ["INCR n", "GET n", "SETRANGE big 400000000 x", "EXISTS big", "INCR n", "GET n", "INCR n"]
    replies, _ = replies_and_entries(cluster, *requests)
    assert "OOM" in str(replies.pop(2))
    assert replies == [1, b"1", 0, 2, b"2", 3]


def test_alternating_costs_hardly_more_calls_than_writing_first(cluster):
    cluster.clock.stop_stopwatch()
    sender = Sender(cluster)
    client = sender.client()
    writes = [f"INCR key{number}" for number in range(100)]
    reads = [f"GET key{number}" for number in range(100)]

    def calls(number, requests):
        return calls_in(lambda: client.ask(sender.head(number, 201), *requests, "INCR n"))

    calls(1, writes + reads)
    alternating = [request for pair in zip(writes, reads, strict=True) for request in pair]
    assert calls(2, alternating) < calls(3, writes + reads) + 500
