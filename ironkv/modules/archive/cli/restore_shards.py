"""`ironkv restore` for a sharded cluster: restores all shards from archives, backups or data directories.

Each shard is restored to a point in its own log, and these points are not at exactly the same moment. So if a
hash slot was moving, two shards may have a *copy* of its keys, or none may. To sort that out, the restore
replays each shard twice, with only one shard in memory at a time. The first pass finds out which slots each
shard owned, and `modules.archive.store.restore_points` chooses one copy of every slot. The second pass writes
the new data directories, with a new *map* of slots to shards. Maps have version numbers, and are issued by
the *first shard*, with which the cluster began.

A *section* is a snapshot plus the log entries after it. A *history* is the log of a cluster or shard since it
was created or last restored. An archive (a continuous backup) has a folder for each history of each shard.
"""

import argparse
import re
import secrets
import sys
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.offline import reset_time
from ironkv.cli.offline.create import new_history_id
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.output import Report, counted, line
from ironkv.modules.archive.cli import backups
from ironkv.modules.archive.cli.restore_steps import (
    NEWEST,
    Limit,
    NewShard,
    ReplaySection,
    drop_users,
    end_migration,
    print_kept_users,
    replay,
    section_of_directory,
    sections_of_archive,
    write_shards,
)
from ironkv.modules.archive.store import restore_points, shard_histories
from ironkv.modules.archive.store.catalog import UNLIMITED, Catalog, OutOfReach, shown_time
from ironkv.modules.archive.store.encryption import Keys
from ironkv.modules.archive.store.histories import History
from ironkv.modules.archive.store.objects import Archive
from ironkv.modules.shards.cli.one_shard import keep_slots
from ironkv.modules.shards.machine import parts
from ironkv.modules.shards.machine.shared_state import SharedState
from ironkv.modules.shards.state.former_sharding import FORMER_SHARDING
from ironkv.modules.shards.state.shard_map import Shard, ShardMap, ShardMember
from ironkv.modules.shards.state.sharding import SHARDING, ShardHistory, Sharding
from ironkv.state.commands.cluster.raft import NAME
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.slot_ranges import format_ranges, format_slots, ranges_of
from ironkv.system.file_status import is_dir, is_file
from ironkv.system.user_input import files_in

type Addresses = dict[str, tuple[str, int, int]]
"""Host, client port and cluster port by SHARD/ID."""


class ShardLog(NamedTuple):
    """What can be read of one shard."""

    where: str
    """Path or URL, for messages."""
    sections: list[ReplaySection]
    """Sections without a gap, oldest first. The last one ends at the shard's restore point."""
    warning: str = ""


@dataclass(slots=True)
class SurveyedShard:
    """Result of the first pass for one shard."""

    log: ShardLog
    excerpt: restore_points.LogExcerpt
    shared: SharedState
    time_ms: int
    sections_read: int = 1


def address(text: str) -> tuple[str, tuple[str, int, int]]:
    """Parse SHARD/ID=HOST:PORT:CLUSTER_PORT."""
    found = re.fullmatch(r"([^=/]+/[^=]+)=\[?([^\s\[\]]+)\]?:(\d+):(\d+)", text)
    if found is None:
        raise argparse.ArgumentTypeError("must have the form SHARD/ID=HOST:PORT:CLUSTER_PORT")
    return found[1], (found[2], arguments.port(found[3]), arguments.port(found[4]))


def is_wanted(options: argparse.Namespace) -> bool:
    """Return whether the options ask for all shards."""
    is_folder = isinstance(options.file, Path) and is_dir(options.file)
    return any("/" in name for name in options.into) or (is_folder and bool(_contents(options.file)))


