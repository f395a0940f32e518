"""Work that no trial measures: that of observers, of waiting clients, and of plain writes on a draft.

None of it may grow with the product of two numbers that clients choose.
"""

import sys
from typing import Any
from unittest import mock

import pytest

from ironkv.errors import OUT_OF_MEMORY, OutOfSpace
from ironkv.features.blocking.waiter import Waiter
from ironkv.features.transactions import watched_keys
from ironkv.modules.search.state import indexer
from ironkv.state.commands import fills
from ironkv.state.commands.command_usage import CommandUsage
from ironkv.state.types.definitions import stream_type
from ironkv.state.types.overlay import OverlayList
from ironkv.state.types.stream_groups import GROUP_BYTES
from tests.server.slow_writes import make_costly
from tests.support.virtual_cluster import Maker, VirtualNode

KEYS = " ".join(f"k{number}" for number in range(2_000))
SWAPS = ["MULTI", *["SWAPDB 0 1"] * 21, "EXEC"]


@pytest.fixture
def node(make_cluster: Maker) -> VirtualNode:
    return make_cluster(1).boot().elect()


def counted(monkeypatch: pytest.MonkeyPatch, owner: Any, name: str) -> mock.Mock:
    """Count the calls of a function or a method."""
    calls = mock.Mock(wraps=getattr(owner, name))
    monkeypatch.setattr(owner, name, lambda *arguments: calls(*arguments))
    return calls


