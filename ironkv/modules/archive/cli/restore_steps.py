"""The steps that all restores share: read a shard's log, replay it, and write new data directories.

A cluster without shards is treated as a single shard. The callers, `restore` and `restore_shards`, describe
the result that they want as a list of `NewShard`, and `write_shards` creates the directories.

A *section* (`ReplaySection`) is a starting state, such as a backup, plus the Raft log entries after it.
"""

import dataclasses
import secrets
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, nullcontext
from dataclasses import replace
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import Final, NamedTuple

from ironkv.cli import output
from ironkv.cli.arguments import UnixMs
from ironkv.cli.failure import Refused
from ironkv.cli.offline.create import (
    founders,
    lay_out,
    origins_after,
    remove_parts,
    scratch_in,
    write_snapshot,
)
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.offline.data_source import must_have_all_writes
from ironkv.cli.output import Report
from ironkv.config.cluster_values import PASSWORD
from ironkv.modules.archive.store import backup_file
from ironkv.modules.archive.store.backup_file import Header, Reader, sharding_of, table_of
from ironkv.modules.archive.store.catalog import UNLIMITED, Catalog, Point, Snapshot
from ironkv.modules.archive.store.objects import Archive, end_of, stamp_of
from ironkv.modules.shards.state.sharding import Sharding
from ironkv.raft.messages import Entry
from ironkv.resp.quoting import decode_text
from ironkv.state.commands.acl.user_edits import restore_id_for
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.settings_users import NO_USERS
from ironkv.state.tables.users import DEFAULT_USER, Users
from ironkv.storage.origins import Ancestry, shown_id
from ironkv.storage.snapshots.store import EXTRAS, Manifest, SnapshotStore
from ironkv.system.cgroups import replay_cache_bytes
from ironkv.system.units import as_unix_seconds

type OpenBackup = Callable[[], AbstractContextManager[Reader]]
type MakeState = Callable[[Report], tuple[StateMachine, int]]
"""Function that returns a state, and the term of its last entry."""


class Limit(NamedTuple):
    """Last entry and last timestamp in ms to restore."""

    entry: int = UNLIMITED
    time_ms: int = UNLIMITED


NEWEST: Final = Limit()


def limit_at(at: int | None) -> Limit:
    """Return the limit for the option --at, which is a log index, a time or missing."""
    if at is None:
        return NEWEST
    return Limit(time_ms=int(at)) if isinstance(at, UnixMs) else Limit(entry=int(at))


# -- reading


class ReplaySection(NamedTuple):
    """A part of a shard's log that can be replayed: a starting state, and the entries after it."""

    start: OpenBackup | OfflineNode
    """Where the state is: in a backup, or in the directory of a stopped node."""
    first: int = 0
    """Log index of the starting state; 0 for a backup file without later entries."""
    last: int = 0
    """Entry at which the section ends at the latest."""
    entries: Callable[[], Iterable[Entry]] = tuple
    archive: Archive | None = None
    """Archive that has it, if any."""

    def ancestry(self) -> Ancestry:
        """Return the ancestry of the cluster whose log this is. Raises FatalError, OSError."""
        if self.archive is not None:
            return self.archive.ancestry()
        if isinstance(self.start, OfflineNode):
            return self.start.ancestry()
        with self.start() as reader:
            return reader.header.ancestry


def section_of_directory(node: OfflineNode) -> ReplaySection:
    """Return the whole log of a stopped node. As in `ironkv recover`, uncommitted entries are included."""
    node.must_be_complete()
    first, last = node.reach
    return ReplaySection(node, first, last, partial(node.entries, first + 1, last))


