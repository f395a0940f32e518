"""Lets `ironkv import` read a backup or an archive, and restore it into a running cluster with `--flush`.

`--flush` deletes the cluster's keys, functions, search indexes and change feeds, and then imports those of
the backup. The cluster's name, members, users and settings are left alone. All possible checks are made
before anything is deleted. So the file is read twice: first to verify it and measure its size, and then to
send the keys. The state of an archive must be replayed, so all of it is in memory.
"""

import argparse
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Final

import zstandard

from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import ErrorReply, mapped
from ironkv.admin.diagnosis.node_status import NodeStatus, leader_of
from ironkv.cli.failure import Refused, confirm
from ironkv.cli.offline.undo import replay_without
from ironkv.cli.offline.undo_report import Outcome
from ironkv.cli.online.node_queries import read_status
from ironkv.cli.output import Report, counted, note, shown, size, utc_time, warn
from ironkv.modules.archive.cli.archive_source import ArchiveSource
from ironkv.modules.archive.cli.backup_source import BackupSource
from ironkv.modules.archive.store import backup_file, encryption
from ironkv.modules.feeds.client import list_feeds
from ironkv.modules.feeds.state.change_feeds import FEEDS, FeedRule
from ironkv.modules.json.state import size_limit
from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.migration.cli import index_copy
from ironkv.modules.migration.cli.export_rdb import deletions_of, items, marks_of_undo
from ironkv.modules.migration.cli.import_target import longest_argument, run_batch, run_command
from ironkv.modules.search.state.indexes import INDEXES
from ironkv.modules.shards.state.sharding import SHARDING
from ironkv.state.commands.patterns import matcher
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.size_count import ACCESS_BYTES, EMPTY_BYTES
from ironkv.state.rdb import payload
from ironkv.state.rdb.file import RdbExtras, RdbKey
from ironkv.state.slots import slot_of
from ironkv.storage.disk_space import FRAGMENTATION, JOURNAL_SHARE
from ironkv.system.cgroups import safe_maxmemory

MAGICS: Final = (backup_file.MAGIC, encryption.MAGIC)
"""First bytes of a backup, and of an encrypted one."""
DISK_FACTOR: Final = 2 * FRAGMENTATION / (1 - JOURNAL_SHARE)
"""Disk space that a node sets aside for each byte of its snapshot (`storage.disk_space`)."""
MEMORY_FACTOR: Final = 1.1
"""Margin for the memory. A value that RESTORE has built may count a little more than it did in the backup."""
LARGE_BYTES: Final = 256 << 10
"""Size of a key below which its payload cannot reach 1 MiB, the lowest limit for an argument."""
ARGUMENT_LIMITS: Final = ("proto-max-bulk-len", "client-query-buffer-limit")


class Exclusions:
    """The patterns of `--exclude`."""

    def __init__(self, patterns: Sequence[str]) -> None:
        self._matchers = {each: matcher(each.encode("utf-8", "surrogateescape")) for each in patterns}
        self._used: set[str] = set()

    def excludes(self, key: bytes) -> bool:
        """Return whether a key is left out, and note the patterns that match it."""
        matching = [pattern for pattern, matches in self._matchers.items() if matches(key)]
        self._used.update(matching)
        return bool(matching)

    def warn_of_unused(self) -> None:
        """Name each pattern that has matched no key. A mistyped one would let private data into a copy."""
        for pattern in self._matchers:
            if pattern not in self._used:
                warn(f"--exclude {pattern!r} matches no key")