def run(options: argparse.Namespace, limit: Limit) -> int:
    """Restore all shards. Raises Refused, FatalError, OSError."""
    if options.journal or options.rejoin or options.unsharded or limit.entry != UNLIMITED:
        raise WrongUsage(
            "--journal, --rejoin, --unsharded and --at INDEX cannot be used to restore all shards "
            "together. Omit these options, or restore a single shard: name the backup file or archive of "
            "that shard, and use --into ID=DIR"
        )
    at_ms = limit.time_ms
    into = _by_shard(options.into)
    addresses = dict(options.address)
    if unknown := addresses.keys() - options.into.keys():
        raise WrongUsage(
            f"--address names the node {min(unknown)}, which is not being restored: correct the name, or "
            f"add --into {min(unknown)}=DIR"
        )
    keys = backups.identities(options)
    with ExitStack() as stack:
        report = stack.enter_context(output.progress(options.quiet))
        if isinstance(options.file, str):
            logs = _of_archives(backups.chosen_history(options, options.file, keys, *limit), at_ms)
        elif at_ms != UNLIMITED:
            raise WrongUsage(
                "--at cannot be used to restore all shards from backup files or data directories: omit "
                "--at, or give the URL of an archive"
            )
        elif options.file is not None and is_dir(options.file):
            logs = _of_folder(options.file, keys, stack)
        else:
            raise WrongUsage(
                "--into SHARD/ID=DIR restores all shards, but no backup of all shards was given: name a "
                "folder written by `ironkv backup`, or the URL of an archive"
            )
        found = _first_pass(logs, report)
        _check_begun(found, at_ms)
        replaced = _replaced(found, at_ms)
        if replaced and isinstance(options.file, str) and not options.accept_loss:
            raise Refused(f"{replaced[0]}. Add --accept-loss to restore this older data anyway")
        copies = _choose(found, report)
        absent = _absent(found)
        if absent and not options.accept_loss:
            raise Refused(
                f"{absent[0]}. Supply the data of that shard, or add --accept-loss to restore these slots "
                "from any older copy that the other shards have, which loses the later writes to these "
                "slots"
            )
        names, new_map = _new_map(found, copies, into, addresses, options)
        results = _second_pass(found, copies, names, new_map, into, report, options)
    for warning in (*replaced, *absent):
        print(f"{options.program}: warning: {warning}", file=sys.stderr)
    for old in names:
        if warning := found[old].log.warning:
            print(f"{options.program}: warning: {old}: {warning}", file=sys.stderr)
    _print(options, results)
    return 0


def check_newest(history: History, report: Report) -> tuple[dict[str, str], list[str]]:
    """Check that the newest data of all shards can be restored together, without writing anything.

    Return the URL of the folder that a restore would use for each shard, by the shard's name, and those of
    the URLs whose shards still have slots. Raises Refused or OutOfReach if the restore would fail.
    """
    found = _first_pass(_of_archives(history, UNLIMITED), report)
    if replaced := _replaced(found, UNLIMITED):
        raise Refused(replaced[0])
    _choose(found, report)
    if absent := _absent(found):
        raise Refused(absent[0])
    urls = {name: each.log.where for name, each in found.items()}
    return urls, [urls[shard.name] for shard in _newest_map(found).shards if shard.slots]


def has_given_up_shards(history: History, report: Report) -> bool:
    """Return whether the archived cluster has run SHARDS DISABLE, so that only its first shard is needed.

    The first shard's archive may end with sharding disabled, although the cluster was sharded again
    afterwards. This shows in the folder of another shard, whose map is then newer than the last map before
    SHARDS DISABLE. The result is False in that case. Raises Refused or OutOfReach.
    """
    first, *others = _of_archives(history, UNLIMITED)
    machine, _ = replay(first.sections[-1], report)
    former = FORMER_SHARDING.of(machine.keyspace)
    machine.keyspace.close()
    if former is None:
        return False
    maps = [each.excerpt.point.sharding.map for each in _first_pass(others, report).values()]
    return all(each.version <= former.sharding.map.version for each in maps)


