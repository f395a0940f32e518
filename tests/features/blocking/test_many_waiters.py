"""Thousands of blocked clients: each one that Redis would serve is served, and the others cost nothing."""

from collections.abc import Iterable
from typing import Any
from unittest import mock

import pytest

from ironkv.admin.client.connection import encode
from ironkv.features.blocking import pacing
from ironkv.features.blocking.blocking import Blocking
from ironkv.features.blocking.waiter import Waiter
from ironkv.features.blocking.waiter_queue import WaiterQueue
from ironkv.replication.writes import proposals
from ironkv.state.commands.lists.lists import list_at
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.lists import List
from tests.profiles import scaled
from tests.support.virtual_cluster import Client, Maker, VirtualNode

MANY = scaled(8_000, in_ci=1_100)
NUMBERS = [b"%d" % number for number in range(MANY)]
ENTRY = [[b"k", [[b"1-1", [b"f", b"v"]]]]]


@pytest.fixture
def leader(make_cluster: Maker) -> VirtualNode:
    return make_cluster(1, maxclients=4 * MANY).boot().elect()


def block(node: VirtualNode, lines: Iterable[str]) -> list[Client]:
    """Return one blocked client for each request, in the order in which they began to wait."""
    clients = [node.client().send(line) for line in lines]
    node.cluster.advance(100)
    assert not any(client.take() for client in clients)
    return clients


def replies(clients: list[Client]) -> list[Any]:
    """Return the reply of each client, or None if it still waits."""
    clients[0].node.cluster.advance(100)
    return [next(iter(client.take()), None) for client in clients]


def element_of(reply: Any) -> Any:
    """Return the element or member in the reply to any blocking pop or move."""
    if not isinstance(reply, list):
        return reply
    element = reply[1]
    while isinstance(element, list):
        element = element[0]
    return element


def consumer(group: object, name: object, options: str = "") -> str:
    return f"XREADGROUP GROUP {group} {name} {options} BLOCK 0 STREAMS k >"


def fill(key: str, is_sorted_set: bool) -> str:
    if is_sorted_set:
        return f"ZADD {key} " + " ".join(f"{number} {number}" for number in range(MANY))
    return f"RPUSH {key} " + " ".join(map(str, range(MANY)))


POPS = {
    "BLPOP k 0": NUMBERS,
    "BRPOP k 0": NUMBERS[::-1],
    "BLMOVE k l LEFT LEFT 0": NUMBERS,
    "BRPOPLPUSH k l 0": NUMBERS[::-1],
    "BLMPOP 0 1 k LEFT": NUMBERS,
    "BZPOPMIN k 0": NUMBERS,
    "BZPOPMAX k 0": NUMBERS[::-1],
    "BZMPOP 0 1 k MIN": NUMBERS,
}


@pytest.mark.slow
@pytest.mark.parametrize("line", POPS)
def test_all_pops_are_served_before_the_next_command(leader: VirtualNode, line: str) -> None:
    clients = block(leader, [line] * (MANY + 1))
    assert leader.client().ask(fill("k", line.startswith("BZ")), "DEL k") == [MANY, 0]
    assert [*map(element_of, replies(clients))] == [*POPS[line], None]


