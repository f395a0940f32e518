"""`ironkv dump`: show the log or the keys in a stopped node's data directory.

`--log` only decodes the journal's entries. All other modes first rebuild the state as of one entry
(`OfflineNode.state`), and then print an overview, a list of keys, one key, or commands that recreate the
keys.
"""

from __future__ import annotations

import argparse
import csv
import heapq
import json
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from functools import partial
from itertools import islice
from typing import Any, Final

from ironkv.admin.client.connection import encode
from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.files import disk_usage
from ironkv.cli.offline import key_listing
from ironkv.cli.offline.data_dir import CannotApply, OfflineNode
from ironkv.cli.offline.key_listing import Key
from ironkv.cli.offline.salvage import SalvagedNode, open_node
from ironkv.cli.offline.state_listing import StateListing
from ironkv.cli.output import as_json, counted, out, quoted, shown, styled, table
from ironkv.errors import FatalError
from ironkv.modules.registry import provided
from ironkv.raft.configuration import Configuration
from ironkv.raft.messages import Entry, EntryKind
from ironkv.state.commands.admin.slowlog import without_secrets
from ironkv.state.commands.scripting.effects import EFFECTS, FEATURE_LEVEL, as_redis_commands
from ironkv.state.keyspace.keyspace import DATABASES
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.tables.registry import TABLES
from ironkv.storage.journal import WAL_FILE

NO_LIMIT = 1 << 62
BIGGEST = 10
"""Number of biggest keys in the overview."""
VALUE_SHOWN = 200
"""Number of bytes or elements after which a value is truncated, unless --full is given."""
YEAR_10000_MS = 253_402_300_800_000
"""Start of the year 10000 in Unix ms. `datetime` cannot represent this time or a later one."""

EPILOG = """\
examples:
  ironkv dump data/node1                        # overview: node, journal, snapshots, keys
  ironkv dump data/node1 --log --from 1000      # commands from entry 1000 on, one per line
  ironkv dump data/node1 --keys 'user:*'        # keys with type, size and expiry time
  ironkv dump data/node1 --key user:7 --at 900  # the key as of entry 900
  ironkv dump data/node1 --format resp | redis-cli -p 6390 --pipe    # copy everything into another server

The node must be stopped, and the tool changes nothing. By default, the tool applies the whole log, so the
keys include every write that this node has acknowledged. In the output of --log, `?` marks an unconfirmed
entry: this node has not recorded whether the entry was committed."""

