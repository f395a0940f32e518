"""`ironkv restore` for all shards of a cluster, from their archives, backup files or data directories.

Each shard is replayed twice, so only one is in memory at a time. The first pass finds what each shard owned,
and `admin.archive.cuts` chooses a copy of every slot. The second pass writes the shards with one new map.
"""

from __future__ import annotations

import argparse
import re
import secrets
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import dataclass
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple, TypeAlias

from ironkv.admin.archive import backup_file, cuts, histories
from ironkv.admin.archive.catalog import UNLIMITED, Catalog, OutOfReach, Snapshot, shown_time
from ironkv.admin.archive.encryption import Keys
from ironkv.admin.archive.objects import Archive, stamp_of
from ironkv.cli import arguments, backups, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.offline.create import build, founders, new_history_id, of_history, remove_parts
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.offline.one_shard import keep_slots
from ironkv.cli.output import Report, counted, line
from ironkv.raft.messages import Entry
from ironkv.state.commands.cluster.raft import NAME
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.machine.shards import parts
from ironkv.state.machine.shards.shared_state import SharedState
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.tables.feature_level import SHARD_HISTORIES
from ironkv.state.tables.shard_map import Shard, ShardMap, ShardMember, format_ranges, format_slots, ranges_of
from ironkv.state.tables.sharding import ShardHistory, Sharding

Addresses: TypeAlias = dict[str, tuple[str, int, int]]
"""Host, client port and cluster port by SHARD/ID."""


class Leg(NamedTuple):
    """Part of a shard's log: a state, and the entries after it."""

    first: int
    """Entry of the state."""
    load: Callable[[Report], tuple[StateMachine, int]]
    """Returns the state and its term."""
    entries: Callable[[], Iterable[Entry]] = tuple


class Log(NamedTuple):
    """What can be read of one shard."""

    where: str
    legs: list[Leg]
    """Legs without a gap, oldest first. The last one ends at the cut."""
    warning: str = ""


@dataclass(slots=True)
class Found:
    """Result of the first pass for one shard."""

    log: Log
    excerpt: cuts.Excerpt
    shared: SharedState
    time_ms: int
    legs_read: int = 1


def address(text: str) -> tuple[str, tuple[str, int, int]]:
    """Parse SHARD/ID=HOST:PORT:CLUSTER_PORT."""
    found = re.fullmatch(r"([^=/]+/[^=]+)=\[?([^\s\[\]]+)\]?:(\d+):(\d+)", text)
    if found is None:
        raise argparse.ArgumentTypeError("must have the form SHARD/ID=HOST:PORT:CLUSTER_PORT")
    return found[1], (found[2], arguments.port(found[3]), arguments.port(found[4]))


def is_wanted(options: argparse.Namespace) -> bool:
    """Return whether the options ask for all shards."""
    is_folder = isinstance(options.file, Path) and options.file.is_dir()
    return any("/" in name for name in options.into) or (is_folder and bool(_contents(options.file)))


def run(options: argparse.Namespace, at_entry: int, at_ms: int) -> int:
    """Restore all shards. Raises Refused, Fault, OSError."""
    if options.journal or options.rejoin or options.unsharded or at_entry != UNLIMITED:
        raise WrongUsage(
            "--journal, --rejoin, --unsharded and --at INDEX are for one shard: name its own file or "
            "archive, and use --into ID=DIR"
        )
    into = _by_shard(options.into)
    addresses = dict(options.address)
    if unknown := addresses.keys() - options.into.keys():
        raise WrongUsage(f"--address names {min(unknown)}, but no --into does")
    keys = backups.identities(options)
    with ExitStack() as stack:
        report = stack.enter_context(output.progress(options.quiet))
        if isinstance(options.file, str):
            logs = _of_archives(options.file, keys, at_ms)
        elif at_ms != UNLIMITED:
            raise WrongUsage("--at needs an archive, if all shards are restored")
        elif options.file is not None and options.file.is_dir():
            logs = _of_folder(options.file, keys, stack)
        else:
            raise WrongUsage("--into SHARD/ID=DIR needs the folder of `ironkv backup`, or an archive")
        found = _first_pass(logs, report)
        _check_begun(found, at_ms)
        replaced = _replaced(found, at_ms)
        if replaced and isinstance(options.file, str) and not options.accept_loss:
            raise Refused(f"{replaced[0]}. With --accept-loss, the restore uses that one")
        copies = _choose(found, report)
        names, new_map = _new_map(found, copies, into, addresses, options)
        results = _second_pass(found, copies, names, new_map, into, report)
    for warning in replaced:
        print(f"{options.program}: warning: {warning}", file=sys.stderr)
    for old in names:
        if warning := found[old].log.warning:
            print(f"{options.program}: warning: {old}: {warning}", file=sys.stderr)
    _print(options, results)
    return 0


