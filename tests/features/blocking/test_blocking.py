"""Blocking commands: clients are served in Redis's order, and leader changes lose no elements."""

import contextlib
import os
import random
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import ANY

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ironkv.admin.client.connection import encode
from ironkv.state.slots import slot_of
from ironkv.state.types.packing import readable
from tests.state.commands.oracle import Oracle
from tests.support.beside_redis import Beside
from tests.support.virtual_cluster import Client, Cluster, Maker, VirtualNode, clusters

EXAMPLES = int(os.environ.get("IRONKV_EXAMPLES", "25"))
STEPPED_DOWN = "-UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)"


@pytest.fixture(scope="module")
def make(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Maker]:
    yield from clusters(Path(tmp_path_factory.mktemp("nodes")))


@pytest.fixture
def leader(make_cluster: Maker) -> VirtualNode:
    """Return the leader of a cluster that ends with its test. Each node maps a terabyte, of 128 at most."""
    cluster: Cluster = make_cluster().boot()
    return cluster.elect()


def items(node: VirtualNode, key: bytes, index: int = 0) -> list[bytes]:
    value = node.keyspace.database(index).values[slot_of(key)].get(key)
    return [] if value is None else list(readable(value))


# -- compared with Redis, step by step

SCENARIOS: dict[str, list[tuple[str, list[str]]]] = {
    "first come first served": [
        ("p", ["BLPOP k 0"]), ("q", ["BRPOP k 0"]), ("r", ["LPUSH k a", "LPUSH k b"]), ("r", ["LLEN k"]),
    ],
    "several elements at once": [
        ("p", ["BLPOP k 0"]), ("q", ["BLPOP k 0"]), ("r", ["RPUSH k a b c"]), ("r", ["LRANGE k 0 -1"]),
    ],
    "a pop behind the push finds nothing": [("p", ["BLPOP k 0"]), ("r", ["LPUSH k a", "LPOP k", "EXISTS k"])],
    "many keys": [
        ("p", ["BLPOP a b c 0"]), ("q", ["RPUSH c 1"]), ("p", ["BLPOP a b c 0"]),
        ("q", ["MULTI", "RPUSH b 2", "RPUSH a 3", "EXEC"]), ("q", ["LRANGE a 0 -1", "LRANGE b 0 -1"]),
    ],
    "a transaction that takes back what it gave": [
        ("p", ["BLPOP k 0"]), ("q", ["MULTI", "LPUSH k a", "DEL k", "EXEC"]), ("q", ["RPUSH k b"]),
    ],
    "an earlier key of another type": [
        ("p", ["BLPOP a b 0"]), ("q", ["SET a x"]), ("q", ["RPUSH b 1"]), ("q", ["LLEN b"]),
    ],
    "another type does not wake": [
        ("p", ["BLPOP k 0"]), ("q", ["SADD k a"]), ("q", ["DEL k"]), ("q", ["SET k x"]), ("q", ["DEL k"]),
        ("q", ["RPUSH k a"]),
    ],
    "moving on": [
        ("p", ["BLMOVE a b RIGHT LEFT 0"]), ("q", ["BLPOP b 0"]), ("r", ["RPUSH a 1"]),
        ("r", ["EXISTS a b"]),
    ],
    "moving to a wrong type": [
        ("r", ["SET b x"]),
        ("p", ["BLMOVE a b RIGHT LEFT 0"]),
        ("r", ["RPUSH a 1"]),
        ("r", ["LRANGE a 0 -1"]),
    ],
    "moving to what is there": [
        ("r", ["RPUSH b 9"]), ("p", ["BLMOVE a b RIGHT LEFT 0"]), ("r", ["RPUSH b 8"]), ("r", ["RPUSH a 1"]),
        ("r", ["LRANGE b 0 -1"]),
    ],
    "in a circle": [("p", ["BRPOPLPUSH a a 0"]), ("r", ["RPUSH a 1 2"]), ("r", ["LRANGE a 0 -1"])],
    "renamed, copied, swapped, restored": [
        ("p", ["BLPOP k 0"]), ("r", ["RPUSH x 1 2", "RENAME x k"]), ("p", ["BLPOP l 0"]),
        ("r", ["COPY k l"]), ("p", ["BLPOP m 0"]), ("r", ["SELECT 1", "RPUSH m 7", "SWAPDB 0 1"]),
        ("r", ["SELECT 0", "DEL m", "LLEN k"]),
    ],
    "the right database": [
        ("p", ["SELECT 2", "BLPOP k 0"]), ("r", ["RPUSH k 1"]), ("r", ["SELECT 2", "RPUSH k 2"]),
        ("q", ["SELECT 3", "BLPOP k 0"]), ("q2", ["SELECT 4", "RPUSH k 9", "MOVE k 3"]),
    ],
    "sorted sets": [
        ("p", ["BZPOPMIN z 0"]), ("q", ["BZPOPMAX z 0"]), ("r", ["ZADD z 1 a 2 b 3 c"]),
        ("p", ["BZMPOP 0 2 y z MAX COUNT 2"]), ("q", ["BZPOPMIN z 0"]), ("r", ["ZINCRBY z 5 d"]),
        ("r", ["ZRANGE z 0 -1"]),
    ],
    "several members added with options": [
        ("p", ["BZPOPMIN z 0"]), ("q", ["BZPOPMAX z 0"]), ("r", ["ZADD z NX CH 1 a 2 b", "ZPOPMIN z"]),
        ("p", ["BZPOPMIN z 0"]), ("q", ["BZPOPMIN z 0"]), ("r", ["ZADD z GT 1 a 2 a 3 b", "ZPOPMIN z"]),
        ("p", ["BZPOPMIN z 0"]), ("q", ["BZPOPMIN z 0"]),
        ("r", ["ZADD z INCR 1 a", "ZADD z CH 1 b", "ZCARD z"]),
    ],
    "who was served stands behind who waits": [
        ("p", ["BZPOPMIN z 0", "BZPOPMIN z 0"]), ("r", ["BZPOPMIN z 0"]), ("q", ["ZADD z 1 m", "ZADD z 1 m"]),
        ("q", ["ZADD z NX 1 m"]),
    ],
    "several by one": [
        ("p", ["BLMPOP 0 2 a b LEFT COUNT 2"]), ("r", ["RPUSH b 1 2 3"]), ("r", ["LRANGE b 0 -1"]),
        ("p", ["BLMPOP 0 2 a b RIGHT COUNT 9"]), ("r", ["EXISTS b"]),
    ],
    "what stands behind waits": [
        ("p", ["SET x 1", "BLPOP k 0", "INCR x", "GET x", "PING"]), ("r", ["GET x"]), ("r", ["RPUSH k a"]),
        ("r", ["GET x"]),
    ],
    "in a transaction nobody waits": [
        ("p", ["MULTI", "BLPOP k 0", "BLMOVE k l LEFT LEFT 0", "BZPOPMIN k 0", "XREAD BLOCK 0 STREAMS k $",
               "EXEC"]),
        ("p", ["RPUSH k 1", "MULTI", "BLPOP k 0", "BRPOPLPUSH k l 0", "EXEC"]),
    ],
    "streams": [
        ("p", ["XREAD BLOCK 0 STREAMS s $"]), ("q", ["XREAD BLOCK 0 COUNT 1 STREAMS t s 0 $"]),
        ("r", ["XADD s 1-1 f v"]),
        ("p", ["XREAD BLOCK 0 STREAMS s 1-1"]),
        ("r", ["XADD s 2-1 f v", "XADD s 3-1 f v"]),
        ("p", ["XREAD BLOCK 0 STREAMS s 1-0"]),
    ],
    "streams of another type": [
        ("p", ["XREAD BLOCK 0 STREAMS s $"]),
        ("r", ["MULTI", "XADD s 1-1 f v", "DEL s", "LPUSH s x", "EXEC"]),
        ("r", ["DEL s"]), ("r", ["XADD s 2-1 f v"]),
        ("p", ["XREAD BLOCK 0 STREAMS s $"]), ("r", ["DEL s", "RPUSH s x"]),
        ("r", ["DEL s", "XADD s 3-1 f v"]),
    ],
    "an earlier stream of another type": [
        ("p", ["XREAD BLOCK 0 STREAMS t s $ $"]), ("r", ["SET t x"]), ("r", ["XADD s 1-1 f v"]),
    ],
    "each entry of a pipeline goes to the next consumer": [
        ("r", ["XGROUP CREATE s g $ MKSTREAM"]),
        *((name, [f"XREADGROUP GROUP g {name} BLOCK 0 STREAMS s >"]) for name in "pquv"),
        ("r", ["XADD s 1-1 f v", "XADD s 2-1 f v", "XADD s 3-1 f v", "XPENDING s g"]), ("r", ["DEL s"]),
    ],
    "readers behind different ids": [
        ("p", ["XREAD BLOCK 0 STREAMS s 2-1"]), ("q", ["XREAD BLOCK 0 STREAMS s s 3-1 $"]),
        ("r", ["XADD s 1-1 f v"]), ("r", ["XADD s 2-1 f v"]), ("r", ["XADD s 3-1 f v"]),
    ],
    "groups": [
        ("r", ["XGROUP CREATE s g $ MKSTREAM", "XGROUP CREATE s h $"]),
        ("p", ["XREADGROUP GROUP g me BLOCK 0 STREAMS s >"]),
        ("q", ["XREADGROUP GROUP g you BLOCK 0 STREAMS s >"]),
        ("u", ["XREADGROUP GROUP h me BLOCK 0 STREAMS s >"]),
        ("r", ["XADD s 1-1 f v"]), ("r", ["XADD s 2-1 f v"]), ("r", ["XPENDING s g", "XPENDING s h"]),
        ("p", ["XREADGROUP GROUP g me BLOCK 0 STREAMS s 0"]),
    ],
    "served by a transaction": [
        ("p", ["BLPOP a 0"]),
        ("q", ["BLPOP b 0"]),
        ("r", ["MULTI", "RPUSH b 1", "RPUSH a 2", "LLEN a", "EXEC"]),
        ("r", ["LLEN a", "LLEN b"]),
    ],
    "errors at once": [
        ("p", ["SET s x", "BLPOP s 0", "BLPOP k s 0", "BLPOP k x", "BLPOP k -1", "BLMOVE s k LEFT UP 0"]),
        ("p", ["BLMPOP 0 0 k LEFT", "BLMPOP 0 1 k LEFT COUNT 0", "BZMPOP 0 1 k UP",
               "XREAD BLOCK -1 STREAMS k $"]),
    ],
}  # fmt: skip