class BackupReading(RdbExtras, ABC):
    """Contents of a backup file or of an archive, which the subclasses provide as a series of keyspaces."""

    origin: str
    """End of a sentence about the keys: `that the cluster shop had at 2026-…`."""
    stored_bytes: int
    """Size of the data in a snapshot."""

    def __init__(self, name: object, options: argparse.Namespace) -> None:
        """Only `--flush` needs measurements. Without it, the sizes stay 0, and `keys` is an upper bound."""
        super().__init__()
        self._measures = options.flush
        self.exclusions = Exclusions(options.exclude)
        """Keys that the measurements leave out. `stored_bytes` still includes them."""
        self.name = name
        self.offset = 0
        """Number of bytes from which the keys were read so far."""
        self.keys = 0
        self.memory_bytes = 0
        """Bytes that the keys count against `maxmemory`."""
        self.largest_document = 0
        """Bytes of the largest JSON document."""
        self.longest_argument = 0
        """Bytes of the longest argument for a key that counts at least `LARGE_BYTES`."""

    @abstractmethod
    def _parts(self) -> Iterator[Keyspace]:
        """Yield keyspaces that together hold all keys. Only the last one has any tables."""

    def _measure(self, part: Keyspace) -> None:
        self.memory_bytes += part.settled_bytes() - EMPTY_BYTES
        for item in items(part):
            key_bytes = part.database(item.db).bytes_of_key(item.key)
            if self.exclusions.excludes(item.key):
                self.memory_bytes -= key_bytes
                continue
            self.keys += 1
            if type(item.value) is JsonDocument:
                self.largest_document = max(self.largest_document, item.value.size)
            if key_bytes >= LARGE_BYTES:
                self.longest_argument = max(self.longest_argument, longest_argument(item))

    def _take(self, part: Keyspace) -> None:
        """Count the keys of a part, and copy its tables. Only the last part has any tables."""
        if self._measures:
            self._measure(part)
        else:
            self.keys += sum(db.key_count() for db in part.used())
        self.libraries = [library.text for library in part.tables.libraries]
        self.catalog = INDEXES.of(part)
        self.feeds = [feed.rule for feed in FEEDS.of(part)]
        self.sharding = SHARDING.of(part)
        self._ownership = part.slot_ownership
        if part.upstream is not None and part.upstream.lacks_keys:
            raise Refused(
                f"in {self.name}, a migration was still copying the keys from Redis at "
                f"{part.upstream.address}, so the data is incomplete: use another backup"
            )

    def __iter__(self) -> Iterator[RdbKey]:
        ownership = self._ownership
        for keyspace in self._parts():
            for item in items(keyspace):
                # A shard may still hold outdated keys of slots that have moved away.
                if ownership is None or ownership.owned[slot_of(item.key)]:
                    yield item


class FileReading(BackupReading):
    """Contents of a backup file, of which only a part is in memory at a time."""

    def __init__(self, source: BackupSource, options: argparse.Namespace, report: Report) -> None:
        """Verify the whole file, and read all but the keys. Raises FatalError, Refused, OSError."""
        super().__init__(source.path, options)
        self._source = source
        self.origin = f"that the cluster {source.header.cluster} had at {utc_time(source.header.made_ms)}"
        self.stored_bytes = source.size
        for keyspace in self._parts():
            self._take(keyspace)
            report("verifying the backup", self.offset / source.size)

    def _parts(self) -> Iterator[Keyspace]:
        with self._source.reader() as reader:
            for keyspace in backup_file.load_in_parts(reader):
                self.offset = reader.offset
                yield keyspace


class ArchiveReading(BackupReading):
    """State of an archive, as the options --at and --without choose it."""

    def __init__(self, url: str, options: argparse.Namespace, report: Report) -> None:
        """Replay the archive. Raises FatalError, Refused, OSError."""
        super().__init__(url, options)
        with ArchiveSource(url, options.identity, options.at, options.history) as source:
            index = source.chosen_index(options.at, certain=True)
            self._undone = undone = replay_without(source, options.without, index, report, options.at)
        undone.explain()
        self.drops_writes = any(result.outcome is Outcome.DROPPED for result in undone.results.values())
        """Whether a write that has followed the mistake has no effect without the mistake."""
        keyspace = undone.machine.keyspace
        self.origin = f"that {url} has for {utc_time(keyspace.stamp_ms)}"
        self.aux = {name.encode(): text.encode() for name, text in marks_of_undo(source, undone).items()}
        self._take(keyspace)
        if options.flush:
            self.stored_bytes = _compressed_bytes(keyspace)
        elif options.without:  # the cluster's change feeds still run
            self.feeds = []

    def _parts(self) -> Iterator[Keyspace]:
        yield self._undone.machine.keyspace

    def __iter__(self) -> Iterator[RdbKey]:
        return chain(super().__iter__(), deletions_of(self._undone))


def _compressed_bytes(keyspace: Keyspace) -> int:
    """Estimate the size of a snapshot. The archive's last one may be much smaller than the state after it."""
    compressor = zstandard.ZstdCompressor(level=1).compressobj()
    pieces = (item.key + payload.dump(item.value) for item in items(keyspace))
    return sum(len(compressor.compress(piece)) for piece in pieces) + len(compressor.flush())


def prepare_flush(cluster: ClusterClient, backup: BackupReading, options: argparse.Namespace) -> None:
    """Check that the backup can replace the cluster's data, and ask the user. Raises Refused, OSError."""
    if backup.sharding is not None or index_copy.is_sharded(cluster):
        raise Refused(
            "--flush works neither with the backup of a shard nor with a sharded cluster, so nothing was "
            "changed: use `ironkv restore`, or import the file without --flush"
        )
    _check_permissions(cluster)
    nodes = read_status(cluster.access, parameters=["disk.quota", size_limit.SETTING, *ARGUMENT_LIMITS])
    for node in nodes:
        if not node.is_loaded:
            warn(f"cannot check whether the data fits on {node.id}: {node.why or 'it is loading'}")
        elif (
            shortage := _low_limit(node, backup)
            or _memory_shortage(node, backup)
            or _disk_shortage(node, backup)
        ):
            raise Refused(f"the backup does not fit on {node.id}, so nothing was changed: {shortage}")
    if backup.catalog.definitions:
        warn("the keys fit, but the search indexes need further memory, which the tool cannot estimate")
    keys = (leader_of(nodes) or max(nodes, key=lambda node: node.keys)).keys
    backup.exclusions.warn_of_unused()
    note("the restore is not atomic: stop all clients first, or they will see and change incomplete data")
    confirm(
        options,
        f"Delete the {counted(keys, 'key')} of the cluster {cluster.name}, with its functions, search "
        f"indexes and change feeds, and restore the {counted(backup.keys, 'key')} {backup.origin}?",
    )