def sections_of_archive(archive: Archive, catalog: Catalog, limit: Limit) -> list[ReplaySection]:
    """Return consecutive sections, one for each snapshot, that lead up to `limit`. Raises OutOfReach."""
    newest, last = catalog.plan(*limit)
    snapshots = next(one.snapshots for one in catalog.ranges if newest in one.snapshots)
    snapshots = snapshots[: snapshots.index(newest) + 1]

    def section(snapshot: Snapshot, last: int) -> ReplaySection:
        first = snapshot.point.entry
        return ReplaySection(
            lambda: nullcontext(archive.backup(snapshot)),
            first,
            last,
            lambda: _until(archive.entries(catalog, first, last), limit),
            archive,
        )

    ends = [*(each.point.entry for each in snapshots[1:]), last]
    return [*map(section, snapshots, ends)]


def with_journal(
    backup: ReplaySection, header: Header, node: OfflineNode, limit: Limit, program: str
) -> ReplaySection:
    """Return the section `backup`, extended by the later log entries of a stopped node.

    `limit` is the last log index or time to restore. Entries beyond the node's stored commit index are
    included, as in `ironkv recover`. The stored index lags behind the real one, so after a crash those
    entries can hold acknowledged writes. If another node may have a newer log, a warning is printed, with
    `program` as its prefix. Raises Refused if the node's log does not continue the backup, or if `limit` is
    before the backup or after the end of that log.
    """
    manifest = header.manifest
    journal = node.journal
    if node.identity.get("cluster") != header.cluster:
        raise Refused(
            f"{node.path} belongs to cluster {node.identity.get('cluster')!r}, but the backup is from "
            f"cluster {header.cluster!r}: give --journal the data directory of a node of that cluster"
        )
    if journal.first_index > manifest.index + 1:
        raise Refused(
            f"the journal in {node.path} begins at entry {journal.first_index}, but the backup ends at entry "
            f"{manifest.index}, so the entries between them are missing: use a newer backup, or omit "
            "--journal"
        )
    if journal.last_index < manifest.index:
        raise Refused(
            f"the journal in {node.path} ends at entry {journal.last_index}, before the backup at entry "
            f"{manifest.index}: use another node's directory, or omit --journal"
        )
    if journal.term(manifest.index) != manifest.term:
        raise Refused(
            f"the journal in {node.path} does not continue the backup: they differ at entry "
            f"{manifest.index}. Use another node's directory, or omit --journal"
        )
    _check_same_log(header, node)
    node.must_be_complete()
    begin = Point(manifest.index, manifest.term, manifest.stamp_ms)
    if limit.entry < manifest.index or limit.time_ms < manifest.stamp_ms:
        raise Refused(
            f"--at is before the backup, which was taken at log {begin}, and the journal ends with entry "
            f"{journal.last_index}: use an older backup"
        )
    end = begin
    for entry in _until(node.entries(manifest.index + 1, limit.entry), limit):
        end = end_of(end, [entry])
    if limit != NEWEST and end.entry == journal.last_index < limit.entry and end.time_ms < limit.time_ms:
        # As with an archive, a node that has stopped early cannot be told from an idle cluster.
        advice = as_unix_seconds(limit.entry) or (
            "use the directory of a node that has later entries, or omit --at to restore up to that entry"
        )
        raise Refused(
            f"--at is after the journal of {node.path}, which ends with {end} and continues the backup from "
            f"{begin}: {advice}"
        )
    # Without an index, the entry after the end must be committed, too. It shows that no write is left out.
    is_confirmed = min(limit.entry, end.entry + 1) <= journal.commit
    if node.first.voters and not is_confirmed:
        print(
            f"{program}: warning: the restore ends with {end}, but {node.path} does not record what the "
            f"cluster committed after entry {journal.commit}. Acknowledged writes may be missing if another "
            "node has a newer log. Compare the last entries with `ironkv dump`: the newest has the highest "
            "term, and then the highest index",
            file=sys.stderr,
        )
    entries = partial(node.entries, manifest.index + 1, end.entry)
    return ReplaySection(backup.start, manifest.index, end.entry, entries)


