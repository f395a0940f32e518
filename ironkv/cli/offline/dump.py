"""`ironkv dump`: show the log or the keys of a stopped node or an archive, or the keys in a backup.

`--log` only decodes the journal's entries. All other modes first rebuild the state as of one entry
(`DataSource.state`), and then print an overview, a list of keys, one key, or commands that recreate the keys.
"""

import argparse
import heapq
import json
import sys
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

from ironkv.admin.client.connection import encode
from ironkv.cli import arguments, output
from ironkv.cli.arguments import WithinEntry
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.offline import key_listing
from ironkv.cli.offline.csv_cells import write_rows
from ironkv.cli.offline.data_dir import CannotApply
from ironkv.cli.offline.data_source import DataSource, open_backup
from ironkv.cli.offline.key_listing import Key
from ironkv.cli.offline.log_listing import LISTINGS, KeyHistory, concerns_database, lines_of
from ironkv.cli.offline.salvage import SalvagedNode, open_node
from ironkv.cli.offline.undo import replay_without
from ironkv.cli.output import as_json, counted, out, quoted, shown, styled, table, utc_time
from ironkv.errors import FatalError
from ironkv.raft.messages import Entry
from ironkv.resp.quoting import decode_text
from ironkv.state.commands.scripting.effects import EVICTIONS
from ironkv.state.keyspace.keyspace import DATABASES
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.tables.registry import TABLES

NO_LIMIT = 1 << 62
BIGGEST = 10
"""Number of biggest keys in the overview."""
VALUE_SHOWN = 200
"""Number of bytes or elements after which a value is truncated, unless --full is given."""

EPILOG = """\
examples:
  ironkv dump data/node1                        # overview: node, journal, snapshots, keys
  ironkv dump data/node1 --log --from 1000      # commands from entry 1000 on, one per line
  ironkv dump data/node1 --log --key user:7     # commands that wrote this key
  ironkv dump data/node1 --keys 'user:*'        # keys with type, size and expiry time
  ironkv dump data/node1 --key user:7 --at 900  # the key as of entry 900
  ironkv dump monday.backup --key user:7        # the key in a backup
  ironkv dump s3://backups/shop --log --key user:7 --from 10:15    # the writes of the key in an archive
  ironkv dump data/node1 --format resp | redis-cli -p 6390 --pipe    # copy everything into another server

A directory's node must be stopped. The tool changes nothing. By default, it applies the whole log, so the
keys include every write that this node has acknowledged. In the output of --log, `?` marks an unconfirmed
entry: this node has not recorded whether the entry was committed. If an entry has several commands, `4711:2`
is the second command of entry 4711. A time without a time zone is local time."""

_NOT_FOR_OTHERS: Final = {name for each in LISTINGS for name in each.own_names}
"""Names of commands that only IronKV understands, which `--log --format resp` leaves out."""


