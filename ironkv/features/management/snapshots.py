"""SAVE, BGSAVE, BGREWRITEAOF and LASTSAVE, and the commands that `ironkv backup` uses.

All of them work with snapshots of this node. Unlike in Redis, durability does not depend on them, because
every acknowledged write is already in the *journal*, which is the Raft log on disk. A snapshot only makes the
next restart faster, and allows old entries to be removed from the journal.

No snapshot is a `dump.rdb`. If the node has taken over the directory of a Redis, a backup job that sends SAVE
and then copies that file would copy the same old data for ever. So the three commands fail while Redis's
files are there. The node does not rename the files, because a Redis that is started there again needs them.
"""

import logging

from ironkv.errors import MACHINE_IS_FULL, OUT_OF_MEMORY, CommandError, CommandSyntaxError
from ironkv.features.health.last_backup import LastBackup
from ironkv.replication.divergence.comparison import ReplicaComparison
from ironkv.replication.members.lineage import Lineage
from ironkv.resp.replies import Reply, Status
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports, serves
from ironkv.server.server import Fields, Server
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import Args
from ironkv.system.file_status import exists

log = logging.getLogger(__name__)


class Snapshots(Feature):
    """Commands that take and read snapshots, and INFO's section `persistence`."""

    def __init__(
        self, server: Server, comparison: ReplicaComparison, lineage: Lineage, last_backup: LastBackup
    ) -> None:
        super().__init__(server)
        self._comparison = comparison
        self._lineage = lineage
        self._last_backup = last_backup
        self._readers: dict[Client, int] = {}
        """Clients that are in the middle of a backup, each with the index of its snapshot."""
        self.group.cron.every(1.0, self._keep_backups)

    @serves("SAVE")
    def save(self, client: Client, args: Args) -> Reply:
        """Take a snapshot, and reply OK once it is on disk. Other clients are served meanwhile."""
        self._refuse_beside_redis()
        return self.group.persistence.save()

    @serves("BGSAVE")
    def bgsave(self, client: Client, args: Args) -> Reply:
        """Start a snapshot: BGSAVE [SCHEDULE]."""
        schedule = len(args) > 1
        if len(args) > 2 or (schedule and args[1].upper() != b"SCHEDULE"):
            raise CommandSyntaxError
        return Status(b"Background saving " + self._begin(client, may_wait=schedule))

    @serves("BGREWRITEAOF")
    def bgrewriteaof(self, client: Client, args: Args) -> Reply:
        """Start a snapshot, which allows the journal to be trimmed.

        The journal is this node's append-only file.
        """
        return Status(b"Background append only file rewriting " + self._begin(client, may_wait=True))

    def _begin(self, client: Client, *, may_wait: bool) -> bytes:
        """Start or schedule a snapshot, and return `started` or `scheduled`.

        Raises CommandError.
        """
        self._refuse_beside_redis()
        # Within a transaction, a snapshot would hold a part of an entry.
        if not client.in_exec and not self.group.persistence.is_saving:
            try:
                self.group.persistence.save()
            except CommandError:
                if not may_wait:
                    raise
            else:
                return b"started"
        self.group.persistence.save_soon()
        return b"scheduled"

    def _refuse_beside_redis(self) -> None:
        """Raise CommandError if the data directory has a file that Redis would have updated now."""
        directory = self.group.persistence.directory.path
        for name in self.settings.redis_files:
            if name and exists(directory / name):
                reason = (
                    f"{name} in the data directory is a file of Redis, which IronKV never updates, so a "
                    "copy of it is no backup. Use `ironkv backup` or `redis-cli --rdb`, and move the file "
                    "away"
                )
                log.warning("refusing to save: %s", reason)  # a cron job may ignore the reply
                raise CommandError(f"ERR {reason}")

    @serves("LASTSAVE")
    def lastsave(self, client: Client, args: Args) -> Reply:
        """Return the Unix time of the newest snapshot in seconds, or that of the node's start without one."""
        return self.group.persistence.status().last_save_s

    @serves("IRONKV|BACKUP")
    def backup(self, client: Client, args: Args) -> Reply:
        """IRONKV BACKUP [WITHANCESTRY]: take a snapshot that the client can then read with IRONKV RECORDS.

        The snapshot covers all log entries that this node has applied. Once it is on disk, the reply is
        [manifest, cluster, version], where the manifest describes the snapshot and gives its log index.
        WITHANCESTRY adds a fourth element: the clusters from which this cluster was restored, as JSON.
        """
        if len(args) == 2:
            return self.group.persistence.backup()
        if len(args) > 3 or args[2].upper() != b"WITHANCESTRY":
            raise CommandSyntaxError
        future = ReplyFuture()

        def taken(reply: Reply) -> None:
            future.resolve([*reply, self._lineage.packed()] if isinstance(reply, list) else reply)

        self.group.persistence.backup().then(taken)
        return future

    @serves("IRONKV|RECORDS")
    def records(self, client: Client, args: Args) -> Reply:
        """IRONKV RECORDS index after: return about 1 MB of the snapshot that IRONKV BACKUP has taken.

        `index` is the snapshot's log index. The reply is a flat list [key, record, key, record, ...] from the
        snapshot's store, and begins after the key `after`. To read on, pass the last key of the previous
        reply. An empty reply marks the end.
        """
        future = ReplyFuture()
        index = integer(args[2])
        self._readers[client] = index

        def read(reply: Reply) -> None:
            if reply == [] or isinstance(reply, CommandError):
                self._readers.pop(client, None)
            future.resolve(reply)
            if reply == []:
                self._last_backup.note()

        self.group.persistence.backup_records(index, args[3]).then(read)
        return future

    def _keep_backups(self) -> None:
        for client, index in list(self._readers.items()):
            if client.lost:
                del self._readers[client]
            else:
                self.group.persistence.keep_backup(index)

    @reports("persistence")
    def _persistence(self) -> Fields:
        """Yield the persistence fields. The journal takes the place of Redis's append-only file."""
        persistence = self.group.persistence
        journal = persistence.journal.view()
        snapshot = persistence.status()
        yield "loading", int(not self.group.is_serving)
        yield "async_loading", 0
        if self.group.loading:
            yield "loading_loaded_perc", f"{100 * persistence.progress.share:.2f}"
            yield "loading_eta_seconds", persistence.progress.left_s
        advice = self.group.waits_for_operator if self.group.loading else self.group.relocation.advice()
        if advice:
            yield "ironkv_waits_for_operator", advice
        yield "current_fork_perc", f"{100 * snapshot.progress:.2f}"
        yield "rdb_changes_since_last_save", snapshot.changes_since
        yield "rdb_bgsave_in_progress", int(snapshot.in_progress)
        yield "rdb_last_save_time", snapshot.last_save_s
        yield "rdb_last_bgsave_status", "err" if snapshot.error else "ok"
        yield "rdb_last_bgsave_time_sec", snapshot.last_took_ms // 1000 if snapshot.newest_index else -1
        yield "rdb_current_bgsave_time_sec", -1
        yield "aof_enabled", 1
        yield "aof_rewrite_in_progress", 0
        yield "aof_rewrite_scheduled", 0
        yield "aof_last_write_status", "err" if snapshot.journal_waits else "ok"
        space_error = self.server.admission.space_error
        full = "maxmemory is reached" if space_error is OUT_OF_MEMORY else "no"
        if space_error is MACHINE_IS_FULL:
            full = "a node has too little free memory"
        yield "ironkv_writes_refused", snapshot.lacking or full
        yield "ironkv_disk_bytes_spare", max(0, persistence.disk.usage.spare_at_best)
        yield "aof_current_size", journal["bytes_used"]
        yield "ironkv_journal_first_index", journal["first_index"]
        yield "ironkv_journal_last_index", journal["last_index"]
        yield "ironkv_journal_bytes_free", journal["bytes_free"]
        yield "ironkv_journal_bytes_mapped", journal["bytes_mapped"]
        yield "ironkv_journal_writes", journal["writes"]
        yield "ironkv_journal_last_write_ms", journal["last_write_ms"]
        yield "ironkv_snapshot_index", snapshot.newest_index
        yield "ironkv_snapshot_bytes", snapshot.bytes_used
        yield "ironkv_snapshot_bytes_free", snapshot.bytes_free
        yield "ironkv_snapshot_last_took_ms", snapshot.last_took_ms
        yield "ironkv_snapshot_last_bytes_written", snapshot.last_bytes_written
        yield "ironkv_snapshot_longest_slice_ms", snapshot.longest_slice_ms
        yield "ironkv_snapshot_steps", snapshot.steps
        if (flush := persistence.undo_point.flush) is not None:
            yield "ironkv_undo_flush_index", flush.index
            yield "ironkv_undo_flush_keys", flush.keys
            yield "ironkv_undo_flush_time", flush.time_ms // 1000
            yield "ironkv_undo_flush_until", persistence.undo_point.until_s
        yield "ironkv_last_scrub_time", snapshot.scrubbed_s
        yield "ironkv_damage_found", snapshot.damage_count
        yield "ironkv_damage_seconds_ago", persistence.scrubber.damage_age_s
        yield "ironkv_damage_unrepaired", int(snapshot.is_damaged)
        yield "ironkv_replica_difference", self._comparison.remark or "no"
        yield "ironkv_failed_effects", self.group.machine.failed_effects
        yield "ironkv_replicas_equal_index", self._comparison.equal_index
        yield "ironkv_replicas_left_out", ",".join(self._comparison.left_out)
        yield "ironkv_compare_every_seconds", self.group.machine.check_every_ms // 1000