def _by_shard(into: Mapping[str, Path]) -> dict[str, dict[str, Path]]:
    shards: dict[str, dict[str, Path]] = {}
    for name, path in into.items():
        shard, _, node = name.partition("/")
        if not (shard and node):
            raise WrongUsage("to restore all shards, each --into must have the form SHARD/ID=DIR")
        shards.setdefault(shard, {})[node] = path
    return shards


# -- what can be read


def _contents(folder: Path) -> list[Path]:
    """Return the backup files and data directories in a folder."""
    found = [each for each in files_in(folder) if each.name != "lost+found"]  # only root can read that
    return [each for each in found if each.suffix == backups.SUFFIX or is_file(each / "identity")]


def _of_folder(folder: Path, keys: Keys, stack: ExitStack) -> list[ShardLog]:
    logs = []
    for path in _contents(folder):
        if is_dir(path):
            section = section_of_directory(stack.enter_context(OfflineNode(path)))
        else:
            section = ReplaySection(partial(backups.opened, path, keys))
        logs.append(ShardLog(str(path), [section]))
    return logs


def _of_archives(history: History, at_ms: int) -> list[ShardLog]:
    """Return the archived log of each shard that existed at `at_ms`, from the history in use then."""
    by_name: dict[str, list[shard_histories.Folder]] = {}
    for name, archive, catalog in history.shards:
        if catalog.ranges:
            by_name.setdefault(name, []).append(shard_histories.Folder(archive, catalog))
        elif problems := catalog.problems():
            raise Refused(f"{archive.bucket.url}: {problems[0]}")
    chosen = [shard_histories.Folder(history.archive, history.catalog)]
    for folders in by_name.values():
        if any(each.catalog.ranges[0].begin.time_ms <= at_ms for each in folders):
            chosen.append(shard_histories.in_use(folders, at_ms))
    # A later history also proves that the uploader has outlived this time.
    catalogs = [history.catalog, *(each.catalog for folders in by_name.values() for each in folders)]
    end_ms = max(catalog.end.time_ms if catalog.end else 0 for catalog in catalogs)
    if end_ms < at_ms < UNLIMITED and end_ms:
        begin_ms = min(catalog.ranges[0].begin.time_ms for catalog in catalogs if catalog.ranges)
        raise OutOfReach(
            f"--at is after the archive, which ends at {shown_time(end_ms)} and begins at "
            f"{shown_time(begin_ms)}: omit --at to restore the newest data"
        )
    return [_of_archive(archive, catalog, at_ms) for archive, catalog in chosen]


def _of_archive(archive: Archive, catalog: Catalog, at_ms: int) -> ShardLog:
    url = archive.bucket.url
    warning = ""
    limit = Limit(time_ms=at_ms)
    if catalog.end is not None and catalog.end.time_ms < at_ms < UNLIMITED:
        # An idle shard uploads nothing, and looks the same as one whose uploader has failed.
        warning = (
            f"its archive ends with {catalog.end}. Any writes to this shard between that time and --at are "
            "missing"
        )
        limit = NEWEST
    try:
        return ShardLog(url, sections_of_archive(archive, catalog, limit), warning)
    except OutOfReach as error:
        raise OutOfReach(f"{url}: {error}") from None


# -- choosing


def _survey(section: ReplaySection, report: Report) -> tuple[StateMachine, restore_points.LogExcerpt | None]:
    """Replay a section. Return the final state, and how the shard's slots changed (None if unsharded)."""
    excerpt: restore_points.LogExcerpt | None = None

    def note(machine: StateMachine) -> None:
        nonlocal excerpt
        if (sharding := SHARDING.of(machine.keyspace)) is not None:
            excerpt = excerpt or restore_points.LogExcerpt(
                sharding, restore_points.ShardState(machine.applied, sharding)
            )
            excerpt.extend(machine.applied, sharding)

    machine, _ = replay(section, report, on_state=note)
    return machine, excerpt


