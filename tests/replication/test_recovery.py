"""Recovery from one seed: nodes snapshot, trim, crash, restart and catch up.

Digests must be equal at equal indexes.
"""

import asyncio
import os
import random
import shutil
from collections.abc import Iterator

import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.offline.compact import compact
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.errors import FatalError
from ironkv.node.node import Node
from ironkv.raft.messages import Role
from ironkv.replication.disk.persistence import RECEIVING
from ironkv.replication.disk.recovery import Recovery
from ironkv.state.keyspace import slot_codec
from ironkv.storage.snapshots.transfer import OFFER
from ironkv.testing import free_ports
from tests.support.recovery import TAIL, talk
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

ROUNDS = int(os.environ.get("IRONKV_EXAMPLES", "40")) // 10


class History:
    """Digest of the state at each index, from the first node that reached it."""

    def __init__(self) -> None:
        self.digests: dict[int, bytes] = {}

    def check(self, cluster: Cluster) -> None:
        for node in cluster.nodes.values():
            digest = slot_codec.digest_of_keyspace(node.keyspace)
            index = node.state_machine.applied
            assert self.digests.setdefault(index, digest) == digest, f"{node.id} differs at entry {index}"


@pytest.mark.parametrize("seed", range(ROUNDS))
def test_single_node_recovers_from_crashes_at_random_points(make_cluster: Maker, seed: int) -> None:
    chance = random.Random(seed)
    cluster = make_cluster(1, snapshot=TAIL).boot()
    history = History()
    cluster.advance(100)
    acknowledged = 0
    for _ in range(40):
        node = next(iter(cluster.nodes.values()))
        client = node.client()
        talk(client, chance)
        cluster.advance(chance.choice((0, 1, 10, 900)))
        history.check(cluster)
        acknowledged = max(acknowledged, node.core.durable_index)
        if chance.random() < 0.5:
            node.persistence.begin()
            cluster.advance(chance.choice((0, 1, 3, 20, 400)))
        if chance.random() < 0.4:
            cluster.crash("node1")
            cluster.boot("node1").advance(500)
            history.check(cluster)
            assert next(iter(cluster.nodes.values())).state_machine.applied >= acknowledged


@pytest.mark.parametrize("seed", range(ROUNDS))
def test_three_nodes_recover_from_partitions_and_crashes(make_cluster: Maker, seed: int) -> None:
    chance = random.Random(100 + seed)
    cluster = make_cluster(3, snapshot=TAIL).boot()
    cluster.elect()
    history = History()
    down: set[str] = set()
    for _ in range(60):
        leaders = [node for node in cluster.nodes.values() if node.core.role is Role.LEADER]
        if leaders:
            talk(max(leaders, key=lambda node: node.core.term).client(), chance)
        cluster.advance(chance.choice((0, 1, 30, 250, 700)))
        history.check(cluster)
        for node in cluster.nodes.values():
            if chance.random() < 0.3:
                node.persistence.begin()
        what = chance.random()
        if what < 0.15 and not down:
            name = chance.choice(sorted(cluster.nodes))
            cluster.crash(name)
            down.add(name)
        elif what < 0.3 and down:
            cluster.boot(down.pop())
        elif what < 0.4:
            cluster.isolate(chance.choice(cluster.names))
        elif what < 0.6:
            cluster.heal(lose=chance.random() < 0.5)
    cluster.heal(lose=True)
    for name in down:
        cluster.boot(name)
    leader = cluster.elect()
    assert leader.client().ask("SET final 1")[-1] == b"OK"
    cluster.advance(8_000)
    assert {node.state_machine.applied for node in cluster.nodes.values()} == {
        cluster.leader().state_machine.applied
    }
    history.check(cluster)


