"""Imports while connections break and leaders change. The cluster is a keyspace in this process."""

from collections.abc import Sequence
from random import Random
from typing import Any

import pytest

from ironkv.admin.client import cluster_client
from ironkv.modules.migration.cli import import_target
from ironkv.modules.migration.cli.export_rdb import items
from ironkv.modules.migration.cli.import_target import Import, Refused, client_for_import, run_batch
from ironkv.state.rdb.file import RdbKey
from tests.state.commands.local import Local
from tests.state.rdb.keys import making, seen
from tests.support.import_target import FakeAccess, Nodes


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_client, "PAUSE_S", 0.0)
    monkeypatch.setattr(import_target, "BATCH_KEYS", 7)


def _source(seed: int, count: int = 60) -> Local:
    local = Local(now_ms=1_700_000_000_000)
    chance = Random(seed)
    for number in range(count):
        local.index = number // 40
        for command in making(b"key:%d" % number, chance):
            local.ask(command)
        if number % 5 == 0:
            local.ask([b"PEXPIREAT", b"key:%d" % number, b"4102444800000"])
    return local


def _import(nodes: Nodes, keys: list[RdbKey], *, replace: bool = False) -> Import:
    done = Import(client_for_import(FakeAccess(nodes=nodes)), replace=replace)
    for item in keys:
        done.add(item)
    done.flush()
    return done


def _all_of(local: Local) -> dict[tuple[int, bytes], list[Any]]:
    found = {}
    for db in local.keyspace.used():
        local.index = db.index
        found |= {(db.index, key): seen(local.ask, key) for key in list(db.keys())}
    return found


