"""Failed effects: no node stops, and a replica that meets one serves nothing until a majority agrees."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from ironkv.errors import FatalError
from ironkv.replication.divergence.comparison import SUSPECT_MS
from ironkv.state.commands.lists import lists
from ironkv.state.commands.scripting.redis_call import Context
from ironkv.state.keyspace.database import Database
from tests.support import versions
from tests.support.differing_replicas import LOADING, assert_equal, founded, plant, until
from tests.support.exceptions import Planted
from tests.support.scripts import run, send_script
from tests.support.virtual_cluster import Cluster, Maker

pytestmark = pytest.mark.extended

INCR = "redis.call('SET', 'before', 1) redis.call('INCR', 'key7') return redis.call('SET', 'after', 1)"


@contextmanager
def with_a_bug() -> Iterator[None]:
    """Log an effect that fails on every replica in place of each INCR of a script."""
    changed = Context.changed

    def wrong(context: Context, database: int, command: list[Any]) -> None:
        changed(context, database, [b"RENAME", b"missing", b"k"] if command[0] == b"INCR" else command)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Context, "changed", wrong)
        yield


def suspects(cluster: Cluster) -> list[str]:
    return [name for name, node in sorted(cluster.nodes.items()) if node.group.is_suspect]


def refetches(cluster: Cluster) -> list[str]:
    """Return a list that gets the name of each node that begins to fetch the state."""
    found: list[str] = []
    for name, node in cluster.nodes.items():
        begin = node.persistence.refetch
        node.persistence.refetch = lambda index, name=name, begin=begin: (found.append(name), begin(index))  # type: ignore[method-assign,misc]
    return found


@pytest.mark.parametrize("size", [1, 2, 3])
def test_effect_that_fails_everywhere_is_skipped(make_cluster: Maker, size: int) -> None:
    cluster = founded(make_cluster, size)
    client = cluster.leader().client()
    fetching = refetches(cluster)
    with with_a_bug():
        send_script(client, INCR)
        cluster.settle()
    cluster.advance(500)
    assert client.take()[0].startswith("-UNKNOWN")
    assert not suspects(cluster)
    assert not fetching
    assert client.ask("MGET before key7 after") == [[b"1", b"7", b"1"]]
    for node in cluster.nodes.values():
        assert b"ironkv_failed_effects:1\r" in node.client().ask("INFO everything")[0]
    cluster.advance(2_000)
    for name in cluster.names:
        cluster.crash(name)
    cluster.boot().elect()
    assert not any(node.state_machine.failed_effects for node in cluster.nodes.values())


def test_suspect_leader_serves_no_data_and_runs_no_script(make_cluster: Maker) -> None:
    cluster = founded(make_cluster)
    leader = cluster.leader()
    client = leader.client()
    later = leader.client()
    blocked = leader.client()
    blocked.ask("BLPOP q 0")
    with with_a_bug():
        send_script(client, INCR)
        client.send("GET key7", "INCR key8")
        cluster.turn()
    send_script(later, "return redis.call('SET', 'later', 1)")
    cluster.settle()
    reader = leader.client()
    assert client.take() == later.take() == reader.ask("GET key7") == []
    assert blocked.take()[0].startswith("-UNBLOCKED")
    assert leader.client().ask("CONFIG GET timeout") == [LOADING]
    assert leader.proposals.waiting_origins() >= {later.connection}
    until(cluster, lambda: not suspects(cluster))
    failed, *others = client.take()
    assert (failed.split()[0], others) == ("-UNKNOWN", [b"7", 9])
    assert (later.take(), reader.take()) == ([b"OK"], [b"7"])


def test_follower_with_a_wrong_state_fetches_it_again(make_cluster: Maker) -> None:
    cluster = founded(make_cluster)
    follower = cluster.nodes["node2"]
    fetching = refetches(cluster)
    plant(follower)
    assert run(cluster.leader().client(), INCR) == b"OK"
    until(cluster, lambda: suspects(cluster) == ["node2"])
    assert follower.client().ask("READONLY", "GET key7")[1] == LOADING
    until(cluster, lambda: not suspects(cluster))
    assert fetching == ["node2"]
    assert follower.client().ask("READONLY", "GET key7")[1] == b"8"
    assert_equal(cluster)


def wrong_leader(cluster: Cluster) -> None:
    """Let node1 log an effect that fails on the healthy nodes."""
    plant(cluster.nodes["node1"], b"flipped")
    assert run(cluster.nodes["node1"].client(), "return redis.call('RENAME', 'flipped', 'key7')") == b"OK"


def test_leader_with_a_wrong_state_does_not_stop_the_majority(make_cluster: Maker) -> None:
    cluster = founded(make_cluster)
    fetching = refetches(cluster)
    wrong_leader(cluster)
    until(cluster, lambda: bool(fetching) and not suspects(cluster), max_ms=3_000)
    assert fetching == ["node1"]
    assert cluster.leader().client().ask("GET key7") == [b"7"]
    assert_equal(cluster)


def test_suspect_node_waits_for_the_voter_that_can_decide(make_cluster: Maker) -> None:
    cluster = founded(make_cluster)
    fetching = refetches(cluster)
    cluster.crash("node3")
    wrong_leader(cluster)
    cluster.advance(10_000)
    assert suspects(cluster) == ["node2"]
    assert not fetching
    cluster.boot("node3")
    until(cluster, lambda: bool(fetching) and not suspects(cluster))
    assert fetching == ["node1"]
    assert cluster.leader().client().ask("GET key7") == [b"7"]


@pytest.mark.slow
@pytest.mark.parametrize("restarted", [["node1"], ["node2"], ["node1", "node2", "node3"]])
@pytest.mark.parametrize("after_ms", [0, 60])
def test_restart_before_the_next_snapshot_meets_the_failure_again(
    make_cluster: Maker, restarted: list[str], after_ms: int
) -> None:
    cluster = founded(make_cluster)
    for node in cluster.nodes.values():
        node.persistence.save_soon = lambda: None  # type: ignore[method-assign]
    with with_a_bug():
        run(cluster.leader().client(), INCR)
    cluster.advance(after_ms)
    if after_ms:
        until(cluster, lambda: not suspects(cluster))
        cluster.leader().client().ask("SET a 1")
    for name in restarted:
        cluster.crash(name)
    cluster.boot(*restarted)
    until(cluster, lambda: all(node.state_machine.failed_effects for node in cluster.nodes.values()))
    until(cluster, lambda: not suspects(cluster))
    assert_equal(cluster)


@pytest.mark.parametrize("size", [2, 3])
def test_state_that_is_not_suspect_wins_if_no_majority_agrees(make_cluster: Maker, size: int) -> None:
    cluster = founded(make_cluster, size)
    for name in cluster.names[1:]:
        plant(cluster.nodes[name], value=name.encode())
    assert run(cluster.leader().client(), INCR) == b"OK"
    until(cluster, lambda: bool(suspects(cluster)))
    until(cluster, lambda: not suspects(cluster))
    assert cluster.leader().client().ask("GET key7") == [b"8"]
    assert_equal(cluster)


@pytest.mark.parametrize("size", [2, 3])
def test_suspect_leader_does_not_wait_for_a_member_that_waits_for_its_snapshot(
    make_cluster: Maker, size: int
) -> None:
    cluster = founded(make_cluster, size)
    leader = cluster.leader()
    if size == 3:
        plant(cluster.nodes["node3"], b"flipped")
    with with_a_bug():
        send_script(leader.client(), INCR)
        cluster.turn()
    cluster.nodes["node2"].persistence.refetch(leader.state_machine.applied)
    until(cluster, lambda: leader.group.is_suspect)
    until(cluster, lambda: not suspects(cluster))
    cluster.advance(SUSPECT_MS)  # until then the leader may log another request for a comparison
    assert_equal(cluster)


def test_failure_is_compared_while_snapshots_are_taken(make_cluster: Maker) -> None:
    cluster = founded(make_cluster)
    for node in cluster.nodes.values():
        assert node.persistence.begin()
    with with_a_bug():
        run(cluster.leader().client(), INCR)
    cluster.advance(500)
    assert not suspects(cluster)


def test_failed_effect_stops_a_node_while_members_have_other_feature_levels(make_cluster: Maker) -> None:
    cluster = founded(make_cluster)
    cluster.crash("node3")
    cluster.levels["node3"] = versions.NEW
    cluster.boot("node3").advance(500)
    plant(cluster.nodes["node2"])
    send_script(cluster.leader().client(), INCR)
    with pytest.raises(FatalError, match="node3 runs another version"):
        cluster.advance(500)


def test_failed_effect_stops_a_node_while_members_run_other_releases(make_cluster: Maker) -> None:
    cluster = founded(make_cluster)
    other = cluster.nodes["node3"].features.comparison
    received = other.received

    def as_another_release(peer: str, content: list[Any]) -> None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("ironkv.replication.divergence.comparison.VERSION", b"99.0.0")
            received(peer, content)

    cluster.nodes["node3"].group.events.snapshot_part.callbacks = (as_another_release,)
    plant(cluster.nodes["node2"])
    send_script(cluster.leader().client(), INCR)
    with pytest.raises(FatalError, match="node3 runs another version"):
        cluster.advance(500)


LMOVE = "LMOVE jobs working LEFT LEFT"


@pytest.mark.parametrize("requests", [[LMOVE], ["MULTI", LMOVE, "EXEC"]], ids=["alone", "transaction"])
@pytest.mark.parametrize("failing", [["node2"], ["node1", "node2", "node3"]], ids=["one node", "all nodes"])
def test_an_exception_in_a_write_is_compared_and_reported(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, requests: list[str], failing: list[str]
) -> None:
    """The exception comes after the job has left the first list, and before it has reached the second."""
    cluster = founded(make_cluster)
    client = cluster.leader().client()
    client.ask("RPUSH jobs job")
    fetching = refetches(cluster)
    victims = [cluster.nodes[name].keyspace for name in failing]
    new_list = lists.new_list

    def fail_once(db: Database, *arguments: Any) -> Any:
        if db.keyspace in victims:
            victims.remove(db.keyspace)
            raise Planted
        return new_list(db, *arguments)

    monkeypatch.setattr(lists, "new_list", fail_once)
    client.send(*requests)
    until(cluster, lambda: not victims and not suspects(cluster))
    reply = client.take()[-1]
    assert [name for name, node in cluster.nodes.items() if node.scheduler.internal_errors.first] == failing
    if len(failing) == 1:
        assert (reply in (b"job", [b"job"]), fetching) == (True, failing)
        assert cluster.nodes["node2"].client().ask("LLEN working") == [1]
    else:
        assert reply.startswith("-UNKNOWN")