def _first_pass(logs: list[ShardLog], report: Report) -> dict[str, SurveyedShard]:
    found: dict[str, SurveyedShard] = {}
    for log in logs:
        machine, excerpt = _survey(log.sections[-1], report)
        # After SHARDS DISABLE, the excerpt ends before the restore point, and would lose all later writes.
        if excerpt is None or SHARDING.of(machine.keyspace) is None:
            raise Refused(
                f"{log.where} is not a shard at this point in time, because sharding was not enabled then: "
                "restore it with --into ID=DIR"
            )
        sharding = excerpt.point.sharding
        for other in found.values():
            if other.excerpt.point.sharding.map.id != sharding.map.id:
                raise Refused(
                    f"{other.log.where} and {log.where} are shards of different clusters, and cannot be "
                    "restored together: move the data of the other cluster away"
                )
        if sharding.name in found:
            raise Refused(
                f"{found[sharding.name].log.where} and {log.where} both contain the shard {sharding.name}: "
                "move the one with the older data away"
            )
        found[sharding.name] = SurveyedShard(
            log, excerpt, SharedState.of(machine.keyspace), machine.keyspace.stamp_ms
        )
        machine.keyspace.close()
    return found


def _check_begun(found: Mapping[str, SurveyedShard], at_ms: int) -> None:
    """Raise Refused if the data found for a shard comes from a restore that happened after `at_ms`.

    Suppose that a shard was restored at 12:00 from a backup of 9:00, and that `at_ms` is 10:00. The last
    write in the restored data is from 9:00, so the data seems to fit. But it is missing what the original
    shard wrote between 9:00 and 10:00.
    """
    for name, each in found.items():
        sharding = each.excerpt.point.sharding
        history = sharding.history_of(sharding.token)
        if history is not None and at_ms < history.began_ms:
            raise Refused(
                f"this archive has the data of {name} only since an earlier restore of that shard, which "
                f"took place at {shown_time(history.began_ms)}: give --at a later time"
            )


def _replaced(found: Mapping[str, SurveyedShard], at_ms: int) -> list[str]:
    """Return a message for each shard whose data in `found` had been replaced by a restore by `at_ms`.

    Suppose that a shard was restored at 12:00, that `at_ms` is 13:00, and that the only data found for the
    shard is from its old nodes. That data does not show that it is outdated. But every shard keeps a record
    of the other shards' restores, so this looks at those records.
    """
    states = [each.excerpt.point.sharding for each in found.values()]
    texts = []
    for state in states:
        known = (history for other in states if (history := other.history_of(state.token)) is not None)
        later = [each for each in known if each.place > state.place and each.began_ms <= at_ms]
        if later:
            newest = max(later, key=lambda each: each.place)
            texts.append(
                f"{state.name} was restored at {shown_time(newest.began_ms)} and began the history "
                f"{newest.name}, but the only data to restore from is older than that restore: "
                f"{found[state.name].log.where}"
            )
    return texts


def _absent(found: Mapping[str, SurveyedShard]) -> list[str]:
    """Return a message for each shard that owns slots in the newest map, but for which there is no data.

    Without this check, the restore could silently take those slots from an old backup of their previous
    owner.
    """
    return [
        f"there is no data for {shard.name}, which has the slots {format_ranges(shard.slots)}"
        for shard in _newest_map(found).shards
        if shard.slots and shard.name not in found
    ]


def _choose(found: Mapping[str, SurveyedShard], report: Report) -> list[restore_points.SlotCopy]:
    """Choose a copy of every slot, reading older sections of the logs if necessary. Raises Refused."""
    excerpts = {name: each.excerpt for name, each in found.items()}
    while (choice := restore_points.choose(excerpts)).unsure:
        longer = [each for each in found.values() if each.sections_read < len(each.log.sections)]
        if not longer:
            raise Refused(_why_unsure(choice.unsure, found))
        for each in longer:
            each.sections_read += 1
            machine, earlier = _survey(each.log.sections[-each.sections_read], report)
            machine.keyspace.close()
            if earlier:
                each.excerpt.prepend(earlier)
    return choice.copies


