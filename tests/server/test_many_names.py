"""Requests whose names stay on the node, or are compared with each other: memory and time are bounded."""

import gc
import re
import weakref
from itertools import product
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.errors import CommandError
from ironkv.features.blocking import blocking
from ironkv.features.memory import machine_memory
from ironkv.features.pubsub import pattern_index
from ironkv.features.tracking.mode import TrackingMode, joined
from ironkv.replication.writes import proposals
from ironkv.server.admission import ENTRY_WORK_NS
from ironkv.state.commands.patterns import CACHED_BYTES, matcher
from ironkv.state.machine import entry_codec
from tests.support.call_counts import calls_in
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

MB = 1 << 20
HOLDING = {
    "WATCH": "WATCH {}",
    "SUBSCRIBE": "SUBSCRIBE {}",
    "PSUBSCRIBE": "PSUBSCRIBE {}",
    "BLPOP": "BLPOP {} 0",
    "PREFIX": "CLIENT TRACKING ON BCAST PREFIX {}",
}


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster(on_follower_write="forward", maxmemory_clients=MB).boot()
    cluster.elect()
    return cluster


def holding(kind: str, numbers: range) -> str:
    separator = " PREFIX " if kind == "PREFIX" else " "
    return HOLDING[kind].format(separator.join(f"{number:05}" for number in numbers))


@pytest.mark.parametrize("kind", HOLDING)
def test_request_with_more_names_than_a_client_may_hold_is_refused(leader: VirtualNode, kind: str) -> None:
    client = leader.client()
    (refusal,) = client.ask(holding(kind, range(4_000)))
    assert refusal.startswith("-OOM")
    # A client whose tracking was refused would cache this reply for ever, so its connection closes.
    assert client.ask("GET a") == ([] if kind == "PREFIX" else [None])


def test_transaction_does_not_run_after_its_watch_was_refused(cluster: Cluster, leader: VirtualNode) -> None:
    for node in (leader, cluster.followers()[0]):
        client = node.client()
        client.ask(holding("WATCH", range(4_000)))
        assert client.ask("MULTI", "SET a 1", "EXEC")[-1] is None


@pytest.mark.sweep
@pytest.mark.parametrize("kind", HOLDING)
def test_names_of_all_clients_count_for_their_limit(leader: VirtualNode, kind: str) -> None:
    clients = [leader.client() for _ in range(20)]
    for client in clients:
        client.ask(holding(kind, range(300)))
    leader.cluster.advance(300)
    assert 0 < sum(client.transport.aborted for client in clients) < len(clients)


