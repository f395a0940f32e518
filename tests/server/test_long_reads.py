"""Long reads: a node ends them with an error, in whichever way they run, and everything else goes on."""

import gc
import logging
import sys
import weakref
from functools import partial
from types import FrameType
from typing import Any
from unittest import mock

import pytest

from ironkv import errors
from ironkv.admin.client.connection import encode
from ironkv.interruption import interruptible
from ironkv.server.connection import FULL
from ironkv.server.read_timer import ReadTimer
from ironkv.state.commands.table import TABLE
from ironkv.state.keyspace.database import Database
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.system import clock
from tests.server.long_reads import (
    READ_LIMIT_S,
    at_each_lookup,
    at_each_step,
    grow,
    is_ended,
    signal,
    slow_down,
)
from tests.support.virtual_cluster import Client, Cluster, Maker, VirtualNode

pytestmark = pytest.mark.extended

SLOW = "GEOPOS slow a"
PLACE = [None]


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster(on_follower_write="forward").boot()
    cluster.elect()
    return cluster


def ask(client: Client, *commands: str) -> list[Any]:
    """Return the replies, with `ended` for the error of a long read, and `discarded` for its EXEC."""
    client.send(*commands).node.cluster.advance(600)
    return marked(client.take())  # type: ignore[no-any-return]


def marked(reply: Any) -> Any:
    if isinstance(reply, list):
        return [*map(marked, reply)]
    if str(reply).startswith("-EXECABORT") and is_ended(reply.partition(": ")[2]):
        return "discarded"
    return "ended" if is_ended(reply) else reply


@pytest.mark.parametrize("is_forwarded", [False, True])
@pytest.mark.parametrize(
    ("commands", "last"),
    [
        (f"SET a 1;{SLOW};INCR a", [b"OK", "ended", 2]),
        (f"MULTI;SET a 1;{SLOW};INCR a;GET a;EXEC;GET a", ["discarded", None]),
        (f"MULTI;GET a;EVAL return(redis.call('INCR','a')) 0;{SLOW};EXEC;GET a", ["discarded", None]),
    ],
)
def test_a_long_read_ends_its_transaction_but_not_its_pipeline(
    cluster: Cluster,
    leader: VirtualNode,
    monkeypatch: pytest.MonkeyPatch,
    is_forwarded: bool,
    commands: str,
    last: list[Any],
) -> None:
    monkeypatch.setattr("ironkv.features.transactions.parts.LONG_READ_WORDS", 2)
    monkeypatch.setattr("ironkv.server.budget.SLICE_NS", 0)  # the slow read has used up the time of its run
    slow_down(monkeypatch, leader, b"slow", READ_LIMIT_S)
    node = cluster.followers()[0] if is_forwarded else leader
    assert ask(node.client(), *commands.split(";"))[-len(last) :] == last
    assert len({digest_of_keyspace(each.keyspace) for each in cluster.nodes.values()}) == 1


