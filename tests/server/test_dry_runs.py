"""Trials: a write that hangs, fails or fills the memory on the leader's draft is never logged."""

import logging
import sys
import threading
from collections.abc import Callable, Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.features.memory import machine_memory
from ironkv.resp.replies import Reply
from ironkv.server.noops import Noops
from ironkv.state.commands.costs.meter import Limits
from ironkv.state.commands.costs.write_meter import Interrupted, Refused, WriteMeter
from ironkv.state.commands.table import TABLE, Args, find
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.state.machine.applier import Applier
from ironkv.state.types.streams import Stream
from ironkv.system.threads import interrupt_thread, take_interruption
from tests.profiles import in_turn
from tests.server.slow_writes import ENDED, make_costly
from tests.server.tried_requests import tried_requests
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

MB = 1 << 20
INNOCENT = [b"LPUSH", b"innocent", b"x"]
WAYS: dict[str, Callable[[Args], list[Args]]] = {
    "alone": lambda args: [args],
    "pipeline": lambda args: [INNOCENT, args, INNOCENT],
    "transaction": lambda args: [[b"MULTI"], [b"INCR", b"lost"], args, [b"EXEC"]],
    "script": lambda args: [[b"EVAL", b"redis.call('incr', 'lost') redis.pcall(unpack(ARGV))", b"0", *args]],
}
ERRORS = {"hang": ENDED[1:], "exception": "ERR internal error", "bomb": "OOM"}


def faulty(node: VirtualNode, fault: str) -> Callable[[Database, Args, int], Reply]:
    """Return a handler that never returns. It gets the signal after each millisecond."""

    def handler(db: Database, args: Args, now_ms: int) -> Reply:
        for _ in range(0 if fault == "exception" else 100):
            node.cluster.clock.ns += 1_000_000
            node.process_bytes += 60 * MB * (fault == "bomb")
            node.busy_signal.handle(sys._getframe(), 0.001)
            node.busy_signal.check_memory(sys._getframe())
        raise KeyError

    return handler


@pytest.mark.sweep
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("fault", ERRORS)
def test_faulty_write_is_never_logged(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, fault: str, way: str
) -> None:
    monkeypatch.setattr(machine_memory, "available_bytes", lambda unused: 100 * MB)
    monkeypatch.setattr(logging.getLogger("ironkv.state.commands"), "disabled", True)
    cluster = make_cluster(1, max_write_work_ms=5).boot()
    node = cluster.elect()
    node.script_ms = 1
    applied: list[str] = []
    apply = Applier.apply

    def observed(applier: Applier, items: Sequence[object]) -> None:
        if applier._keyspace is node.keyspace:
            applied.append(repr([getattr(item, "write", item) for item in items]))
        apply(applier, items)

    monkeypatch.setattr(Applier, "apply", observed)
    other = node.client()
    failures = []
    requests = {find(each.args): each.args for each in tried_requests()}
    for row in in_turn([*requests], len(fault + way), parts_in_ci=4):
        if way == "script" and "noscript" in row.flags:
            continue
        with monkeypatch.context() as patch:
            patch.setattr(row, "handler", faulty(node, fault))
            patch.setattr(row, "small_form", None)
            # The keys are missing, so a pop would otherwise be answered or blocked without its handler.
            patch.setattr(Noops, "may_skip_log", lambda noops, client: False)
            client = node.client().raw(b"".join(map(encode, WAYS[way](requests[row]))))
            other.raw(encode(INNOCENT))
            cluster.advance(30)
        replies = client.take()
        is_refused = ERRORS[fault] in str(replies) or (way == "transaction" and "not allowed" in str(replies))
        if row.wire_name == b"SHARDS":  # a single node refuses some of these before their trial
            is_refused |= "-ERR" in str(replies)
        is_logged = row.wire_name.decode() in str(applied) or "lost" in str(applied)
        innocent = [*other.take(), *(replies[::2] if way == "pipeline" else ())]
        if not is_refused or is_logged or {*map(type, innocent)} != {int}:
            failures.append(f"{row.name}: {replies} {innocent} {is_logged}")
        applied.clear()
    assert not failures, "\n".join(failures)


