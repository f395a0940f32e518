"""XREADGROUP with BLOCK and CLAIM: it also waits for pending entries to become idle."""

import sys
from collections.abc import Callable
from typing import Any

import pytest

from ironkv.state.slots import slot_of
from ironkv.system import clock
from tests.server.long_reads import READ_LIMIT_S, is_ended, signal
from tests.support.virtual_cluster import Maker, VirtualNode


@pytest.fixture
def leader(make_cluster: Maker) -> VirtualNode:
    """Return a leader with a stream whose only entry was just delivered."""
    leader = make_cluster().boot().elect()
    client = leader.client()
    client.ask("XADD s 1-0 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >")
    return leader


def test_waiting_reader_claims_an_entry_once_it_is_idle(leader: VirtualNode) -> None:
    waiting = leader.client().send("XREADGROUP GROUP g d BLOCK 0 CLAIM 1000 STREAMS s >")
    leader.cluster.advance(900)
    assert waiting.take() == []
    leader.cluster.advance(200)
    (((key, ((id_, _, idle_ms, deliveries),)),),) = waiting.take()
    assert (key, id_, deliveries) == (b"s", b"1-0", 1)
    assert 1_000 <= idle_ms < 1_100


@pytest.mark.parametrize("claim_ms", [0, 50])
def test_checks_do_not_fill_the_log(leader: VirtualNode, claim_ms: int) -> None:
    leader.client().ask("XACK s g 1-0")
    waiting = leader.client().send(f"XREADGROUP GROUP g d BLOCK 0 CLAIM {claim_ms} STREAMS s >")
    leader.cluster.advance(100)
    before = leader.driver.proposals.stats.proposals
    leader.cluster.advance(2_000)
    assert waiting.take() == []
    assert leader.driver.proposals.stats.proposals == before


def test_entry_that_becomes_pending_later_is_claimed_in_time(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("XACK s g 1-0", "XADD s 2-0 f v", "XADD s 3-0 f v")
    client.ask("XREADGROUP GROUP g c NOACK STREAMS s >")
    waiting = leader.client().send("XREADGROUP GROUP g d BLOCK 0 CLAIM 500 STREAMS s >")
    leader.cluster.advance(300)
    client.ask("XCLAIM s g c 0 2-0 FORCE JUSTID")
    leader.cluster.advance(450)
    assert waiting.take() == []
    leader.cluster.advance(100)
    (((_, ((id_, *_),)),),) = waiting.take()
    assert id_ == b"2-0"


def test_new_entry_and_timeout_end_the_waiting(leader: VirtualNode) -> None:
    first = leader.client().send("XREADGROUP GROUP g d BLOCK 0 CLAIM 5000 STREAMS s >")
    leader.client().ask("XADD s 2-0 f v")
    assert len(first.take()) == 1
    second = leader.client().send("XREADGROUP GROUP g d BLOCK 100 CLAIM 5000 STREAMS s >")
    leader.cluster.advance(200)
    assert second.take() == [None]
    leader.cluster.advance(10_000)
    assert leader.client().ask("XPENDING s g")[0][0] == 2


class SlowEntries(dict[int, Any]):
    """Pending entries whose search calls `on_search` first."""

    on_search: Callable[[], None]

    def items(self) -> Any:
        self.on_search()
        return super().items()


def on_each_search(leader: VirtualNode, call: Callable[[], None]) -> None:
    group = leader.keyspace.database(0).values[slot_of(b"s")][b"s"].groups[b"g"]
    group.pending = SlowEntries(group.pending.items())
    group.pending.on_search = call


def test_searches_of_many_waiters_get_a_share_of_the_time(leader: VirtualNode) -> None:
    request = "XREADGROUP GROUP g d BLOCK 0 CLAIM 1000 STREAMS s s s > > >"
    waiting = [leader.client().send(request) for _ in range(50)]
    leader.cluster.advance(10)
    searches = []
    on_each_search(leader, lambda: searches.append(clock.sleep(0.05)))
    leader.cluster.advance(800)
    assert len(searches) == 2, "one search of 50 ms in 500 ms, however often the key is named"
    assert not any(each.take() for each in waiting)


def test_long_search_is_ended_like_a_read(leader: VirtualNode) -> None:
    waiting = leader.client().send("XREADGROUP GROUP g d BLOCK 0 CLAIM 1000 STREAMS s >")
    leader.cluster.advance(10)
    on_each_search(leader, lambda: signal(leader, sys._getframe(), 2 * READ_LIMIT_S))
    leader.cluster.advance(100)
    (reply,) = waiting.take()
    assert is_ended(reply)