def _check_same_log(header: Header, node: OfflineNode) -> None:
    """Raise Refused if the cluster IDs show that a node's log does not continue the backup.

    Comparing the cluster's name and the Raft term of the backup's last entry is not enough. Many clusters
    have the default name, and the terms of all clusters count up from the same start.
    """
    manifest = header.manifest
    backup_id = header.ancestry.cluster_id
    node_id = node.ancestry().cluster_id
    if number := manifest.membership[1].cluster_id:
        backup_id = shown_id(number)
        if number := node.cluster_id(manifest.index):
            node_id = shown_id(number)
    origins = node.ancestry().origins
    if not backup_id or backup_id == node_id or not (node_id or origins):
        return
    if not any(each.cluster_id == backup_id and each.entry >= manifest.index for each in origins):
        raise Refused(
            f"{node.path} belongs to another cluster of the same name, so its journal does not continue the "
            "backup: give --journal a data directory of the cluster that was backed up"
        )


def _until(entries: Iterable[Entry], limit: Limit) -> Iterator[Entry]:
    return takewhile(lambda entry: limit.time_ms == UNLIMITED or stamp_of(entry) <= limit.time_ms, entries)


def replay(
    section: ReplaySection,
    report: Report,
    last: int = UNLIMITED,
    on_state: Callable[[StateMachine], None] = lambda machine: None,
) -> tuple[StateMachine, int]:
    """Replay a section to its end, or to entry `last`. Return the state machine and last term.

    `on_state` is called with the state machine before the first entry, and again after each entry. Raises
    FatalError or OSError.
    """
    if isinstance(section.start, OfflineNode):
        machine = section.start.state(section.first, report)
        term = section.start.last_term
    else:
        machine = StateMachine()
        machine.keyspace.unpacked_budget = replay_cache_bytes()
        with section.start() as reader:
            backup_file.load(reader, machine.keyspace, report)
        machine.applied = reader.header.manifest.index
        term = reader.header.manifest.term
    on_state(machine)
    if section.last > section.first:
        for entry in takewhile(lambda entry: entry.index <= last, section.entries()):
            machine.apply(entry)
            term = entry.term
            on_state(machine)
            done = (entry.index - section.first) / (section.last - section.first)
            report(f"replaying the log: entry {entry.index:,}", done)
    return machine, term


def end_migration(keyspace: Keyspace, program: str) -> None:
    """If the restored data was replicating from a Redis server, end that migration and print a warning.

    Otherwise the new cluster would connect to that server, and overwrite the restored keys. Raises Refused if
    the migration had not copied all keys yet.
    """
    migration = keyspace.upstream
    if migration is None:
        return
    if migration.lacks_keys:
        raise Refused(
            "at this point in time, a migration was still copying the keys from Redis at "
            f"{migration.address}, so the data is incomplete: restore another point in time"
        )
    keyspace.leave_upstream()
    print(
        f"{program}: warning: at this point in time, the cluster was replicating from Redis at "
        f"{migration.address}. The new cluster does not continue that migration, and accepts writes",
        file=sys.stderr,
    )


# -- writing


class NewShard(NamedTuple):
    """Plan for the data directories of one shard, or of a cluster without shards."""

    name: str
    """Its `cluster.name`."""
    nodes: dict[str, Path]
    """Directory of each node by its id."""
    source: ReplaySection
    """Log from which its state comes."""
    make_state: MakeState | None = None
    """Function that builds the data to write. If None, the final state of `source` is written."""
    joinable: bool = False
    """Whether a single node is to be a cluster that other nodes can join."""
    check: Callable[[Sharding | None], None] = lambda sharding: None
    """Called with the data's sharding state before any directory is written. It may raise to refuse."""


class WrittenShard(NamedTuple):
    """What the new directories of a shard hold."""

    manifest: Manifest
    sharding: Sharding | None
    users: list[str]
    """Names of the users that are not known to come from the settings. `default` counts if it was changed."""
    settings_users: list[str]
    """Names of the users from the former settings. They stay only if the new settings name no users."""