def _newest_map(found: Mapping[str, SurveyedShard]) -> ShardMap:
    excerpts = {name: each.excerpt for name, each in found.items()}
    maps = (each.point.sharding.map for each in excerpts.values())
    return max(maps, key=lambda each: restore_points.rank(each, excerpts))


def _why_unsure(slots: int, found: Mapping[str, SurveyedShard]) -> str:
    text = f"cannot determine which shard has the current keys of the slots {format_slots(slots)}"
    if missing := [shard.name for shard in _newest_map(found).shards if shard.name not in found]:
        return f"{text}: there is no data for {', '.join(missing)} at this point in time"
    return (
        f"{text}, because these slots were moving between shards at that time: use another backup, or "
        "another time"
    )


def _new_map(
    found: Mapping[str, SurveyedShard],
    copies: list[restore_points.SlotCopy],
    into: Mapping[str, Mapping[str, Path]],
    addresses: Addresses,
    options: argparse.Namespace,
) -> tuple[dict[str, str], ShardMap]:
    """Return the shards' new names by their old names, and the new cluster's map, which has fresh IDs."""
    newest = _newest_map(found)
    first = newest.shards[0].name
    if first not in found:
        raise Refused(
            f"there is no data for the first shard, {first}, which stores the users and functions: add its "
            "backup file or data directory to the folder"
        )
    slots = dict.fromkeys((*(each.name for each in newest.shards), *found), 0)
    for copy in copies:
        slots[copy.shard] |= copy.slots
    needed = [name for name in slots if slots[name] or name == first]
    if unknown := into.keys() - found.keys():
        raise WrongUsage(
            f"the data to restore has no shard {min(unknown)}, only {', '.join(found)}: correct the "
            "shard's name in --into"
        )
    if lacking := [name for name in needed if name not in into]:
        raise WrongUsage(
            "some shards have no directory to restore into: --into SHARD/ID=DIR must also name the nodes "
            f"of {', '.join(lacking)}"
        )
    if lacking := [f"{first}/{node}" for node in into[first] if f"{first}/{node}" not in addresses]:
        raise WrongUsage(
            "the other shards need the addresses of the first shard: add --address "
            f"{lacking[0]}=HOST:PORT:CLUSTER_PORT"
        )
    names = _new_names([name for name in slots if name in into], slots, options)
    shards = []
    for old, name in names.items():
        known = {node: addresses[f"{old}/{node}"] for node in into[old] if f"{old}/{node}" in addresses}
        members = tuple(
            ShardMember(node, host, port, host, cluster_port)
            for node, (host, port, cluster_port) in sorted(known.items())
        )
        shards.append(Shard(name, secrets.token_hex(16).encode(), ranges_of(slots[old]), members))
    version = 1 + max(each.excerpt.point.sharding.map.version for each in found.values())
    return names, ShardMap(shards[0].token, tuple(shards), (), version, newest.last_move)


def _new_names(kept: list[str], old: Iterable[str], options: argparse.Namespace) -> dict[str, str]:
    if options.same_name:
        return {name: name for name in kept}
    names = {name: f"{options.cluster}-{number}" for number, name in enumerate(kept, 1)}
    if taken := {*names.values()}.intersection(old):
        raise Refused(
            f"the old cluster also has a shard named {min(taken)!r}, so old nodes might connect to the "
            "restored cluster: choose another name, or add --same-name if the old cluster is gone"
        )
    if not re.fullmatch(NAME, names[kept[-1]].encode()):
        raise WrongUsage(f"--cluster: {names[kept[-1]]!r} is not a valid cluster.name")
    return names


# -- writing


