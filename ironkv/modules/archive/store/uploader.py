"""The uploader, which copies newly committed Raft log entries from a cluster to its archive every second.

The archive is a folder in an object store, with snapshots and with *segments* of log entries. The uploader
keeps no state of its own. The names of the objects tell it where to continue (a *point*: an entry's index,
term and timestamp), and the nodes keep all later entries for it (`modules.archive.node.marks`). If the nodes
had to trim those entries, the archive gets a gap, and continues with a new snapshot.

A clone of the nodes' disks has the same cluster ID, but soon has a different log. So before the uploader
appends to a folder, it verifies that the folder's last entry is in the nodes' log. If the nodes have trimmed
that entry, it uses their *evidence*, a record of what they have uploaded before (DESIGN.md):

    the node has that entry, or its evidence lists it    continue to append
    the node has or had another entry at that index      refuse to upload, and record that in the folder
    the node cannot tell                                 start over in a new subfolder, called a *branch*

The uploader also starts a branch if it finds that both this cluster and a clone have written to the folder.
"""

import logging
import secrets
import signal
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from ironkv.admin.client.access import Access
from ironkv.admin.client.outcomes import is_rejected_login
from ironkv.modules.archive.store import histories, mixtures
from ironkv.modules.archive.store.bucket import BucketError, Unavailable
from ironkv.modules.archive.store.catalog import UNLIMITED, Catalog, Point
from ironkv.modules.archive.store.maintenance import (
    ArchiveMaintenance,
    Proof,
    RetentionPolicy,
    Stopped,
    persistently,
)
from ironkv.modules.archive.store.objects import OBJECT_BYTES, Archive, end_of, stamp_of
from ironkv.modules.archive.store.source import ForeignNode, NodeError, OtherCluster, Source, WrongCluster
from ironkv.raft.log import size_of
from ironkv.raft.messages import Entry
from ironkv.storage.archive_evidence import Evidence
from ironkv.storage.origins import Origin

log = logging.getLogger(__name__)

INTERVAL_S: Final = 1.0
RETRY_MAX_S: Final = 5.0
"""Maximum seconds between two attempts while the bucket fails. Each one reads the entries again."""
COMPLAIN_EVERY_S: Final = 30.0
TELL_AFTER_S: Final = 5.0
"""Seconds for which the bucket may be unavailable before the nodes report that as an error."""
REPEAT_S: Final = 10.0
"""Seconds between two reports of the same failure of the maintenance."""
REPLACED_AFTER_S: Final = 30.0
"""Seconds after which the uploader accepts that another cluster has replaced the one that it knows.

This applies if the known cluster cannot be reached, and another one answers at some of its addresses. An
election or a restart of all nodes takes less time.
"""
TRUSTED_S: Final = 3.0
"""Seconds without an upload after which the uploader lists the end of the folder before it writes.

A clone of the cluster may have appended to the folder in that pause. It cannot do so while uploads continue,
because its log does not have the newly uploaded entries.
"""
LOOK_BACK: Final = 100
"""Maximum entries before the archive's end among which the last batch is searched."""
FINISH_S: Final = 5.0
"""Seconds after a request to stop during which the uploader still starts uploads of remaining entries."""


def on_termination(stop: Callable[[], None]) -> None:
    """Call `stop` on SIGTERM and Ctrl-C."""
    for number in (signal.SIGTERM, signal.SIGINT):
        # In a thread, because the handler may interrupt code that holds the lock of an event.
        signal.signal(number, lambda *_: threading.Thread(target=stop).start())


