"""Data that needs a behaviour below the oldest supported feature level is refused, and left as it is."""

from __future__ import annotations

import shutil
import tarfile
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
from tests.node.virtual import Maker
from tests.upgrade import UNSUPPORTED_RECORDING

REMEDY = r"Run version 0\.4\.0 on all nodes until INFO shows raft_feature_level:4, then take a snapshot"
RAISE = [b"EFFECTS", [[b"FEATURE-LEVEL", OLDEST]]]
GROUP = b"XGROUP CREATE s g 0 MKSTREAM".split()
READ = b"XREADGROUP GROUP g c STREAMS s >".split()


def entry(*items: Any) -> Entry:
    return Entry(index=1, term=1, kind=BATCH, data=pack([1, 1_000, items]))


@pytest.mark.parametrize(
    "items",
    [
        [[b"SET", b"k", b"v"], b"XADD s * f v".split(), RAISE],
        [GROUP, b"ACL SETUSER ann on >secret ~* +@all -@admin".split()],
        [GROUP, RAISE, READ],
    ],
)
def test_early_writes_whose_result_has_not_changed_are_applied(items: list[Any]) -> None:
    machine = StateMachine()
    machine.apply(entry(*items))
    assert (machine.applied, machine.failures, len(machine.keyspace.database(0)) > 0) == (1, 0, True)


@pytest.mark.parametrize(
    "write",
    [
        READ,
        [b"EFFECTS", [0, READ]],
        [b"EXEC", 2, [READ]],
        b"xtrim s MAXLEN ~ 1 delref".split(),
        b"ACL SETUSER ann +json.get".split(),
        [b"ACL", b"SETUSER", b"ann", b"~" + b"k" * 100_000],
        [b"EFFECTS", [[b"FEATURE-LEVEL", OLDEST - 1]]],
    ],
    ids=range(7),
)
def test_an_early_entry_that_may_have_had_another_result_changes_nothing(write: Any) -> None:
    machine = StateMachine()
    before = digest_of_keyspace(machine.keyspace)
    with pytest.raises(Fault, match=REMEDY):
        machine.apply(entry(GROUP, write, RAISE))
    assert (machine.applied, digest_of_keyspace(machine.keyspace)) == (0, before)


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