def check_newest(url: str, keys: Keys, report: Report) -> dict[str, str]:
    """Return the folder that a restore of an archive's newest point takes for each shard.

    Raises Refused or OutOfReach if that point cannot be restored.
    """
    found = _first_pass(_of_archives(url, keys, UNLIMITED), report)
    if replaced := _replaced(found, UNLIMITED):
        raise Refused(replaced[0])
    _choose(found, report)
    return {name: each.log.where for name, each in found.items()}


def _by_shard(into: Mapping[str, Path]) -> dict[str, dict[str, Path]]:
    shards: dict[str, dict[str, Path]] = {}
    for name, path in into.items():
        shard, _, node = name.partition("/")
        if not (shard and node):
            raise WrongUsage("for all shards together, each --into has the form SHARD/ID=DIR")
        shards.setdefault(shard, {})[node] = path
    return shards


# -- what can be read


def _contents(folder: Path) -> list[Path]:
    """Return the backup files and data directories in a folder."""
    found = sorted(folder.iterdir())
    return [each for each in found if each.suffix == backups.SUFFIX or (each / "identity").is_file()]


def _of_folder(folder: Path, keys: Keys, stack: ExitStack) -> list[Log]:
    logs = []
    for path in _contents(folder):
        if path.is_dir():
            logs.append(_of_directory(stack.enter_context(OfflineNode(path))))
        else:
            logs.append(Log(str(path), [Leg(0, partial(_load, partial(backups.opened, path, keys)))]))
    return logs


def _of_directory(node: OfflineNode) -> Log:
    """Return all entries of a stopped node. The unconfirmed ones become committed, as in `ironkv recover`."""
    if node.journal.hard is not None and node.journal.hard.recovering:
        raise Refused(f"{node.path} is recovering and lacks entries: use another node's directory")
    first, last = node.reach

    def load(report: Report) -> tuple[StateMachine, int]:
        return node.state(first, report), node.last_term

    return Log(str(node.path), [Leg(first, load, partial(node.entries, first + 1, last))])


def _load(
    opened: Callable[[], AbstractContextManager[backup_file.Reader]], report: Report
) -> tuple[StateMachine, int]:
    machine = StateMachine()
    with opened() as reader:
        backup_file.load(reader, machine.keyspace, report)
    machine.applied = reader.header.manifest.index
    return machine, reader.header.manifest.term