@pytest.mark.parametrize("name", SCENARIOS)
def test_scenarios_match_redis(oracle: Oracle, make: Maker, name: str) -> None:
    leader = make(1).boot().elect()
    with contextlib.closing(Beside(leader, oracle)) as beside:
        for who, lines in SCENARIOS[name]:
            beside.agree(who, *lines)


VAIN = [
    ("RENAME b a", "LPUSH a 1"),
    ("COPY b a", "RPUSH a 1"),
    ("LPUSH t 1", "RENAME t a", "LPUSH a 2"),
    ("LMOVE b a LEFT LEFT", "RPUSH a 1 2"),
    ("SET a x", "LPUSH a 1", "DEL a", "LPUSH a 2"),
]


@pytest.mark.sweep
@pytest.mark.parametrize(
    "second", ["BLPOP a 0", "BRPOP a b 0", "BLMOVE a c LEFT LEFT 0", "BLMPOP 0 1 a RIGHT"]
)
@pytest.mark.parametrize("lines", VAIN, ids=" ".join)
def test_client_keeps_its_place_after_a_failed_attempt(
    oracle: Oracle, make: Maker, lines: tuple[str, ...], second: str
) -> None:
    leader = make(1).boot().elect()
    with contextlib.closing(Beside(leader, oracle)) as beside:
        beside.agree("p", "BLPOP a 0")
        beside.agree("q", second)
        beside.agree("r", *lines)
        beside.agree("r", "LRANGE a 0 -1", "LRANGE c 0 -1")