def test_follower_far_behind_catches_up_with_a_snapshot(make_cluster: Maker) -> None:
    cluster = make_cluster(3, snapshot=TAIL).boot()
    leader = cluster.elect()
    follower = cluster.followers()[0]
    cluster.isolate(follower.id)
    client = leader.client()
    for n in range(50):
        client.ask(f"SET key{n} {n}", "INCR n")
    leader.persistence.begin()
    cluster.advance(2_000)
    assert leader.journal.first_index > follower.core.last_index + 1, "the log alone will not do"
    cluster.heal(lose=True)
    cluster.advance(5_000)
    assert follower.state_machine.applied == leader.state_machine.applied
    assert slot_codec.digest_of_keyspace(follower.keyspace) == slot_codec.digest_of_keyspace(leader.keyspace)
    assert follower.journal.first_index > 50
    _restarts_alike(cluster, follower)


def _restarts_alike(cluster: Cluster, node: VirtualNode) -> None:
    digest = slot_codec.digest_of_keyspace(node.keyspace)
    index = node.state_machine.applied
    cluster.crash(node.id)
    cluster.boot(node.id)
    again = cluster.nodes[node.id]
    cluster.advance(1_000)
    assert again.state_machine.applied == index
    assert slot_codec.digest_of_keyspace(again.keyspace) == digest


def test_node_recovers_from_a_crash_before_the_journal_is_cleared(make_cluster: Maker) -> None:
    """The process dies after it installed a snapshot, and before it cleared the journal (T6)."""
    cluster = make_cluster(3, snapshot=TAIL).boot()
    leader = cluster.elect()
    follower = cluster.followers()[0]
    cluster.isolate(follower.id)
    client = leader.client()
    for n in range(30):
        client.ask(f"SET key{n} {n}")
    leader.persistence.begin()
    cluster.advance(2_000)
    follower.group.wiring.install = lambda manifest, keyspace: _die()  # type: ignore[method-assign]
    cluster.heal(lose=True)
    with pytest.raises(Died):
        cluster.advance(5_000)
    cluster.crash(follower.id)
    cluster.boot(follower.id)
    again = cluster.nodes[follower.id]
    assert again.state_machine.applied >= 30
    cluster.advance(2_000)
    assert slot_codec.digest_of_keyspace(again.keyspace) == slot_codec.digest_of_keyspace(leader.keyspace)


def test_journal_beyond_the_snapshot_in_another_term_is_dropped(make_cluster: Maker) -> None:
    """An isolated leader has written more entries than the others committed meanwhile.

    It dies while it installs their snapshot.
    """
    cluster = make_cluster(3, snapshot=TAIL).boot()
    old = cluster.elect()
    cluster.isolate(old.id)
    client = old.client()
    for n in range(60):
        client.send(f"SET lost{n} {n}")
        cluster.settle()
    written = old.journal.last_index
    cluster.advance(3_000)
    leader = cluster.leader()
    client = leader.client()
    for n in range(30):
        client.ask(f"SET key{n} {n}")
    leader.persistence.begin()
    cluster.advance(2_000)
    old.group.wiring.install = lambda manifest, keyspace: _die()  # type: ignore[method-assign]
    cluster.heal(lose=True)
    with pytest.raises(Died):
        cluster.advance(5_000)
    cluster.crash(old.id)
    cluster.boot(old.id)
    again = cluster.nodes[old.id]
    assert 30 <= again.journal.last_index < written
    cluster.advance(2_000)
    assert slot_codec.digest_of_keyspace(again.keyspace) == slot_codec.digest_of_keyspace(leader.keyspace)


def test_vote_of_a_node_without_its_journal_does_not_count(make_cluster: Maker) -> None:
    """The remaining snapshot does not show what the node has acknowledged since."""
    cluster = make_cluster(3, snapshot=TAIL).boot()
    leader = cluster.elect()
    forgetful, absent = cluster.followers()
    assert leader.client().ask("SET before 1") == [b"OK"]
    cluster.advance(500)
    forgetful.persistence.begin()
    cluster.advance(2_000)
    cluster.isolate(absent.id)
    assert leader.client().ask("SET acknowledged 1") == [b"OK"]
    cluster.advance(500)
    lose_journal(cluster, forgetful)
    cluster.isolate(leader.id)
    cluster.cut -= {(forgetful.id, absent.id), (absent.id, forgetful.id)}
    for _ in range(2):
        again = cluster.boot(forgetful.id).nodes[forgetful.id]
        cluster.advance(20_000)
        assert [node.id for node in cluster.nodes.values() if node.core.term > leader.core.term] == []
        assert again.core.recovering
        cluster.crash(forgetful.id)
    cluster.boot(forgetful.id)
    cluster.heal(lose=True)
    assert cluster.elect().client().ask("GET acknowledged") == [b"1"]