def _of_archives(url: str, keys: Keys, at_ms: int) -> list[Log]:
    """Return the log of each shard that existed at a time, from the history that it had then."""
    first, listing = backups.listed(url, keys)
    by_name: dict[str, list[histories.Folder]] = {}
    for name, archive, catalog in backups.further_shards(url, listing, keys):
        if catalog.ranges:
            by_name.setdefault(name, []).append(histories.Folder(archive, catalog))
        elif problems := catalog.problems():
            raise Refused(f"{archive.bucket.url}: {problems[0]}")
    chosen = [histories.Folder(first, listing)]
    for folders in by_name.values():
        if any(each.catalog.ranges[0].begin.time_ms <= at_ms for each in folders):
            chosen.append(histories.in_use(folders, at_ms))
    # A later history also proves that the uploader has outlived this time.
    catalogs = [listing, *(each.catalog for folders in by_name.values() for each in folders)]
    end_ms = max(catalog.end.time_ms if catalog.end else 0 for catalog in catalogs)
    if end_ms < at_ms < UNLIMITED and end_ms:
        raise OutOfReach(f"--at is after the archive, which ends at {shown_time(end_ms)}: omit it for that")
    return [_of_archive(archive, catalog, at_ms) for archive, catalog in chosen]


def _of_archive(archive: Archive, catalog: Catalog, at_ms: int) -> Log:
    url = archive.bucket.url
    warning = ""
    time_ms = at_ms
    if catalog.end is not None and catalog.end.time_ms < at_ms < UNLIMITED:
        # An idle shard uploads nothing, and looks the same as one whose uploader has failed.
        warning = (
            f"its archive ends with {catalog.end}. If it had writes between that and --at, they are lost"
        )
        time_ms = UNLIMITED
    try:
        newest, last = catalog.plan(time_ms=time_ms)
    except OutOfReach as error:
        raise OutOfReach(f"{url}: {error}") from None
    snapshots = next(one.snapshots for one in catalog.ranges if newest in one.snapshots)
    snapshots = snapshots[: snapshots.index(newest) + 1]

    def leg(snapshot: Snapshot, last: int) -> Leg:
        def entries() -> Iterator[Entry]:
            found = archive.entries(catalog, snapshot.point.entry, last)
            return takewhile(lambda entry: at_ms == UNLIMITED or stamp_of(entry) <= at_ms, found)

        load = partial(_load, lambda: nullcontext(archive.backup(snapshot)))
        return Leg(snapshot.point.entry, load, entries)

    ends = [*(each.point.entry for each in snapshots[1:]), last]
    return Log(url, [*map(leg, snapshots, ends)], warning)


# -- choosing


def _replay(leg: Leg, report: Report, last: int = UNLIMITED) -> tuple[StateMachine, int, cuts.Excerpt | None]:
    """Return the state at the end of a leg or at entry `last`, its term, and its excerpt if it is a shard."""
    machine, term = leg.load(report)
    excerpt: cuts.Excerpt | None = None

    def note() -> None:
        nonlocal excerpt
        if (sharding := machine.keyspace.sharding) is not None:
            excerpt = excerpt or cuts.Excerpt(sharding, cuts.State(machine.applied, sharding))
            excerpt.extend(machine.applied, sharding)

    note()
    for entry in takewhile(lambda entry: entry.index <= last, leg.entries()):
        machine.apply(entry)
        term = entry.term
        note()
        report(f"replaying the log: entry {entry.index:,}", None)
    return machine, term, excerpt


def _first_pass(logs: list[Log], report: Report) -> dict[str, Found]:
    found: dict[str, Found] = {}
    for log in logs:
        machine, _, excerpt = _replay(log.legs[-1], report)
        if excerpt is None:
            raise Refused(f"{log.where} is not a shard at this point: restore it with --into ID=DIR")
        sharding = excerpt.cut.sharding
        for other in found.values():
            if other.excerpt.cut.sharding.map.id != sharding.map.id:
                raise Refused(f"{other.log.where} and {log.where} are shards of different clusters")
        if sharding.name in found:
            raise Refused(f"{found[sharding.name].log.where} and {log.where} are both {sharding.name}")
        found[sharding.name] = Found(
            log, excerpt, SharedState.of(machine.keyspace), machine.keyspace.stamp_ms
        )
        del machine
    return found


