"""Moves of slots between shards of real nodes, in virtual time. M1 to M13: see their DESIGN.md."""

from collections.abc import Callable

import pytest

from ironkv.modules.shards.machine import parts
from ironkv.modules.shards.node import export, gate
from ironkv.modules.shards.node.messages import Envelope, MapNews, PartAck, PartOffer
from ironkv.replication.group import LOG_TIMEOUT_MIN_MS
from ironkv.state.slots import slot_of
from tests.profiles import scaled
from tests.support.slot_moves import (
    MOVING,
    A,
    assert_replicas_agree,
    begin,
    moved_to,
    resume,
    stored,
    without_last_part,
    without_report,
)
from tests.support.virtual_shards import Shard, Shards


def test_values_of_all_types_move_with_their_deadlines(shards: Shards, first: Shard, second: Shard) -> None:
    writes = [
        "SET {a}string v PX 100000", "HSET {a}hash f v g w", "HPEXPIRE {a}hash 90000 FIELDS 1 f",
        "RPUSH {a}list 1 2 3", "SADD {a}set x y", "ZADD {a}zset 1.5 m", "PFADD {a}hll x",
        "XADD {a}stream 1-1 f v", "XGROUP CREATE {a}stream g 0", "XREADGROUP GROUP g c STREAMS {a}stream >",
        "RPUSH {a}large " + "x " * 10_000, "SET b stays",
    ]  # fmt: skip
    first.ask(*writes)
    keys = sorted(first.ask("KEYS {a}*")[0])
    reads = [b"%b %b" % (name, key) for key in keys for name in (b"DUMP", b"PEXPIRETIME", b"OBJECT ENCODING")]
    before = first.ask(*reads)
    shards.move(str(A), second)
    assert second.ask(*reads) == before
    assert first.ask("GET {a}string", "GET b", "DBSIZE") == [moved_to(second), b"stays", 1]
    assert second.ask("GET b", "DBSIZE") == [moved_to(first, slot_of(b"b")), len(keys)]
    assert stored(first) == 1
    assert_replicas_agree(shards)


def test_pop_cannot_return_once_its_slot_has_been_away(shards: Shards, first: Shard, second: Shard) -> None:
    """The key may have been deleted at the other shard, and the element would then be invented."""
    first.ask("RPUSH a token", "BLPOP a 0", "RPUSH b job", "BLPOP b 0")
    shards.move(str(A), second)
    shards.move(str(A), first)
    assert [*first.leader().keyspace.tables.popped_keys.keys] == [(0, b"b")]
    assert_replicas_agree(shards)


def test_bloom_filter_keeps_its_items(shards: Shards, first: Shard, second: Shard) -> None:
    items = " ".join(map(str, range(300)))
    first.ask(f"BF.INSERT a CAPACITY 200 EXPANSION 2000 ITEMS {items}")  # the second layer has 600 kB
    dumped = first.ask("DUMP a")
    shards.move(str(A), second)
    assert second.ask(f"BF.MEXISTS a {items}", "DUMP a") == [[1] * 300, *dumped]
    assert_replicas_agree(shards)


def test_json_document_above_the_limit_moves(shards: Shards, first: Shard, second: Shard) -> None:
    text = b'"%b"' % (b"x" * (4 << 20))
    first.ask("CONFIG SET limits.max_json_document_bytes 8mb")
    assert first.leader().client().call(b"JSON.SET", b"a", b"$", text) == b"OK"
    first.ask("CONFIG SET limits.max_json_document_bytes 4mb")
    shards.move(str(A), second)
    assert second.ask("JSON.GET a") == [text]
    assert_replicas_agree(shards)


@pytest.mark.slow
def test_all_slots_move_there_and_back(shards: Shards, first: Shard, second: Shard) -> None:
    first.ask(*(f"SET key{n} {n}" for n in range(3_000)))
    shards.move("0-16383", second)
    assert (stored(first), second.ask("DBSIZE", "GET key7")) == (0, [3_000, b"7"])
    assert first.ask("SHARDS REMOVE shard2")[0].startswith("-ERR shard2 still owns slots")
    shards.move("0-16383", first)
    assert (stored(second), first.ask("DBSIZE", "GET key7")) == (0, [3_000, b"7"])
    assert first.ask("SHARDS REMOVE shard2") == [b"OK"]
    shards.advance(1_500)
    assert second.sharding.own is None
    assert second.ask("GET a") == [moved_to(first)]


