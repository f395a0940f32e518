"""Moves that meet evictions, clocks, full targets, new leaders and late messages."""

import re
from collections import Counter
from itertools import count

import pytest

from ironkv.errors import OUT_OF_MEMORY
from ironkv.modules.shards.machine import parts
from ironkv.modules.shards.machine.effects import SharedUpdate
from ironkv.modules.shards.node import export
from ironkv.modules.shards.node.messages import Envelope, PartAck
from ironkv.state.commands.costs.model import FREE
from ironkv.state.commands.scripting.effects import EVICT
from ironkv.state.keyspace.size_count import EMPTY_BYTES
from ironkv.state.keyspace.victims import POLICIES, VictimChooser
from ironkv.state.machine.items import Effects
from ironkv.state.slots import slot_of
from tests.support.slot_moves import (
    MOVING,
    begin,
    moved_to,
    parts_of,
    resume,
    stored,
    without_last_part,
    without_report,
)
from tests.support.virtual_shards import Shard, Shards


def evict(shard: Shard, key: bytes) -> None:
    leader = shard.leader()
    leader.group.submit_item(leader.features.memory.eviction, Effects([[EVICT, key]]), FREE)
    shard.settle()


def test_key_that_is_evicted_after_its_copy_does_not_come_back(
    shards: Shards, first: Shard, second: Shard
) -> None:
    first.ask("SET a 1")
    begin(shards, second, lambda envelope, to: not (type(envelope.body) is PartAck and stored(second)))
    evict(first, b"a")
    assert first.ask("GET a") == [None]
    resume(shards)
    assert second.ask("GET a") == [None]


def test_frozen_keys_are_not_evicted(shards: Shards, first: Shard, second: Shard) -> None:
    first.ask("SET a 1")
    begin(shards, second, without_report)
    chooser = VictimChooser(first.leader().keyspace)
    chooser.policies = [POLICIES["allkeys-random"]]
    assert (chooser.has_candidates(), chooser.coldest(1)) == (False, [])
    evict(first, b"a")  # it was chosen before the freeze was applied
    assert stored(first) == 1


def test_move_goes_on_when_the_clocks_agree_again(shards: Shards, first: Shard) -> None:
    second = shards.add(walls=dict.fromkeys(["node1", "node2", "node3"], -60_000.0))
    begin(shards, second, lambda envelope, to: True)
    assert first.sharding.map.moves
    for node in second.nodes.values():
        node.wall_off_ms = 0.0
    shards.wait_for_moves()


@pytest.mark.extended
def test_the_target_does_not_adopt_a_clock_that_jumps_after_the_freeze(
    shards: Shards, first: Shard, second: Shard
) -> None:
    shards.move(str(slot_of(b"b")), second)
    assert second.ask("SET b 1 EX 600") == first.ask("SET a 1") == [b"OK"]
    begin(shards, second, without_last_part)
    assert first.sharding.is_frozen
    for node in first.nodes.values():
        node.wall_off_ms = 3_600_000.0
    shards.advance(200)
    assert first.ask("SET c 1") == [b"OK"]
    first.elect(first.followers()[0].id)  # the next leader sends the keys with its present time
    shards.passes = lambda envelope, to: True
    shards.advance(3_000)
    assert second.ask("GET b") == [b"1"]
    assert first.ask("GET a") == [b"1"]  # the slot has thawed, and the move waits for the clocks
    for node in second.nodes.values():
        node.wall_off_ms = 3_600_000.0
    shards.wait_for_moves()


@pytest.mark.slow
@pytest.mark.parametrize("later", ["source", "target"])
def test_move_says_when_a_clock_that_was_ahead_will_agree(shards: Shards, first: Shard, later: str) -> None:
    second = shards.add()
    ahead = first if later == "source" else second
    for wall_off_ms in (3_200.0, 0.0):
        for node in ahead.nodes.values():
            node.wall_off_ms = wall_off_ms
        shards.advance(200)
        ahead.elect(ahead.followers()[0].id)
    shards.advance(1_500)
    begin(shards, second, lambda envelope, to: True)
    obstacle = first.ask("SHARDS STATUS")[0][-1][0][-1].decode()
    found = re.search(rf"the {later} is slowing its clock down, .* continues in about (\d+) s", obstacle)
    assert found, obstacle
    shards.advance(1_000 * int(found[1]) - 1_500)
    assert first.sharding.map.moves
    shards.advance(3_000)
    assert not first.sharding.map.moves