def test_refusal_reaches_the_client_of_a_follower(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(3, on_follower_write="forward", max_write_work_ms=50).boot()
    make_costly(monkeypatch, cluster.elect(), "APPEND", ms=60)
    client = cluster.followers()[0].client()
    client.send("INCR n", "APPEND k x", "INCR n", "GET k")
    cluster.advance(300)
    first, refused, *others = client.take()
    assert refused.startswith(ENDED)
    assert [first, *others] == [1, 2, None]
    assert len({digest_of_keyspace(node.keyspace) for node in cluster.nodes.values()}) == 1


def test_delete_that_searches_is_refused_with_advice(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """XDELEX DELREF asks each group about each id, even if it deletes nothing."""
    client = leader.client()
    client.ask("XADD s 1 f v", "XGROUP CREATE s g 0")
    make_costly(monkeypatch, leader, "XDELEX", ms=6_000)
    (refused,) = client.ask("XDELEX s DELREF IDS 1 1")
    assert refused.startswith(ENDED)
    assert "delete in smaller batches" in refused
    assert type(leader.keyspace.database(0).find(b"s")) is Stream
    assert client.ask("XLEN s", "UNLINK s") == [1, 1]


def test_refused_write_does_not_fail_the_writes_behind_it(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_costly(monkeypatch, leader, "ZUNIONSTORE", ms=6_000)
    client = leader.client().send("SADD s a", "ZUNIONSTORE z 1 s", "SUNIONSTORE d s")
    cluster.advance(100)
    _, refused, stored = client.take()
    assert refused.startswith(ENDED)
    assert stored == 1


def test_write_in_the_thread_of_a_script_is_ended_from_outside() -> None:
    room: Any = SimpleNamespace(limits_data=False, fits=lambda *_: True, process_bytes=lambda: 0)
    meter = WriteMeter(Limits(write_ns=10**12), room, take_interruption=take_interruption)
    has_begun = threading.Event()
    has_given_up = threading.Event()
    ends: list[str] = []

    def hang(db: Database, args: Args, now_ms: int) -> Reply:
        has_begun.set()
        while not has_given_up.is_set():
            pass
        return None

    def work() -> None:
        try:
            meter.run(TABLE[b"LREM"], Draft(Keyspace(), 1, 1).database(0), [], 1, hang)
        except Refused as refused:
            ends.append(f"-{refused}")

    thread = threading.Thread(target=work)
    thread.start()
    has_begun.wait()
    assert thread.ident is not None
    for _ in range(2):
        interrupt_thread(thread.ident, partial(meter.must_end_in_thread, 2_000.0, None), Interrupted)
    has_given_up.set()
    thread.join()
    assert [end[: len(ENDED)] for end in ends] == [ENDED]


@pytest.mark.parametrize("cores", [1.0, 0.2])
def test_write_in_the_thread_of_a_script_is_charged_only_its_processor_time(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, cores: float
) -> None:
    charges_s: list[float] = []
    monkeypatch.setattr("ironkv.server.budget.SLICE_NS", 0)
    monkeypatch.setattr("ironkv.features.scripts.runner.interrupt_thread", lambda _, ask, error: ask(None))
    monkeypatch.setattr(WriteMeter, "must_end_in_thread", lambda _, used_s, *more: charges_s.append(used_s))
    cluster.clock.thread_cores = cores
    cluster.clock.tick_ns = 2_000_000
    leader.script_ms = 1_000
    leader.client().send("EVAL redis.call('sunionstore','a','b') 0")
    cluster.advance(1_500)
    assert sum(charges_s) == pytest.approx(cores, rel=0.1)


def test_flush_in_a_refused_script_keeps_the_records_for_eviction(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = leader.client()
    client.ask("CONFIG SET maxmemory 1gb", "CONFIG SET maxmemory-policy allkeys-lfu")
    cluster.advance(200)
    *_, dumped = client.ask("SET k v", "DUMP k")
    client.call(b"RESTORE", b"k", b"0", dumped, b"REPLACE", b"FREQ", b"100")
    make_costly(monkeypatch, leader, "APPEND", ms=6_000)
    client.send("EVAL redis.call('flushdb')redis.call('append','a','x') 0")
    cluster.advance(200)
    assert client.take()[0].startswith(ENDED)
    assert client.ask("OBJECT FREQ k") == [100]