def write_shards(
    shards: Sequence[NewShard], report: Report, *, accept_loss: bool = False
) -> list[WrittenShard]:
    """Make the directories of all shards, or of none. Raises Refused, FatalError, OSError.

    Only one shard is in memory at a time. With `accept_loss`, a write that fails in the replay is left out.
    """
    written = []
    random = secrets.token_hex(8)
    with ExitStack() as undo:
        for shard in shards:
            with scratch_in(shard.nodes) as scratch:
                snapshots = scratch / "snapshots"
                manifest = _make_snapshot(shard.make_state or shard.source, snapshots, report, accept_loss)
                contents, users = _contents_of(snapshots, manifest)
                restore_id = restore_id_for(users, random)
                shard.check(contents.sharding)
                members = founders(shard.nodes, contents.sharding, joinable=shard.joinable)
                origins = origins_after(shard.source.ancestry(), manifest)
                lay_out(shard.nodes, shard.name, members, snapshots, manifest, report, origins, restore_id)
            for path in shard.nodes.values():
                undo.callback(remove_parts, path)
            written.append(contents)
        undo.pop_all()
    return written


def _make_snapshot(
    state: ReplaySection | MakeState, path: Path, report: Report, accept_loss: bool
) -> Manifest:
    """Write a state as the only snapshot of a new LMDB environment in `path`."""
    if not isinstance(state, ReplaySection):
        machine, term = state(report)
    elif state.last > state.first or isinstance(state.start, OfflineNode):
        machine, term = replay(state, report)
    else:
        with state.start() as reader:  # a backup without later entries is copied, and need not be decoded
            return _unpack(reader, path, report)
    with closing(machine.keyspace):
        if not accept_loss:
            must_have_all_writes(machine, "restore with --accept-loss")
        return write_snapshot(path, machine, term, report)


def _unpack(reader: Reader, path: Path, report: Report) -> Manifest:
    """Write the backup's snapshot to a new LMDB environment in `path`."""
    path.mkdir()
    snapshots = SnapshotStore(path)
    try:
        for records in reader.records():
            snapshots.put_records(records)
            report(f"reading the backup: {output.size(reader.offset)}", None)
        manifest = replace(reader.header.manifest, base=reader.header.manifest.index)
        snapshots.finish(manifest)
        return manifest
    finally:
        snapshots.close()


def _contents_of(path: Path, manifest: Manifest) -> tuple[WrittenShard, Users]:
    """Describe the snapshot in `path`, and return its users, without loading its keys."""
    with closing(SnapshotStore(path, readonly=True)) as snapshots:
        extras = snapshots.records(EXTRAS, manifest.index)
    of_settings = {user.name for user in table_of(Tables.settings_users, path, extras).users or ()}
    users = table_of(Tables.users, path, extras)
    kept = sorted(name for name, user in users.items() if user != DEFAULT_USER)
    former = [decode_text(name) for name in kept if name in of_settings]
    others = [decode_text(name) for name in kept if name not in of_settings]
    return WrittenShard(manifest, sharding_of(path, extras), others, former), users


def drop_users(keyspace: Keyspace) -> None:
    """Remove all users, so that the new cluster takes those of its settings as any new cluster does."""
    keyspace.tables.users = Users()
    keyspace.tables.settings_users = NO_USERS
    settings = keyspace.tables.cluster_settings
    shared = {key: each for key, each in settings.shared.items() if key != PASSWORD}
    keyspace.tables.cluster_settings = dataclasses.replace(settings, shared=shared)


def print_kept_users(names: Sequence[str], of_settings: Sequence[str]) -> None:
    """Tell the operator of the users whose old passwords open the restored cluster."""
    if names:
        output.line(
            "These users keep the passwords and rights that they had at the time of the restored data, "
            f"unless the nodes' settings define them: {', '.join(names)}. Repeat any later ACL SETUSER or "
            "ACL DELUSER."
        )
    if of_settings:
        output.line(
            "These users of the old cluster's settings keep their passwords and rights if the nodes' "
            f"settings name no users: {', '.join(of_settings)}."
        )
    if names or of_settings:
        output.line("For a copy that no password of the old cluster opens, restore with --drop-users.")
