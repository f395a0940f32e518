"""The directory, backup and archive of a node of 0.3.0 are refused, and load after a step through 0.4.0."""

from __future__ import annotations

import hashlib
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest

from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.modules.archive.store.bucket import Bucket
from ironkv.modules.archive.store.catalog import Catalog
from ironkv.modules.archive.store.objects import Archive
from ironkv.testing import Cluster, surroundings, wait_for
from tests.upgrade import OLDEST_COMMIT, UNSUPPORTED_COMMIT, environment_of

pytestmark = pytest.mark.nightly

REMEDY = "Run version 0.4.0 on all nodes"


def run(folder: Path, environment: Mapping[str, str], *words: object) -> tuple[int, str]:
    """Run `ironkv` in a folder, and return its exit status and its output."""
    command = [sys.executable, "-m", "ironkv.cli", *map(str, words)]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=120)
    return done.returncode, done.stdout + done.stderr


def hashes_of(directory: Path) -> dict[Path, bytes]:
    """Return a hash of each file that holds the log or a snapshot."""
    files = [*directory.rglob("data.mdb"), *directory.rglob("wal")]
    return {file: hashlib.sha256(file.read_bytes()).digest() for file in files}


def test_data_of_an_unsupported_version_loads_after_the_remedy(tmp_path: Path) -> None:
    url = (tmp_path / "archive").as_uri()
    (tmp_path / "archive").mkdir()
    unsupported = environment_of(UNSUPPORTED_COMMIT, tmp_path)
    oldest = {**surroundings(), **environment_of(OLDEST_COMMIT, tmp_path)}
    present = surroundings()

    def catalog() -> Catalog:
        return Archive(Bucket(url)).catalog()

    def count() -> int:
        """Increment a counter, wait until the archive has that, and return the index of the entry."""
        cluster.write("INCR", "counter")
        index = int(cluster.facts()[node.id].all["raft_commit_index"])  # type: ignore[union-attr]
        wait_for(lambda: any(each.end.entry >= index for each in catalog().ranges), "the write is archived")
        return index

    def restore(source: str, name: str) -> tuple[int, str]:
        return run(tmp_path, present, "restore", source, "--cluster", name, "--into", f"node1={name}")

    def restored_counter(source: str, name: str) -> object:
        assert restore(source, name)[0] == 0
        with OfflineNode(tmp_path / name) as restored:
            return restored.state().keyspace.database(0).find(b"counter", False)

    def restart(environment: Mapping[str, str]) -> None:
        node.stop()
        node.environment = {**environment, "IRONKV_ARCHIVE_URL": url}
        cluster.start()

    with Cluster(1, parent=tmp_path, environment=unsupported) as cluster:
        (node,) = cluster.nodes
        # A node of 0.3.0 starts no uploader itself.
        command = [sys.executable, "-m", "ironkv.cli", "archive", url, "-p", str(node.port)]
        with subprocess.Popen(command, cwd=tmp_path, env={**present, **unsupported}) as uploader:
            try:
                count()
            finally:
                uploader.terminate()
        assert run(tmp_path, {**present, **unsupported}, "backup", "-p", node.port, "old.backup")[0] == 0
        node.stop()

        before = hashes_of(node.data_dir)
        node.environment = present
        node.start()
        wait_for(lambda: REMEDY in node.log_tail(20) and not node.process(), "the node refuses its directory")
        assert hashes_of(node.data_dir) == before
        for source in ("old.backup", url):
            status, output = restore(source, "refused")
            assert (status != 0, REMEDY in output) == (True, True), output

        restart(oldest)
        wait_for(lambda: "raft_feature_level:4" in str(cluster.write("INFO", "raft")), "the level is 4")
        raised = count()
        restart({**oldest, "IRONKV_ARCHIVE_SNAPSHOT_EVERY_S": "1"})
        wait_for(lambda: catalog().snapshots[-1].point.entry >= raised, "the archive has a snapshot", 120)
        cluster.write("SAVE")
        assert run(tmp_path, oldest, "backup", "-p", node.port, "new.backup")[0] == 0
        count()

        restart(present)
        count()
        assert cluster.write("GET", "counter") == b"4"
        assert restored_counter("new.backup", "of-backup") in (b"2", 2)
        assert restored_counter(url, "of-archive") in (b"4", 4)
        status, output = run(tmp_path, present, "archive", "verify", url)
        assert status == 0, output