def _check_permissions(cluster: ClusterClient) -> None:
    """Raise Refused unless the user has `+@all` and `~*`. A restore uses about twenty different commands."""
    (user,) = run_batch(cluster, 0, [[b"ACL", b"GETUSER", (cluster.access.user or "default").encode()]])
    rules = {} if user is None or isinstance(user, ErrorReply) else mapped(user)
    if (rules.get("commands"), rules.get("keys")) != ("+@all", "~*"):
        raise Refused("--flush needs a user with the permissions +@all and ~*, so nothing was changed")


def _low_limit(node: NodeStatus, backup: BackupReading) -> str:
    """Return which setting of a node would reject a value of the backup, or an empty string."""
    sizes = dict.fromkeys(ARGUMENT_LIMITS, backup.longest_argument)
    sizes[size_limit.SETTING] = backup.largest_document
    for name, needed in sizes.items():
        if needed > (limit := int(node.config.get(name, needed))):
            return f"a value has {needed:,} bytes, but {name} is {limit:,}. Raise that setting"
    return ""


def _memory_shortage(node: NodeStatus, backup: BackupReading) -> str:
    """Return why the keys would not fit into the memory of an emptied node, or an empty string."""
    has_limit = node.number("maxmemory") > 0
    limit = node.number("maxmemory") if has_limit else safe_maxmemory(node.number("total_system_memory"))
    available = limit - node.number("used_memory_startup")
    # Any database may have an LRU or LFU policy, which keeps a record for each key.
    needed = int(MEMORY_FACTOR * backup.memory_bytes) + ACCESS_BYTES * backup.keys
    if needed <= available:
        return ""
    return (
        f"the keys need about {size(needed)} of memory, but the node can hold only "
        f"{size(max(available, 0))}. {'Raise maxmemory' if has_limit else 'Use a larger machine'}"
    )


def _disk_shortage(node: NodeStatus, backup: BackupReading) -> str:
    """Return why the keys would not fit on the disk of an emptied node, or an empty string."""
    needed = int(DISK_FACTOR * backup.stored_bytes)
    present = node.number("ironkv_snapshot_bytes") - node.number("ironkv_snapshot_bytes_free")
    available = node.number("ironkv_disk_bytes_spare") + int(DISK_FACTOR * present)
    if needed > available:
        return f"its disk needs about {size(needed - available)} more free space"
    if 0 < (quota := int(node.config.get("disk.quota", 0))) < needed:
        return f"the data needs about {size(needed)} on the disk, but disk.quota is {size(quota)}"
    return ""


def flush(cluster: ClusterClient) -> None:
    """Delete all that a backup restores. Raises Refused, ErrorReply, OSError."""
    run_command(cluster, b"FLUSHALL")  # this drops the search indexes, too
    for feed in list_feeds(cluster):
        run_command(cluster, b"CHANGEFEED", b"DROP", feed.stream, db=feed.db)
        run_command(cluster, b"DEL", feed.stream, db=feed.db)  # the record of the flush has created it again
    run_command(cluster, b"FUNCTION", b"FLUSH")


def create_feeds(cluster: ClusterClient, rules: list[FeedRule]) -> list[str]:
    """Create a backup's change feeds, and return a message for each one that the cluster rejects.

    Call this only after the keys are imported. Otherwise the feeds would record every imported key as a
    change. Raises Refused if the cluster cannot be reached.
    """
    rejected = []
    for rule in rules:
        command = [b"CHANGEFEED", b"CREATE", rule.stream]
        command += (word for prefix in rule.prefixes for word in (b"PREFIX", prefix))
        command += b"MAXLEN", b"%d" % rule.maxlen, b"VALUES", b"%d" % rule.value_bytes
        if rule.events:
            command += b"EVENTS", *rule.events
        (reply,) = run_batch(cluster, rule.database, [command])
        if isinstance(reply, ErrorReply):
            rejected.append(f"the change feed db{rule.database} {shown(rule.stream)} was left out: {reply}")
    return rejected