def test_changes_do_not_pile_up_for_the_pause_while_a_move_waits(
    shards: Shards, first: Shard, second: Shard, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(export, "LEFT_KEYS", 2)
    monkeypatch.setattr(export, "CATCH_UP_MIN", 5)
    monkeypatch.setattr(export, "SKEW_MAX_MS", -1)
    begin(shards, second, lambda envelope, to: True)
    for number in range(5):
        first.ask(*(f"SET {{a}}{number}.{n} 1" for n in range(10)))
        shards.advance(100)
    assert stored(second) == 50


def test_full_target_deletes_the_keys_of_an_abandoned_attempt(
    shards: Shards, first: Shard, second: Shard, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(parts, "PART_KEYS", 1)
    first.ask(*(f"SET {{a}}{n} 1" for n in range(3)))
    admission = second.leader().server.admission
    monkeypatch.setattr(
        admission, "recheck_space_error", lambda: OUT_OF_MEMORY if stored(second) > 1 else None
    )
    begin(shards, second, lambda envelope, to: True)
    assert stored(second) == 2
    first.ask("DEL {a}0 {a}1")
    first.elect(first.followers()[0].id)
    shards.wait_for_moves()
    assert second.ask("DBSIZE") == [1]


def test_frozen_slots_do_not_wait_for_equal_users_under_a_new_leader(
    shards: Shards, first: Shard, second: Shard
) -> None:
    def without_users(envelope: Envelope, to: Shard) -> bool:
        return type(envelope.body) is not SharedUpdate

    begin(
        shards, second, lambda envelope, to: without_last_part(envelope, to) and without_users(envelope, to)
    )
    first.ask("ACL SETUSER ada")
    first.elect(first.followers()[0].id)
    shards.passes = without_users
    shards.wait_for_moves()


def test_script_behind_the_freeze_is_refused_as_a_whole(shards: Shards, first: Shard, second: Shard) -> None:
    begin(shards, second, without_last_part)
    gate = parts_of(first).gate
    gate.open = b"\1" * len(gate.open)  # as at a new leader that has not applied the freeze
    script = "EVAL redis.call('incr','b');redis.call('incr',KEYS[1]) 1 a"
    assert first.ask(script, "MULTI", script, "EXEC", "GET b") == [MOVING, b"OK", b"QUEUED", MOVING, None]


def test_blocked_client_whose_attempt_follows_the_freeze_is_redirected(
    shards: Shards, first: Shard, second: Shard
) -> None:
    popper = first.client()
    popper.ask("BLPOP a 0")
    leader = first.leader()
    node = parts_of(first)
    (queue,) = leader.features.blocking.queues[0, b"a"].values()
    (waiter,) = queue.waiters
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            leader.features.blocking, "send_back", lambda is_lost: None
        )  # the freeze wakes it later
        begin(shards, second, without_last_part)
    assert node.own.sharding.is_frozen
    leader.features.blocking._attempt(waiter)
    resume(shards)
    assert popper.take() == [moved_to(second)]


def test_late_message_does_not_bring_a_deleted_user_back(shards: Shards, first: Shard, second: Shard) -> None:
    late: list[Envelope] = []

    def holding_back(envelope: Envelope, to: Shard) -> bool:
        if type(envelope.body) is SharedUpdate and b"ada" in envelope.body.image:
            late.append(envelope)
        return envelope not in late

    shards.passes = holding_back
    first.ask("ACL SETUSER ada")
    assert first.ask("ACL DELUSER ada") == [1]
    shards.passes = lambda envelope, to: type(envelope.body) is not SharedUpdate
    parts_of(second).directory._dispatch(late[0])
    assert second.settle().ask("ACL USERS") == [[b"default"]]


def test_key_whose_name_is_too_long_stops_its_move_and_stays(
    shards: Shards, first: Shard, second: Shard, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(export, "PART_MAX", 100)
    key = "{a}" + 1_000 * "x"
    first.ask(f"SET {key} 1")
    begin(shards, second, lambda envelope, to: True)
    progress = parts_of(first).export.progress()
    assert progress is not None
    assert progress.obstacle.startswith("the name of a key is too long to move")
    assert first.ask(f"GET {key}", "SHARDS CANCEL") == [b"1", 1]
    shards.wait_for_moves()
    assert first.ask(f"GET {key}") == [b"1"]


def test_slots_that_are_leaving_a_shard_cannot_be_moved_to_it(
    shards: Shards, first: Shard, second: Shard
) -> None:
    begin(shards, second, without_last_part)
    assert first.ask("SHARDS MOVE shard1 15495") == ["-ERR slot 15495 is moving already"]


@pytest.mark.slow
def test_a_full_cache_grows_from_two_to_five_shards(shards: Shards, monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients keep all shards full, also the new ones as soon as they own a slot."""
    monkeypatch.setattr(parts, "PART_BYTES", 4_000)
    monkeypatch.setattr(parts, "PART_KEYS", 1)
    tags = {slot_of(b"%d" % number): number for number in range(20)}
    slots = sorted(tags)
    limit = EMPTY_BYTES + 200_000
    owners: dict[int, Shard] = {}
    written = count()

    def fill() -> None:
        for slot, shard in owners.items():
            writes = [f"SETRANGE {{{tags[slot]}}}{next(written)} 4000 x" for _ in range(14)]
            assert shard.ask(*writes) == [4001] * 14
        shards.advance(300)

    for size in range(1, 6):
        new = shards.add(1)
        new.ask(f"CONFIG SET maxmemory {limit} maxmemory-policy allkeys-lru")
        if size == 1:
            owners = dict.fromkeys(slots, new)
            continue
        for _ in range(len(slots) // size):
            ((fullest, _),) = Counter(each for each in owners.values() if each is not new).most_common(1)
            slot = next(slot for slot in slots if owners[slot] is fullest)
            shards.move(str(slot), new)
            owners[slot] = new
            fill()
    for shard in shards.all:
        assert 0.9 * 200_000 < shard.leader().keyspace.settled_bytes() - EMPTY_BYTES <= 200_000