@pytest.mark.parametrize("copied", ["before its first entry", "later"])
@pytest.mark.parametrize("chosen", [0, -1])
def test_vote_of_a_node_with_an_older_copy_of_its_journal_does_not_count(
    make_cluster: Maker, copied: str, chosen: int
) -> None:
    """The operator starts it with a snapshot: the newest, or an earlier one that the journal reaches."""
    cluster = make_cluster(3, snapshot={**TAIL, "retain": 2}).boot()
    journal = cluster.path / "node2" / "journal"
    copy = cluster.path / "copy"
    shutil.copytree(journal, copy)
    leader = cluster.elect("node1")
    forgetful = cluster.nodes["node2"]
    for key in ("before", "after"):
        assert leader.client().ask(f"SET {key} 1") == [b"OK"]
        cluster.advance(500)
        forgetful.persistence.begin()
        cluster.advance(2_000)
        if key == "before" and copied == "later":
            shutil.rmtree(copy)
            shutil.copytree(journal, copy)
    cluster.isolate("node3")
    assert leader.client().ask("SET acknowledged 1") == [b"OK"]
    cluster.advance(500)
    cluster.snapshot["load_index"] = forgetful.persistence.snapshots.manifests[chosen].index
    cluster.crash("node2")
    shutil.rmtree(journal)
    copy.rename(journal)
    cluster.isolate("node1")
    cluster.cut -= {("node2", "node3"), ("node3", "node2")}
    cluster.boot("node2").advance(20_000)
    assert not cluster.nodes["node2"].leading
    assert not cluster.nodes["node3"].leading
    cluster.heal(lose=True)
    assert cluster.elect().client().ask("GET acknowledged") == [b"1"]


def lose_journal(cluster: Cluster, node: VirtualNode) -> None:
    assert node.persistence.snapshots.newest is not None
    cluster.crash(node.id)
    shutil.rmtree(cluster.path / node.id / "journal")


