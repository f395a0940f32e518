"""Runs one uploader for each shard of a cluster, so that all shards are archived below one URL.

    URL/, URL/histories/ID/     the first shard, so that an archive continues when its cluster becomes sharded
    URL/shards/NAME/CLUSTER-ID/ each *further* shard, which is any shard but the first

An *uploader* copies the Raft log of one shard to an *archive*, a continuous backup in an object store. It
reads the log through a `Source`, its connection to the shard's nodes. The *first shard* is the one with which
the cluster began.

A shard that was recovered, or removed and added again, has a new Raft log with a new cluster ID, and so gets
a new folder.

No shard's uploads depend on another shard. Any node of any shard can supply the *map*, which lists the shards
and their nodes, and each shard has its own thread and connections.
"""

import logging
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from ironkv.admin.client.access import Access
from ironkv.admin.client.outcomes import is_rejected_login
from ironkv.admin.client.shard_status import ShardingStatus
from ironkv.config.archive_url import folder_of
from ironkv.modules.archive.store.bucket import Bucket, BucketError
from ironkv.modules.archive.store.catalog import UNLIMITED, Catalog
from ironkv.modules.archive.store.encryption import Keys
from ironkv.modules.archive.store.histories import admit_shard
from ironkv.modules.archive.store.maintenance import RetentionPolicy
from ironkv.modules.archive.store.objects import Archive
from ironkv.modules.archive.store.source import NodeError, Source, WrongCluster
from ironkv.modules.archive.store.uploader import COMPLAIN_EVERY_S, Uploader

log = logging.getLogger(__name__)

LOOK_EVERY_S: Final = 1.0
"""Interval in which the map is read, and in which a shard that cannot be archived is retried."""
FIRST_SHARD_S: Final = 0.5
"""Maximum seconds that the other shards wait at startup for the first shard to validate the archive."""

type MakeSource = Callable[[Sequence[Access], str], Source]
"""Makes a source from seeds and the name of a shard, which is empty for the first."""


def open_shard_folder(root: Bucket, name: str, source: Source, recipients: Keys) -> Bucket:
    """Return the folder of the further shard `name` below `root`, and create the folder if necessary.

    `source` must have read from the shard already, so that it knows the cluster ID. Raises WrongCluster if
    the archive belongs to another cluster, and Unavailable if that cannot be told yet (`admit_shard`).
    """
    url = folder_of(root.url, name, source.cluster_id)
    if (name, source.cluster_id) not in Catalog(root.sizes()).shards:
        _, origins = source.ask_about(url)
        admit_shard(root, source.map_id, origins, recipients)
    return Bucket(url, create=True)


class ShardNodes(NamedTuple):
    """Where the log of a shard is, according to the map."""

    seeds: list[Access]
    """Its members; none if it was added a moment ago, and has no slots."""
    history: str
    """Cluster id that its nodes must have; empty if it was never restored."""


class ShardFinder:
    """Discovers the shards by reading the map, first from the seed nodes and later from any known node."""

    def __init__(self, seeds: Sequence[Access], make_source: MakeSource) -> None:
        self._seeds = seeds
        self._nodes = [*seeds]
        self._source = make_source(self._nodes, "")
        self._version = 0
        self._shards: dict[str, ShardNodes] = {}

    def close(self) -> None:
        self._source.close()

    def further_shards(self) -> dict[str, ShardNodes]:
        """Return the nodes of the shards after the first, by the newest map so far. Raises NodeError."""
        source = self._source
        status = _from_any_node(source, lambda: ShardingStatus.of(source.call("SHARDS", "STATUS")))
        if status.version >= self._version:
            login = self._seeds[0]
            nodes = {
                shard.name: [
                    replace(login, host=one.host, port=one.port, name=one.id) for one in shard.members
                ]
                for shard in status.shards
            }
            self._nodes[:] = [*self._seeds, *(one for members in nodes.values() for one in members)]
            self._version = status.version
            self._shards = {
                shard.name: ShardNodes(nodes[shard.name], shard.history) for shard in status.shards[1:]
            }
        if status.version < self._version or any(
            not shard.up or shard.version > status.version for shard in status.shards
        ):
            source.switch()  # a node that is cut off would show the same old map for ever
        return self._shards