def test_a_long_read_ends_with_an_error_that_names_the_ways_out(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow_down(monkeypatch, leader, b"slow", READ_LIMIT_S)
    client = leader.client()
    (error,) = client.ask(SLOW)
    assert is_ended(error)
    assert "SCAN" in error
    assert "limits.max_read_work_ms" in error
    assert ask(client, "GET a", "MULTI", SLOW, "GET a", "EXEC")[-1] == ["ended", None]


@pytest.fixture(params=["leader", "follower", "single server"])
def any_node(request: pytest.FixtureRequest, make_cluster: Maker) -> VirtualNode:
    cluster = make_cluster(1 if request.param == "single server" else 3).boot()
    leader = cluster.elect()
    leader.client().ask("SADD slow a")
    return cluster.followers()[0] if request.param == "follower" else leader


def test_every_node_ends_a_long_read(any_node: VirtualNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ironkv.server.budget.SLICE_NS", 0)
    slow_down(monkeypatch, any_node, b"slow", 100.0)
    client = any_node.client()
    assert ask(client, "SCARD slow", "GET a") == ["ended", None]
    assert ask(client, "MULTI", "SCARD slow", "EXEC")[-1] == ["ended"]
    assert ask(client, "EVAL_RO return{redis.pcall('SMEMBERS','slow')} 0") == ["ended"]


@pytest.mark.parametrize("limit_ms", [20_000, 0])
def test_the_operator_can_give_reads_more_time(
    any_node: VirtualNode, monkeypatch: pytest.MonkeyPatch, limit_ms: int
) -> None:
    heartbeats: list[bool] = []
    monkeypatch.setattr(any_node.links, "send_busy_heartbeat", lambda: heartbeats.append(True))
    slow_down(monkeypatch, any_node, b"slow", 3 * READ_LIMIT_S)
    client = any_node.client()
    assert ask(client, f"CONFIG SET limits.max_read_work_ms {limit_ms}", "SCARD slow") == [b"OK", 1]
    assert heartbeats


@pytest.mark.parametrize(("used_s", "reply"), [(0.1, 0), (READ_LIMIT_S, "ended")])
def test_the_wait_for_a_processor_does_not_end_a_read(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, used_s: float, reply: object
) -> None:
    def starved(db: Database, args: list[bytes], now_ms: int) -> int:
        leader.group.cron.now_s -= 2 * READ_LIMIT_S
        leader.busy_signal.handle(sys._getframe(), used_s)
        return 0

    monkeypatch.setattr(TABLE[b"SCARD"], "handler", interruptible(starved))
    assert ask(leader.client(), "SCARD slow") == [reply]


@pytest.mark.sweep
@pytest.mark.parametrize("read", ["SCARD slow", "EVAL_RO return(redis.call('SCARD','slow')) 0"])
@pytest.mark.parametrize(("growth", "free"), [(1 << 20, -1), (0, -1), (1 << 20, 0)])
def test_every_node_ends_a_read_that_takes_the_last_memory(
    any_node: VirtualNode, monkeypatch: pytest.MonkeyPatch, read: str, growth: int, free: int
) -> None:
    """The read has only just begun, so the event loop does not count as blocked yet."""
    at_each_lookup(monkeypatch, any_node, b"slow", lambda frame: grow(any_node, frame, [0, growth], free))
    (reply,) = ask(any_node.client(), read)
    assert str(reply).startswith("-OOM the node has too little free memory" if growth and free else "1")


@pytest.mark.parametrize("has_ulimit", [False, True])
def test_an_aborted_read_frees_its_partial_reply_despite_a_further_signal(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest, has_ulimit: bool
) -> None:
    partial_replies = []

    def huge(db: Database, args: list[bytes], now_ms: int) -> set[bytes]:
        found = {b"member"}
        partial_replies.append(weakref.ref(found))
        if has_ulimit:
            raise MemoryError
        grow(leader, sys._getframe(), [0, 1 << 20], free=-1)
        return found

    def signalled(make_reply: Any, *arguments: Any) -> Any:
        leader.busy_signal.check_memory(sys._getframe())
        return make_reply(*arguments)

    monkeypatch.setattr(TABLE[b"SMEMBERS"], "handler", interruptible(huge))
    monkeypatch.setattr(ReadTimer, "error", staticmethod(partial(signalled, leader.server.reads.timer.error)))
    monkeypatch.setattr(errors, "reply_for", partial(signalled, errors.reply_for))
    monkeypatch.setattr(logging.getLogger("ironkv.state.commands"), "disabled", True)  # pytest keeps records
    if gc.isenabled():
        request.addfinalizer(gc.enable)
        gc.disable()
    assert str(ask(leader.client(), "SMEMBERS slow")[0]).startswith("-OOM")
    assert [each() for each in partial_replies] == [None]


@pytest.mark.parametrize("is_same_client", [False, True])
def test_a_short_read_is_not_blamed_for_the_memory_of_other_work(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, is_same_client: bool
) -> None:
    sizes = iter([0, 1 << 30])
    at_each_lookup(monkeypatch, leader, b"k", lambda frame: grow(leader, frame, [next(sizes)], free=-1))
    client = leader.client()
    assert ask(client, "SCARD k") == [0]
    if is_same_client:
        leader.busy_signal.check_memory(sys._getframe())
    else:
        client = leader.client()
    assert ask(client, "SCARD k") == [0]


@pytest.mark.parametrize("name", ["call", "pcall"])
def test_a_script_whose_read_is_ended_changes_nothing(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr("ironkv.server.budget.SLICE_NS", 0)
    leader.client().ask("SADD slow a")
    slow_down(monkeypatch, leader, b"slow", READ_LIMIT_S)
    script = f"return{{redis.call('INCR','a'),redis.{name}('SMEMBERS','slow')}}"
    assert ask(leader.client(), f"EVAL {script} 0", "GET a") == ["ended", None]


@pytest.mark.parametrize(
    ("lines", "reply"),
    [
        (["EVAL return{redis.pcall('SMEMBERS','slow'),1} 0"], "ended"),
        (["MULTI", "SMEMBERS slow", "EVAL_RO return(1) 0", "EXEC"], ["ended", 1]),
    ],
    ids=["script", "transaction"],
)
def test_a_read_in_the_script_thread_is_ended_too(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, lines: list[str], reply: object
) -> None:
    monkeypatch.setattr("ironkv.server.budget.SLICE_NS", 0)
    runner = leader.features.scripts.runner

    def endless(db: Database, args: list[bytes], now_ms: int) -> int:
        for _ in range(10):
            if runner.running is not None and not signal(leader, sys._getframe(), READ_LIMIT_S):
                runner._watch(runner.running, 0.0)
        return 0

    monkeypatch.setattr(TABLE[b"SMEMBERS"], "handler", interruptible(endless))
    assert ask(leader.client(), *lines)[-1] == reply


def test_a_script_leaves_the_event_loop_amid_a_long_read(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow_down(monkeypatch, leader, b"slow", 0.1)
    leader.cluster.clock.tick_ns = 200_000_000
    monkeypatch.setattr(leader.features.scripts.runner, "_poll_slice", lambda: None)
    client = leader.client()
    client.ask("EVAL_RO return(redis.call('GEOPOS','slow','a')) 0")
    assert leader.features.scripts.running is not None
    assert ask(client, "PING") == [PLACE, b"PONG"]


def test_a_blocked_xread_ends_too(leader: VirtualNode, monkeypatch: pytest.MonkeyPatch) -> None:
    reader = leader.client()
    reader.ask("XREAD BLOCK 0 STREAMS s slow 0 0")
    slow_down(monkeypatch, leader, b"slow", READ_LIMIT_S)
    assert leader.client().ask("XADD s 1 a b") == [b"1-0"]
    assert marked(reader.take()) == ["ended"]


# -- reads that add up


@pytest.mark.parametrize("read", [SLOW, f"MULTI;{SLOW};EXEC"])
def test_a_pipeline_of_medium_reads_lets_the_raft_timer_run_and_gets_all_replies(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, read: str
) -> None:
    slow_down(monkeypatch, leader, b"slow", 0.6 * READ_LIMIT_S)
    client = leader.client()
    requests = read.split(";")
    assert len(client.ask(*requests * 4)) == len(requests)
    assert "ended" not in str(ask(client, "PING"))
    assert client.replies[-1] == b"PONG"


def test_medium_reads_of_one_entry_share_the_time_but_spare_other_reads(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow_down(monkeypatch, leader, b"slow", 0.3 * READ_LIMIT_S)
    slow = leader.client()
    other = leader.client()
    slow.send("MULTI", "SET a 1", *[SLOW] * 50, "INCR a", "EXEC")
    other.send("SET b 1", "GEOPOS b2 a", "GET b")
    cluster.settle()
    assert marked(slow.take()[-1]) == "discarded"
    cluster.advance(600)
    assert other.take() == [b"OK", PLACE, b"1"]


def test_many_clients_with_a_long_read_in_one_entry_do_not_add_up(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow_down(monkeypatch, leader, b"slow", 0.25 * READ_LIMIT_S)
    signals: list[float] = []
    handle = leader.busy_signal.on_blocked
    monkeypatch.setattr(leader.busy_signal, "on_blocked", lambda *args: (signals.append(0), handle(*args)))
    clients = [leader.client().send("INCR a", SLOW) for _ in range(50)]
    cluster.settle()
    assert [client.take()[0] for client in clients] == [*range(1, 51)]
    assert len(signals) == 8


def test_medium_reads_of_a_transaction_in_the_script_thread_add_up(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ironkv.server.budget.SLICE_NS", 0)
    cluster.clock.tick_ns = 1_000_000_000  # a read takes three ticks, of which the profile function has half
    replies = ask(cluster.followers()[0].client(), "MULTI", "SET a 1", *[SLOW] * 6, "INCR a", "EXEC")
    assert replies[-1] == "discarded"
    with mock.patch.object(clock, "cpu_s", return_value=0.0):
        replies = ask(cluster.followers()[0].client(), "MULTI", "SET a 1", *[SLOW] * 6, "EXEC")
    assert replies[-1] == [b"OK", *[PLACE] * 6], "the wait for a processor does not count"


@pytest.mark.parametrize(
    ("read", "is_short"),
    [
        ("LRANGE l 0 9", True),
        ("ZREVRANGE z 0 9", True),
        ("ZRANGEBYSCORE z 5 9", True),
        ("LRANGE l 0 -1", False),
        ("ZRANGEBYSCORE z 0 inf", False),
        ("HGETALL h", False),
        ("KEYS x*", False),
    ],
)
def test_only_short_reads_behind_writes_share_an_entry(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, read: str, is_short: bool
) -> None:
    node = make_cluster(1).boot().elect()
    client = node.client()
    pairs = " ".join(f"{number} {number}" for number in range(1_100))
    client.ask(f"RPUSH l {pairs}", f"ZADD z {pairs}", f"HSET h {pairs}", f"MSET {pairs}")
    monkeypatch.setattr("ironkv.server.admission.ELEMENT_NS", 100_000)
    before = node.core.last_index
    ask(client, *["INCR n", read] * 5)
    assert node.core.last_index - before == (1 if is_short else 5)


def test_a_request_with_very_many_arguments_is_parsed_in_turns(leader: VirtualNode) -> None:
    client = leader.client()
    client.raw(encode(["EXISTS", *["a"] * 100_000])[:FULL])
    assert client.transport.reading_paused
    leader.cluster.settle()
    assert not client.transport.reading_paused


# -- encoding, and commands of this node


def ask_with_signal_in(function: str, client: Client, *commands: str) -> list[Any]:
    """Ask, and deliver a signal that uses up the time whenever a function of this name begins."""

    def step(frame: FrameType, event: str) -> None:
        if event == "call" and frame.f_code.co_name == function:
            signal(client.node, frame, READ_LIMIT_S)

    with at_each_step(step):
        return ask(client, *commands)


def test_the_encoding_of_a_large_reply_belongs_to_its_read(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("RPUSH l" + " x" * 5_000)
    transaction = ("MULTI", "LRANGE l 0 -1", "LPOP l", "EXEC")
    assert ask_with_signal_in("_append_in_pieces", client, *transaction)[-1] == "discarded"
    assert ask(client, *transaction)[-1] == [[b"x"] * 5_000, b"x"]


def test_a_reply_that_was_encoded_early_follows_a_later_change_of_protocol(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("SADD s " + " ".join(map(str, range(300))))
    client.raw(b"".join(encode(each.split()) for each in ("MULTI", "SMEMBERS s", "HELLO 3", "EXEC")))
    leader.cluster.settle()
    assert b"~300\r\n" in client.transport.sent


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("request_", "function"),
    [
        ("COMMAND INFO get", "described"),
        ("COMMAND LIST FILTERBY PATTERN a*b", "_regex"),
        ("CONFIG GET a*b*", "parameters_named"),
        ("PUBSUB CHANNELS a*c*", "matcher"),
        ("CLIENT LIST", "line_of"),
        ("INFO", "_text_of"),
    ],
)
def test_a_command_of_this_node_that_changes_nothing_is_ended(
    leader: VirtualNode, request_: str, function: str
) -> None:
    assert ask_with_signal_in(function, leader.client(), request_, "PING") == ["ended", b"PONG"]


def test_a_command_of_this_node_that_has_an_effect_is_never_ended(leader: VirtualNode) -> None:
    replies = ask_with_signal_in("_regex", leader.client(), "PSUBSCRIBE interrupted*pattern")
    assert replies == [[b"psubscribe", b"interrupted*pattern", 1]]


def test_commands_of_this_node_add_up_in_a_transaction(leader: VirtualNode) -> None:
    client = leader.client()
    replies = ask_with_signal_in(
        "acl_users", client, "MULTI", *["ACL USERS"] * 2, "SELECT 1", "SET a 1", "EXEC"
    )
    assert replies[-1] == [[b"default"], "ended", b"OK", b"OK"]
    assert ask(client, "GET a") == [b"1"]


def test_a_read_of_the_console_is_ended(leader: VirtualNode, monkeypatch: pytest.MonkeyPatch) -> None:
    slow_down(monkeypatch, leader, b"slow", READ_LIMIT_S)
    replies: list[bytes] = []
    leader.run_for_console(SLOW.encode().split(), 0, "console", lambda reply, _: replies.append(reply))
    leader.cluster.settle()
    assert is_ended(replies[0].decode())