@pytest.mark.slow
@pytest.mark.parametrize("replace", [False, True])
@pytest.mark.parametrize("whole_max", [8 << 20, 600])
@pytest.mark.parametrize("seed", range(6))
def test_every_key_arrives_once_whatever_breaks(
    seed: int, whole_max: int, replace: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(import_target, "WHOLE_MAX", whole_max)
    monkeypatch.setattr(import_target, "PART_ITEMS", 40)
    source = _source(seed)
    nodes = Nodes()
    chance = Random(seed)
    faults = ["lost before", "lost after", "unknown", "not leader", "busy", "down"]
    nodes.faults = lambda: chance.choice(faults) if nodes.connections and chance.random() < 0.01 else ""
    done = _import(nodes, list(items(source.keyspace)), replace=replace)
    expected = _all_of(source)
    assert _all_of(nodes.local) == expected
    assert (done.keys, done.different) == (len(expected), 0)


def test_an_import_that_is_repeated_writes_only_what_is_missing() -> None:
    source = _source(1)
    nodes = Nodes()
    keys = list(items(source.keyspace))
    first = _import(nodes, keys[:40])
    assert (first.written, nodes.writes) == (40, 40)
    again = _import(nodes, keys)
    assert (again.there_already, again.written, again.different) == (40, len(keys) - 40, 0)
    assert nodes.writes < len(keys) + 2 * import_target.BATCH_KEYS


@pytest.mark.parametrize("whole_max", [8 << 20, 1])
def test_a_key_with_another_value_or_deadline_is_kept_or_replaced(
    whole_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(import_target, "WHOLE_MAX", whole_max)
    nodes = Nodes()
    nodes.local.do("MSET a old c 3")
    nodes.local.do("SET b 2 PXAT 4102444800000")
    keys = [RdbKey(0, b"a", b"new", None), RdbKey(0, b"b", b"2", None), RdbKey(0, b"c", b"3", None)]
    done = _import(nodes, keys)
    assert (done.written, done.there_already, done.different) == (0, 1, 2)
    assert nodes.local.do("GET a") == b"old"
    done = _import(nodes, keys, replace=True)
    assert (done.written, done.there_already, done.different) == (2, 1, 0)
    assert (nodes.local.do("GET a"), nodes.local.do("PTTL b")) == (b"new", -1)


@pytest.mark.parametrize("whole_max", [8 << 20, 1])
def test_an_expired_key_does_not_stop_the_import(whole_max: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(import_target, "WHOLE_MAX", whole_max)
    nodes = Nodes()
    nodes.local.do("SET a old")
    _import(nodes, [RdbKey(0, b"a", b"expired", 1), RdbKey(0, b"b", b"2", None)], replace=True)
    assert nodes.local.do("KEYS *") == [b"b"]


def test_without_a_leader_the_import_ends() -> None:
    nodes = Nodes()
    nodes.faults = lambda: "lost before" if nodes.writes else ""
    cluster = client_for_import(FakeAccess(nodes=nodes))
    run_batch(cluster, 0, [[b"RESTORE", b"k", b"0", b"", b"x"]])
    cluster.patience_s = 0.05
    with pytest.raises(Refused, match="shop was not available"):
        run_batch(cluster, 0, [[b"GET", b"k"]])


@pytest.mark.parametrize(("whole_max", "deadly"), [(8 << 20, b"RESTORE"), (0, b"APPEND")])
def test_a_key_that_costs_two_leaders_ends_the_import(
    monkeypatch: pytest.MonkeyPatch, whole_max: int, deadly: bytes
) -> None:
    monkeypatch.setattr(import_target, "WHOLE_MAX", whole_max)
    monkeypatch.setattr(import_target, "TIMEOUT_S", 1.0)
    source = Local()
    nodes = Nodes()
    source.ask([b"SET", b"k", b"v"])
    execute = nodes.execute

    def crash(command: Sequence[bytes]) -> Any:
        if command[0] == deadly:
            nodes.term += 1
            assert nodes.term <= 3, "a third leader has got the command"
            raise ConnectionResetError
        return execute(command)

    monkeypatch.setattr(nodes, "execute", crash)
    with pytest.raises(Refused, match="two leaders were lost"):
        _import(nodes, list(items(source.keyspace)))


def test_a_node_that_never_answered_is_reported_at_once() -> None:
    nodes = Nodes()
    nodes.faults = lambda: "down"
    with pytest.raises(Refused, match="down"):
        run_batch(client_for_import(FakeAccess(nodes=nodes)), 0, [[b"GET", b"k"]])
    assert nodes.connections == 1


def test_values_of_equal_content_are_the_same_in_any_order() -> None:
    nodes = Nodes()
    nodes.local.do("SADD s a b c")
    nodes.local.do("HSET h f 1 g 2")
    source = Local(now_ms=1_700_000_000_000)
    source.do("SADD s c a b")
    source.do("HSET h g 2 f 1")
    assert _import(nodes, list(items(source.keyspace))).there_already == 2


@pytest.mark.parametrize(
    "removal", ["XLEN s", "XDEL s 2 5", "XTRIM s MAXLEN 4", "XTRIM s MAXLEN 0", "XSETID s 99 ENTRIESADDED 50"]
)
def test_a_stream_that_is_too_costly_to_restore_is_built_with_its_groups(removal: str) -> None:
    source = Local(now_ms=1_700_000_000_000)
    commands = [
        *(f"XADD s {number} field {number}" for number in range(1, 7)),
        "XGROUP CREATE s busy 0",
        "XGROUP CREATE s idle $",
        "XGROUP CREATECONSUMER s idle nobody",
        "XREADGROUP GROUP busy ann COUNT 3 STREAMS s >",
        "XREADGROUP GROUP busy bob COUNT 2 STREAMS s >",
        "XCLAIM s busy bob 0 2 TIME 1000 RETRYCOUNT 7",
        "XACK s busy 3",
        removal,
    ]
    for command in commands:
        source.ask(command.encode().split())
    keys = [RdbKey(0, b"s", source.db.find(b"s"), None)]
    nodes = Nodes()
    nodes.aborts_restore = True
    assert _import(nodes, keys).written == 1
    for question in ("XRANGE s - +", "XINFO GROUPS s", "XPENDING s busy - + 9", "KEYS *"):
        assert nodes.local.ask(question.encode().split()) == source.ask(question.encode().split())
    assert _import(nodes, keys).there_already == 1