def log_of(source: Source, history: str = "") -> str:
    """Return the Raft cluster ID of the shard that `source` reads, from a node that is up to date.

    The old nodes of a restored shard may still be running, with the old ID. To ignore them, pass the expected
    ID as `history`. Raises NodeError if no node qualifies.
    """

    def ask() -> None:
        source.cluster_id = ""  # a surviving node of a replaced shard has another one
        if not source.read(UNLIMITED).is_current:
            raise NodeError(f"{source.address} cannot reach a leader")
        if history not in ("", source.cluster_id):
            raise NodeError(
                f"{source.address} is an old node of a shard that has since been restored: its cluster ID "
                f"is not {history}, the ID of the restored shard"
            )

    with closing(source):
        _from_any_node(source, ask)
    return source.cluster_id


def _from_any_node[T](source: Source, ask: Callable[[], T]) -> T:
    tried: set[str] = set()
    failures: list[NodeError] = []
    while True:
        tried.add(source.address)
        try:
            return ask()
        except NodeError as error:
            failures.append(error)
        source.switch()
        if source.address in tried:
            raise max(failures, key=is_rejected_login)


class Uploaders:
    """Uploaders of all shards of a cluster. Without shards, only the first one ever does anything."""

    def __init__(
        self, archive: Archive, seeds: Sequence[Access], make_source: MakeSource, policy: RetentionPolicy
    ) -> None:
        self._first = Uploader(archive, lambda: make_source(seeds, ""), policy)
        self._make_source = make_source
        self._policy = policy
        self._finder = ShardFinder(seeds, make_source)
        self.stopping = self._first.stopping
        self.source = self._first.source
        """Connection to the first shard."""
        self._workers: dict[str, _Worker] = {}
        self._errors: list[BaseException] = []

    def run(self, interval_s: float) -> None:
        """Upload until `stopping` is set. Raises as `Uploader.run` does, for any shard."""
        watcher = self._thread("shards", lambda: self._watch(interval_s))
        try:
            self._first.run(interval_s)
        except NodeError as error:  # of its last upload, if another shard's error has stopped it
            self._errors.append(error)
        finally:
            self.stopping.set()
            watcher.join()
        for failure in self._errors:
            raise failure

    def run_once(self) -> None:
        """Upload what is committed now. A shard that fails or is silent does not delay the others."""
        others = self._thread("shards", self._run_others_once)
        try:
            self._first.run_once()
        except NodeError as error:
            self._errors.insert(0, error)
        except BaseException:
            self.stopping.set()
            raise
        others.join()
        for failure in self._errors:
            raise failure

    def _run_others_once(self) -> None:
        def upload(name: str, nodes: ShardNodes) -> None:
            try:
                with closing(self._uploader(name, nodes)) as uploader:
                    uploader.run_once()
            except (NodeError, BucketError) as error:
                self._errors.append(error)

        self._wait_for_first_shard()
        if self.stopping.is_set() or not self._may_have_shards:
            return
        try:
            shards = self._finder.further_shards()
        except NodeError as error:
            if self._first.source.is_shard:
                self._errors.append(error)
            return
        threads = [
            self._thread(f"shard {name}", partial(upload, name, nodes))
            for name, nodes in shards.items()
            if nodes.seeds
        ]
        for thread in threads:
            thread.join()

    def close(self) -> None:
        self._first.close()
        self._finder.close()

    def _uploader(self, name: str, shard: ShardNodes) -> Uploader:
        first = self._first.archive
        nodes = self._make_source(shard.seeds, name)
        cluster_id = log_of(nodes, shard.history)
        with closing(nodes):
            bucket = open_shard_folder(first.root, name, nodes, first.recipients)

        def make_source() -> Source:
            source = self._make_source(shard.seeds, name)
            source.cluster_id = cluster_id
            return source

        return Uploader(Archive(bucket, recipients=first.recipients), make_source, self._policy)

    def _thread(self, name: str, work: Callable[[], None]) -> threading.Thread:
        """Start a thread. If it fails, all uploaders stop, so that the process does not look healthy."""

        def guarded() -> None:
            try:
                work()
            except BaseException as error:
                self._errors.append(error)
                self.stopping.set()

        thread = threading.Thread(target=guarded, name=name, daemon=True)
        thread.start()
        return thread

    def _wait_for_first_shard(self) -> None:
        """Wait briefly, so that the first shard can reject a wrong URL before the others write to it."""
        until = time.monotonic() + FIRST_SHARD_S
        while not self._first.has_resumed and time.monotonic() < until:
            if self.stopping.wait(0.01):
                return

    @property
    def _may_have_shards(self) -> bool:
        """Whether the map must be read. An unsharded cluster's user may lack the permission for that."""
        source = self._first.source
        return source.is_shard or not source.cluster_id

    def _watch(self, interval_s: float) -> None:
        threads: list[threading.Thread] = []
        try:
            self._wait_for_first_shard()
            while not self.stopping.is_set():
                if self._may_have_shards:
                    threads += self._follow_map(interval_s)
                else:  # the map may have gone before this thread has seen the removal of the last shards
                    self._keep_workers(())
                self.stopping.wait(min(interval_s, LOOK_EVERY_S))
        finally:
            for worker in self._workers.values():
                worker.stop()
            for thread in threads:
                thread.join()

    def _follow_map(self, interval_s: float) -> Iterator[threading.Thread]:
        """Stop the uploaders of removed shards, and start those of new ones."""
        try:
            shards = self._finder.further_shards()
        except NodeError as error:
            if is_rejected_login(error) and self._first.source.is_shard:
                raise
            return  # the first shard's uploader reports it
        self._keep_workers(shards)
        for name, nodes in shards.items():
            if nodes.seeds and name in self._workers:
                self._workers[name].follow(nodes)
            elif nodes.seeds:
                worker = self._workers[name] = _Worker(name, nodes, self._uploader, interval_s)
                yield self._thread(f"shard {name}", worker.run)

    def _keep_workers(self, names: Iterable[str]) -> None:
        """Stop the uploaders of all further shards but these."""
        for name in self._workers.keys() - names:
            log.info("shard %s was removed, so it is no longer archived", name)
            self._workers.pop(name).stop(is_removed=True)