def test_blocked_clients_time_out(oracle: Oracle, make: Maker) -> None:
    leader = make(1).boot().elect()
    with contextlib.closing(Beside(leader, oracle)) as beside:
        lines = [
            ("p", "BLPOP k 0.4"), ("q", "BLMOVE k l LEFT LEFT 0.4"), ("r", "BZPOPMIN k 0.4"),
            ("s", "XREAD BLOCK 400 STREAMS k $"), ("t", "BLPOP k 0"), ("u", "BLMPOP 0.4 1 k LEFT"),
        ]  # fmt: skip
        # Redis runs in real time: the first timeout may expire before the last client blocks.
        told = [*(beside.step(who, line) for who, line in lines), beside.wait(700)]
        ours, theirs = (
            {who: [reply for each in told for reply in each[side].get(who, [])] for who, _ in lines}
            for side in (0, 1)
        )
        assert ours == theirs
        assert (ours["p"], ours["t"]) == ([None], [])
        beside.agree("p", "RPUSH k 1")


def test_disconnected_client_receives_no_element(oracle: Oracle, make: Maker) -> None:
    leader = make(1).boot().elect()
    with contextlib.closing(Beside(leader, oracle)) as beside:
        beside.agree("p", "BLPOP k 0")
        beside.agree("q", "BLPOP k 0")
        beside.leave("p")
        beside.agree("r", "RPUSH k 1 2")
        beside.agree("r", "LRANGE k 0 -1")


