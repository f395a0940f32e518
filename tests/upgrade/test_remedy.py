"""A cluster of version 0.9.0 gets to this version through 0.10.0, as docs/guides/upgrade.md says."""

from __future__ import annotations

import hashlib
import json
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import Final

import pytest

from ironkv.admin.client.connection import Reply
from ironkv.modules.archive.store.bucket import Bucket
from ironkv.modules.archive.store.catalog import Catalog
from ironkv.modules.archive.store.objects import Archive
from ironkv.state.tables.feature_level import OLDEST
from ironkv.storage.journal import Journal
from ironkv.testing import TIMEOUT, Cluster, Node, surroundings, wait_for
from tests.cluster.conftest import CALM
from tests.upgrade import PREVIOUS_COMMIT, PREVIOUS_VERSION, environment_of
from tests.upgrade.test_rolling_upgrade import levels, make_leader

pytestmark = pytest.mark.system

Environment = Mapping[str, str]

OLD_COMMIT: Final = "b618e44386464cfa72586661ca03a23c1d763376"
"""The commit of version 0.9.0, which has feature level 5."""
REMEDY: Final = f"Use version {PREVIOUS_VERSION} (Git commit {PREVIOUS_COMMIT[:8]}) to read or restore"


class Story:
    """A cluster of version 0.9.0 with an archive, and the steps of its operator."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.old = {**surroundings(), **environment_of(OLD_COMMIT, folder)}
        self.previous = {**surroundings(), **environment_of(PREVIOUS_COMMIT, folder)}
        self.present = surroundings()
        (folder / "archive").mkdir()
        self.archive = (folder / "archive").as_uri()
        settings = {**CALM, "archive": {"url": self.archive}, "snapshot": {"retain": 2}}
        self.cluster = Cluster(parent=folder, settings=settings, environment=self.old)

    def catalog(self) -> Catalog:
        return Archive(Bucket(self.archive)).catalog()

    def tool(self, version: Environment, *words: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "ironkv.cli", *words]
        return subprocess.run(command, cwd=self.folder, env=version, capture_output=True, text=True)

    def install(self, node: Node, version: Environment) -> None:
        node.stop()
        node.environment = version
        self.cluster.start()

    def require_refusal(self, node: Node) -> None:
        """Check that this version refuses a stopped node's directory, and leaves its data unchanged."""
        before = contents_of(node.data_dir)
        version = node.environment
        logged = len(node.log_path.read_text())
        node.environment = self.present
        node.start()
        assert node.exit_status(TIMEOUT) != 0
        complaint = node.log_path.read_text()[logged:]
        assert REMEDY in complaint
        assert "without cluster.hold_feature_level" in complaint, "the guide's loop has set it"
        assert "ironkv skip" not in complaint, "skipping the entry would lose acknowledged writes"
        assert "start the node empty" not in complaint
        assert contents_of(node.data_dir) == before
        node.environment = version


def contents_of(directory: Path) -> tuple[object, ...]:
    """Return the vote, the entries and a hash of each of LMDB's files.

    The bytes of the write-ahead log are left out, because every start after a crash writes its records again.
    """
    hashes = {file: hashlib.sha256(file.read_bytes()).digest() for file in directory.rglob("data.mdb")}
    with closing(Journal(directory / "journal", readonly=True)) as journal:
        return journal.hard, [*journal.replay()], hashes


def call(node: Node, *command: str) -> Reply:
    with node.connect(TIMEOUT) as client:
        return client.call(*command)


@pytest.fixture
def story(tmp_path: Path) -> Iterator[Story]:
    story = Story(tmp_path)
    with story.cluster:
        story.cluster.write("HSET", "hash", "a", "1")
        wait_for(lambda: story.catalog().ranges, "the archive has its first snapshot")
        story.cluster.wait_until_level()
        yield story


def test_old_data_is_refused_and_stays_untouched(story: Story) -> None:
    cluster = story.cluster
    with_snapshot, stopped, killed = cluster.nodes
    call(with_snapshot, "SAVE")
    assert story.tool(story.old, "backup", "-p", str(stopped.port), "backup").returncode == 0
    killed.kill()
    cluster.stop()
    for node in cluster.nodes:
        story.require_refusal(node)
    into = ["--cluster", "new", "--into", "node1=restored"]
    for words in (
        ["dump", str(stopped.data_dir)],
        ["compact", str(with_snapshot.data_dir)],
        ["verify", str(killed.data_dir)],
        ["verify", "backup"],
        ["restore", "backup", *into],
        ["restore", story.archive, *into],
    ):
        result = story.tool(story.present, *words)
        assert result.returncode != 0, words
        printed = " ".join((result.stdout + result.stderr).split())
        assert REMEDY in printed, words
        assert "DAMAGED" not in printed, words
    cluster.start()
    assert cluster.write("HGET", "hash", "a") == b"1"


def test_cluster_with_old_entries_in_its_log_and_its_archive(story: Story) -> None:
    cluster = story.cluster
    call(cluster.nodes[1], "SAVE")  # this node keeps the old snapshot as its second newest
    for node in cluster.nodes:
        story.install(node, story.previous)
    wait_for(lambda: levels(cluster) == {str(OLDEST)}, "the level has risen")
    cluster.write("HSET", "hash", "b", "2")
    cluster.wait_until_level()
    call(cluster.nodes[2], "SAVE")
    for node in (cluster.nodes[0], cluster.nodes[2]):
        node.stop()
    story.require_refusal(cluster.nodes[0])  # without a snapshot, it would have to replay the old entries
    behind = shutil.copytree(cluster.nodes[2].data_dir, story.folder / "behind")
    cluster.start()
    cluster.write("HSET", "hash", "d", "4")
    cluster.wait_until_level()

    for node in cluster.nodes:
        call(node, "SAVE")
    cluster.nodes[1].stop()
    for command in ("verify", "dump"):
        result = story.tool(story.present, command, str(cluster.nodes[1].data_dir))
        assert result.returncode == 0, result.stdout + result.stderr
    # Only the old snapshot leads to the entry at which the two could be compared.
    compared = story.tool(story.present, "verify", "--json", str(cluster.nodes[1].data_dir), str(behind))
    assert json.loads(compared.stdout)["not_compared"] == [str(behind)]
    verified = story.tool(story.present, "archive", "verify", story.archive)
    assert verified.returncode != 0
    assert "archive.snapshot_every_s" in verified.stdout, "the nodes' snapshots have not changed the archive"
    cluster.start()
    for node in cluster.nodes:
        story.install(node, {**story.present, "IRONKV_ARCHIVE_SNAPSHOT_EVERY_S": "1"})
        make_leader(cluster, node)
        cluster.write("HINCRBY", "hash", "c", "1")

    # The leader's journal began at entry 1, but a new member must get the snapshot instead.
    newcomer = cluster.newcomer("node4", by=cluster.wait_for_leader())
    newcomer.environment = story.present
    cluster.nodes.append(newcomer)
    cluster.start()
    assert call(newcomer, "HMGET", "hash", "a", "b", "c") == [b"1", b"2", b"3"]

    wait_for(lambda: len(story.catalog().ranges[-1].snapshots) > 1, "the archive has a new snapshot")
    cluster.stop()
    verified = story.tool(story.present, "archive", "verify", "--json", story.archive)
    assert verified.returncode == 0, verified.stdout + verified.stderr
    facts = json.loads(verified.stdout)
    assert facts["keys"] == 1
    assert facts["too_old_until"] == story.catalog().ranges[-1].snapshots[1].point.entry