class _Worker:
    """Archives one further shard, and starts a new uploader whenever the shard gets a new cluster ID."""

    def __init__(
        self,
        name: str,
        nodes: ShardNodes,
        make_uploader: Callable[[str, ShardNodes], Uploader],
        interval_s: float,
    ) -> None:
        self._name = name
        self._make_uploader = make_uploader
        self._interval_s = interval_s
        self._nodes = ShardNodes([*nodes.seeds], nodes.history)
        """What the map says. The sources of the uploader share its list of seeds."""
        self._stopping = threading.Event()
        self._uploader: Uploader | None = None
        self._is_removed = False

    def follow(self, nodes: ShardNodes) -> None:
        """Take the members and the history from a newer map."""
        self._nodes.seeds[:] = nodes.seeds
        self._nodes = self._nodes._replace(history=nodes.history)
        # Old nodes that reach no other shard go on answering, and the uploader would never leave them.
        if (uploader := self._uploader) is not None and self._is_replaced(uploader):
            uploader.stopping.set()

    def _is_replaced(self, uploader: Uploader) -> bool:
        return self._nodes.history not in ("", uploader.source.cluster_id)

    def stop(self, *, is_removed: bool = False) -> None:
        """Let the uploader stop after one more upload."""
        self._is_removed = is_removed
        self._stopping.set()
        if self._uploader is not None:
            self._uploader.stopping.set()

    def run(self) -> None:
        url = ""
        refusal = None
        while (uploader := self._next_uploader()) is not None:
            with closing(uploader):
                if refusal is not None and uploader.archive.bucket.url == url:  # it is not a new log
                    raise refusal
                self._uploader = uploader
                url = uploader.archive.bucket.url
                if self._stopping.is_set():
                    uploader.stopping.set()
                try:
                    uploader.run(self._interval_s)
                except WrongCluster as error:
                    refusal = error
                except NodeError:
                    if not (
                        self._is_removed or self._is_replaced(uploader)
                    ):  # else its nodes may be gone already
                        raise

    def _next_uploader(self) -> Uploader | None:
        failures = 0
        while not self._stopping.wait(LOOK_EVERY_S if failures else 0.0):
            try:
                return self._make_uploader(self._name, self._nodes)
            except (NodeError, BucketError) as error:
                if isinstance(error, NodeError) and is_rejected_login(error):
                    raise
                if failures % round(COMPLAIN_EVERY_S / LOOK_EVERY_S) == 0:
                    log.warning("not uploading shard %s: %s", self._name, error)
                failures += 1
        return None