LINES = [
    "BLPOP a 0", "BRPOP a b 0", "BLPOP b a 0", "BLMOVE a b LEFT RIGHT 0", "BRPOPLPUSH b c 0",
    "BLMPOP 0 2 a c LEFT", "BZPOPMIN z 0", "BZPOPMAX z y 0", "BZMPOP 0 1 z MIN COUNT 2", "LPUSH a 1",
    "RPUSH a 2 3", "RPUSH b 4", "LPUSH c 5", "LPUSHX a 6", "LMOVE c a LEFT LEFT", "DEL a", "DEL b",
    "SET a x", "ZADD z 1 m", "ZADD z 1 m 2 n 3 o", "RENAME b a", "COPY a b", "MULTI", "EXEC", "EXEC",
    "LRANGE a 0 -1", "LRANGE b 0 -1", "LRANGE c 0 -1", "LPOP a", "FLUSHALL", "ZINCRBY z 1 m", "ZREM z m",
    "PING", "BLPOP d 0", "SWAPDB 0 1", "RPUSH d 7",
]  # fmt: skip


def in_scope(lines: list[str]) -> bool:
    """Return whether IronKV must match Redis for this pipeline.

    Two cases are out of scope. Requests behind a blocking command run in an undefined order when two clients
    resume at once. The other case is a pipeline of three commands: the first may fail to fill a key, the
    second fills it, and the third reads it. The next client in the queue may wait in another way than the
    first. Then it is served only with the next batch (design/rare-faults.md).
    """
    if any(line.startswith("B") for line in lines[:-1]):
        return False
    return not (len(lines) == 3 and lines[0].startswith(("RENAME", "COPY", "LMOVE", "SWAPDB")))


pipelines = st.lists(st.sampled_from(LINES), min_size=1, max_size=3).filter(in_scope)
steps = st.lists(
    st.tuples(st.sampled_from("pqrst"), pipelines),
    min_size=3,
    max_size=25,
)


@settings(
    max_examples=EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.function_scoped_fixture],
)
@given(steps=steps)
def test_random_steps_match_redis(oracle: Oracle, make: Maker, steps: list[tuple[str, list[str]]]) -> None:
    leader = make(1).boot().elect()
    with contextlib.closing(Beside(leader, oracle)) as beside:
        for name, lines in steps:
            if not beside.waits(name):
                beside.agree(name, *lines)
    leader.cluster.crash(leader.id)


# -- CLIENT UNBLOCK and PAUSE


