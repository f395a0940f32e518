"""Data that needs a behaviour below the oldest supported feature level is refused, and left as it is."""

import re
import shutil
from contextlib import closing
from typing import Any

import pytest

from ironkv.cli.__main__ import main
from ironkv.errors import FatalError
from ironkv.message_pack import pack
from ironkv.raft.messages import BATCH, Entry
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.tables.feature_level import OLDEST
from ironkv.storage.journal import Journal
from tests.support.virtual_cluster import Cluster, Maker

REMEDY = r"version 0\.4\.0 .* take a snapshot on each node \(SAVE\)"
RAISE = [b"EFFECTS", [[b"FEATURE-LEVEL", OLDEST]]]
RAISE_TOO_LITTLE = [b"EFFECTS", [[b"FEATURE-LEVEL", OLDEST - 1]]]
WRITE = [b"SET", b"k", b"v"]


def entry(*items: Any) -> Entry:
    return Entry(index=1, term=1, kind=BATCH, data=pack([1, 1_000, items]))


def test_writes_behind_the_first_feature_level_are_applied() -> None:
    machine = StateMachine()
    machine.apply(entry(RAISE, WRITE))
    assert machine.keyspace.database(0).find(b"k") == b"v"


def test_a_lower_level_after_a_supported_one_is_ignored() -> None:
    """A new cluster of the previous version has this log if its nodes crash before the first write."""
    machine = StateMachine()
    machine.apply(entry(RAISE, RAISE_TOO_LITTLE, WRITE))
    assert machine.keyspace.feature_level == OLDEST
    assert machine.keyspace.database(0).find(b"k") == b"v"


@pytest.mark.parametrize(
    "items",
    [[WRITE, RAISE], [[b"EFFECTS", [0, WRITE]], RAISE], [[b"EXEC", 2, [WRITE]]], [RAISE_TOO_LITTLE, WRITE]],
    ids=["write", "script", "transaction", "low level"],
)
def test_a_first_batch_without_a_supported_level_changes_nothing(items: list[Any]) -> None:
    machine = StateMachine()
    before = digest_of_keyspace(machine.keyspace)
    with pytest.raises(FatalError, match=REMEDY):
        machine.apply(entry(*items))
    assert (machine.applied, digest_of_keyspace(machine.keyspace)) == (0, before)


def crash_with_an_early_write(cluster: Cluster) -> None:
    """Crash all nodes, and put a write in front of the feature level in their first batch."""
    for name in cluster.names:
        cluster.crash(name)
        with closing(Journal(cluster.path / name / "journal", write_ahead=True)) as journal:
            first = next(each for each in journal.replay() if each.kind is BATCH)
            journal.replace(Entry(first.index, first.term, BATCH, entry(WRITE, RAISE).data))


def test_an_uncommitted_entry_is_refused_before_the_node_takes_part_in_raft(make_cluster: Maker) -> None:
    cluster = make_cluster()
    leader = cluster.boot().elect()
    assert leader.journal.commit < leader.group.machine.applied == 2  # entry 2 raises the level
    crash_with_an_early_write(cluster)
    with pytest.raises(FatalError, match=REMEDY):
        cluster.boot(leader.id)


@pytest.mark.system
def test_skip_does_not_offer_to_discard_an_old_entry(
    make_cluster: Maker, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = make_cluster()
    cluster.boot().elect().client().ask("SET a 1")
    crash_with_an_early_write(cluster)
    assert main(["skip", str(cluster.path / "node1")]) != 0
    printed = "".join(capsys.readouterr())
    assert re.search(REMEDY, printed)
    assert "--checksum" not in printed


def test_an_empty_member_gets_a_snapshot_instead_of_entries_that_are_too_old(make_cluster: Maker) -> None:
    cluster = make_cluster()
    cluster.boot().elect().client().ask("SET a 1")
    cluster.advance(100)
    for node in cluster.nodes.values():
        node.client().ask("BGSAVE")
    cluster.advance(500)
    crash_with_an_early_write(cluster)
    shutil.rmtree(cluster.path / "node3")
    cluster.boot().advance(3_000)
    assert cluster.nodes["node3"].keyspace.database(0).find(b"a") in (b"1", 1)


def test_a_new_leader_logs_the_level_before_any_write(make_cluster: Maker) -> None:
    cluster = make_cluster(1)
    cluster.automatic_disk = False
    node = cluster.boot().nodes["node1"]
    while not node.leading:
        node.finish()
        cluster.advance(10)
    node.client().send("XGROUP CREATE s g 0 MKSTREAM")
    cluster.automatic_disk = True
    cluster.advance(200)
    entries = node.group.persistence.journal.replay(1)
    items = [item for each in entries if each.kind is BATCH for item in entry_codec.decode_all(each.data)[1]]
    assert [item[0] for item in items] == [b"EFFECTS", b"XGROUP"]


def test_a_new_leader_has_the_level_in_its_batch_before_its_features_act(make_cluster: Maker) -> None:
    """The writes of clients wait for the level at a gate, but those of the leader itself pass no gate."""
    cluster = make_cluster(1)
    cluster.automatic_disk = False
    group = cluster.boot().nodes["node1"].group
    items: list[Any] = []
    group.events.role_changed.subscribe(lambda: items.extend(group.proposals.open_batch.items))
    cluster.automatic_disk = True
    cluster.elect()
    assert [item.write[1][0][0] for item in items] == [b"FEATURE-LEVEL"]