def test_definitions_of_indexes_are_followed_once_for_an_entry(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = node.client()
    client.ask(*(f"FT.CREATE i{number} PREFIX 1 a SCHEMA t TAG" for number in range(10)))
    node.cluster.advance(200)
    builds = counted(monkeypatch, indexer, "CoveredKeys")
    changes = [(f"FT.ALIASUPDATE x i{n}", f"HSET a{n} t v", f"FT.DROPINDEX i{n - 1}") for n in range(1, 10)]
    creation = "FT.CREATE j PREFIX 1 b SCHEMA t TAG", "HSET b t v"
    client.ask("MULTI", *(line for lines in changes for line in lines), *creation, "EXEC")
    assert builds.call_count == 1
    node.cluster.advance(200)
    assert [each[0] for each in client.ask("FT.SEARCH x @t:{v}", "FT.SEARCH j @t:{v}")] == [9, 1]


def test_swaps_do_not_visit_many_watched_keys(node: VirtualNode, monkeypatch: pytest.MonkeyPatch) -> None:
    watcher = node.client()
    watcher.ask(f"WATCH {KEYS}")
    visits = counted(monkeypatch, watched_keys, "slot_of")
    node.client().ask(*SWAPS)
    assert visits.call_count == 0
    assert watcher.ask("MULTI", "SET a 1", "EXEC")[-1] is None


@pytest.mark.parametrize(
    ("watchers", "keys", "visits_max"),
    [(1, " ".join(KEYS.split()[:400]), 800), (1, "k" * (1_300 * watched_keys.KEY_BYTES), 0), (100, "k", 10)],
    ids=["many keys", "a long name", "many watches"],
)
def test_flushes_of_an_entry_share_one_limit_of_visits(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch, watchers: int, keys: str, visits_max: int
) -> None:
    clients = [node.client().send(f"WATCH {keys}") for _ in range(watchers)]
    visits = counted(monkeypatch, watched_keys, "slot_of")
    node.client().ask(*SWAPS)
    assert visits.call_count <= visits_max
    assert clients[0].ask("MULTI", "SET a 1", "EXEC")[-1] is None


def test_flushes_of_different_entries_spare_the_watch_of_a_missing_key(node: VirtualNode) -> None:
    watcher = node.client()
    watcher.ask("WATCH " + " ".join(KEYS.split()[:400]))
    for _ in range(3):
        node.client().ask("SWAPDB 0 1")
    assert watcher.ask("MULTI", "SET a 1", "EXEC")[-1] == [b"OK"]


def test_watch_is_visited_only_by_the_first_change(node: VirtualNode) -> None:
    watcher = node.client()
    watcher.ask("WATCH k")
    with mock.patch.object(watched_keys.Watch, "dirty", new_callable=mock.PropertyMock) as dirty:
        node.client().ask("MSET" + " k v" * 100)
    assert dirty.call_args_list.count(mock.call(True)) == 1


def test_swaps_do_not_visit_many_awaited_keys(node: VirtualNode) -> None:
    assert fills.swapped([b"SWAPDB", b"0", b"1"], 0, {(0, key) for key in KEYS.encode().split()}) == {}
    waiting = node.client().send(f"BLPOP {KEYS} 0")
    node.client().ask("SELECT 1", "RPUSH k7 job")
    node.client().ask(*SWAPS)
    assert waiting.take() == [[b"k7", b"job"]]


def test_waiter_with_many_keys_is_examined_once(node: VirtualNode, monkeypatch: pytest.MonkeyPatch) -> None:
    keys = " ".join(KEYS.split()[:500])
    for side in ("LEFT", "RIGHT"):
        node.client().ask(f"BLMPOP 0 501 {side} {keys} {side}")
    comparisons = counted(monkeypatch, Waiter, "wants_as")
    node.client().ask("SWAPDB 0 1")
    assert comparisons.call_count <= 2


def test_measuring_the_memory_does_not_visit_the_fields_of_a_stream(node: VirtualNode) -> None:
    """A leader measures each key that it evicts."""
    node.client().ask("XADD s 1" + " field value" * 1_000)
    stream = node.keyspace.database(0).look_at(b"s")
    with mock.patch.object(stream.entries.blocks[0], "fields", None):
        assert stream.size_bytes() > 50_000


def test_measuring_the_memory_does_not_visit_the_groups_of_a_stream(node: VirtualNode) -> None:
    """A node measures a stream after its writes, and a stream may have thousands of groups."""
    node.client().ask(*(f"XGROUP CREATE s g{n} 0 MKSTREAM" for n in range(100)))
    stream = node.keyspace.database(0).look_at(b"s")
    with mock.patch.object(stream, "groups", None):
        assert stream.size_bytes() > 100 * GROUP_BYTES


def test_replay_keeps_no_requests_for_the_slow_log(make_cluster: Maker) -> None:
    """Only a batch of the node's own clients would free them, and the journal may hold 128 MB of requests."""
    cluster = make_cluster(1).boot()
    client = cluster.elect().client()
    for _ in range(100):  # the journal notes only now and then which entries are committed
        client.ask("SET k 1", "DEL k")
    for name in cluster.names:
        cluster.crash(name)
    with mock.patch.object(CommandUsage, "took") as took:
        node = cluster.boot().elect()
    assert node.keyspace.counters.changes == 200
    assert took.call_count == 0


def test_overlay_copies_its_list_and_each_element_once() -> None:
    base = [[number] for number in range(1_000)]
    copied = mock.Mock(wraps=list.copy)
    overlay = OverlayList(base, copied)
    del overlay[500]
    own = overlay._base
    for _ in range(100):
        overlay[0].append(0)
        overlay.append([])
        del overlay[500]
    assert (copied.call_count, len(overlay[0]), len(overlay)) == (1, 101, 999)
    assert overlay._base is own
    assert base == [[number] for number in range(1_000)]


def test_slow_plain_writes_end_the_entry_of_a_trial(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_costly(monkeypatch, node, "LPOP", ms=60)
    before = node.core.last_index
    pipeline = [
        "SET c 1",
        *["LPOP l", "RPOP l"] * 6,
        "SUNIONSTORE a b",
    ]  # behind a write, the pops are logged
    assert node.client().ask(*pipeline) == [b"OK", *[None] * 12, 0]
    assert node.core.last_index - before >= 3


def test_restore_makes_no_block_in_which_a_plain_xdel_would_be_slow(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stream_type, "RESTORED_BLOCK_MAX", 10)
    client = node.client()
    *_, dumped = client.ask(*["XADD s * f v"] * 20, "DUMP s")
    assert client.call(b"RESTORE", b"allowed", b"0", dumped) == b"OK"
    client.ask("CONFIG SET stream-node-max-entries 5")
    assert "20 entries, and at most 10" in client.call(b"RESTORE", b"refused", b"0", dumped)
    assert client.ask("EXISTS refused") == [0]


def test_a_pipeline_of_slow_refusals_waits_for_the_raft_timer(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A refusal has no estimate and no entry, so only the signal of the blocked event loop notices it."""
    times = []

    def refuse_slowly(*_: object) -> OutOfSpace:
        node.busy_signal.on_blocked(sys._getframe(), 0.3, 0.1)
        times.append(node.group.cron.now_s)
        return OUT_OF_MEMORY

    monkeypatch.setattr(node.server.admission, "admit", refuse_slowly)
    client = node.client().send(*["SET k v"] * 5, "PING")
    node.cluster.advance(1_000)
    assert client.take() == [f"-{OUT_OF_MEMORY}"] * 5 + [b"PONG"]
    assert len(set(times)) == 5
