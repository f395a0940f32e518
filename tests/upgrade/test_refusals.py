"""Data that needs a behaviour below the oldest supported feature level is refused, and left as it is."""

from __future__ import annotations

import shutil
import tarfile
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.errors import Fault
from ironkv.message_pack import pack
from ironkv.raft.messages import BATCH, Entry
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.tables.feature_level import OLDEST
from ironkv.storage.journal import Journal
from tests.node.virtual import Cluster, Maker
from tests.upgrade import UNSUPPORTED_RECORDING

REMEDY = r"Run version 0\.4\.0 on all nodes until INFO shows raft_feature_level:4, then take a snapshot"
RAISE = [b"EFFECTS", [[b"FEATURE-LEVEL", OLDEST]]]
GROUP = b"XGROUP CREATE s g 0 MKSTREAM".split()
READ = b"XREADGROUP GROUP g c COUNT 1 STREAMS s >".split()
SORT = b"SORT list STORE sorted".split()
RAISE_TO_3 = [b"EFFECTS", [[b"FEATURE-LEVEL", OLDEST - 1]]]


def entry(*items: Any) -> Entry:
    return Entry(index=1, term=1, kind=BATCH, data=pack([1, 1_000, items]))


@pytest.mark.parametrize(
    "items",
    [
        [[b"SET", b"k", b"v"], b"XADD s * f v".split(), RAISE],
        [GROUP, b"ACL SETUSER ann on >secret ~* +@all -@admin -keys +config|get".split()],
        [GROUP, READ, b"XCLAIM s g c 0 1-1 RETRYCOUNT 3".split(), b"XAUTOCLAIM s g c 0 0".split()],
        [GROUP, RAISE, SORT],
    ],
)
def test_early_writes_whose_result_has_not_changed_are_applied(items: list[Any]) -> None:
    machine = StateMachine()
    machine.apply(entry(*items))
    assert (machine.applied, machine.failures, len(machine.keyspace.database(0)) > 0) == (1, 0, True)


@pytest.mark.parametrize(
    "write",
    [
        SORT,
        [b"EFFECTS", [0, SORT]],
        [b"EXEC", 2, [SORT]],
        [b"RESTORE", b"document", b"0", b"\x07"],
        b"XCLAIM s g c 0 1-1 RETRYCOUNT 9223372036854775807".split(),
        b"ACL SETUSER ann -@bloom".split(),
        b"ACL SETUSER ann (+changefeed)".split(),
        b"xtrim s MAXLEN ~ 1 delref".split(),
        b"ACL SETUSER ann +json.get".split(),
        [b"ACL", b"SETUSER", b"ann", b"~" + b"k" * 100_000],
        RAISE_TO_3,
    ],
    ids=range(11),
)
def test_an_early_entry_that_may_have_had_another_result_changes_nothing(write: Any) -> None:
    machine = StateMachine()
    before = digest_of_keyspace(machine.keyspace)
    with pytest.raises(Fault, match=REMEDY):
        machine.apply(entry(GROUP, write, RAISE))
    assert (machine.applied, digest_of_keyspace(machine.keyspace)) == (0, before)


@pytest.mark.parametrize(("before", "counted"), [([], 2), ([RAISE], 3)], ids=["early", "later"])
def test_an_early_read_of_a_group_is_counted_as_by_version_0_4_0(before: list[Any], counted: int) -> None:
    added = [[b"XADD", b"s", b"%d-0" % number, b"f", b"v"] for number in (1, 2, 3)]
    machine = StateMachine()
    machine.apply(entry(*before, GROUP, *added, READ, b"XTRIM s MAXLEN 1".split(), READ))
    stream: Any = machine.keyspace.database(0).find(b"s")
    assert stream.groups[b"g"].entries_read == counted


def crash_as_version_0_3(cluster: Cluster) -> None:
    """Crash all nodes, and let their first batch raise the level to 3."""
    for name in cluster.names:
        cluster.crash(name)
        with closing(Journal(cluster.path / name / "journal", write_ahead=True)) as journal:
            first = next(each for each in journal.replay() if each.kind is BATCH)
            journal.replace(Entry(first.index, first.term, BATCH, entry(RAISE_TO_3).data))


def test_an_uncommitted_entry_is_refused_before_the_node_takes_part_in_raft(make_cluster: Maker) -> None:
    cluster = make_cluster()
    leader = cluster.boot().elect()
    assert leader.journal.commit < leader.group.machine.applied == 2  # entry 2 raises the level
    crash_as_version_0_3(cluster)
    with pytest.raises(Fault, match=REMEDY):
        cluster.boot(leader.id)


def test_an_empty_member_gets_a_snapshot_instead_of_entries_that_are_too_old(make_cluster: Maker) -> None:
    cluster = make_cluster()
    cluster.boot().elect().client().ask("SET a 1")
    cluster.advance(100)
    for node in cluster.nodes.values():
        node.client().ask("BGSAVE")
    cluster.advance(500)
    crash_as_version_0_3(cluster)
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


@pytest.mark.system
@pytest.mark.parametrize("name", ["node1", "node3"], ids=["stopped", "killed"])
def test_a_directory_of_version_0_3_is_refused(tmp_path: Path, make_cluster: Maker, name: str) -> None:
    with tarfile.open(UNSUPPORTED_RECORDING) as archive:
        archive.extraction_filter = lambda member, _: member  # newer Pythons warn without a filter
        archive.extractall(tmp_path / "recorded")
    cluster = make_cluster()
    shutil.copytree(tmp_path / "recorded" / name, cluster.path / name)
    with pytest.raises(Fault, match=REMEDY) as refusal:
        cluster.boot(name)
    assert "ironkv skip" not in str(refusal.value)
    assert "start it empty" not in str(refusal.value)
    with OfflineNode(tmp_path / "recorded" / name) as node, pytest.raises(Fault, match=REMEDY):
        node.state()