_LISTINGS: Final[list[StateListing]] = provided(lambda module: module.listings)
_NOT_FOR_OTHERS: Final = {name for each in _LISTINGS for name in each.own_names}
"""Names of commands that only IronKV understands, which `--log --format resp` leaves out."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    arguments.add_directory(parser)
    parser.add_argument(
        "--accept-loss",
        action="store_true",
        help="read a damaged directory, and show the data that is still intact",
    )
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--log", action="store_true", help="list the log entries, one command per line")
    what.add_argument("--keys", metavar="PATTERN", help="list the keys that match a glob pattern")
    what.add_argument(
        "--key", metavar="KEY", help="show one key with its type, encoding, expiry time and value"
    )
    parser.add_argument(
        "--from",
        type=arguments.index,
        default=0,
        dest="first",
        metavar="I",
        help="first entry to list with --log",
    )
    parser.add_argument(
        "--to",
        type=arguments.index,
        default=NO_LIMIT,
        dest="last",
        metavar="J",
        help="last entry to list with --log",
    )
    arguments.add_last_entry(parser)
    parser.add_argument(
        "--db", type=arguments.integer(0, DATABASES - 1), metavar="N", help="show only this database"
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
    arguments.add_quiet(parser)


def run(options: argparse.Namespace) -> int:
    """Run `ironkv dump`, and return the exit status."""
    if options.log and options.at is not None:
        raise WrongUsage("--at cannot be combined with --log: use --from and --to to select entries")
    if not options.log and (options.first, options.last) != (0, NO_LIMIT):
        raise WrongUsage("--from and --to need --log")
    if options.first > options.last:
        raise WrongUsage("--from must not be greater than --to")
    with open_node(options.directory, accept_loss=options.accept_loss) as node:
        if options.log:
            _log(node, options)
        else:
            _state(node, options)
    return 0


# -- the log


def _log(node: OfflineNode, options: argparse.Namespace) -> None:
    """Print the entries that the options select, with one line or record for each command."""
    writer = csv.writer(sys.stdout) if options.format == "csv" else None
    last = min(options.last, node.committed) if options.certain else options.last
    read = node.intact_entries if isinstance(node, SalvagedNode) else node.entries
    for entry in read(options.first, last):
        sure = entry.index <= node.committed
        stamp_ms, lines = lines_of(entry)
        for database, words in lines:
            if options.db is not None and database not in (options.db, None):
                continue
            if options.format == "json":
                record = {
                    "index": entry.index, "term": entry.term, "stamp_ms": stamp_ms, "committed": sure,
                    "db": database, "command": [shown(word) for word in words],
                }  # fmt: skip
                print(json.dumps(record))
            elif options.format == "resp":
                if database is not None and words[0] not in _NOT_FOR_OTHERS:
                    sys.stdout.buffer.write(encode([b"SELECT", b"%d" % database]) + encode(words))
            elif writer is not None:
                writer.writerow([entry.index, entry.term, stamp_ms, int(sure), database, *map(shown, words)])
            else:
                text = " ".join([words[0].decode("ascii", "replace"), *map(quoted, words[1:])])
                mark = " " if sure else "?"
                print(f"{entry.index}{mark} t{entry.term} {_time(stamp_ms)} {_db(database)} {text}")


def lines_of(entry: Entry) -> tuple[int, list[tuple[int | None, list[bytes]]]]:
    """Return the entry's time in Unix ms (0 if it has none), and a (database, command) pair for each line.

    An internal line has None as its database, and a pseudo-command: MEMBERS for a membership change, NOOP for
    the first entry of a leader or a skipped entry, and TICK for an entry that only advances the time.
    `commands_in` and the modules add further ones.
    """
    if entry.kind is EntryKind.CONFIG:
        return 0, [(None, [b"MEMBERS", entry.data])]
    if entry.kind is not EntryKind.BATCH:
        return 0, [(None, [b"NOOP", entry.data] if entry.data else [b"NOOP"])]
    stamp_ms, items = entry_codec.decode(entry.data)
    return stamp_ms, list(commands_in(items)) or [(None, [b"TICK"])]


def commands_in(items: Iterable[Any]) -> Iterator[tuple[int | None, list[bytes]]]:
    """Yield (database, command) for the decoded items of an entry (see `state.machine.items`).

    An integer item selects the database for the following items. A transaction is shown between MULTI and
    EXEC. The database is None for an internal line that is not a command.
    """
    database = 0
    for item in items:
        if isinstance(item, int):
            database = item
        elif words := next(filter(None, (each.words_for(item) for each in _LISTINGS)), None):
            yield None if item[0] == EFFECTS else database, words
        elif item[0] == EFFECTS and len(item) == 2:
            yield from _commands_of_effects(item[1], database)
        elif item[0] == b"EXEC" and len(item) == 3 and isinstance(item[2], list):
            yield database, [b"MULTI"]
            yield from commands_in([database, *item[2]])
            yield database, [b"EXEC"]
        elif item[0] == b"IRONKV":
            yield database, without_secrets(item)
        else:
            yield database, item


def _commands_of_effects(effects: list[Any], database: int) -> Iterator[tuple[int | None, list[bytes]]]:
    """Yield (database, command) for the effects of a script, or for effects that the leader has logged.

    Several commands are wrapped in MULTI and EXEC, because they were applied atomically. Internal effects
    have no Redis command, so they are shown by name, with None as the database.
    """
    if not effects:  # this is `effects.CHECK`
        yield None, [b"COMPARE-REPLICAS"]
        return
    commands = list(as_redis_commands(effects))
    count = sum(type(each) is list for each in commands)
    if count == 0:
        for effect in effects:
            if isinstance(effect, int):
                continue
            if effect[0] == FEATURE_LEVEL:
                yield None, [FEATURE_LEVEL, b"%d" % effect[1]]
            else:  # no arguments, because the id of a session is a secret
                yield None, [effect[0]]
    elif count == 1:
        yield from commands_in([database, *commands])
    else:
        yield database, [b"MULTI"]
        yield from commands_in([database, *commands])
        yield database, [b"EXEC"]


def _db(database: int | None) -> str:
    return "-" if database is None else f"db{database}"


def _time(ms: int) -> str:
    if not ms:
        return "-"
    if ms >= YEAR_10000_MS:  # for example, after EXPIREAT was given milliseconds instead of seconds
        return f"{ms} (Unix ms)"
    return datetime.fromtimestamp(ms / 1000, UTC).strftime("%Y-%m-%dT%H:%M:%S.%f")[:-3] + "Z"


# -- the state


def _chosen_state(node: OfflineNode, key: bytes | None, options: argparse.Namespace) -> StateMachine:
    """Rebuild the state that the options ask for. Raises FatalError and Refused.

    If an unconfirmed entry cannot be applied and --at was not given, print a warning and return the state
    before that entry.
    """
    state_at: Callable[[int, output.Report], StateMachine]
    state_at = node.state if key is None else partial(node.state_of_key, key)
    with output.progress(options.quiet) as report:
        try:
            return state_at(node.chosen_index(options.at, certain=options.certain), report)
        except CannotApply as failure:
            before = failure.index - 1
            if options.at is not None or failure.index <= node.committed:
                raise FatalError(f"{failure}. Use --at {before} to see the data before it") from failure
            output.warn(
                f"{failure}. The dump shows the data before it, although the log continues to entry "
                f"{node.last}"
            )
        # Rebuild from the snapshot, because the failed entry may have been partly applied.
        return state_at(before, report)


def _state(node: OfflineNode, options: argparse.Namespace) -> None:
    """Rebuild the state, and print one key, commands for another server, a key list or the overview."""
    if options.format == "resp" and options.key is None:
        node.must_be_complete()  # an export must not silently omit acknowledged writes
    name = None if options.key is None else options.key.encode("utf-8", "surrogateescape")
    machine = _chosen_state(node, name, options)
    node.warn_of_doubts(machine)
    pattern = b"*" if options.keys is None else options.keys.encode("utf-8", "surrogateescape")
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
        _as_commands(key_listing.keys(machine.keyspace, options.db, pattern))
    elif options.keys is not None or options.format == "csv":
        _keys(key_listing.keys(machine.keyspace, options.db, pattern), options)
    else:
        _overview(node, machine, options)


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
        writer = csv.writer(sys.stdout)
        writer.writerow(["db", "key", "type", "encoding", "elements", "bytes", "deadline_ms"])
        writer.writerows(_row(key).values() for key in keys)
    else:
        columns = "db", "key", "type", "encoding", ">elements", ">bytes", "expires"
        output.print_long_table(columns, map(_cells, keys))


def _cells(key: Key) -> tuple[str, ...]:
    sizes = f"{key.elements:,}", f"{key.bytes:,}"
    return str(key.database), shown(key.name), key.type, key.encoding, *sizes, _time(key.deadline_ms or 0)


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
        writer = csv.writer(sys.stdout)
        writer.writerows(parts for key in keys for parts in _parts(key_listing.plain(key.value), 0))
        return
    for key in keys:
        where = f"  db{key.database}  {key.type} ({key.encoding})"
        out.print(styled(shown(key.name), where, "bold"), soft_wrap=True)
        expires = f", expires {_time(key.deadline_ms)}" if key.deadline_ms else ""
        out.print(counted(key.elements, key.unit.removesuffix("s")) + expires)
        _value(key_listing.plain(key.value), 0 if options.full else VALUE_SHOWN)
        for field, deadline_ms in _field_deadlines(key).get("field_deadlines_ms", {}).items():
            print(f"  {field} expires {_time(deadline_ms)}")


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


def _overview(node: OfflineNode, machine: StateMachine, options: argparse.Namespace) -> None:
    facts = overview(node, machine)
    if options.format == "json":
        as_json(facts)
        return
    for name in filter(facts.__contains__, ("node", "shard", "change feeds", "journal")):
        rows = table(name, "", "")
        for key, value in facts[name].items():
            output.row(rows, key, output.size(value) if key.startswith("bytes") else str(value))
        out.print(rows, "")
    rows = table("snapshots", ">index", ">term", "taken", ">keys", ">written", "digest")
    for each in facts["snapshots"]:
        output.row(
            rows,
            f"{each['index']:,}", str(each["term"]), _time(each["taken_ms"]), f"{each['keys']:,}",
            output.size(each["bytes_written"]), each["digest"],
        )  # fmt: skip
    out.print(rows, "")
    state = facts["state"]
    where = f" at entry {state['index']:,}, {_time(state['stamp_ms'])}: {state['keys']:,} keys"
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


def _members(configuration: Configuration) -> str:
    """Return the members as text, such as `node1, node2, node3 (learner)`."""
    leaving = configuration.outgoing - configuration.voters
    kinds = dict.fromkeys(configuration.learners, "learner") | dict.fromkeys(
        configuration.standbys, "standby"
    )
    shown = [*sorted(configuration.voters), *(f"{each} ({kinds[each]})" for each in sorted(kinds))]
    return ", ".join([*shown, *(f"{each} (leaving)" for each in sorted(leaving))]) or "alone"


def overview(node: OfflineNode, machine: StateMachine) -> dict[str, Any]:
    """Return the sections of the overview (node, journal, snapshots and state), ready for JSON."""
    journal = node.journal
    view = journal.view()
    hard = journal.hard
    return {
        "node": {
            "node": node.identity.get("node"),
            "cluster": node.identity.get("cluster"),
            "members": _members(machine.membership[1]),
            "term": journal.term_at_open,
            "voted for": journal.voted_for or "none",
            "recovering": "yes: it does not vote yet" if hard is not None and hard.recovering else "no",
        },
        **{title: facts for each in _LISTINGS for title, facts in each.overview(machine.keyspace).items()},
        "journal": {
            "first entry": journal.first_index,
            "last entry": node.last,
            "last term": node.last_term,
            "committed up to": node.committed,
            "states available": f"{node.reach[0]} to {node.reach[1]}",
            "bytes": int(view["bytes_used"]),
            "bytes free": int(view["bytes_free"]),
            "bytes of the write-ahead log": disk_usage(journal.path / WAL_FILE),
            "bytes of snapshots": node.snapshots.view()["bytes_used"] if node.snapshots else 0,
            "bytes free in snapshots": node.snapshots.view()["bytes_free"] if node.snapshots else 0,
            "bytes of the whole directory": disk_usage(node.path),
        },
        "snapshots": [
            {
                "index": each.index, "term": each.term, "taken_ms": each.taken_ms, "keys": each.keys,
                "bytes_written": each.bytes_written, "digest": each.digest.hex(),
            }
            for each in node.manifests
        ],
        "state": _census(machine),
    }  # fmt: skip


def _census(machine: StateMachine) -> dict[str, Any]:
    """Count the keys by database and type, and find the biggest keys, in one pass."""
    counts: Counter[tuple[int, str]] = Counter()
    elements: Counter[tuple[int, str]] = Counter()
    sizes: Counter[tuple[int, str]] = Counter()
    biggest: list[tuple[int, int, dict[str, Any]]] = []
    mortal = 0
    for number, key in enumerate(key_listing.keys(machine.keyspace)):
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