def test_ended_subscriptions_do_not_count(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("SUBSCRIBE stays")
    for _ in range(5):
        client.ask(holding("SUBSCRIBE", range(300)))
        client.ask("UN" + holding("SUBSCRIBE", range(300)))
    leader.cluster.advance(300)
    assert not client.transport.aborted


def test_table_of_tracked_keys_is_bounded_by_its_bytes(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("HELLO 3", "CLIENT TRACKING ON")
    keys = [bytes([byte]) * 300_000 for byte in b"abcd"]
    replies = [client.ask(b"GET " + key) for key in keys]
    assert replies == [[None], [None], [None], [None, [b"invalidate", keys[:1]]]]


def test_delete_whose_entry_the_machine_cannot_hold_is_refused(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader.client().ask(f"SET {'k' * 100_000} 1")
    monkeypatch.setattr(proposals, "LARGE_ENTRY", 100_000)
    monkeypatch.setattr(machine_memory, "available_bytes", lambda unused: 200_000)
    for node in (leader, cluster.followers()[0]):
        client = node.client()
        assert str(client.ask("DEL " + "k" * 100_000)[0]).startswith("-OOM")
        assert str(client.ask("MULTI", *["DEL " + "k" * 10_000] * 10, "EXEC")[-1]).startswith("-OOM")
        assert client.ask("DEL k") == [0]


def test_entry_is_not_encoded_without_memory_for_it(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The encoder crashes the process if it cannot enlarge its buffer."""
    leader.client().ask(f"SET {'k' * 100_000} 1")
    monkeypatch.setattr(proposals, "LARGE_ENTRY", 100_000)
    monkeypatch.setattr(machine_memory, "available_bytes", lambda unused: 100_000)
    monkeypatch.setattr(entry_codec, "encode", None)
    assert str(leader.client().ask("DEL " + "k" * 100_000)[0]).startswith("-OOM")


def test_deletes_of_a_script_need_memory_for_their_effects(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ironkv.state.commands.scripting.redis_call.RETAINED_FREE", 100_000, raising=False)
    leader.client().ask(f"SET {'k' * 1_000_000} 1")
    monkeypatch.setattr(machine_memory, "available_bytes", lambda unused: MB)
    script = "redis.call('set', 'a', 1) return redis.call('del', 'a', ('k'):rep(1e6))"
    client = leader.client()
    client.ask("CONFIG SET maxmemory 0")
    client.raw(encode(["EVAL", script, "0"]))
    leader.cluster.advance(200)
    assert str(client.take()[0]).startswith("-OOM")


def test_long_patterns_do_not_stay_compiled() -> None:
    compiled: list[Any] = [matcher(bytes([byte]) * (CACHED_BYTES + 1)) for byte in b"abc"]
    references = [weakref.ref(each.__self__) for each in compiled]
    assert isinstance(references[0](), re.Pattern)
    compiled.clear()
    gc.collect()
    assert sum(each() is not None for each in references) == 1


def test_prefixes_are_not_compared_in_pairs(leader: VirtualNode) -> None:
    client = leader.client()
    assert calls_in(lambda: client.ask(holding("PREFIX", range(1_000)))) < 50_000


def test_exactly_the_overlapping_prefixes_are_refused() -> None:
    names = (b"", b"a", b"aa", b"ab", b"b")
    for held in ((), (b"a",), (b"aa", b"b"), (b"b", b"")):
        for given in product(names, repeat=2):
            pairs = [given, *product(given, held)]
            overlap = any(one.startswith(other) or other.startswith(one) for one, other in pairs)
            try:
                joined(TrackingMode(broadcast=True, prefixes=held), TrackingMode(0, True, prefixes=given))
            except CommandError:
                assert overlap
            else:
                assert not overlap


def test_blocked_read_of_many_streams_is_not_parsed_for_each(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = [f"s{number}" for number in range(50)]
    leader.client().ask(*(f"XGROUP CREATE {key} g $ MKSTREAM" for key in keys))
    parsed: list[Any] = []
    parse = vars(blocking)["parse_read"]

    def counted(args: list[bytes]) -> Any:
        parsed.append(args)
        return parse(args)

    monkeypatch.setattr(blocking, "parse_read", counted)
    reader = leader.client()
    assert reader.ask(f"XREADGROUP GROUP g c BLOCK 0 STREAMS {' '.join(keys)}" + " >" * len(keys)) == []
    assert len(parsed) == 1
    leader.client().ask("XADD s7 1-1 f v")
    assert reader.take() == [[[b"s7", [[b"1-1", [b"f", b"v"]]]]]]


def test_messages_behind_a_write_pause_if_there_are_many_patterns(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pattern_index, "PATTERN_NS", ENTRY_WORK_NS // 10)
    leader.client().ask("PSUBSCRIBE c*")
    within_entry: list[bool] = []
    leader.features.pubsub.published.subscribe(lambda *_: within_entry.append(leader.keyspace.applying))
    client = leader.client()
    client.raw(encode(["SET", "a", "1"]) + encode(["PUBLISH", "c", "m"]) * 100)
    leader.cluster.advance(200)
    assert client.take() == [b"OK", *[1] * 100]
    assert sum(within_entry) <= 10