@pytest.mark.slow
@pytest.mark.parametrize("way", ["rename", "pipeline", "script"])
def test_mixed_pops_are_served_in_order(leader: VirtualNode, way: str) -> None:
    lines = ["BLPOP k 0", "BLMOVE k l LEFT LEFT 0", "BLMPOP 0 2 j k LEFT", "BLPOP j k 0"]
    others = block(leader, ["BZPOPMIN k 0", "XREAD BLOCK 0 STREAMS k $"] * (MANY // 2))
    clients = block(leader, lines * (MANY // len(lines)))
    writer = leader.client()
    if way == "rename":
        writer.ask(fill("other", False), "RENAME other k")
    elif way == "pipeline":
        writer.ask(*(f"RPUSH k {number}" for number in range(MANY)))
    else:
        writer.call(b"EVAL", b"for n = 0, %d do redis.call('RPUSH', 'k', n) end" % (MANY - 1), b"0")
    assert [*map(element_of, replies(clients))] == NUMBERS
    assert not any(replies(others))


@pytest.mark.slow
def test_one_entry_serves_all_readers_and_one_consumer_of_each_group(leader: VirtualNode) -> None:
    writer = leader.client()
    writer.ask(*(f"XGROUP CREATE k {group} $ MKSTREAM" for group in ["large", *range(MANY)]))
    large = block(leader, (consumer("large", name) for name in range(MANY)))
    readers = block(leader, ["XREAD BLOCK 0 STREAMS k $"] * MANY)
    alone = block(leader, (consumer(group, "c") for group in range(MANY)))
    writer.ask("XADD k 1-1 f v")
    assert replies(large) == [ENTRY] + [None] * (MANY - 1)
    assert replies(readers + alone) == [ENTRY] * (2 * MANY)
    writer.ask("XGROUP DESTROY k large")
    assert all(reply.startswith("-NOGROUP") for reply in replies(large[1:]))


@pytest.mark.slow
def test_consumers_share_a_backlog_in_order(leader: VirtualNode) -> None:
    writer = leader.client()
    writer.ask(*(f"XADD k 1-{number} f v" for number in range(2 * MANY)), "XGROUP CREATE k g $")
    clients = block(leader, (consumer("g", name, "COUNT 2") for name in range(MANY)))
    writer.ask("XGROUP SETID k g 0")
    first_ids = [reply[0][1][0][0] for reply in replies(clients)]
    assert first_ids == [b"1-%d" % number for number in range(0, 2 * MANY, 2)]


@pytest.mark.slow
def test_all_readers_of_a_follower_are_served(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect()
    clients = [cluster.followers()[0].client().send("READONLY") for _ in range(MANY)]
    assert replies(clients) == [b"OK"] * MANY
    assert not any(replies([client.send("XREAD BLOCK 0 STREAMS k $") for client in clients]))
    leader.client().ask("XADD k 1-1 f v")
    assert replies(clients) == [ENTRY] * MANY


@pytest.mark.slow
@pytest.mark.parametrize("line", ["BLPOP k 0", "XREAD BLOCK 0 STREAMS k $", consumer("g", "c", "COUNT 1")])
def test_all_waiters_are_served_after_a_failover(make_cluster: Maker, line: str) -> None:
    cluster = make_cluster(on_follower_write="forward").boot()
    old = cluster.elect()
    follower = cluster.followers()[0]
    if "GROUP" in line:
        old.client().ask("XGROUP CREATE k g $ MKSTREAM")
    clients = block(follower, [line] * MANY)
    cluster.crash(old.id)
    cluster.advance(3_000)
    writer = cluster.leader().client()
    if line.startswith("BLPOP"):
        writer.ask(fill("k", False))
        assert sorted(map(element_of, replies(clients))) == sorted(NUMBERS)
    elif "GROUP" in line:
        writer.ask(*["XADD k * f v"] * MANY)
        assert len({reply[0][1][0][0] for reply in replies(clients)}) == MANY
    else:
        writer.ask("XADD k 1-1 f v")
        assert replies(clients) == [ENTRY] * MANY


@pytest.mark.parametrize(
    ("line", "write", "expected"),
    [
        (consumer("g", "c"), ["XADD k * f v"], 1),
        (consumer("g", "c", "COUNT 2"), ["MULTI", *["XADD k * f v"] * 3, "EXEC"], 2),
        (consumer("g", "c", "COUNT 2"), ["XGROUP SETID k g 1-1"], 2),
        ("BLMPOP 0 1 l LEFT COUNT 3", ["RPUSH l a b c d"], 2),
    ],
)
def test_only_waiters_that_get_something_are_tried(
    leader: VirtualNode, line: str, write: list[str], expected: int
) -> None:
    writer = leader.client()
    writer.ask(*(f"XADD k 1-{number} f v" for number in range(5)), "XGROUP CREATE k g $")
    clients = block(leader, [line] * 20)
    with mock.patch.object(Blocking, "_attempt", autospec=True, side_effect=Blocking._attempt) as attempt:
        writer.ask(*write)
    assert attempt.call_count == expected
    assert [reply is not None for reply in replies(clients)] == [True] * expected + [False] * (20 - expected)


@pytest.mark.parametrize("is_batch_full", [False, True])
def test_a_pipeline_does_not_examine_each_group_for_each_write(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, is_batch_full: bool
) -> None:
    if is_batch_full:  # no attempt follows the writes then
        monkeypatch.setattr("ironkv.features.blocking.blocking.FOLLOWING_NS", 0)
    writer = leader.client()
    writer.ask(*(f"XGROUP CREATE k {group} $ MKSTREAM" for group in range(20)))
    clients = block(leader, (consumer(group, "c", "COUNT 1") for group in range(20)))
    follow = Blocking._follow_queue
    with mock.patch.object(Blocking, "_follow_queue", autospec=True, side_effect=follow) as examined:
        writer.ask(*(f"XADD k 1-{number} f v" for number in range(1, 21)))
    assert examined.call_count == 20
    assert replies(clients) == [ENTRY] * 20


@pytest.mark.parametrize("at_follower", [False, True])
def test_readers_of_many_entries_are_served_over_several_turns(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, at_follower: bool
) -> None:
    """Each reply is small, but the replies of thousands of readers would block the node for seconds."""
    cluster = make_cluster().boot()
    leader = cluster.elect()
    node = cluster.followers()[0] if at_follower else leader
    clients = [node.client() for _ in range(40)]
    for client in clients:
        assert client.ask("READONLY", "XREAD BLOCK 1000 STREAMS k $") == [b"OK"]
    elsewhere = node.client()
    elsewhere.ask("READONLY", "XREAD BLOCK 0 STREAMS other $")
    read = Waiter.read

    def read_for_20_ms(waiter: Waiter, keyspace: Any) -> Any:
        cluster.clock.ns += 20_000_000
        return read(waiter, keyspace)

    monkeypatch.setattr(Waiter, "read", read_for_20_ms)
    leader.client().ask("MULTI", *["XADD k * f v"] * 20, "XADD other 1-1 f v", "EXEC")
    while not (first := [reply for client in clients for reply in client.take()]):
        cluster.advance(1)
    assert len(first) <= 10
    assert elsewhere.take() == [[[b"other", [[b"1-1", [b"f", b"v"]]]]]]
    assert [len(reply[0][1]) for reply in first + replies(clients[len(first) :])] == [20] * 40


def test_postponed_consumer_groups_are_not_examined_in_every_turn(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pacing, "SMALL", 0)
    monkeypatch.setattr(pacing, "TURN_S", 0)
    writer = leader.client()
    writer.ask(*(f"XGROUP CREATE k {group} $ MKSTREAM" for group in range(20)))
    clients = block(leader, (consumer(group, "c") for group in range(20)))
    writer.ask("XADD k 1-1 f v")
    with mock.patch.object(WaiterQueue, "available", autospec=True) as available:
        writer.ask("SET other v")
    available.assert_not_called()
    leader.cluster.advance(500)
    assert replies(clients) == [ENTRY] * 20


def test_element_goes_to_the_next_waiter_if_the_first_leaves_during_its_attempt(leader: VirtualNode) -> None:
    first, second, third = block(leader, ["BLPOP k 0"] * 3)
    attempt = Blocking._attempt

    def attempt_and_leave(blocking: Blocking, waiter: Any, **options: bool) -> None:
        attempt(blocking, waiter, **options)
        if waiter.client is second.connection:
            second.half_close()

    with mock.patch.object(Blocking, "_attempt", attempt_and_leave):
        leader.client().ask("RPUSH other a b", "RENAME other k")
    assert replies([first, second, third]) == [[b"k", b"a"], None, [b"k", b"b"]]


def test_attempts_behind_a_script_keep_their_order_beyond_the_size_of_an_entry(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    clients = block(leader, (f"BLMOVE k taken{number} LEFT LEFT 0" for number in range(5)))
    monkeypatch.setattr(proposals, "ENTRY_COMMANDS", 2)
    leader.client().raw(encode(["EVAL", "redis.call('RPUSH', 'k', 0, 1, 2, 3, 4)", "0"]))
    assert replies(clients) == NUMBERS[:5]


def test_attempt_behind_a_script_leaves_no_bytes_in_flight(leader: VirtualNode) -> None:
    """These bytes hold back all writers once they exceed a limit."""
    clients = block(leader, ["BLPOP k 0"])
    leader.client().call(b"EVAL", b"redis.call('RPUSH', 'k', 'a')", b"0")
    assert replies(clients) == [[b"k", b"a"]]
    assert leader.proposals.in_flight.bytes == 0


def test_an_attempt_that_serves_nobody_is_repeated_only_after_a_change(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """BLPOP stands in for a command that needs two elements, as a blocking LMOVEM with EXACTLY 2 would."""
    attempts = []

    def list_of_two(db: Database, key: bytes) -> List | None:
        attempts.append(key)
        items = list_at(db, key)
        # The limit ends the test if the attempts are repeated without end.
        return items if items and (len(items) >= 2 or len(attempts) > 100) else None

    monkeypatch.setattr("ironkv.state.commands.blocking.list_at", list_of_two)
    waiting = block(leader, ["BLPOP k 0"])
    leader.client().ask("RPUSH k a")
    waiting += block(leader, ["BLPOP k 0"])
    assert replies(waiting) == [None, None]
    assert len(attempts) <= 4
    leader.client().ask("RPUSH k b")
    assert replies(waiting) == [[b"k", b"a"], None]
