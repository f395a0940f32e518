"""Archive of a sharded cluster: one archive for each shard, and an uploader for each of them.

    URL/                        the first shard, so the archive goes on when a cluster gets its first shards
    URL/shards/NAME/CLUSTER-ID/ each further shard

A shard that was recovered, or removed and added again, has a new log and so a new folder.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from typing import Final, TypeAlias, TypeVar

from ironkv.archive.bucket import Bucket, BucketError
from ironkv.archive.catalog import SHARDS, UNLIMITED
from ironkv.archive.objects import Archive
from ironkv.archive.source import NodeError, Source, WrongCluster
from ironkv.archive.upkeep import Policy
from ironkv.archive.uploader import COMPLAIN_EVERY_S, Uploader
from ironkv.client.access import Access
from ironkv.client.shards import Status

log = logging.getLogger(__name__)

LOOK_EVERY_S: Final = 1.0
"""Interval in which the map is read, and in which a shard that cannot be archived is tried again."""

MakeSource: TypeAlias = Callable[[Sequence[Access], str], Source]
"""Makes a source from seeds and the name of a shard, which is empty for the first."""
T = TypeVar("T")


def folder_of(url: str, shard: str, cluster_id: str) -> str:
    """Return the URL of a further shard's archive."""
    return f"{url}/{SHARDS}{shard}/{cluster_id}"


def further_shards(first: Source) -> dict[str, list[Access]]:
    """Return the nodes of the shards after the first one. Raises NodeError, WrongCluster."""

    def ask() -> dict[str, list[Access]]:
        if not first.read(UNLIMITED).is_current:
            raise NodeError(f"{first.address} does not reach a leader")
        shards = Status.of(first.call("SHARDS", "STATUS")).shards[1:] if first.is_shard else ()
        login = first.nodes[0]
        return {
            shard.name: [replace(login, host=one.host, port=one.port, name=one.id) for one in shard.members]
            for shard in shards
        }

    return _from_any_node(first, ask)


def log_of(source: Source) -> str:
    """Return the cluster id of a source's nodes. Raises NodeError."""
    with closing(source):
        _from_any_node(source, lambda: source.read(UNLIMITED))
    return source.cluster_id


def _from_any_node(source: Source, ask: Callable[[], T]) -> T:
    tried: set[str] = set()
    while True:
        tried.add(source.address)
        try:
            return ask()
        except NodeError:
            source.switch()
            if source.address in tried:
                raise


