"""Order of batches: nothing joins or overtakes a batch once something was computed from it."""

from collections.abc import Callable
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.modules.migration.commands.follow import SOURCE, EffectKind
from ironkv.raft.config import Overloaded
from ironkv.state.commands.costs.model import FREE
from ironkv.state.commands.scripting.effects import EVICT
from ironkv.state.machine.items import Effects
from tests.support.proposals import Asker
from tests.support.scripts import LONG, all_equal, run, send_script
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

INCR = "return redis.call('INCR', KEYS[1])"


def hold_threads(node: VirtualNode) -> Callable[[], None]:
    """Keep the next script that moves to a thread from ending. Return a function that ends it."""
    held: list[tuple[Callable[[], Any], Callable[[Any], None]]] = []
    node.scheduler.run_in_thread = lambda work, done: held.append((work, done))  # type: ignore[method-assign]

    def end() -> None:
        work, done = held.pop()
        done(work())

    return end


def test_script_that_arrives_at_the_end_of_a_slow_one_sees_its_writes(
    cluster: Cluster, leader: VirtualNode
) -> None:
    slow = leader.client()
    fast = leader.client()
    assert run(fast, INCR, "n") == 1
    end_thread = hold_threads(leader)
    assert run(slow, LONG + INCR, "n") is None
    end_thread()
    assert run(fast, INCR, "n") == 3
    assert slow.take() == [2]
    assert all_equal(cluster)


def test_script_in_the_batch_of_a_slow_one_sees_its_writes(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    client.raw(encode(["EVAL", LONG + INCR, "1", "n"]) + encode(["EVAL", INCR, "1", "n"]))
    cluster.advance(500)
    assert client.take() == [1, 2]
    assert all_equal(cluster)


def test_write_that_arrives_at_the_end_of_a_slow_script_gets_the_current_time(
    cluster: Cluster, leader: VirtualNode
) -> None:
    slow = leader.client()
    other = leader.client()
    end_thread = hold_threads(leader)
    assert run(slow, LONG + INCR, "n") is None
    cluster.advance(900)  # a longer script is an outage, in which the write would be held
    end_thread()
    assert other.ask("SET k v PX 2000") == [b"OK"]
    cluster.advance(100)
    assert other.ask("PTTL k") == [1900]


def test_read_behind_a_slow_script_sees_its_write(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("SET k old")
    client.raw(encode(["EVAL", LONG + "return redis.call('SET', 'k', 'new')", "0"]) + encode(["GET", "k"]))
    cluster.advance(500)
    assert client.take() == [b"OK", b"new"]


@pytest.mark.parametrize("in_transaction", [False, True])
def test_read_that_arrives_at_the_end_of_a_slow_script_gets_the_current_time(
    cluster: Cluster, leader: VirtualNode, in_transaction: bool
) -> None:
    client = leader.client()
    client.ask("SET k v PX 1000")
    end_thread = hold_threads(leader)
    assert run(client, LONG + INCR, "n") is None
    cluster.advance(2000)
    end_thread()
    client.send(*(["MULTI", "GET k", "EXEC"] if in_transaction else ["GET k"]))
    cluster.advance(100)
    assert client.take()[-1] == ([None] if in_transaction else None)


def test_eviction_does_not_overtake_a_watch_check(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("SET k 1", "WATCH k", "MULTI", "SET seen 1", "GET k")
    client.send("EXEC")
    leader.proposals.add(Asker(0), Effects([0, [EVICT, b"k"]]), FREE, 0)
    cluster.settle()
    assert client.take() == [[b"OK", b"1"]]


def test_attempt_that_a_script_has_seen_is_not_cancelled(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    def overloaded(data: bytes) -> None:
        raise Overloaded

    moving = leader.client()
    client = leader.client()
    client.ask("RPUSH from a")
    with monkeypatch.context() as patch:
        patch.setattr(leader.driver, "append", overloaded)
        moving.send("BLMOVE from to LEFT LEFT 0")
        assert run(client, "return redis.call('LSET', 'to', 0, 'b')") is None
        moving.vanish()
    cluster.advance(200)
    assert client.take() == [b"OK"]
    assert all_equal(cluster)


def test_script_sees_the_random_choice_of_an_earlier_write(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    client.ask(f"SADD s {' '.join(f'm{n}' for n in range(200))}")
    for _ in range(20):
        send_script(client, "return redis.call('SPOP', 's')")
        client.send("SPOP s")
    cluster.settle()
    popped = client.take()
    assert len({*popped}) == 40
    assert client.ask("SCARD s") == [160]
    assert all_equal(cluster)


@pytest.mark.parametrize(("pop", "entries"), [("SPOP s", 1), ("SPOP s 2", 1), ("MULTI;SPOP s;EXEC", 6)])
def test_pops_share_an_entry_with_later_scripts(
    cluster: Cluster, leader: VirtualNode, pop: str, entries: int
) -> None:
    client = leader.client()
    client.ask(f"SADD s {' '.join(f'm{n}' for n in range(200))}")
    before = leader.core.last_index
    for _ in range(5):
        client.send(*pop.split(";"))
        send_script(client, "redis.call('INCR', 'n') return redis.call('SMEMBERS', 's')")
    cluster.settle()
    assert sorted(client.take()[-1]) == sorted(client.ask("SMEMBERS s")[0])
    assert leader.core.last_index == before + entries
    assert all_equal(cluster)


def follow_a_source_without_keys(cluster: Cluster, leader: VirtualNode) -> None:
    """Begin a migration and end its transfer, during which scripts would be refused."""
    assert leader.client().ask("IRONKV FOLLOW 127.0.0.1 1") == [b"OK"]
    migration = leader.group.keyspace.tables.migration
    assert migration is not None
    transfer = [
        [SOURCE, int(EffectKind.BEGIN), migration.number, b"token"],
        [SOURCE, int(EffectKind.FOLLOW), b"token", 0, b"0" * 40, 0, []],
    ]
    leader.do(lambda: leader.server.admission.submit(Asker(0), Effects(transfer)))
    cluster.settle()


def test_writes_behind_the_end_of_a_migration_are_accepted(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    follow_a_source_without_keys(cluster, leader)
    client.send("IRONKV FOLLOW NO ONE DISCARD", "RPUSH jobs a")
    send_script(client, "return redis.call('LSET', 'jobs', 0, 'b')")
    assert client.ask("LRANGE jobs 0 -1") == [b"OK", 1, b"OK", [b"b"]]
    assert all_equal(cluster)


def test_script_sees_a_write_that_is_refused_for_its_whole_entry(
    cluster: Cluster, leader: VirtualNode
) -> None:
    client = leader.client()
    asker = Asker(0)
    follow_a_source_without_keys(cluster, leader)
    leader.proposals.write(asker, [b"IRONKV FOLLOW NO ONE DISCARD".split(), b"RPUSH jobs a".split()], FREE, 0)
    leader.group.wake()
    assert "no such key" in run(client, "return redis.call('LSET', 'jobs', 0, 'b')")
    assert str(asker.told[1]).startswith("READONLY")
    assert all_equal(cluster)


def test_reads_behind_a_script_fail_with_it_without_a_majority(make_cluster: Maker) -> None:
    cluster = make_cluster(reads="read_index").boot()
    leader = cluster.elect()
    client = leader.client()
    assert run(client, "return 1") == 1
    cluster.isolate(leader.id)
    send_script(client, "return 1")
    client.send("GET k")
    cluster.advance(3000)
    assert [reply[:1] for reply in client.take()] == ["-", "-"]
