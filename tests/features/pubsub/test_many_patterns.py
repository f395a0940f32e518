"""Thousands of patterns: those with another prefix cost nothing, and the others only slow writers down."""

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ironkv.features.pubsub import pattern_index
from ironkv.features.pubsub.pattern_index import PatternIndex
from ironkv.server.admission import ENTRY_WORK_NS
from ironkv.state.commands.patterns import matcher
from tests.support.virtual_cluster import Cluster, Maker

PATTERNS = 100
WRITES = 50
texts = st.text("ab*?[]\\", max_size=4).map(str.encode)


@given(added=st.lists(texts, unique=True), removed=st.lists(texts), channel=texts)
def test_index_finds_what_a_comparison_with_each_pattern_finds(
    added: list[bytes], removed: list[bytes], channel: bytes
) -> None:
    index: PatternIndex[bytes] = PatternIndex()
    removed += added[::3]
    for pattern in added:
        index.add(pattern, pattern)
    for pattern in removed:
        index.discard(pattern)
    expected = [(each, each) for each in added if each not in removed and matcher(each)(channel)]
    assert index.matching(channel) == expected


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster().boot()
    cluster.elect().client().ask("CONFIG SET notify-keyspace-events KEA")
    return cluster


def test_channel_is_compared_only_with_patterns_of_its_prefix(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    compiled: set[bytes] = set()
    compared: list[bytes] = []

    def watched(pattern: bytes) -> Callable[[bytes], object]:
        compiled.add(pattern)

        def matches(channel: bytes) -> object:
            compared.append(channel)
            return matcher(pattern)(channel)

        return matches

    monkeypatch.setattr(pattern_index, "matcher", watched)
    subscriber = cluster.followers()[0].client()
    subscriber.ask(*(f"PSUBSCRIBE __keyspace@0__:worker:{number}:*" for number in range(PATTERNS)))
    replies = cluster.leader().client().ask("SET other 1", "PUBLISH other m", "SET worker:17:state busy")
    assert replies == [b"OK", 0, b"OK"]
    cluster.advance(100)
    assert compiled == {b":*"}  # one regular expression serves all of them
    assert compared == [b":state"]
    assert [message[2:] for message in subscriber.take()] == [[b"__keyspace@0__:worker:17:state", b"set"]]


@pytest.mark.parametrize(
    ("pattern", "entries"),
    [
        ("*:{}", WRITES // 5),  # two channels for each write
        ("__keyspace@0__:job:*:{}", WRITES // 10),
        ("__keyspace@0__:worker:*:{}", 1),
        ("__keyspace@0__:job:{}:*", 1),
    ],
)
def test_writes_share_an_entry_only_as_far_as_their_events_can_be_matched_quickly(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, pattern: str, entries: int
) -> None:
    monkeypatch.setattr(pattern_index, "PATTERN_NS", ENTRY_WORK_NS // PATTERNS // 10)
    leader = cluster.leader()
    subscriber = cluster.followers()[0].client()
    subscriber.ask(*(f"PSUBSCRIBE {pattern.format(number)}" for number in range(PATTERNS)))
    before = leader.core.last_index
    assert leader.client().ask(*["SET job:x 1"] * WRITES) == [b"OK"] * WRITES
    assert leader.core.last_index - before == entries
    subscriber.ask("PUNSUBSCRIBE")
    assert not leader.server.admission.surcharges