@pytest.mark.sweep
@pytest.mark.parametrize("line", ["BLPOP k 0", "BRPOPLPUSH k l 0", "XREAD BLOCK 0 STREAMS k $", "WAIT 9 0"])
def test_client_unblock_wakes_blocked_clients(leader: VirtualNode, line: str) -> None:
    client = leader.client()
    other = leader.client()
    id_ = client.connection.id
    for reason, told in (("", {None, 0, 2}), ("TIMEOUT", {None, 0, 2}), ("ERROR", None)):
        assert client.ask(line) == []
        assert b"flags=b " in other.ask(f"CLIENT LIST ID {id_}")[0]
        assert other.ask(f"CLIENT UNBLOCK {id_} {reason}") == [1]
        (reply,) = client.take()
        assert reply in told if told else reply == "-UNBLOCKED client unblocked via CLIENT UNBLOCK"
    assert other.ask(f"CLIENT UNBLOCK {id_}", "CLIENT UNBLOCK 99999") == [0, 0]
    assert leader.features.blocking.queues == {}
    assert not leader.keyspace.observers.want_keys


def test_client_pause_delays_writes(leader: VirtualNode) -> None:
    client = leader.client()
    other = leader.client()
    client.ask("SET a 1", "CLIENT PAUSE 500 WRITE")
    assert other.ask("GET a", "INCR a", "GET a") == [b"1"]
    assert client.ask("MULTI", "INCR a", "EXEC") == [b"OK", b"QUEUED"]
    leader.cluster.advance(400)
    assert other.take() == client.take() == []
    leader.cluster.advance(200)
    assert other.take() == [2, b"2"]
    assert client.take() == [[3]]


def test_client_pause_delays_pfcount_and_publish(leader: VirtualNode) -> None:
    client = leader.client()
    other = leader.client()
    third = leader.client()
    client.ask("PFADD h a", "SUBSCRIBE c")
    other.ask("CLIENT PAUSE 200 WRITE")
    assert other.ask("PING", "PFCOUNT h", "PING") == [b"PONG"]
    assert third.ask("GET x", "publish c 1") == [None]
    assert third.ask("GET x") == []
    fourth = leader.client()
    assert fourth.ask("MULTI", "PUBLISH c 2", "EXEC")[:2] == [b"OK", b"QUEUED"]
    leader.cluster.advance(300)
    assert other.take() == [1, b"PONG"]
    assert third.take() == [1, None]
    assert fourth.take() == [[1]]


def test_client_pause_delays_no_script_that_only_reads(leader: VirtualNode) -> None:
    """Their first EVAL and SCRIPT LOAD are logged, but change no key."""
    client = leader.client()
    other = leader.client()
    client.ask("SET a 1", "CLIENT PAUSE 500 WRITE")
    script = b"#!lua flags=no-writes\nreturn redis.call('get','a')"
    client.raw(encode([b"EVAL", script, b"0"]))
    assert client.ask("GET a", "SCRIPT LOAD return(2)", "GET a") == [b"1", b"1", ANY, b"1"]
    client.raw(encode([b"MULTI"]) + encode([b"EVAL", script + b" ", b"0"]))
    assert client.ask("EXEC") == [b"OK", b"QUEUED", [b"1"]]
    assert other.ask("EVAL return(redis.call('get','a')) 0") == []
    leader.cluster.advance(600)
    assert other.take() == [b"1"]


def test_client_pause_ends_by_timeout_or_unpause(leader: VirtualNode) -> None:
    client = leader.client()
    other = leader.client()
    client.ask("CLIENT PAUSE 1000")
    assert other.ask("PING", "GET a") == []
    leader.cluster.advance(1_100)
    assert other.take() == [b"PONG", None]
    client.ask("CLIENT PAUSE 100000 WRITE")
    assert other.ask(*["SET a 1"] * 5) == []
    client.ask("CLIENT UNPAUSE")
    assert other.take() == [b"OK"] * 5