class Uploaders:
    """Uploaders of all shards of a cluster. Without shards, only the first one ever does anything."""

    def __init__(
        self, archive: Archive, seeds: Sequence[Access], make_source: MakeSource, policy: Policy
    ) -> None:
        self._first = Uploader(archive, lambda: make_source(seeds, ""), policy)
        self._make_source, self._policy = make_source, policy
        self._map_source = make_source(seeds, "")
        self.stopping = self._first.stopping
        self._workers: dict[str, _Worker] = {}
        self._errors: list[BaseException] = []

    def run(self, interval_s: float) -> None:
        """Upload until `stopping` is set. Raises as `Uploader.run` does, for any shard."""
        watcher = self._thread("shards", lambda: self._watch(interval_s))
        try:
            self._first.run(interval_s)
        finally:
            self.stopping.set()
            watcher.join()
        for error in self._errors:
            raise error

    def run_once(self) -> None:
        """Upload what is committed now. A shard that fails does not keep the later ones from it."""
        self._first.run_once()
        if self._first.source.is_shard:
            for error in [*self._failures_of_one_round()]:
                raise error

    def _failures_of_one_round(self) -> Iterator[OSError]:
        for name, seeds in further_shards(self._map_source).items():
            try:
                if seeds:  # else it was added a moment ago, and has no slots
                    with closing(self._uploader(name, seeds)) as uploader:
                        uploader.run_once()
            except (NodeError, BucketError) as error:
                yield error

    def close(self) -> None:
        self._first.close()
        self._map_source.close()

    def _uploader(self, name: str, seeds: Sequence[Access]) -> Uploader:
        first, cluster_id = self._first.archive, log_of(self._make_source(seeds, name))
        bucket = Bucket(folder_of(first.bucket.url, name, cluster_id), create=True)

        def make_source() -> Source:
            source = self._make_source(seeds, name)
            source.cluster_id = cluster_id
            return source

        return Uploader(Archive(bucket, recipients=first.recipients), make_source, self._policy)

    def _thread(self, name: str, work: Callable[[], None]) -> threading.Thread:
        """Start a thread. An error in it ends all uploaders: the process must not look well without it."""

        def guarded() -> None:
            try:
                work()
            except BaseException as error:
                self._errors.append(error)
                self.stopping.set()

        thread = threading.Thread(target=guarded, name=name, daemon=True)
        thread.start()
        return thread

    def _watch(self, interval_s: float) -> None:
        threads: list[threading.Thread] = []
        try:
            while not self.stopping.wait(min(interval_s, LOOK_EVERY_S)):
                # A position proves that the prefix is this cluster's.
                if self._first.source.is_shard and self._first.position is not None:
                    threads += self._follow_map(interval_s)
        finally:
            for worker in self._workers.values():
                worker.stop()
            for thread in threads:
                thread.join()

    def _follow_map(self, interval_s: float) -> Iterator[threading.Thread]:
        """Stop the uploaders of removed shards, and start those of new ones."""
        try:
            shards = further_shards(self._map_source)
        except NodeError as error:
            if error.is_rejected_login:
                raise
            return  # the first shard's uploader reports it
        for name in self._workers.keys() - shards.keys():
            log.info("shard %s was removed: its archive ends here", name)
            self._workers.pop(name).stop(is_removed=True)
        for name, seeds in shards.items():
            if seeds and name in self._workers:
                self._workers[name].seeds[:] = seeds
            elif seeds:
                worker = self._workers[name] = _Worker(name, seeds, self._uploader, interval_s)
                yield self._thread(f"shard {name}", worker.run)


class _Worker:
    """Thread's work for one further shard: an uploader for each log that the shard has in turn."""

    def __init__(
        self,
        name: str,
        seeds: list[Access],
        make_uploader: Callable[[str, Sequence[Access]], Uploader],
        interval_s: float,
    ) -> None:
        self._name, self._make_uploader, self._interval_s = name, make_uploader, interval_s
        self.seeds = seeds
        """Members that the map names. The sources of the uploader share this list."""
        self._stopping = threading.Event()
        self._uploader: Uploader | None = None
        self._is_removed = False

    def stop(self, *, is_removed: bool = False) -> None:
        """Let the uploader end after one more upload."""
        self._is_removed = is_removed
        self._stopping.set()
        if self._uploader is not None:
            self._uploader.stopping.set()

    def run(self) -> None:
        url, refusal = "", None
        while (uploader := self._next_uploader()) is not None:
            with closing(uploader):
                if refusal is not None and uploader.archive.bucket.url == url:  # it is not a new log
                    raise refusal
                self._uploader, url = uploader, uploader.archive.bucket.url
                if self._stopping.is_set():
                    uploader.stopping.set()
                try:
                    uploader.run(self._interval_s)
                except WrongCluster as error:
                    refusal = error
                except NodeError:
                    if not self._is_removed:  # else its nodes may be gone already
                        raise

    def _next_uploader(self) -> Uploader | None:
        failures = 0
        while not self._stopping.wait(LOOK_EVERY_S if failures else 0.0):
            try:
                return self._make_uploader(self._name, self.seeds)
            except (NodeError, BucketError) as error:
                if isinstance(error, NodeError) and error.is_rejected_login:
                    raise
                if failures % round(COMPLAIN_EVERY_S / LOOK_EVERY_S) == 0:
                    log.warning("not uploading shard %s: %s", self._name, error)
                failures += 1
        return None