def _check_begun(found: Mapping[str, Found], at_ms: int) -> None:
    """Raise Refused if a state is of a history that began after a time. Its last write may precede that."""
    for name, each in found.items():
        sharding = each.excerpt.cut.sharding
        history = sharding.history_of(sharding.token)
        if history is not None and at_ms < history.began_ms:
            raise Refused(
                f"--at is before {name} was restored, at {shown_time(history.began_ms)}, and this archive "
                "has none of its earlier histories"
            )


def _replaced(found: Mapping[str, Found], at_ms: int) -> list[str]:
    """Name each state whose shard had a later history at a time, according to another shard."""
    states = [each.excerpt.cut.sharding for each in found.values()]
    texts = []
    for state in states:
        known = (history for other in states if (history := other.history_of(state.token)) is not None)
        later = [each for each in known if each.place > state.place and each.began_ms <= at_ms]
        if later:
            newest = max(later, key=lambda each: each.place)
            texts.append(
                f"{state.name} has had the history {newest.name} since {shown_time(newest.began_ms)}, "
                f"but there is only an earlier one: {found[state.name].log.where}"
            )
    return texts


def _choose(found: Mapping[str, Found], report: Report) -> list[cuts.Copy]:
    """Return a copy of every slot, and read earlier legs while that needs them. Raises Refused."""
    excerpts = {name: each.excerpt for name, each in found.items()}
    while (choice := cuts.choose(excerpts)).unsure:
        longer = [each for each in found.values() if each.legs_read < len(each.log.legs)]
        if not longer:
            raise Refused(_why_unsure(choice.unsure, found))
        for each in longer:
            each.legs_read += 1
            if earlier := _replay(each.log.legs[-each.legs_read], report)[2]:
                each.excerpt.prepend(earlier)
    return choice.copies


def _newest_map(found: Mapping[str, Found]) -> ShardMap:
    excerpts = {name: each.excerpt for name, each in found.items()}
    maps = (each.cut.sharding.map for each in excerpts.values())
    return max(maps, key=lambda each: cuts.rank(each, excerpts))


def _why_unsure(slots: int, found: Mapping[str, Found]) -> str:
    text = f"no shard is known to have the newest keys of the slots {format_slots(slots)}"
    if missing := [shard.name for shard in _newest_map(found).shards if shard.name not in found]:
        return f"{text}: there is nothing of {', '.join(missing)} for this point"
    return f"{text}, which moved between the states of the shards: use another backup, or another time"


