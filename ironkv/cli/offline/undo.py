"""The option `--without`: replay the log to its end, but leave out a mistaken command.

For example, a list has 100 elements, somebody sends FLUSHALL, and a client pushes two more. The state before
the flush has 100 elements, and the cluster has 2. The replay without the flush has all 102.

The later commands then meet other data than they did in the cluster: the first RPUSH returns 101 instead of
1, and a SETNX may now do nothing. The log holds no replies. So the log is replayed twice, first as it is, and
the tool lists the keys of the commands whose replies differ. Only one of the two states is in memory at a
time.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator, Sequence
from contextlib import closing
from itertools import repeat
from typing import Any, NamedTuple

from ironkv.cli.failure import Refused
from ironkv.cli.offline.data_source import DataSource
from ironkv.cli.offline.key_listing import KeyName, print_names
from ironkv.cli.offline.log_listing import LogLine, commands_in, lines_of, written_keys
from ironkv.cli.output import Report, counted, note, shown, warn
from ironkv.errors import LOCAL_FAILURES, FatalError
from ironkv.raft.messages import BATCH
from ironkv.resp.replies import Reply, encode
from ironkv.state.commands.scripting.effects import EFFECTS, handler_of
from ironkv.state.commands.transactions import EXEC, execute
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import StateMachine


class Omission(NamedTuple):
    """A command to leave out: the index of its entry, its position there from 1, and its line in the log."""

    entry: int
    position: int
    line: LogLine


class Undone(NamedTuple):
    """Result of `replay_without`."""

    machine: StateMachine
    omissions: list[Omission]
    differing: list[KeyName]
    """Keys of the commands whose replies differ from those in the cluster."""
    surplus: list[KeyName]
    """Keys that the cluster has, but `machine` does not, such as the new name after a mistaken RENAME."""

    def explain(self) -> None:
        """Print on stderr what was left out, and which keys the operator should check."""
        for entry, position, line in self.omissions:
            words = " ".join(shown(word, 60) for word in line.words[:8])
            note(f"left out command {position} of entry {entry}: db{line.database} {words}")
        if self.differing:
            warn(
                "later commands now have other results than their clients got. Check the "
                f"{counted(len(self.differing), 'key')} of these commands:"
            )
            print_names(self.differing)


def replay_without(
    source: DataSource, places: Sequence[tuple[int, int]], last: int, report: Report
) -> Undone:
    """Rebuild the state as of entry `last` without some commands. Raises Refused and FatalError.

    `places` are (entry, position) as in `arguments.log_position`. Without any, this is an ordinary replay.
    """
    if not places:
        return Undone(source.state(last, report), [], [], [])
    omissions = [_find(source, entry, position, last) for entry, position in sorted(places)]
    start = omissions[0].entry - 1
    old_replies, old_keys = _replay_unchanged(source, start, last, report)
    machine = source.state(start, report)
    differing: dict[KeyName, None] = {}
    results = _replay(source, machine, last, omissions, report)
    for (database, write, reply), old_reply in zip(results, old_replies, strict=True):
        if hash(encode(reply)) != old_reply:
            differing.update(dict.fromkeys(KeyName(database, key) for key in written_keys(write)))
    surplus = [
        KeyName(database, key)
        for database, keys in old_keys.items()
        for key in keys
        if machine.keyspace.database(database).look_at(key) is None
    ]
    return Undone(machine, omissions, [*differing], surplus)


def _find(source: DataSource, index: int, position: int, last: int) -> Omission:
    """Return the command at this place. Position 0 means the entry's only command. Raises Refused."""
    if index > last:
        raise Refused(f"--without {index} is after entry {last}, at which the replay of {source.path} ends")
    if index <= source.reach[0]:
        raise Refused(
            f"--without {index} is out of reach: {source.path} no longer has the data from before that entry"
        )
    (entry,) = source.entries(index, index)
    lines = [line for line in lines_of(entry)[1] if line.write]
    if not lines or position > len(lines) or (not position and len(lines) > 1):
        raise Refused(
            f"entry {index} has {counted(len(lines), 'command')}: give --without the first word of the "
            f"command's line in `ironkv dump --log --from {index} --to {index}`"
        )
    position = position or 1
    line = lines[position - 1]
    if sum(each.write is line.write for each in lines) > 1:  # such as a part of a migration's stream
        raise Refused(f"command {position} of entry {index} was logged as one with others, so it must stay")
    return Omission(index, position, line)


def _replay_unchanged(
    source: DataSource, start: int, last: int, report: Report
) -> tuple[Sequence[int], dict[int, list[bytes]]]:
    """Return the hash of each reply after entry `start`, and the keys that each database has in the end."""
    machine = source.state(start, report)
    with closing(machine.keyspace) as keyspace:
        results = _replay(source, machine, last, (), report)
        replies = array("q", (hash(encode(reply)) for _, _, reply in results))
        return replies, {db.index: [*db.keys()] for db in keyspace.used()}


def _replay(
    source: DataSource, machine: StateMachine, last: int, omissions: Sequence[Omission], report: Report
) -> Iterator[tuple[int, list[Any], Reply]]:
    """Apply the entries up to `last`, and yield (database, write, reply) for each write in them."""
    machine.handlers = {**machine.handlers, EFFECTS: _apply_effects}
    doing = "replaying the journal" + (" without the command" if omissions else "")
    first = machine.applied + 1
    for entry in source.entries(first, last):
        if entry.kind is not BATCH:
            machine.apply(entry)
            continue
        stamp_ms, items = entry_codec.decode(entry.data)
        if positions := [each.position for each in omissions if each.entry == entry.index]:
            writes = [line.write for line in commands_in(items) if line.write]
            for position in positions:
                # An empty transaction does nothing, but has a reply, so the two replays stay in step.
                writes[position - 1][:] = [EXEC, 0, []]
        yield from _pair(items, iter(machine.run(entry.index, stamp_ms, items)), 0)
        report(doing, (entry.index + 1 - first) / (last + 1 - first))


def _pair(
    items: list[Any], replies: Iterator[Reply], database: int
) -> Iterator[tuple[int, list[Any], Reply]]:
    """Yield (database, write, reply) for each write, including those in transactions and scripts."""
    for item in items:
        if isinstance(item, int):
            database = item
            continue
        reply = next(replies)
        if item[0] in (EXEC, EFFECTS) and item[-1]:
            # An aborted transaction has a single reply.
            yield from _pair(item[-1], iter(reply) if isinstance(reply, list) else repeat(reply), database)
        else:
            yield database, item, reply


def _apply_effects(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply the effects of a script like a transaction, which has a reply for each of its writes.

    On a node, an effect that fails means that the replicas differ. Here it is just another result.
    """
    return execute(db, now_ms, 0, item[1], _apply_effect)


def _apply_effect(db: Database, effect: Any, now_ms: int) -> Reply:
    try:
        return handler_of(effect)(db, effect, now_ms)
    except (FatalError, *LOCAL_FAILURES):
        raise
    except Exception as error:
        return repr(error).encode()
