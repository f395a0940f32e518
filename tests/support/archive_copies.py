"""A virtual cluster whose archive and backups are read through its leader."""

import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import Argument, ErrorReply, encode
from ironkv.modules.archive.store import histories
from ironkv.modules.archive.store.bucket import Bucket
from ironkv.modules.archive.store.maintenance import RetentionPolicy
from ironkv.modules.archive.store.objects import Archive
from ironkv.modules.archive.store.source import Source
from ironkv.modules.archive.store.uploader import Uploader
from tests.modules.archive.helpers import catch_up, restore
from tests.support.shard_directories import state_of
from tests.support.virtual_cluster import Cluster, Maker, clusters

NO_TAIL = {"trailing_log_entries": 0, "trailing_log_bytes": 0}


class LeaderClient:
    """Blocking client of whichever virtual node leads."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def call(self, *arguments: Argument) -> Any:
        client = self._cluster.leader().client().raw(encode(arguments))
        self._cluster.settle()
        while not (replies := client.take()):
            self._cluster.advance(10)
        client.vanish()
        if isinstance(replies[0], str):
            raise ErrorReply(replies[0].removeprefix("-"))
        return replies[0]

    def wait_while(self, *arguments: object) -> None:
        pass

    @contextmanager
    def polling(self, *arguments: object) -> Iterator[None]:
        yield


class LeaderSource(Source):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__([Access("leader", 0)])
        self._leader = LeaderClient(cluster)
        self.connections = 1

    def _connected(self) -> Any:
        return self._leader


class Shop:
    """A cluster with an archive, and a copy of its disks. Only one of the two runs at a time."""

    def __init__(self, cluster: Cluster, path: Path) -> None:
        self.cluster = cluster
        self.path = path
        self.url = f"file://{path}/archive"
        self.call = LeaderClient(cluster).call
        cluster.boot().elect()
        self.write("common")
        self.upload()
        self.write("common")
        self.upload()

    def write(self, value: str, count: int = 1) -> None:
        for _ in range(count):
            self.cluster.advance(5)
            self.call("SET", "a", value)

    def uploader(self, url: str = "") -> Uploader:
        archive = Archive(Bucket(url or self.url, create=True))
        made = Uploader(archive, lambda: LeaderSource(self.cluster), RetentionPolicy(0, keep_days=1))
        made.maintenance.wait_for_entries = made.upload
        return made

    def upload(self, url: str = "") -> None:
        with closing(self.uploader(url)) as made:
            catch_up(made)

    def trim(self) -> None:
        """Let all nodes drop their entries, as if these exceeded the limit for the archive's backlog."""
        for node in self.cluster.nodes.values():
            node.client().ask("CONFIG SET journal.max_archive_backlog 0", "BGSAVE")
        self.cluster.advance(500)

    @contextmanager
    def stopped(self) -> Iterator[None]:
        for name in self.cluster.names:
            self.cluster.crash(name)
        yield
        self.cluster.boot().elect()

    def copy_disks(self) -> None:
        with self.stopped():
            shutil.copytree(self.cluster.path, self.path / "other")

    def swap(self) -> None:
        """Stop the original and start the copy, or the other way round."""
        with self.stopped():
            shutil.move(self.cluster.path, self.path / "stopped")
            shutil.move(self.path / "other", self.cluster.path)
            shutil.move(self.path / "stopped", self.path / "other")

    def objects(self) -> dict[str, int]:
        return Bucket(self.url).sizes()

    def histories(self) -> list[str]:
        return [each.id for each in histories.read_histories(Bucket(self.url))]

    def restored(self, *words: object) -> Any:
        assert restore(self.url, self.path / "new", *words).json
        value = state_of(self.path / "new").database(0).find(b"a")
        shutil.rmtree(self.path / "new")
        return value

    def restored_by_choice(self) -> set[bytes]:
        """Check that a restore needs a choice, and return the values of all histories."""
        refused = restore(self.url, self.path / "new")
        assert (refused.status, "choose one with --history" in refused.err) == (1, True)
        assert all(f"history {each}: " in refused.err for each in self.histories())
        return {self.restored("--history", each) for each in self.histories()}


@pytest.fixture
def make(tmp_path: Path) -> Iterator[Maker]:
    yield from clusters(tmp_path)


@pytest.fixture
def shop(make: Maker, tmp_path: Path) -> Shop:
    return Shop(make(1, snapshot=NO_TAIL), tmp_path)