def _new_map(
    found: Mapping[str, Found],
    copies: list[cuts.Copy],
    into: Mapping[str, Mapping[str, Path]],
    addresses: Addresses,
    options: argparse.Namespace,
) -> tuple[dict[str, str], ShardMap]:
    """Return the new names by the old ones, and a map whose id and tokens no other cluster has."""
    newest = _newest_map(found)
    first = newest.shards[0].name
    if first not in found:
        raise Refused(f"there is nothing of the first shard, {first}, which has the users and functions")
    slots = dict.fromkeys((*(each.name for each in newest.shards), *found), 0)
    for copy in copies:
        slots[copy.shard] |= copy.slots
    needed = [name for name in slots if slots[name] or name == first]
    if unknown := into.keys() - found.keys():
        raise WrongUsage(f"there is no shard {min(unknown)} at this point, only {', '.join(found)}")
    if lacking := [name for name in needed if name not in into]:
        raise WrongUsage(f"--into SHARD/ID=DIR must also name the nodes of {', '.join(lacking)}")
    if lacking := [f"{first}/{node}" for node in into[first] if f"{first}/{node}" not in addresses]:
        raise WrongUsage(
            f"the other shards must find the first one: add --address {lacking[0]}=HOST:PORT:CLUSTER_PORT"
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
    version = 1 + max(each.excerpt.cut.sharding.map.version for each in found.values())
    return names, ShardMap(shards[0].token, tuple(shards), (), version, newest.last_move)


def _new_names(kept: list[str], old: Iterable[str], options: argparse.Namespace) -> dict[str, str]:
    if options.same_name:
        return {name: name for name in kept}
    names = {name: f"{options.cluster}-{number}" for number, name in enumerate(kept, 1)}
    if taken := {*names.values()}.intersection(old):
        raise Refused(
            f"the old cluster has a shard named {min(taken)!r} too, and its nodes could join: choose another "
            "name (or --same-name if the old cluster is gone)"
        )
    if not re.fullmatch(NAME, names[kept[-1]].encode()):
        raise WrongUsage(f"--cluster: {names[kept[-1]]!r} is not a valid cluster.name")
    return names


# -- writing


def _second_pass(
    found: Mapping[str, Found],
    copies: list[cuts.Copy],
    names: Mapping[str, str],
    new_map: ShardMap,
    into: Mapping[str, dict[str, Path]],
    report: Report,
) -> list[dict[str, object]]:
    """Make the directories of all shards, or of none."""
    shared = found[next(iter(names))].shared
    began_ms = time.time_ns() // 1_000_000
    begun = tuple(
        ShardHistory(each.token, new_history_id(), new_map.version, began_ms) for each in new_map.shards
    )
    results: list[dict[str, object]] = []
    with ExitStack() as undo:
        for (old, name), shard in zip(names.items(), new_map.shards, strict=True):
            machine, term = _assemble(found[old], [each for each in copies if each.shard == old], report)
            shared.install(machine.keyspace)
            sharding = Sharding(name, shard.token, new_map, histories=begun)
            machine.keyspace.feature_level = max(machine.keyspace.feature_level, SHARD_HISTORIES)
            machine.keyspace.set_sharding(sharding)
            members = of_history(founders(into[old], joinable=True), sharding)
            manifest = build(machine, term, into[old], name, report, members)
            del machine
            for path in into[old].values():
                undo.callback(remove_parts, path)
            results.append({
                "name": name, "old_name": old, "slots": format_ranges(shard.slots), "index": manifest.index,
                "time": shown_time(found[old].time_ms), "keys": manifest.keys, "source": found[old].log.where,
                "directories": {node: str(path) for node, path in into[old].items()},
            })  # fmt: skip
        undo.pop_all()
    return results


def _assemble(found: Found, copies: list[cuts.Copy], report: Report) -> tuple[StateMachine, int]:
    """Return the state at a shard's cut, with the keys of these copies and no others."""
    cut = found.excerpt.cut.entry
    released = [
        record for copy in copies if copy.state.entry != cut for record in _released(found.log, copy, report)
    ]
    machine, term, _ = _replay(found.log.legs[-1], report, cut)
    keep_slots(machine.keyspace, sum(copy.slots for copy in copies if copy.state.entry == cut))
    _store(machine.keyspace, released)
    return machine, term


def _released(log: Log, copy: cuts.Copy, report: Report) -> Iterator[parts.Record]:
    """Yield the keys of a copy from an earlier state of its shard."""
    leg = [each for each in log.legs if each.first <= copy.state.entry][-1]
    machine = _replay(leg, report, copy.state.entry)[0]
    yield from parts.whole_slots(machine.keyspace.database(0), ranges_of(copy.slots))


def _store(keyspace: Keyspace, records: list[parts.Record]) -> None:
    keyspace.applying = True
    parts.store(keyspace.database(0), records)
    keyspace.applying = False


def _print(options: argparse.Namespace, results: list[dict[str, object]]) -> None:
    if options.json:
        output.as_json({"shards": results})
        return
    rows = output.table("", "shard", "was", "slots", ">keys", ">entry", "last entry's time")
    for each in results:
        output.row(
            rows, *(str(each[name]) for name in ("name", "old_name", "slots", "keys", "index", "time"))
        )
    output.report(rows)
    line(f"{counted(len(results), 'shard')}. To start the nodes, set cluster.name and node.data_dir of each.")
    line(
        "They also need cluster.nodes, a common cluster secret, cluster.sharded = true, and "
        'server.on_follower_write = "redirect".'
    )
