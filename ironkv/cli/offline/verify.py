"""`ironkv verify`: check the data directories of stopped nodes or backups, and compare them with each other.

Each directory is first checked alone: the checksums and terms of all entries in its *journal* (the Raft log
on disk), and the digest of each snapshot. Directories without problems are then compared in pairs, in two
ways. The entries that both journals contain are compared one by one. And the data is rebuilt from each
directory as of the same entry, and the digests are compared.
"""

import argparse
import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import combinations
from pathlib import Path

from rich.text import Text

from ironkv.cli import arguments, output
from ironkv.cli.failure import WrongUsage
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.offline.data_source import DataSource, FailedWrite, must_have_all_writes, open_backup
from ironkv.cli.offline.skip import skipped_checksum
from ironkv.cli.output import Report, as_json, counted, out, styled
from ironkv.errors import FatalError, TooNew
from ironkv.hooks.registry import UnknownData
from ironkv.raft.messages import BATCH
from ironkv.state.keyspace import slot_codec
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import check_first_batch
from ironkv.state.tables.feature_level import OLDEST, TooOld
from ironkv.storage.skips import read_skips

EPILOG = """\
examples:
  ironkv verify data/node1                          # check checksums, log order, snapshots and data
  ironkv verify data/node1 data/node2 data/node3    # also check that the three agree
  ironkv verify monday.backup                       # check a backup

The nodes must be stopped. The tool reads every record and changes nothing. It compares each pair of
directories up to the last log entry that both know to be committed, and reports the first entry that
differs. The exit status is 1 if the tool finds damage or a difference, if the data needs another
version, or if a directory is too far behind to be compared."""


@dataclass(slots=True)
class Findings:
    """The result of checking one directory. `problems` make the check fail, and `notes` only inform."""

    directory: str
    problems: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    is_too_old: bool = False
    """Whether the only problem is a log that only an older version of IronKV replays."""
    is_too_new: bool = False
    """Whether the first problem is that a newer version has written the data."""
    has_failed_write: bool = False
    """Whether the only problem is a write in the log that fails with this version."""
    cluster: str = ""
    node: str = ""
    """Id of the node; empty for a backup."""
    committed: int = 0
    last: int = 0
    digest: str = ""
    """Digest of the state at `committed`, in hexadecimal."""
    checked_entries: int = 0
    checked_snapshots: int = 0
    digests: dict[int, str] = field(default_factory=dict)
    """Hexadecimal digest of each state that was rebuilt, by the index of the last applied entry."""

    def add_fault(self, fault: FatalError) -> None:
        """Record the error as a problem, and note whether another version is its reason."""
        if not self.problems:
            self.is_too_old = isinstance(fault, TooOld)
            self.has_failed_write = isinstance(fault, FailedWrite)
            self.is_too_new = any(isinstance(each, TooNew | UnknownData) for each in (fault, fault.__cause__))
        self.problems.append(str(fault))


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    parser.add_argument(
        "directories",
        type=arguments.path,
        nargs="+",
        metavar="DIR",
        help="data directory of a stopped node, or a backup file",
    )
    arguments.add_identities(parser)
    arguments.add_json(parser)
    arguments.add_quiet(parser)


def run(options: argparse.Namespace) -> int:
    """Run `ironkv verify`. Return 0 if all directories are intact and agree, and otherwise 1."""
    directories: list[Path] = options.directories
    if len({os.path.realpath(each) for each in directories}) < len(directories):
        raise WrongUsage("a directory is named twice")
    committed = [_committed(each, options.identity) for each in directories] if len(directories) > 1 else []
    differences: list[str] = []
    behind: list[str] = []
    with output.progress(options.quiet) as report:
        found = [check(directory, report, committed, options.identity) for directory in directories]
        if len(found) > 1 and not any(each.problems for each in found):
            differences = compare(found, options.identity)
            behind = _too_far_behind(found)
    ok = not differences and not behind and not any(each.problems for each in found)
    if options.json:
        plain = [{name: getattr(each, name) for name in Findings.__slots__} for each in found]
        as_json({"ok": ok, "directories": plain, "disagreements": differences, "not_compared": behind})
    else:
        _print(found, differences, behind)
    return 0 if ok else 1


