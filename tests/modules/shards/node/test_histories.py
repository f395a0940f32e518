"""Shards whose volumes are set back, or that are replaced: who stops serving, and who does not."""

import shutil
from pathlib import Path

import pytest

from ironkv.admin.client.connection import info
from ironkv.message_pack import unpack
from ironkv.modules.shards.node.messages import Heartbeat, PublishedMessages
from ironkv.modules.shards.state import sharding
from ironkv.state.slots import slot_of
from tests.support.virtual_cluster import VirtualNode
from tests.support.virtual_shards import Shard, Shards

A = slot_of(b"a")
STOPPED = "-CLUSTERDOWN this node has stopped serving"


def restart(shard: Shard, *, from_copy: Path | None = None, to_copy: Path | None = None) -> None:
    """Stop all nodes of a shard, copy or replace their directories, and start them."""
    for name in shard.names:
        shard.crash(name)
    shard.wires.clear()
    if to_copy is not None:
        shutil.copytree(shard.path, to_copy)
    if from_copy is not None:
        shutil.rmtree(shard.path)
        shutil.copytree(from_copy, shard.path)
    shard.boot()


def copy_of(shard: Shard, name: str = "copy") -> Path:
    copy = shard.path.with_name(f"{name} of {shard.name}")
    restart(shard, to_copy=copy)
    shard.elect()
    shard.advance(300)
    return copy


def set_back(shard: Shard, copy: Path) -> None:
    restart(shard, from_copy=copy)
    shard.elect()
    shard.advance(300)


def reason(node: VirtualNode) -> str:
    return info(node.client().ask("INFO cluster")[0])["shard_stopped"]


def reasons(shard: Shard) -> list[str]:
    return [reason(node) for node in shard.nodes.values()]


def cut_off(shards: Shards, shard: Shard) -> None:
    shards.passes = lambda envelope, to: (envelope.shard == shard.name) == (to is shard)


def heal(shards: Shards) -> None:
    shards.passes = lambda envelope, to: True
    shards.advance(2_500)


def test_first_shard_that_was_set_back_stops_until_it_has_its_volumes_again(
    shards: Shards, first: Shard, second: Shard
) -> None:
    old = copy_of(first)
    shards.move(str(A), second)
    assert second.ask("SET a acknowledged") == [b"OK"]
    newest = copy_of(first, "newest")
    set_back(first, old)
    shards.advance(1_500)
    assert all("shard2 has a slot map" in each for each in reasons(first))
    for command in (
        "GET a",
        "SET b 1",
        "KEYS *",
        "SHARDS MOVE shard2 1",
        "ACL SETUSER x",
        "IRONKV ENTRIES 1",
    ):
        assert str(first.ask(command)[0]).startswith(STOPPED)
    assert str(first.ask("MULTI", "EXEC")[1]).startswith(STOPPED)

    cut_off(shards, first)
    restart(first)
    first.elect()
    assert all(reasons(first))
    heal(shards)
    assert second.ask("GET a") == [b"acknowledged"]

    set_back(first, newest)
    shards.move(str(A), first)
    assert first.ask("GET a") == [b"acknowledged"]


@pytest.mark.sweep
@pytest.mark.parametrize("past_maps", [1_000, 1])
def test_map_that_was_set_back_and_has_the_higher_version_deletes_nothing(
    shards: Shards, first: Shard, second: Shard, past_maps: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sharding, "PAST_MAPS", past_maps)
    old = copy_of(first)
    shards.move(str(A), second)
    second.ask("SET a acknowledged")
    cut_off(shards, first)
    set_back(first, old)
    for slot in range(3):
        first.ask(f"SHARDS MOVE shard2 {slot}", "SHARDS CANCEL")
    assert first.sharding.map.version > second.sharding.map.version
    heal(shards)
    assert second.leader().keyspace.database(0).find(b"a") == b"acknowledged"
    if past_maps == 1:  # nobody can tell which of the two was set back
        assert all(f"slot {A}" in each for each in reasons(second))
    else:
        assert all(reasons(first))
        assert second.ask("GET a") == [b"acknowledged"]


def test_shard_that_was_added_after_the_copy_stops_the_first_shard(shards: Shards, first: Shard) -> None:
    old = copy_of(first)
    shards.move(str(A), shards.add(2))
    set_back(first, old)
    shards.advance(1_500)
    assert all(reasons(first))