def test_single_node_without_its_journal_refuses_to_start(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    cluster.advance(100)
    node = cluster.nodes["node1"]
    node.client().ask("SET key 1")
    node.persistence.begin()
    cluster.advance(2_000)
    newest = node.persistence.snapshots.newest
    assert newest is not None
    lose_journal(cluster, node)
    for _ in range(2):
        with pytest.raises(FatalError, match=f"journal is missing.*--recover-snapshot {newest.index}"):
            cluster.boot("node1")
    cluster.snapshot["load_index"] = newest.index
    cluster.boot("node1").advance(1_000)
    assert cluster.nodes["node1"].client().ask("GET key") == [b"1"]


@pytest.mark.system
@pytest.mark.parametrize("size", [1, 3])
def test_node_with_an_older_copy_of_its_journal_refuses_to_start(make_cluster: Maker, size: int) -> None:
    cluster = make_cluster(size, snapshot=TAIL).boot()
    leader = cluster.elect() if size > 1 else cluster.advance(100).nodes["node1"]
    client = leader.client()
    client.ask("SET key old")
    cluster.crash(leader.id)
    journal = cluster.path / leader.id / "journal"
    yesterday = cluster.path / "yesterday"
    shutil.copytree(journal, yesterday)
    cluster.boot(leader.id).advance(3_000)
    cluster.leader().client().ask("SET key acknowledged")
    cluster.advance(500)
    again = cluster.nodes[leader.id]
    again.persistence.begin()
    cluster.advance(2_000)
    newest = again.persistence.snapshots.newest
    assert newest is not None
    cluster.leader().client().ask("SET key acknowledged")
    cluster.advance(500)
    cluster.crash(leader.id)
    shutil.rmtree(journal)
    shutil.copytree(yesterday, journal)
    for _ in range(2):
        with pytest.raises(FatalError, match=f"older copy.*--recover-snapshot {newest.index}"):
            cluster.boot(leader.id)
    with pytest.raises(FatalError, match="older copy"), OfflineNode(cluster.path / leader.id) as node:
        compact(node, lambda doing, done: None)
    assert main(["verify", str(cluster.path / leader.id)]) == 1
    cluster.snapshot["load_index"] = newest.index
    again = cluster.boot(leader.id).nodes[leader.id]
    assert again.persistence.recovering == (size > 1), "its word counts only once it has heard the others"


class Died(BaseException):
    pass


def _die() -> bool:
    raise Died


def test_gap_between_snapshot_and_journal_stops_the_node(make_cluster: Maker) -> None:
    cluster = make_cluster(1, snapshot=TAIL).boot()
    cluster.advance(100)
    node = cluster.nodes["node1"]
    client = node.client()
    for n in range(50):
        client.ask(f"SET key{n} {n}")
    node.persistence.begin()
    cluster.advance(2_000)
    while node.journal.trimming:
        node.journal.trim()
    assert node.journal.first_index > 20
    node.persistence.snapshots.forget_above(0)
    cluster.crash("node1")
    with pytest.raises(FatalError, match="the entries in between are missing"):
        cluster.boot("node1")


def damage(node: VirtualNode, index: int) -> None:
    """Flip a bit in an image of the snapshot at `index`."""
    env = node.persistence.snapshots._env
    table = node.persistence.snapshots._images
    with env.begin(write=True, db=table) as txn:
        for key, value in txn.cursor():
            if int.from_bytes(key[3:11], "big") == index and key[0] == 0:
                txn.put(key, value[:-1] + bytes([value[-1] ^ 1]))
                return
    raise AssertionError("no image to damage")


def test_damaged_snapshot_stops_the_node_with_instructions(make_cluster: Maker) -> None:
    cluster = make_cluster(1, snapshot={"retain": 2}).boot()
    cluster.advance(100)
    node = cluster.nodes["node1"]
    client = node.client()
    indexes = []
    for turn in range(2):
        client.ask(*(f"SET key{n} {turn}" for n in range(50)))
        node.persistence.begin()
        cluster.advance(2_000)
        newest = node.persistence.snapshots.newest
        assert newest is not None
        indexes.append(newest.index)
    client.ask("SET after both")
    digest = slot_codec.digest_of_keyspace(node.keyspace)
    applied = node.state_machine.applied
    damage(node, indexes[1])
    cluster.crash("node1")
    with pytest.raises(
        FatalError, match=rf"group \d+, of snapshot {indexes[1]} is damaged.*copy the directory"
    ):
        cluster.boot("node1")
    # With the operator's permission: the previous snapshot, and the journal after it.
    cluster.snapshot["load_index"] = indexes[0]
    cluster.boot("node1").advance(1_000)
    again = cluster.nodes["node1"]
    assert slot_codec.digest_of_keyspace(again.keyspace) == digest
    assert again.state_machine.applied >= applied


@pytest.mark.system
def test_node_can_be_stopped_while_it_loads(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> None:
    """The node has only part of its state then, and must neither check nor record anything based on it."""
    cluster = make_cluster(1, snapshot=TAIL).boot()
    cluster.advance(100)
    node = cluster.nodes["node1"]
    for n in range(50):
        node.client().ask(f"SET key{n} {n}")
    node.persistence.begin()
    cluster.advance(2_000)
    settings = node.settings
    applied = node.state_machine.applied
    cluster.crash("node1")
    settings.server.bind, settings.server.port = "127.0.0.1", free_ports(1)[0]
    monkeypatch.undo()  # the real clocks
    monkeypatch.setattr("ironkv.replication.disk.recovery.SLICE_S", -1.0)  # yields after the first step
    node = Node(settings)
    commit = node.group.persistence.journal.commit

    async def told_at_once() -> None:
        asyncio.get_running_loop().call_soon(node.stop)
        await node.run()

    asyncio.run(told_at_once())
    assert node.group.loading
    assert node.group.machine.applied < commit
    cluster.boot("node1")
    again = cluster.nodes["node1"]
    assert (again.journal.commit, again.state_machine.applied) == (commit, applied)


def test_progress_of_a_start_never_goes_back(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> None:
    """The snapshot and the journal after it share one percentage, so that the time left can be estimated."""
    cluster = make_cluster(1, snapshot=TAIL).boot()
    cluster.advance(100)
    client = cluster.nodes["node1"].client()
    for number in range(40):
        client.ask(f"SET key{number} {'x' * 300}")
    cluster.nodes["node1"].persistence.begin()
    cluster.advance(2_000)
    for number in range(40):
        client.ask(f"SET later{number} {number}")
    seen: list[tuple[str, float]] = []
    steps = Recovery.steps

    def recorded(self: Recovery) -> Iterator[tuple[str, float]]:
        for step in steps(self):
            seen.append(step)
            yield step

    monkeypatch.setattr(Recovery, "steps", recorded)
    cluster.crash("node1")
    cluster.boot("node1")
    shares = [share for _, share in seen]
    assert shares == sorted(shares)
    assert {task for task, _ in seen} == {"loading the snapshot", "replaying the journal"}
    assert 0 < shares[0] < shares[-1] == pytest.approx(1.0)


def test_save_is_never_ok_without_a_snapshot(make_cluster: Maker) -> None:
    """SAVE fails while the leader's snapshot is being received, and if that aborts a SAVE in progress."""
    cluster = make_cluster(3, snapshot=TAIL).boot()
    leader = cluster.elect()
    writer = leader.client()
    writer.ask("SET key x")
    cluster.advance(100)
    follower = cluster.followers()[0]
    cluster.isolate(follower.id)
    for n in range(50):
        writer.ask(f"SET key{n} {n}")
    leader.persistence.begin()
    cluster.advance(2_000)
    client = follower.client()
    other = follower.client()
    cluster.heal(lose=True)
    while follower.core.leader != leader.id:
        cluster.advance(1)
    assert not follower.persistence._receiving.active
    manifest = leader.persistence.snapshots.newest
    assert manifest is not None
    client.send("SAVE")
    follower.peer_events.on_snapshot_part(leader.id, [OFFER, manifest.index, manifest.packed()])
    assert other.send("SAVE").take() == [f"-{RECEIVING}"]
    cluster.advance(5_000)
    assert client.take() == [f"-{RECEIVING}"]
    assert follower.state_machine.applied == leader.state_machine.applied
    assert other.ask("SAVE") == [b"OK"]


def test_orderly_stop_records_only_durable_entries_as_committed(make_cluster: Maker) -> None:
    """The disk still holds an uncommitted entry at the index of a committed one.

    The next start must not take that entry for committed.
    """
    cluster = make_cluster().boot()
    cluster.elect("node1")
    one = cluster.nodes["node1"]
    two = cluster.nodes["node2"]
    cluster.automatic_disk = False
    cluster.cut |= {("node1", "node3"), ("node2", "node1")}
    one.client().send("SET a never")
    cluster.settle()
    assert two.finish()
    cluster.crash("node1")
    cluster.automatic_disk = True
    cluster.heal(lose=True)
    cluster.isolate("node2")
    cluster.boot("node1")
    while not any(node.driver.leading for node in cluster.nodes.values()):
        cluster.advance(100)
    leader = cluster.leader()
    assert leader.client().ask("SET b 1") == [b"OK"]
    cluster.automatic_disk = False  # node2 receives everything, and stores none of the entries
    cluster.heal(lose=True)
    end = cluster.now + 2_000
    while two.state_machine.applied < leader.state_machine.applied and cluster.now < end:
        cluster.advance(5)
        for node in cluster.nodes.values():
            if node is not two or (node.writing is not None and not node.writing.entries):
                node.finish()
    assert two.state_machine.applied == leader.state_machine.applied > two.core.durable_index
    two.persistence.note_commit()
    cluster.crash("node2")
    cluster.automatic_disk = True
    again = cluster.boot("node2").nodes["node2"]
    assert again.keyspace.database(0).find(b"a") is None
    cluster.advance(3_000)
    cluster.leader()
    assert not again.faults
    assert slot_codec.digest_of_keyspace(again.keyspace) == slot_codec.digest_of_keyspace(leader.keyspace)