def _print(found: Sequence[Findings], differences: Sequence[str], behind: Sequence[str]) -> None:
    for each in found:
        verdict = ("DAMAGED", "red") if each.problems else ("ok", "green")
        if each.is_too_old:
            verdict = ("TOO OLD", "yellow")
        elif each.is_too_new:
            verdict = ("TOO NEW", "yellow")
        elif each.has_failed_write:
            verdict = ("WRITE FAILS", "yellow")
        entries = counted(each.checked_entries, "entry", "entries")
        of = f"  node {each.node}, cluster {each.cluster}, {entries}, "
        snapshots = counted(each.checked_snapshots, "snapshot")
        upto = f"{snapshots}, committed up to entry {each.committed:,} of {each.last:,}"
        details = of + upto if each.node else ""
        if each.cluster and not each.node:
            details = f"  backup of cluster {each.cluster} at entry {each.last:,}"
        out.print(Text.assemble(f"{each.directory}: ", verdict, details), soft_wrap=True)
        if each.digest:
            out.print(f"  data digest at entry {each.committed:,}: {each.digest}")
        for problem in each.problems:
            out.print(styled("  problem:", f" {problem}", "red"), soft_wrap=True)
        for note in each.notes:
            out.print(f"  note: {note}", soft_wrap=True, markup=False)
    if len(found) > 1:
        for difference in differences:
            out.print(styled("the directories differ:", f" {difference}", "red"), soft_wrap=True)
        for directory in behind:
            why = (
                f" {directory} is so far behind that the other directories cannot rebuild the data as of its "
                "last committed entry. Let that node catch up, or leave it out"
            )
            out.print(styled("not compared:", why, "yellow"), soft_wrap=True)
        if not differences and not behind and not any(each.problems for each in found):
            common = min(each.committed for each in found)
            out.print(styled("the directories agree", f" up to entry {common:,}", "green"))


def _open(path: Path, key_files: Sequence[Path]) -> DataSource:
    return open_backup(path, key_files) or OfflineNode(path, accept_loss=True)


def _committed(directory: Path, key_files: Sequence[Path]) -> int:
    """Return the index of the last entry known to be committed, or -1 if the directory is damaged."""
    with suppress(FatalError), _open(directory, key_files) as source:
        return source.committed
    return -1


def check(
    directory: Path, report: Report, compared_at: Iterable[int] = (), key_files: Sequence[Path] = ()
) -> Findings:
    """Read and check a whole directory or backup. Raises Refused if it is in use, or is neither of these.

    `compared_at` has the commit indexes of the directories that this one will be compared with. The result
    includes the digest of the state at each of these indexes, if this directory knows the entry to be
    committed and can rebuild that state. `key_files` decrypt a backup.
    """
    found = Findings(str(directory))
    try:
        source = _open(directory, key_files)
    except FatalError as fault:
        found.add_fault(fault)
        return found
    with source:
        found.cluster = str(source.identity.get("cluster"))
        found.node = str(source.identity.get("node", ""))
        found.committed = source.committed
        found.last = source.last
        if isinstance(source, OfflineNode):
            _check_journal(source, found, report)
            _check_older_snapshots(source, found, report)
        _check_states(source, found, report, compared_at)
    return found


def _check_states(source: DataSource, found: Findings, report: Report, compared_at: Iterable[int]) -> None:
    """Check the newest snapshot against its digest. If all is intact, compute the further digests."""
    expected = {manifest.index: manifest.digest for manifest in source.manifests[-1:]}
    indexes = {*expected}
    if not found.problems:
        indexes.add(source.committed)
        indexes.update(index for index in compared_at if source.reach[0] <= index < source.committed)
    earlier = {index for index in indexes if index < min(expected, default=0)}
    name = found.node or found.cluster

    def add_digests(wanted: set[int]) -> None:
        for machine in source.states(wanted, lambda doing, done: report(f"{doing} of {name}", done)):
            index = machine.applied
            if index == source.committed:
                must_have_all_writes(machine)
            digest = slot_codec.digest_of_keyspace(machine.keyspace)
            found.digests[index] = digest.hex()
            if index in expected:
                found.checked_snapshots += 1
                if digest != expected[index]:
                    found.problems.append(f"snapshot {index}: the data does not match the stored digest")
            if index == source.committed and machine.keyspace.feature_level < OLDEST:
                _check_uncommitted(source)

    try:
        with suppress(TooOld):  # the node itself needs nothing from before its newest snapshot
            add_digests(earlier)
        add_digests(indexes - earlier)
    except FatalError as fault:
        found.add_fault(fault)
    if not found.problems:
        found.digest = found.digests[source.committed]


def _check_uncommitted(source: DataSource) -> None:
    """Raise TooOld if a node would refuse the next writes, which the state so far has not needed."""
    for entry in source.entries(source.committed + 1, source.last):
        if entry.kind is BATCH:
            check_first_batch(entry_codec.decode(entry.data)[1])
            return