class Uploader:
    """Uploads one cluster's log to one archive. The constructor raises BucketError for an unusable URL."""

    def __init__(self, archive: Archive, make_source: Callable[[], Source], policy: RetentionPolicy) -> None:
        self.archive = archive
        self.source = make_source()
        self.stopping = threading.Event()
        self.maintenance = ArchiveMaintenance(make_source(), policy, self.stopping)
        self.position: Point | None = None
        """Newest point of the archive; None if it has none."""
        self.has_resumed = False
        """Whether the uploader knows its folder and position. If not, the next upload lists the archive."""
        self._name = archive.root.url
        """Name of the archive's mark on the nodes."""
        archive.catalog()
        self._stamp_ms = 0
        """Timestamp of the entry at `position`; 0 if it has none, or if it is not known."""
        self._finish_by = 0.0
        """Monotonic time at which `FINISH_S` expires; 0 until the request to stop was noticed."""
        self._trusted_until = 0.0
        """Monotonic time at which `TRUSTED_S` expires."""
        self._checked = 0
        """Value of `source.connections` when the node's log was last found to match the archive."""
        self._download_failure = ""
        """Reason why `_begin` got no snapshot from the node at its last attempt; empty if it got one."""
        self._trouble = ""
        """Failure of the maintenance that the node was told last."""
        self._repeat_at = 0.0
        """Monotonic time at which `REPEAT_S` expires."""

    @property
    def _uploaded(self) -> int:
        """Newest entry that this uploader takes for uploaded."""
        return self.position.entry if self.position else 0

    def run(self, interval_s: float = INTERVAL_S) -> None:
        """Upload until `stopping` is set. Raises WrongCluster, a rejected login, or any unexpected error."""
        failing_since = 0.0
        foreign_since = 0.0
        complain_at = 0.0
        pause_s = 0.0
        try:
            while True:
                is_last, began = self.stopping.wait(pause_s), time.monotonic()
                self.maintenance.raise_error()
                try:
                    is_complete = self.upload()
                except (NodeError, BucketError) as error:
                    if is_last or (isinstance(error, NodeError) and is_rejected_login(error)):
                        raise
                    if isinstance(error, ForeignNode):
                        foreign_since = foreign_since or began
                        if error.is_last or began - foreign_since >= REPLACED_AFTER_S:
                            raise OtherCluster(str(error), error.node) from None
                    elif isinstance(error, BucketError):  # the nodes are not to blame
                        foreign_since = 0.0
                    failing_since = failing_since or began
                    if began >= complain_at:
                        log.warning(
                            "uploads to the archive have been failing for %.0f s: %s",
                            time.monotonic() - failing_since,
                            error,
                        )
                        complain_at = began + COMPLAIN_EVERY_S
                    is_brief = time.monotonic() - failing_since < TELL_AFTER_S
                    if isinstance(error, BucketError) and not (is_brief and isinstance(error, Unavailable)):
                        self.source.tell(self._name, "FAILED", str(error))
                    waited = min((began - failing_since) / 4, RETRY_MAX_S)
                    pause_s = max(interval_s / 4, waited if isinstance(error, BucketError) else 0.0)
                    continue
                if failing_since:
                    log.info(
                        "uploads to the archive resumed after %.0f s, and have reached %s",
                        began - failing_since,
                        self.position,
                    )
                    failing_since = foreign_since = complain_at = 0.0
                if is_last and not is_complete and self._may_finish():
                    continue
                if is_last:
                    assert self.position is not None
                    self.archive.describe(self.position.entry)
                    return
                self.maintenance.start()
                self._report_maintenance()
                pause_s = max(began + interval_s - time.monotonic(), 0.0) if is_complete else 0.0
        except Stopped:
            pass

    def _may_finish(self) -> bool:
        """Return whether there is time for another object, although `stopping` is set."""
        self._finish_by = self._finish_by or time.monotonic() + FINISH_S
        return time.monotonic() < self._finish_by

    def run_once(self) -> None:
        """Upload what is committed now, and do the chores that are due. Raises as `upload` does."""
        self.maintenance.wait_for_entries = self.upload
        while not self.upload():
            pass
        for error in self.maintenance.do_chores(time.time_ns() // 1_000_000):
            raise error

    def close(self) -> None:
        self.stopping.set()
        self.source.close()
        self.maintenance.close()

    def upload(self) -> bool:
        """Upload one segment, or the archive's first snapshot. Return whether the archive is up to date.

        Raises BucketError if the store fails, NodeError if no node can be read, WrongCluster if the archive
        refuses this cluster, and Stopped after a request to stop.
        """
        try:
            return self._upload()
        except WrongCluster as refusal:
            # The process is about to exit. Unless it tells the nodes, only its own log would show why.
            self.source.tell(self._name, "FAILED", str(refusal))
            raise

    def _upload(self) -> bool:
        if self.maintenance.in_doubt.is_set():
            self.maintenance.in_doubt.clear()
            self.has_resumed = False
        tried: set[str] = set()
        failures: list[NodeError] = []
        trimmed: Access | None = None
        before = self.position
        while self.source.address not in tried:
            tried.add(self.source.address)
            try:
                if not self.has_resumed:
                    self._resume()
                    before = self.position
                if self.position is None:
                    return self._begin()
                if (is_complete := self._copy_entries(self.position)) is not None:
                    return is_complete
                trimmed = self.source.nodes[0]
            except NodeError as error:
                failures.append(error)
            self.source.switch()
        if trimmed is None:
            raise max(failures, key=lambda each: (is_rejected_login(each), isinstance(each, ForeignNode)))
        catalog = self.archive.catalog()
        if catalog.end != before:  # another node still had entries, or another uploader has gone on
            self.has_resumed = False
            return False
        self.source.nodes.appendleft(trimmed)
        assert self.position is not None
        is_ours = self._has(self.position)
        if is_ours is None:
            return self._begin_branch(
                f"the nodes can no longer confirm that their log contained the archive's {self.position}"
            )
        return self._begin() if is_ours else self._leave(self.position)

    def _resume(self) -> None:
        """Find this cluster's folder in the archive, or create it, and set `position` to its last entry."""
        source = self.source
        source.read(UNLIMITED)
        # The node is asked before the bucket is listed, because another uploader may advance both.
        uploaded, origins = source.ask_about(self._name)
        uploaded = max(uploaded, self._uploaded)
        evidence = source.evidence(self._name)
        if evidence is not None and evidence.reached is None and evidence.branch:
            uploaded = 0  # the mark is still that of the folder which the cluster has left
        catalog = self._enter_history(origins, self.archive.branch if evidence is None else evidence.branch)
        archive = self.archive
        url = archive.bucket.url
        described = archive.description
        if described is not None and described.encrypted and not archive.recipients:
            raise histories.not_encrypting(url)
        self.maintenance.source.cluster_id = source.cluster_id
        if mixtures.sides(archive, catalog):
            self._begin_branch("a cluster and a copy of its disks have both written to it")
            return self._resume()
        if uploaded > (catalog.end.entry if catalog.end else 0):
            left = f"it ends with {catalog.end}" if catalog.end else "nothing can be restored"
            loss = f"{url} has lost objects: it had entry {uploaded}, and now {left}"
            log.error("%s. Find out what deleted them, for example a lifecycle rule of the bucket", loss)
            source.tell(self._name, "LOST", loss)
        if described is None or described.cluster_id != source.cluster_id:
            archive.describe(0, source.map_id)  # this takes the folder, unless a rival was faster
        is_news = catalog.end != self.position
        self._move_to(catalog.end)
        self.has_resumed = True
        self._checked = 0
        if is_news or self.position is None:
            for problem in catalog.problems():
                log.error("%s: %s", url, problem)
        if self.maintenance.proof is None and self.position is not None:
            log.info("resuming uploads to %s after %s", url, self.position)
        return None

    def _enter_history(self, origins: tuple[Origin, ...], branch: str) -> Catalog:
        """Let `archive` be the folder of the nodes' history, and list that. Raises WrongCluster."""
        archive = self.archive
        cluster_id = self.source.cluster_id
        catalog = archive.catalog()
        owner = archive.description.cluster_id if archive.description else archive.cluster_id
        if owner == cluster_id and archive.branch == branch:
            archive.cluster_id = cluster_id
            return catalog
        folder, origins = histories.folder_for(archive.root, cluster_id, origins, archive.recipients)
        self.maintenance.proof = None
        self.archive = archive.entered(folder, cluster_id, origins, branch)
        return self.archive.catalog()

    def _update_description(self) -> None:
        """Update archive.json, in case encryption was turned on or the cluster has become sharded."""
        if (described := self.archive.description) is not None:
            self.archive.describe(described.has_entry, self.source.map_id)

    def _move_to(self, position: Point | None, stamp_ms: int = 0) -> None:
        self.position = position
        self._stamp_ms = stamp_ms
        self._trusted_until = time.monotonic() + TRUSTED_S

    def _copy_entries(self, position: Point) -> bool | None:
        """Upload the entries after `position` as one segment. Return whether the archive is up to date.

        Return None if this node cannot supply them: it has trimmed them, or cannot tell whether `position` is
        in its log.
        """
        source = self.source
        reading = source.read(position.entry + 1)
        if reading.first_index > position.entry + 1:
            return None
        is_behind = reading.applied < position.entry
        if is_behind and not reading.is_current:
            raise NodeError(f"{source.address} cannot reach a leader")
        if self._checked != source.connections or is_behind:
            is_ours = self._has(position)
            if is_ours is None:
                return None
            if not is_ours:
                return self._leave(position)
            self._note(position)
            # A node records a skip only while it is stopped, so it is enough to ask each new connection.
            self.archive.put_skips(source.skips(self._name))
            self.maintenance.proof = Proof(self.archive, position)
            self._checked = source.connections
            self._stamp_ms = next(map(stamp_of, source.read(position.entry).entries), 0)
        elif reading.entries and not self._is_still_end(position):
            self.has_resumed = False
            return False
        self._update_description()
        entries: list[Entry] = []
        more = reading.entries
        size = 0
        while more:
            entries += more
            size += size_of(more)
            if entries[-1].index >= reading.applied or size >= OBJECT_BYTES:
                break
            more = source.read(entries[-1].index + 1).entries
        if entries:
            self._note(position, offered=end_of(position, entries))
            # After a failover, an entry can have an earlier timestamp than its point. A reader compares both.
            after_ms = self._stamp_ms if self._stamp_ms == position.time_ms else 0
            # After an error, only a listing can tell whether the segment has arrived.
            self.has_resumed = False
            position = self.archive.put_entries(position, after_ms, entries)
            self.has_resumed = True
            self.maintenance.proof = Proof(self.archive, position)
            self._move_to(position, stamp_of(entries[-1]))
        self._report(position.entry)
        if not reading.is_current:  # it may be cut off, and would then have nothing new for ever
            raise NodeError(f"{source.address} cannot reach a leader")
        return position.entry >= reading.applied

    def _is_still_end(self, position: Point) -> bool:
        """Return whether nobody else can have appended to the folder (`TRUSTED_S`)."""
        return time.monotonic() <= self._trusted_until or self.archive.ends_with(position)

    def _has(self, point: Point) -> bool | None:
        """Return whether an archived point is in the node's log, or None if the node cannot tell."""
        if (is_same := self._compare(point)) is not None:
            return is_same
        evidence = self.source.evidence(self._name)
        if evidence is None:  # the node has lost its file of evidence, but may still have the mark
            is_proven = self.source.ask_about(self._name)[0] == point.entry
        elif evidence.lacks is not None:
            return False
        else:
            is_proven = evidence.proves(point)
        return True if is_proven else None

    def _compare(self, point: Point) -> bool | None:
        """Return whether the node's log entries match an archived point, or None if they cannot tell.

        A clone of the cluster has the same indexes and terms, so the timestamps must match too. Not every
        entry has a timestamp, so this searches backward from the point for the last one that does.
        """
        for index in range(point.entry, point.entry - LOOK_BACK, -1):
            if index == 0:  # the log has no batch
                return True
            reading = self.source.read(index)
            if reading.is_current and reading.applied < index:
                return False
            if not reading.entries:
                return None
            entry = reading.entries[0]
            stamp_ms = stamp_of(entry)
            if stamp_ms > point.time_ms or (index == point.entry and entry.term != point.term):
                return False
            if stamp_ms:  # an earlier one is no contradiction: a snapshot may have the time of its upload
                return True if stamp_ms == point.time_ms else None
        return None

    def _note(self, reached: Point | None, offered: Point | None = None) -> None:
        self.source.note(self._name, Evidence(self.archive.branch, reached, offered))

    def _leave(self, end: Point) -> bool:
        """Stop appending to a folder whose last entry, `end`, is not in the nodes' log.

        If the uploader has verified earlier that the folder held this cluster's log, a clone must have
        appended to it since, and the uploader starts a branch. Without that earlier check, this cluster may
        itself be the clone. The uploader then records in the folder that it was refused, and raises
        WrongCluster.
        """
        proof = self.maintenance.proof
        if proof is not None and self._has(proof.point):  # this cluster was there first
            return self._begin_branch(f"a copy of this cluster has written to it, up to {end}")
        self.source.note(self._name, Evidence(self.archive.branch, lacks=end))
        # This cluster may be the original, if a copy was started first. Whoever restores must learn that.
        self.archive.put_refusal(end)
        raise WrongCluster(
            f"the archive ends with {end}, which is not in the log of {self.source.address}. If the nodes' "
            "disks are a copy or were rolled back, the cluster needs a new prefix in archive.url, or a new "
            "cluster id from `ironkv recover`. If these nodes are the original, stop the copy, and remove "
            "the copy's history with `ironkv archive delete`"
        )

    def _begin_branch(self, reason: str) -> bool:
        """Make the next upload start a new branch. Return False, since the archive is not up to date."""
        source = self.source
        url = self.archive.bucket.url
        if not source.read(UNLIMITED).is_current:
            raise NodeError(f"{source.address} cannot reach a leader")
        branch = secrets.token_hex(8)
        source.note(self._name, Evidence(branch))
        log.error(
            "cannot append to %s: %s. Uploading to the new history %s instead. A restore now needs --history",
            url, reason, branch,
        )  # fmt: skip
        self.has_resumed = False
        return False

    def _report(self, needed: int) -> None:
        self.source.call("IRONKV", "ARCHIVED", self._name, self._uploaded, needed)

    def _report_maintenance(self) -> None:
        """Tell the node about failing maintenance, again and again, because the node soon forgets it."""
        trouble = self.maintenance.trouble()
        now_s = time.monotonic()
        if trouble != self._trouble or (trouble and now_s >= self._repeat_at):
            self._trouble = trouble
            self._repeat_at = now_s + REPEAT_S
            self.source.tell(self._name, "MAINTENANCE", trouble)

    def _begin(self) -> bool:
        """Begin the archive with a snapshot, or begin it again after a gap."""
        reading = self.source.read(UNLIMITED)
        before = self.position
        if not reading.is_current:
            raise NodeError(f"{self.source.address} cannot reach a leader")
        if before is not None:
            log.error(
                "the archive has a gap after %s: the nodes deleted later log entries before they were "
                "uploaded, because the backlog exceeded journal.max_archive_backlog or the disk space, or "
                "because an entry was corrupt. Starting over with a snapshot in %s",
                before,
                self.archive.bucket.url,
            )
        self._update_description()
        self._report(reading.applied)
        if self._download_failure:  # the report has cleared it, but it stands until a download succeeds
            self.source.tell(self._name, "FAILED", self._download_failure)
        try:
            point, file = self.source.snapshot()
        except (BucketError, NodeError) as error:
            self._download_failure = str(error)
            raise
        self._download_failure = ""
        with file:
            self._note(before, offered=point)
            for write in self.archive.snapshot_parts(point, file, is_start=True):
                write_part = partial(self._write_part, write, reading.applied)
                try:
                    persistently(write_part, self.stopping)
                except Stopped:  # without this snapshot, none of the last writes could be restored
                    if not self._may_finish():
                        raise
                    write_part()
        log.info("the archive %s can be restored from %s on", self.archive.bucket.url, point)
        self._move_to(point)
        self.maintenance.proof = Proof(self.archive, point)
        self._report(point.entry)
        return False

    def _write_part(self, write: Callable[[], None], needed: int) -> None:
        """Upload one part of a snapshot, and report to the nodes, which would otherwise miss the uploader."""
        try:
            write()
        except BucketError as error:
            self.source.tell(self._name, "FAILED", str(error))
            raise
        with suppress(NodeError):
            self._report(needed)