@pytest.mark.sweep
@pytest.mark.parametrize(
    "write",
    [
        "INCR {a}n", "DEL {a}n", "PEXPIRE {a}n 50000", "RENAME {a}n {a}m", "SPOP {a}s", "XACK {a}x g 1-1",
        "XGROUP CREATECONSUMER {a}x g d", "SORT {a}s STORE {a}m", "MULTI;INCR {a}n;SET {a}m 1;EXEC",
        "EVAL redis.call('spop','{a}s');redis.call('set','{a}m',1) 0",
    ],
)  # fmt: skip
def test_write_after_the_first_copy_arrives(
    shards: Shards, first: Shard, second: Shard, write: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    first.ask("SET {a}n 1", "SADD {a}s 1 2 3", "XADD {a}x 1-1 f v", "XGROUP CREATE {a}x g 0")
    first.ask("XREADGROUP GROUP g c STREAMS {a}x >")
    with monkeypatch.context() as patch:
        patch.setattr(export, "SKEW_MAX_MS", -1)
        begin(shards, second, lambda envelope, to: True)
        assert (stored(second), second.ask("DBSIZE", "KEYS *", "RANDOMKEY", "SCAN 0")) == (
            3,
            [0, [], None, [b"0", []]],
        )
        first.ask(*([write] if write.startswith("EVAL") else write.split(";")))
        reads = [f"{name} {{a}}{key}" for key in "nmsx" for name in ("DUMP", "PEXPIRETIME")]
        before = first.ask(*reads)
    resume(shards)
    assert second.ask(*reads) == before
    assert_replicas_agree(shards)


def test_requests_for_frozen_slots_wait_and_others_do_not(
    shards: Shards, first: Shard, second: Shard
) -> None:
    first.ask("SET a 1")
    begin(shards, second, without_last_part)
    assert first.sharding.is_frozen
    writer = first.client()
    reader = first.client()
    at_follower = first.followers()[0].client()
    assert writer.ask("SET a 2") == reader.ask("GET a") == at_follower.ask("GET a") == []
    assert first.ask("SET b 1") == [b"OK"]
    resume(shards)
    assert writer.take() == reader.take() == at_follower.take() == [moved_to(second)]
    assert second.ask("GET a") == [b"1"]


def test_no_timeout_thaws_a_slot_without_the_first_shard(shards: Shards, first: Shard, second: Shard) -> None:
    third = shards.add()
    shards.move(str(A), second)
    second.ask("SET a 1")
    begin(shards, third, without_report)
    waiting = [second.client().send("GET a"), third.client().send("SET a 2")]
    shards.advance(gate.FROZEN_WAIT_MS + 100)
    assert [client.take() for client in waiting] == [[MOVING], [MOVING]]
    shards.advance(scaled(60_000, in_ci=12_000))
    assert second.ask("GET a") == third.ask("GET a") == [MOVING]
    resume(shards)
    assert third.ask("GET a") == [b"1"]


@pytest.mark.parametrize("stage", [without_last_part, without_report])
def test_cancelled_move_leaves_the_slot_where_it_was(
    shards: Shards, first: Shard, second: Shard, stage: Callable[[Envelope, Shard], bool]
) -> None:
    first.ask("SET a 1", "SET {a}gone 1")
    begin(shards, second, stage)
    waiting = first.client().send("INCR a")
    assert first.ask("SHARDS CANCEL") == [1]
    assert waiting.take() == [2]
    assert first.ask("DEL {a}gone", f"SHARDS MOVE shard2 {A}") == [1, [2]]
    resume(shards)
    assert second.ask("GET a", "DBSIZE") == [b"2", 1]


@pytest.mark.sweep
@pytest.mark.parametrize("stage", [without_last_part, without_report])
@pytest.mark.parametrize("victim", [0, 1, 2])
def test_move_goes_on_under_the_next_leader(
    shards: Shards, first: Shard, second: Shard, stage: Callable[[Envelope, Shard], bool], victim: int
) -> None:
    third = shards.add()
    shards.move(str(A), second)
    second.ask(*(f"SET {{a}}{n} {n}" for n in range(2_500)))
    begin(shards, third, stage)
    shard = shards.all[victim]
    shard.crash(name := shard.leader().id)
    shard.elect()
    resume(shards)
    shard.boot(name)
    assert third.ask("DBSIZE", "GET {a}2499") == [2_500, b"2499"]
    assert (stored(second), second.ask("GET a")) == (0, [moved_to(third)])
    shards.advance(1_000)
    assert_replicas_agree(shards)


def test_new_leader_refuses_at_apply_what_it_admitted_before_it_knew_of_the_freeze(
    shards: Shards, first: Shard, second: Shard
) -> None:
    first.ask("SET a 1")
    begin(shards, second, without_last_part)
    node = first.leader().parts.shards.node
    assert node is not None
    node.gate.open = b"\1" * len(node.gate.open)
    replies = first.ask("SET b 1", "GET a", *["INCR a"] * 8, "MULTI", "INCR a", "EXEC")
    assert replies == [b"OK", *[MOVING] * 9, b"OK", b"QUEUED", MOVING]
    assert str(first.ask("MULTI", "GET a", "EXEC")[-1][0]) == MOVING[1:]
    assert "non local key" in first.ask("EVAL return(redis.call('incr','a')) 0")[0]
    resume(shards)
    assert second.ask("GET a") == [b"1"]
    assert_replicas_agree(shards)


def test_target_waits_for_the_map_instead_of_sending_clients_back(
    shards: Shards, first: Shard, second: Shard
) -> None:
    first.ask("SET a 1")
    begin(shards, second, lambda e, to: not (type(e.body) is MapNews and not e.body.map.moves))
    assert first.ask("GET a") == [moved_to(second)]
    waiting = second.client()
    assert waiting.ask("GET a") == []
    resume(shards)
    assert waiting.take() == [b"1"]


def test_move_ends_although_clients_write_faster_than_it_copies(
    shards: Shards, first: Shard, second: Shard, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(parts, "PART_KEYS", 2)
    monkeypatch.setattr(export, "LEFT_KEYS", 2)
    monkeypatch.setattr(export, "CATCH_UP_MIN", 10)
    writer = first.client()
    names = [f"{{a}}{n}" for n in range(20)]
    writer.ask(*(f"INCR {name}" for name in names))

    def write_on(envelope: Envelope, to: Shard) -> bool:
        if type(envelope.body) is PartOffer:
            writer.send(*(f"INCR {name}" for name in names))
        return True

    begin(shards, second, write_on)
    shards.wait_for_moves()
    writer.take()
    acknowledged = sum(type(reply) is int for reply in writer.replies)
    assert sum(map(int, second.ask("MGET " + " ".join(names))[0])) == acknowledged > 100


def test_key_that_has_expired_at_the_source_stays_expired(shards: Shards, first: Shard) -> None:
    second = shards.add(walls=dict.fromkeys(["node1", "node2", "node3"], -1_500.0))
    first.ask("SET a 1 PX 250")
    begin(shards, second, lambda envelope, to: not (type(envelope.body) is PartAck and stored(second)))
    shards.advance(100)
    assert (first.ask("GET a"), stored(second)) == ([None], 1)
    resume(shards)
    assert second.ask("GET a") == [None]


def test_slots_are_not_frozen_while_the_clocks_differ(shards: Shards, first: Shard) -> None:
    second = shards.add(walls=dict.fromkeys(["node1", "node2", "node3"], 60_000.0))
    begin(shards, second, lambda envelope, to: True)
    assert first.ask("SET a 1") == [b"OK"]
    assert (
        b"the clocks of the source and target shards differ by 60 s" in first.ask("SHARDS STATUS")[0][-1][0]
    )


def test_waiting_clients_follow_their_keys(shards: Shards, first: Shard, second: Shard) -> None:
    popper, reader, watcher, subscriber, caching, other = (first.client() for _ in range(6))
    popper.ask("BLPOP a 0"), reader.ask("XREAD BLOCK 0 STREAMS {a}x $"), other.ask("BLPOP b 0")
    (
        watcher.ask("WATCH a"),
        subscriber.ask("SSUBSCRIBE a"),
        caching.ask("HELLO 3", "CLIENT TRACKING ON", "GET a"),
    )
    shards.move(str(A), second)
    assert popper.take() == reader.take() == [moved_to(second)]
    assert other.take() == []
    assert watcher.ask("MULTI", "SET b 1", "EXEC")[-1] is None
    assert subscriber.take() == [[b"sunsubscribe", b"a", 0]]
    assert caching.take() == [[b"invalidate", None]]


def test_blocked_client_stays_blocked_through_a_cancelled_move(
    shards: Shards, first: Shard, second: Shard
) -> None:
    popper = first.client().send("BLPOP a 0")
    begin(shards, second, without_last_part)
    first.ask("SHARDS CANCEL")
    assert (popper.take(), first.ask("RPUSH a x"), popper.take()) == ([], [1], [[b"a", b"x"]])


def test_flush_is_refused_during_a_move(shards: Shards, first: Shard, second: Shard) -> None:
    first.ask("SET a 1")
    begin(shards, second, without_report)
    for shard in (first, second):
        assert all(reply.startswith("-TRYAGAIN slots") for reply in shard.ask("FLUSHALL", "FLUSHDB"))
    resume(shards)
    assert second.ask("GET a", "FLUSHALL", "GET a") == [b"1", b"OK", None]


def test_state_of_a_move_survives_snapshots_and_restarts(shards: Shards, first: Shard, second: Shard) -> None:
    first.ask("SET a 1")
    begin(shards, second, without_report)
    for shard in (first, second):
        for node in shard.nodes.values():
            node.client().ask("BGSAVE")
    shards.advance(1_000)
    for shard in (first, second):
        for name in shard.names:
            shard.crash(name)
        shard.boot().elect()
    assert first.sharding.is_frozen
    assert second.sharding.is_undecided
    resume(shards)
    assert second.ask("GET a") == [b"1"]


def test_write_that_has_waited_for_a_hanging_disk_moves_with_its_slot(
    shards: Shards, first: Shard, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the leader gave up the write's batch, the move would not learn that the entry is applied later."""
    source = shards.add(1)
    shards.move(str(A), source)
    assert source.ask("SET {a}k old") == [b"OK"]
    with monkeypatch.context() as patch:
        patch.setattr(export, "SKEW_MAX_MS", -1)
        begin(shards, first, lambda envelope, to: True)
        assert stored(first) == 1
        source.automatic_disk = False
        writer = source.client().send("SET {a}k new")
        shards.advance(LOG_TIMEOUT_MIN_MS + 500)
        source.automatic_disk = True
        shards.advance(200)
        assert writer.take() == [b"OK"]
        assert source.ask("GET {a}k") == [b"new"]
    resume(shards)
    assert first.ask("GET {a}k") == [b"new"]