def test_client_pause_ends_although_its_timer_fires_early(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The event loop and the node use different clocks, so a timer may fire slightly early."""
    call_later = leader.scheduler.call_later
    monkeypatch.setattr(
        leader.scheduler, "call_later", lambda delay_s, work: call_later(delay_s - 0.000_1, work)
    )
    client = leader.client()
    assert client.ask("CLIENT PAUSE 20 ALL") == [b"OK"]
    assert client.ask("PING") == []
    leader.cluster.advance(25)
    assert client.take() == [b"PONG"]


def test_blocked_clients_counts_queued_and_paused_clients(leader: VirtualNode) -> None:
    """A client counts as blocked only after its first attempt.

    From then on, it is served in the entry of the push.
    """
    client = leader.client()
    other = leader.client()
    leader.cluster.automatic_disk = False
    client.send("SET a 0", "BLPOP k 0")  # behind a write, the first attempt is logged
    leader.cluster.turn()
    assert b"blocked_clients:0\r" in other.ask("INFO clients")[0]
    leader.cluster.automatic_disk = True
    leader.cluster.advance(100)
    assert b"blocked_clients:1\r" in other.ask("INFO clients")[0]
    client.vanish()
    other.ask("CLIENT PAUSE 500 WRITE")
    leader.client().ask("SET a 1")
    assert b"blocked_clients:1\r" in other.ask("INFO clients")[0]
    leader.cluster.advance(600)
    assert b"blocked_clients:0\r" in other.ask("INFO clients")[0]


# -- leader changes


def test_blocked_clients_get_an_error_when_the_leader_steps_down(leader: VirtualNode) -> None:
    waiting = [leader.client() for _ in range(3)]
    for client, line in zip(waiting, ["BLPOP k 0", "BZPOPMIN k 0", "XREAD BLOCK 0 STREAMS k $"], strict=True):
        assert client.ask(line) == []
    leader.cluster.elect(leader.cluster.followers()[0].id)
    assert [client.take() for client in waiting] == [[STEPPED_DOWN]] * 3
    assert leader.features.blocking.queues == {}
    for line in ("BLPOP k 0", "XREAD BLOCK 0 STREAMS k $"):
        replies = waiting[0].ask(line)
        leader.cluster.advance(100)
        assert (replies + waiting[0].take())[0].startswith("-NOTLEADER")


def test_no_element_is_popped_for_a_disconnected_client(leader: VirtualNode) -> None:
    client = leader.client()
    other = leader.client()
    client.ask("BLPOP k 0")
    leader.cluster.automatic_disk = False
    other.send("SET x 1")
    leader.cluster.settle()  # the journal is busy, so later writes wait in the open batch
    other.send("RPUSH k 1")
    leader.cluster.turn()
    client.vanish()
    leader.cluster.automatic_disk = True
    leader.cluster.advance(100)
    assert [items(node, b"k") for node in leader.cluster.nodes.values()] == [[b"1"]] * 3


def test_half_closed_client_is_closed_once_it_blocks(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("BLPOP k 0")
    client.half_close()
    assert client.transport.closed
    quick = leader.client()
    leader.client().ask("RPUSH j 1")
    quick.send("BLPOP j 0")
    quick.half_close()
    leader.cluster.settle()
    assert (quick.take(), quick.transport.closed) == ([], True), "its attempt was not proposed yet"
    assert leader.client().ask("LLEN j") == [1]


def served(client: Client) -> list[bytes]:
    """Return the elements that a client received."""
    return [reply[1] for reply in client.replies if isinstance(reply, list)]


@pytest.mark.extended
@pytest.mark.sweep
@pytest.mark.parametrize("seed", range(12))
def test_no_element_is_lost_or_given_twice(make_cluster: Maker, seed: int) -> None:
    """Leaders crash and step down while clients push and block.

    Each acknowledged element reaches one client or stays in its list. Otherwise it was popped for a client
    whose reply is UNKNOWN or whose node crashed.
    """
    chance = random.Random(seed)
    cluster: Cluster = make_cluster().boot()
    cluster.elect()
    pushers: list[tuple[Client, bytes]] = []
    poppers: list[Client] = []
    number = 0
    for _ in range(60):
        leader = max(cluster.nodes.values(), key=lambda node: node.core.term * 10 + node.leading)
        for _ in range(chance.randrange(3)):
            popper = leader.client()
            popper.send("BLPOP k j 0")
            poppers.append(popper)
        for _ in range(chance.randrange(3)):
            pusher = leader.client()
            number = number + 1
            pusher.send(chance.choice([f"RPUSH k {number}", f"RPUSH j {number}"]))
            pushers.append((pusher, b"%d" % number))
        match chance.randrange(8):
            case 0:
                cluster.isolate(leader.id)
            case 1:
                cluster.heal(lose=chance.random() < 0.5)
            case 2:
                if len(cluster.nodes) == 3:
                    cluster.crash(leader.id)
            case 3:
                missing = set(cluster.names) - cluster.nodes.keys()
                cluster.boot(*missing) if missing else cluster.turn()
            case 4:
                cluster.turn()
            case _:
                cluster.advance(chance.choice([1, 20, 700]))
    cluster.heal()
    if missing := set(cluster.names) - cluster.nodes.keys():
        cluster.boot(*missing)
    leader = cluster.elect()
    cluster.advance(5_000)
    for client, _ in pushers:
        client.take()
    for popper in poppers:
        popper.take()
    given = [element for popper in poppers for element in served(popper)]
    left = items(leader, b"k") + items(leader, b"j")
    assert len(given) == len(set(given)), "given twice"
    assert not set(given) & set(left), "given and still there"
    sure = {element for client, element in pushers if any(isinstance(reply, int) for reply in client.replies)}
    open_ends = sum(not popper.replies or str(popper.replies[0]).startswith("-UNKNOWN") for popper in poppers)
    assert len(sure - set(given) - set(left)) <= open_ends
    states = {tuple(items(node, b"k") + items(node, b"j")) for node in cluster.nodes.values()}
    assert len(states) == 1


def test_xread_blocks_on_a_stream_that_has_just_expired(leader: VirtualNode) -> None:
    client = leader.client()
    leader.driver.expires_actively = False
    client.ask("XADD s 1-1 a 1", "PEXPIRE s 10")
    leader.cluster.advance(20)
    assert client.ask("XREAD BLOCK 0 STREAMS s 0") == []
    leader.client().ask("XADD s 2-1 b 2")
    assert client.take() == [[[b"s", [[b"2-1", [b"b", b"2"]]]]]]


def test_attempt_for_a_draft_is_cancelled_when_its_client_leaves(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = leader.client()
    reader = leader.client()
    writer.ask("XGROUP CREATE s g $ MKSTREAM", "XADD s 1-1 a b")
    with monkeypatch.context() as patch:
        patch.setattr(leader.server.admission, "estimate", lambda commands: None)  # only a draft can tell
        reader.send("XREADGROUP GROUP g c BLOCK 0 STREAMS s >")
    assert leader.proposals.open_batch.unprepared == 1
    reader.vanish()
    assert writer.ask("INCR n", "XPENDING s g") == [1, [0, None, None, None]]
    assert leader.proposals.idle


@pytest.mark.extended
@pytest.mark.sweep
@pytest.mark.parametrize(
    "write",
    ["ZADD z NX CH", f"MOVE k {'1' * 5000}", f"SWAPDB 0 {'1' * 5000}", f"COPY k l DB {'1' * 5000}"],
    ids=lambda write: write[:12],
)
def test_a_malformed_write_gets_its_error_while_a_client_is_blocked(leader: VirtualNode, write: str) -> None:
    blocked = leader.client()
    client = leader.client()
    assert blocked.ask("BLPOP jobs 0") == []
    assert client.ask("EVAL return(1) 0", "EVAL_RO return(1) 0", write)[-1].startswith("-ERR")
    assert client.ask("MULTI", write, "EXEC")[-1][0].args[0].startswith("ERR")
    assert client.ask("RPUSH jobs a") == [1]
    assert blocked.take() == [[b"jobs", b"a"]]


def test_waiter_does_not_inherit_an_element_while_a_key_that_it_prefers_has_one(leader: VirtualNode) -> None:
    """The waiter arrives while the transaction is in flight, so no attempt of it follows the transaction."""
    writer = leader.client().send("MULTI", "RPUSH high x", "RPUSH low y", "EXEC", "BLPOP low 0")
    waiter = leader.client().send("BLPOP high low 0")
    leader.cluster.settle()
    assert waiter.take() == [[b"high", b"x"]]
    assert writer.take()[-1] == [b"low", b"y"]


def test_waiter_does_not_inherit_the_element_of_a_client_that_came_first(leader: VirtualNode) -> None:
    first = leader.client().send("RPUSH k a", "BLPOP k 0")
    second = leader.client().send("BLPOP k 0")  # the key is still missing, so it waits at once
    leader.cluster.settle()
    assert (first.take(), second.take()) == ([1, [b"k", b"a"]], [])