def _second_pass(
    found: Mapping[str, SurveyedShard],
    copies: list[restore_points.SlotCopy],
    names: Mapping[str, str],
    new_map: ShardMap,
    into: Mapping[str, dict[str, Path]],
    report: Report,
    options: argparse.Namespace,
) -> list[dict[str, Any]]:
    """Make the directories of all shards, or of none."""
    shared = found[next(iter(names))].shared
    began_ms = time.time_ns() // 1_000_000
    begun = tuple(
        ShardHistory(each.token, new_history_id(), new_map.version, began_ms) for each in new_map.shards
    )

    def make_state(old: str, shard: Shard, report: Report) -> tuple[StateMachine, int]:
        machine, term = _assemble(found[old], [each for each in copies if each.shard == old], report)
        end_migration(machine.keyspace, options.program)
        if options.reset_time:
            reset_time.apply(machine.keyspace)
        shared.install(machine.keyspace)
        if options.drop_users:
            drop_users(machine.keyspace)
        sharding = Sharding(shard.name, shard.token, new_map, histories=begun)
        machine.keyspace.tables.replace(SHARDING, sharding)
        return machine, term

    shards = dict(zip(names, new_map.shards, strict=True))
    plans = [
        NewShard(
            shard.name, into[old], found[old].log.sections[-1], partial(make_state, old, shard), joinable=True
        )
        for old, shard in shards.items()
    ]
    written = write_shards(plans, report, accept_loss=options.accept_loss)
    return [
        {
            "name": shard.name, "old_name": old, "slots": format_ranges(shard.slots), "index": manifest.index,
            "time": shown_time(found[old].time_ms), "keys": manifest.keys, "source": found[old].log.where,
            "directories": {node: str(path) for node, path in into[old].items()},
            "kept_users": written[0].users,  # the first shard decides about the users of all
            "kept_settings_users": written[0].settings_users,
        }
        for (old, shard), (manifest, *_) in zip(shards.items(), written, strict=True)
    ]  # fmt: skip


def _assemble(
    found: SurveyedShard, copies: list[restore_points.SlotCopy], report: Report
) -> tuple[StateMachine, int]:
    """Return a shard's state and term at its restore point, with only the keys of the given `copies`."""
    point = found.excerpt.point.entry
    released = [
        record
        for copy in copies
        if copy.state.entry != point
        for record in _released(found.log, copy, report)
    ]
    machine, term = replay(found.log.sections[-1], report, point)
    keep_slots(machine.keyspace, sum(copy.slots for copy in copies if copy.state.entry == point))
    _store(machine.keyspace, released)
    return machine, term


def _released(log: ShardLog, copy: restore_points.SlotCopy, report: Report) -> Iterator[parts.Record]:
    """Yield the keys of a copy from an earlier state of its shard."""
    section = [each for each in log.sections if each.first <= copy.state.entry][-1]
    machine = replay(section, report, copy.state.entry)[0]
    yield from parts.whole_slots(machine.keyspace.database(0), ranges_of(copy.slots))
    machine.keyspace.close()


def _store(keyspace: Keyspace, records: list[parts.Record]) -> None:
    keyspace.applying = True
    parts.store(keyspace.database(0), records)
    keyspace.applying = False


def _print(options: argparse.Namespace, results: list[dict[str, Any]]) -> None:
    if options.json:
        output.as_json({"shards": results})
        return
    rows = output.table("", "shard", "was", "slots", ">keys", ">entry", "last entry's time")
    for each in results:
        output.row(
            rows, *(str(each[name]) for name in ("name", "old_name", "slots", "keys", "index", "time"))
        )
    output.report(rows)
    print_kept_users(results[0]["kept_users"], results[0]["kept_settings_users"])
    line(
        f"{counted(len(results), 'shard')}. To start the nodes, put each directory in the place of its "
        "node's data directory, and set cluster.name in their settings."
    )
    line(
        "They also need cluster.nodes, a common cluster secret, cluster.sharded = true, and "
        'server.on_follower_write = "redirect".'
    )