class _SelectedEntry(NamedTuple):
    """A log entry with the lines that `--log` shows."""

    number: int
    term: int
    stamp_ms: int
    commands: int
    """Number of commands in the whole entry."""
    lines: list[tuple[int, int | None, list[bytes]]]
    """For each line: the position of its command in the entry (0 for other lines), database and words."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    arguments.add_directory(parser, or_copy=True)
    parser.add_argument(
        "--accept-loss",
        action="store_true",
        help="read a damaged directory, and show the data that is still intact",
    )
    parser.add_argument(
        "--log",
        action="store_true",
        help="list the log entries, one command per line; with --key or --keys, the writes of these keys",
    )
    what = parser.add_mutually_exclusive_group()
    what.add_argument(
        "--keys", action=arguments.Once, metavar="PATTERN", help="list the keys that match a glob pattern"
    )
    what.add_argument(
        "--key",
        action=arguments.Once,
        metavar="KEY",
        help="show one key with its type, encoding, expiry time and value",
    )
    parser.add_argument(
        "--from",
        type=arguments.index_or_time,
        default=0,
        dest="first",
        metavar="INDEX|TIME",
        help="first entry or time to list with --log",
    )
    parser.add_argument(
        "--to",
        type=arguments.index_or_time,
        default=NO_LIMIT,
        dest="last",
        metavar="INDEX|TIME",
        help="last entry or time to list with --log",
    )
    parser.add_argument(
        "--tail",
        type=arguments.integer(1, NO_LIMIT),
        metavar="N",
        help="with --log: list only the last N of the selected entries",
    )
    arguments.add_replay_options(parser)
    parser.add_argument(
        "--db",
        action=arguments.Once,
        type=arguments.integer(0, DATABASES - 1),
        metavar="N",
        help="show only this database",
    )
    parser.add_argument("--full", action="store_true", help="do not truncate long values")
    parser.add_argument(
        "--format",
        choices=("table", "json", "resp", "csv"),
        default="table",
        help="output format (default: table)",
    )
    parser.add_argument(
        "--json", action="store_const", const="json", dest="format", help="the same as --format json"
    )
    arguments.add_identities(parser)
    arguments.add_quiet(parser)


def run(options: argparse.Namespace) -> int:
    """Run `ironkv dump`, and return the exit status."""
    if options.log and options.at is not None:
        raise WrongUsage("--at cannot be combined with --log: use --from and --to to select entries")
    if options.log and options.without:
        raise WrongUsage("--without cannot be combined with --log")
    if options.log and options.format == "resp" and _is_filtered(options):
        raise WrongUsage(
            "--log --format resp cannot be combined with --key, --keys or --db, because commands such as "
            "FLUSHALL would change other keys, too"
        )
    if not options.log and (options.first, options.last, options.tail) != (0, NO_LIMIT, None):
        raise WrongUsage("--from, --to and --tail need --log")
    if type(options.first) is type(options.last) and options.first > options.last:
        raise WrongUsage("--from must not be greater than --to")
    path = options.directory
    backup = open_backup(path, options.identity, options.at, options.history)
    with backup or open_node(path, accept_loss=options.accept_loss) as source:
        if not options.log:
            _state(source, options)
        elif source.has_log:
            _log(source, options)
        else:
            raise Refused(
                f"{path} is a backup, which has keys but no log: --log needs a directory or an archive"
            )
    return 0


def _is_filtered(options: argparse.Namespace) -> bool:
    return (options.key, options.keys, options.db) != (None, None, None)


def _as_bytes(argument: str) -> bytes:
    return argument.encode("utf-8", "surrogateescape")


# -- the log


def _log(node: DataSource, options: argparse.Namespace) -> None:
    """Print the entries that the options select, with one line or record for each command."""
    first, last = node.chosen_range(options.first, None if options.last == NO_LIMIT else options.last)
    if options.certain:
        last = min(last, node.committed)
    if options.tail and not _is_filtered(options):
        first = max(first, min(last, node.last) + 1 - options.tail)
    read = node.intact_entries if isinstance(node, SalvagedNode) else node.entries
    history = None
    if (name := options.keys if options.key is None else options.key) is not None:
        history = KeyHistory(_as_bytes(name), is_pattern=options.key is None)
    with output.progress_of_output(options.quiet) as report:
        entries = _with_progress(read(first, last), min(last, node.last), report)
        selected: Iterable[_SelectedEntry] = _select(entries, history, options.db)
        if options.tail and _is_filtered(options):
            selected = deque(selected, options.tail)
        for entry in selected:
            _print_entry(entry, options.format, is_committed=entry.number <= node.committed)


def _with_progress(entries: Iterable[Entry], last: int, report: output.Report) -> Iterator[Entry]:
    for done, entry in enumerate(entries):
        total = done + 1 + max(last - entry.index, 0)
        report(f"reading the log: entry {entry.index:,} of {last:,}", done / total)
        yield entry


def _select(
    entries: Iterable[Entry], history: KeyHistory | None, database: int | None
) -> Iterator[_SelectedEntry]:
    """Yield the entries that have lines to show, each with only these lines."""
    for entry in entries if history is None else filter(history.may_concern, entries):
        stamp_ms, lines = lines_of(entry)
        selected = []
        count = 0
        for line in lines:
            count += line.write is not None
            words = line.words if history is None else history.selected(line)
            if words is not None and concerns_database(line, database):
                selected.append((count if line.write else 0, line.database, words))
        if selected:
            yield _SelectedEntry(entry.index, entry.term, stamp_ms, count, selected)


def _print_entry(entry: _SelectedEntry, form: str, *, is_committed: bool) -> None:
    index, term, stamp_ms, count, lines = entry
    if form == "json":
        for position, database, words in lines:
            record = {
                "index": index, "position": position or None, "term": term, "stamp_ms": stamp_ms,
                "committed": is_committed, "db": database, "command": [shown(word) for word in words],
            }  # fmt: skip
            print(json.dumps(record))
    elif form == "resp":
        for _, database, words in lines:
            if database is not None and words[0] not in _NOT_FOR_OTHERS:
                command = [b"DEL", *words[1:]] if words[0] in EVICTIONS else words
                sys.stdout.buffer.write(encode([b"SELECT", b"%d" % database]) + encode(command))
    elif form == "csv":
        head = index, term, stamp_ms, int(is_committed)
        write_rows([*head, db, *map(shown, words)] for _, db, words in lines)
    else:
        after_place = f"{' ' if is_committed else '?'} t{term} {utc_time(stamp_ms)}"
        for position, database, words in lines:
            place = f"{index}:{position}" if position and count > 1 else index
            text = " ".join([words[0].decode("ascii", "replace"), *map(quoted, words[1:])])
            print(f"{place}{after_place} {'-' if database is None else f'db{database}'} {text}")


# -- the state


def _chosen_state(source: DataSource, key: bytes | None, options: argparse.Namespace) -> StateMachine:
    """Rebuild the state that the options ask for. Raises FatalError and Refused.

    The last entries of the log may not be committed. If one of these cannot be applied, and the user has not
    chosen an entry with --at, print a warning and return the state before the failing entry. If `key` is
    given, the state may lack all other keys.
    """
    index = source.chosen_index(options.at, certain=options.certain)
    if options.without or isinstance(options.at, WithinEntry):
        with output.progress(options.quiet) as report:
            undone = replay_without(source, options.without, index, report, options.at)
        undone.explain()
        return undone.machine
    state_at: Callable[[int, output.Report], StateMachine]
    state_at = source.state if key is None else partial(source.state_of_key, key)
    with output.progress(options.quiet) as report:
        try:
            return state_at(index, report)
        except CannotApply as failure:
            before = failure.index - 1
            if options.at is not None or failure.index <= source.committed:
                raise FatalError(f"{failure}. Use --at {before} to see the data before it") from failure
            output.warn(
                f"{failure}. The dump shows the data before it, although the log continues to entry "
                f"{source.last}"
            )
        # Rebuild from the snapshot, because the failed entry may have been partly applied.
        return state_at(before, report)


def _state(source: DataSource, options: argparse.Namespace) -> None:
    """Rebuild the state, and print one key, commands for another server, a key list or the overview."""
    if options.format == "resp" and options.key is None:
        source.must_be_complete()  # an export must not silently omit acknowledged writes
    name = None if options.key is None else _as_bytes(options.key)
    machine = _chosen_state(source, name, options)
    source.warn_of_doubts(machine)
    pattern = b"*" if options.keys is None else _as_bytes(options.keys)
    if name is not None:
        found = [*key_listing.named(machine.keyspace, name, options.db)]
        if not found:
            raise Refused(f"no key {shown(name)} exists as of entry {machine.applied}")
        _values(found, options)
    elif options.format == "resp":
        if options.keys is None and options.db is None:
            for each in TABLES:
                for command in each.as_commands(machine.keyspace.tables.contents(each)):
                    sys.stdout.buffer.write(encode(command))
        with output.progress_of_output(options.quiet) as report:
            _as_commands(key_listing.keys(machine.keyspace, options.db, pattern, report))
    elif options.keys is not None or options.format == "csv":
        with output.progress_of_output(options.quiet) as report:
            _keys(key_listing.keys(machine.keyspace, options.db, pattern, report), options)
    else:
        _overview(source, machine, options)


def _as_commands(keys: Iterable[Key]) -> None:
    """Write the RESP commands that recreate these keys to stdout, for `redis-cli --pipe`."""
    write = sys.stdout.buffer.write
    database = None
    for key in keys:
        if key.database != database:
            database = key.database
            write(encode([b"SELECT", b"%d" % database]))
        for command in key_listing.commands(key):
            write(encode(command))
    sys.stdout.buffer.flush()


def _row(key: Key) -> dict[str, Any]:
    return {
        "db": key.database,
        "key": shown(key.name),
        "type": key.type,
        "encoding": key.encoding,
        "elements": key.elements,
        "bytes": key.bytes,
        "deadline_ms": key.deadline_ms,
    }


def _keys(keys: Iterable[Key], options: argparse.Namespace) -> None:
    if options.format == "json":
        for key in keys:
            print(json.dumps(_row(key)))
    elif options.format == "csv":
        write_rows([["db", "key", "type", "encoding", "elements", "bytes", "deadline_ms"]])
        write_rows(_row(key).values() for key in keys)
    else:
        columns = "db", "key", "type", "encoding", ">elements", ">bytes", "expires"
        output.print_long_table(columns, map(_cells, keys))


def _cells(key: Key) -> tuple[str, ...]:
    sizes = f"{key.elements:,}", f"{key.bytes:,}"
    return str(key.database), shown(key.name), key.type, key.encoding, *sizes, utc_time(key.deadline_ms or 0)


def _values(keys: Sequence[Key], options: argparse.Namespace) -> None:
    if options.format == "json":
        as_json(
            [{**_row(key), "value": key_listing.plain(key.value), **_field_deadlines(key)} for key in keys]
        )
        return
    if options.format == "resp":
        _as_commands(keys)
        return
    if options.format == "csv":
        write_rows(parts for key in keys for parts in _parts(key_listing.plain(key.value, _field), 0))
        return
    for key in keys:
        where = f"  db{key.database}  {key.type} ({key.encoding})"
        out.print(styled(shown(key.name), where, "bold"), soft_wrap=True)
        expires = f", expires {utc_time(key.deadline_ms)}" if key.deadline_ms else ""
        out.print(counted(key.elements, key.unit.removesuffix("s")) + expires)
        _value(key_listing.plain(key.value, _field), 0 if options.full else VALUE_SHOWN)
        for field, deadline_ms in _field_deadlines(key).get("field_deadlines_ms", {}).items():
            print(f"  {field} expires {utc_time(deadline_ms)}")


def _field(name: bytes) -> str:
    """Return the name of a field or member for one line. It is quoted unless it is printable UTF-8."""
    text = decode_text(name)
    return text if text.isprintable() and not text.startswith('"') else quoted(name)


def _field_deadlines(key: Key) -> dict[str, dict[str, int]]:
    """Return `{"field_deadlines_ms": {field: Unix ms}}`, or `{}` if no field of the key has a TTL."""
    found = key.field_deadlines
    return {"field_deadlines_ms": {shown(field): at for field, at in found.items()}} if found else {}


def _value(value: Any, maximum: int) -> None:
    if isinstance(value, bytes):
        print(shown(value, maximum))
        return
    for parts in islice(_parts(value, maximum), maximum or None):
        print("  " + "  ".join(parts))
    if maximum and len(value) > maximum:
        print(f"  … and {len(value) - maximum:,} more (--full shows them)")


def _parts(value: Any, maximum: int) -> Iterator[list[str]]:
    """Yield the cells of one output line for each element, such as `[member]` or `[field, value]`."""
    if isinstance(value, bytes):
        yield [shown(value, maximum)]
        return
    for item in value.items() if isinstance(value, dict) else value:
        flat: list[Any] = []
        for part in item if isinstance(item, tuple) else (item,):
            flat.extend(part if isinstance(part, list | tuple) else (part,))
        yield [shown(part, maximum) if isinstance(part, bytes) else str(part) for part in flat]


# -- the overview


def _overview(source: DataSource, machine: StateMachine, options: argparse.Namespace) -> None:
    with output.progress(options.quiet) as report:
        facts = overview(source, machine, report)
    if options.format == "json":
        as_json(facts)
        return
    for name in filter(facts.__contains__, ("node", "backup", "archive", "shard", "change feeds", "journal")):
        rows = table(name, "", "")
        for key, value in facts[name].items():
            output.row(rows, key, output.size(value) if key.startswith("bytes") else str(value))
        out.print(rows, "")
    rows = table("snapshots", ">index", ">term", "taken", ">keys", ">written", "digest")
    for each in facts["snapshots"]:
        output.row(
            rows,
            f"{each['index']:,}", str(each["term"]), utc_time(each["taken_ms"]), f"{each['keys']:,}",
            output.size(each["bytes_written"]), each["digest"],
        )  # fmt: skip
    out.print(rows, "")
    state = facts["state"]
    where = f" at entry {state['index']:,}, {utc_time(state['stamp_ms'])}: {state['keys']:,} keys"
    out.print(styled("state", where, "bold"))
    out.print(f"{state['with_deadline']:,} with a TTL, {state['dead']:,} expired but not deleted yet\n")
    rows = table("keys by type", "db", "type", ">keys", ">elements", ">bytes")
    for each in state["types"]:
        output.row(
            rows,
            str(each["db"]),
            each["type"],
            f"{each['keys']:,}",
            f"{each['elements']:,}",
            output.size(each["bytes"]),
        )
    out.print(rows, "")
    rows = table("biggest keys", "db", "key", "type", ">elements", ">bytes")
    for each in state["biggest"]:
        output.row(
            rows,
            str(each["db"]),
            each["key"],
            each["type"],
            f"{each['elements']:,}",
            output.size(each["bytes"]),
        )
    out.print(rows)
    for listing in LISTINGS:
        for name in filter(facts.__contains__, listing.tables):
            out.print()
            output.report(listing.tables[name](facts[name]))


def overview(source: DataSource, machine: StateMachine, report: output.Report) -> dict[str, Any]:
    """Return the sections of the overview (the files, the snapshots and the state), ready for JSON."""
    return {
        **source.describe(machine),
        **{title: facts for each in LISTINGS for title, facts in each.overview(machine.keyspace).items()},
        "snapshots": [
            {
                "index": each.index, "term": each.term, "taken_ms": each.taken_ms, "keys": each.keys,
                "bytes_written": each.bytes_written, "digest": each.digest.hex(),
            }
            for each in source.manifests
        ],
        "state": _census(machine, report),
    }  # fmt: skip


def _census(machine: StateMachine, report: output.Report) -> dict[str, Any]:
    """Count the keys by database and type, and find the biggest keys, in one pass."""
    counts: Counter[tuple[int, str]] = Counter()
    elements: Counter[tuple[int, str]] = Counter()
    sizes: Counter[tuple[int, str]] = Counter()
    biggest: list[tuple[int, int, dict[str, Any]]] = []
    mortal = 0
    for number, key in enumerate(key_listing.keys(machine.keyspace, report=report)):
        kind = (key.database, key.type)
        weight = key.bytes
        counts[kind] += 1
        elements[kind] += key.elements
        sizes[kind] += weight
        mortal += key.deadline_ms is not None
        if len(biggest) < BIGGEST:
            heapq.heappush(biggest, (weight, number, _row(key)))
        elif weight > biggest[0][0]:
            heapq.heapreplace(biggest, (weight, number, _row(key)))
    return {
        "index": machine.applied,
        "stamp_ms": machine.keyspace.stamp_ms,
        "keys": counts.total(),
        "with_deadline": mortal,
        "dead": sum(db.key_count() for db in machine.keyspace.used()) - counts.total(),
        "types": [
            {"db": db, "type": kind, "keys": count, "elements": elements[db, kind], "bytes": sizes[db, kind]}
            for (db, kind), count in sorted(counts.items())
        ],
        "biggest": [row for _, _, row in sorted(biggest, key=lambda each: each[:2], reverse=True)],
    }