def test_first_shard_that_has_lost_its_freeze_does_not_finish_the_move(
    shards: Shards, first: Shard, second: Shard
) -> None:
    cut_off(shards, first)
    first.ask("SET a old", f"SHARDS MOVE shard2 {A}")
    old = copy_of(first)
    shards.passes = lambda envelope, to: not (isinstance(envelope.body, Heartbeat) and envelope.body.imported)
    shards.advance(2_500)
    assert second.sharding.is_undecided
    cut_off(shards, first)
    set_back(first, old)
    assert first.ask("SET a new") == [b"OK"]
    heal(shards)
    assert all(f"slot {A}" in each for each in reasons(first))
    assert first.leader().keyspace.database(0).find(b"a") == b"new"


def test_node_that_lags_or_was_deposed_does_not_stop(shards: Shards, first: Shard, second: Shard) -> None:
    for shard in (first, second):
        deposed = shard.leader()
        shard.isolate(deposed.id)
        deposed.pause()
        shards.advance(2_000)
        shards.move(str(A), second if shard is first else first)
        shards.advance(1_000)
        deposed.resume()  # it handles the other shard's messages, and may still believe that it leads
        shards.advance(2_000)
        shard.heal()
        shards.advance(2_000)
        assert not any(reasons(shard))


@pytest.mark.parametrize("has_gained", [True, False])
def test_shard_that_was_set_back_to_before_a_move_stops(
    shards: Shards, first: Shard, second: Shard, has_gained: bool
) -> None:
    first.ask("SET a 1")
    if not has_gained:
        shards.move(str(A), second)
    old = copy_of(second)
    shards.move(str(A), second if has_gained else first)
    set_back(second, old)
    shards.advance(1_500)
    assert all(f"slot {A}" in each for each in reasons(second))
    assert str(second.ask("GET a")[0]).startswith(STOPPED)
    assert bool(second.leader().keyspace.database(0).values[A]) != has_gained
    assert not any(reasons(first))


def test_each_rejoin_has_a_later_place_and_may_be_repeated(
    shards: Shards, first: Shard, second: Shard
) -> None:
    cut_off(shards, second)
    places = []
    for history_id in (7, 7, 5):
        (reply,) = first.ask(b"SHARDS REJOIN shard2 %b %d" % (second.token, history_id))
        ((_, recorded_id, place, _),) = unpack(reply[1])
        assert recorded_id == history_id
        places.append(place)
    assert places[0] == places[1] < places[2]
    assert "first shard" in str(first.ask(b"SHARDS REJOIN shard1 %b 1" % first.token)[0])
    assert "another shard" in str(first.ask(b"SHARDS REJOIN shard2 %b 1" % first.token)[0])
    first.ask("SHARDS MOVE shard2 1")
    assert "cancel them first" in str(first.ask(b"SHARDS REJOIN shard2 %b 1" % second.token)[0])


@pytest.mark.sweep
@pytest.mark.parametrize("has_majority", [True, False])
def test_old_history_is_refused_and_stops_at_any_other_shard(
    shards: Shards, first: Shard, second: Shard, has_majority: bool
) -> None:
    third = shards.add(2)
    shards.move(str(A), second)
    second.ask("SET a old")
    subscriber = third.client()
    subscriber.ask("SUBSCRIBE news")
    cut_off(shards, second)
    if not has_majority:
        for node in (second.leader(), second.followers()[0]):
            second.crash(node.id)
    first.ask(b"SHARDS REJOIN shard2 %b 7" % second.token)
    shards.advance(4_000)
    survivor = next(iter(second.nodes.values()))
    shards.passes = lambda envelope, to: to is third and isinstance(envelope.body, PublishedMessages)
    survivor.client().ask("PUBLISH news old")
    shards.advance(100)
    assert subscriber.take() == []

    shards.passes = lambda envelope, to: first.name not in (envelope.shard, to.name)
    shards.advance(2_000)
    assert all("was replaced" in each for each in reasons(second))
    assert str(survivor.client().ask("READONLY", "GET a")[1]).startswith(STOPPED)
    assert survivor.keyspace.database(0).find(b"a") == b"old"


def test_node_of_a_young_shard_knows_its_cluster_after_a_crash(second: Shard) -> None:
    """Without that id, the nodes of a rejoin would accept it as a member, and could elect it."""
    cluster_id = second.leader().links.cluster_id
    for name in second.names:
        second.crash(name)
    second.wires.clear()
    for name in second.names:
        assert second.boot(name).nodes[name].links.cluster_id == cluster_id != 0