def _check_journal(node: OfflineNode, found: Findings, report: Report) -> None:
    """Check that no entry is missing or damaged, and that the terms never decrease."""
    journal = node.journal
    newest = node.manifests[-1] if node.manifests else None
    if journal.first_index > (newest.index if newest else 0) + 1:
        end = f"the newest snapshot ends at {newest.index}" if newest else "there is no snapshot"
        found.problems.append(
            f"{node.path / 'journal'} begins at entry {journal.first_index}, but {end}: the entries in "
            "between are missing, so the data cannot be rebuilt from this directory"
        )
    term = journal.term(journal.first_index - 1)
    count = max(journal.last_index + 1 - journal.first_index, 1)
    for skip in read_skips(node.path):
        if skip.item:  # the loop below reports entries that were skipped as a whole
            found.notes.append(f"{skip} was skipped by ironkv skip (checksum {skip.checksum})")
    try:
        for entry in journal.replay():
            found.checked_entries += 1
            if entry.term < term:
                found.problems.append(
                    f"entry {entry.index} has term {entry.term}, but the entry before it has term {term}. "
                    "Terms never decrease, so the Raft log is corrupt"
                )
            if (skipped := skipped_checksum(entry)) is not None:
                found.notes.append(f"entry {entry.index} was skipped by ironkv skip (checksum {skipped})")
            term = entry.term
            report(f"journal of {found.node}", found.checked_entries / count)
    except FatalError as fault:
        found.add_fault(fault)
    if journal.hard is None:
        found.notes.append("no term or vote is recorded: the node never took part in a cluster")
    elif journal.hard.recovering:
        found.notes.append(
            "recovering: the node started with an empty directory, and does not vote until it has caught up"
        )
    if node.has_unconfirmed_writes(node.last):
        found.notes.append(
            f"entries after {node.committed} may not have been committed, which is normal if the node "
            "stopped while clients were writing"
        )
    if node.loss is not None:
        found.problems.append(node.loss)
    elif newest is not None and journal.last_index < newest.index:
        found.notes.append(
            "the snapshot is newer than the last journal entry: at the next start, the node will continue "
            "the journal after the snapshot"
        )


def _check_older_snapshots(node: OfflineNode, found: Findings, report: Report) -> None:
    """Verify all snapshots but the newest, and note any leftovers of an unfinished snapshot."""
    for manifest in node.manifests[:-1]:
        assert node.snapshots is not None
        try:
            for done in node.snapshots.verify_decoded(manifest):
                report(f"snapshot {manifest.index} of {found.node}", done)
            found.checked_snapshots += 1
        except FatalError as fault:
            found.add_fault(fault)
    if node.snapshots is not None:
        above = node.manifests[-1].index if node.manifests else -1
        try:
            left = sum(1 for index in node.snapshots.image_indexes() if index > above)
        except FatalError as fault:
            found.add_fault(fault)
            return
        if left:
            found.notes.append(
                f"an unfinished snapshot has left {left} pieces behind, which the next snapshot will remove"
            )


# -- several directories


def compare(found: Sequence[Findings], key_files: Sequence[Path]) -> list[str]:
    """Return a description of the first difference for each pair of directories that differ."""
    clusters = {each.cluster for each in found}
    if len(clusters) > 1:
        return [f"they belong to different clusters: {', '.join(sorted(clusters))}"]
    differences: list[str] = []
    for first, other in combinations(found, 2):
        if (difference := _first_difference(first, other, key_files)) is not None:
            differences.append(f"{first.directory} and {other.directory}: {difference}")
    return differences


def _too_far_behind(found: Sequence[Findings]) -> list[str]:
    """Return the directories that lag too far to be compared.

    For example, directory A is at entry 100, and B at entry 900. To compare them, B must rebuild its state as
    of entry 100, which is impossible if B has already trimmed those entries from its journal. A lags too far
    if none of the directories that are ahead of it can be compared with it.
    """
    behind = []
    for one in found:
        later = [each for each in found if each.cluster == one.cluster and each.committed > one.committed]
        # Equal digests at different indexes count too. After a clean shutdown, one directory may be ahead
        # only by the empty entry of a new leader, which does not change the state.
        if later and not any(one.committed in each.digests or one.digest == each.digest for each in later):
            behind.append(one.directory)
    return behind


def _first_difference(first: Findings, second: Findings, key_files: Sequence[Path]) -> str | None:
    common = min(first.committed, second.committed)
    with _open(Path(first.directory), key_files) as one, _open(Path(second.directory), key_files) as other:
        low = max(one.first_entry, other.first_entry)
        for mine, its in zip(one.entries(low, common), other.entries(low, common), strict=False):
            if (mine.index, mine.term, mine.kind, mine.data) != (its.index, its.term, its.kind, its.data):
                return f"entry {mine.index} differs (terms {mine.term} and {its.term})"
    # All entries that both journals hold are equal. Older entries survive only in a snapshot on at least one
    # node, so they can be compared only through the digest of the resulting state.
    for index in sorted(first.digests.keys() & second.digests.keys()):
        if first.digests[index] != second.digests[index]:
            return (
                f"their data at entry {index} differs, although all entries that both journals hold are "
                "equal. One of the two nodes has wrong data: compare them with a third node"
            )
    return None
