"""The option `--without`: replay the log to its end, but leave out a mistaken command.

For example, a list has 100 elements, somebody sends FLUSHALL, and a client pushes two more. The state before
the flush has 100 elements, and the cluster has 2. The replay without the flush has all 102.

Without the mistake, later commands may behave differently than they did in the cluster: the first RPUSH
returns 101 instead of 1, and a SETNX may now do nothing. The operator should check the keys of such commands.
The log holds no replies, so the tool replays it twice, first unchanged and then without the mistake, and
compares the replies. Replies alone would miss some differences: SET replies OK whether it creates a key, or
overwrites one that exists only because the mistake was left out. So the tool also compares whether each
written key existed. The data of only one replay is in memory at a time.
"""

from __future__ import annotations

import shlex
from array import array
from collections.abc import Iterator, Sequence
from contextlib import closing
from itertools import repeat
from typing import Any, Final, NamedTuple

from ironkv.cli.failure import Refused
from ironkv.cli.offline.data_source import DataSource
from ironkv.cli.offline.key_listing import KeyName, print_names
from ironkv.cli.offline.log_listing import LogLine, commands_in, is_flush, lines_of, written_keys
from ironkv.cli.output import Report, counted, note, shown, warn
from ironkv.errors import LOCAL_FAILURES, FatalError
from ironkv.raft.messages import BATCH
from ironkv.resp.replies import NULL_ARRAY, Reply, encode
from ironkv.state.commands.scripting.effects import EFFECTS, handler_of
from ironkv.state.commands.scripting.redis_call import REPEATED_BY_UNDO
from ironkv.state.commands.table import command_named
from ironkv.state.commands.transactions import EXEC, execute
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.slots import SLOTS

_NOTHING: Final[Sequence[Any]] = (EXEC, 0, [])
"""An empty transaction, which replaces an omitted write, so that both replays have as many replies."""
_EMPTY_REPLIES: Final = frozenset(map(hash, (encode(None), encode(NULL_ARRAY), encode([]))))
"""Hashes of the replies of a pop that has found no element."""
_FAILED: Final = hash(b"-")
"""Hash that stands for every error reply."""


class Omission(NamedTuple):
    """A command to leave out of the replay.

    It has the index of its log entry, its position in that entry (1 for the first command), and its line as
    `ironkv dump --log` shows it.
    """

    entry: int
    position: int
    line: LogLine


class _Result(NamedTuple):
    """The outcome of one write in a replay: its keys, and hashes for the comparison with the other replay."""

    database: int
    keys: list[bytes]
    reply_hash: int
    presence_hash: int
    """Hash of which of the keys existed before the write's entry."""


class _History(NamedTuple):
    """Results of the unchanged replay, from the mistake on. The sequences have one hash for each write."""

    reply_hashes: Sequence[int]
    presence_hashes: Sequence[int]
    final_keys: dict[int, list[bytes]]
    lost_slots: int
    """Number of slots that this shard has given to others."""


class Undone(NamedTuple):
    """Result of `replay_without`."""

    machine: StateMachine
    omissions: list[Omission]
    differing: list[KeyName]
    """Keys of the commands that have other replies than in the cluster, or find other keys."""
    surplus: list[KeyName]
    """Keys that the cluster has, but `machine` does not, such as the new name after a mistaken RENAME."""
    lost_slots: int = 0
    """Number of slots that have moved to other shards since the mistake. `machine` lacks their old keys."""
    later_flushes: Sequence[Omission] = ()
    """Flushes after the first mistake that were not left out."""

    def explain(self) -> None:
        """Print on stderr what was left out, and which keys the operator should check."""
        for entry, position, line in self.omissions:
            words = " ".join(shown(word, 60) for word in line.words[:8])
            note(f"left out command {position} of entry {entry}: db{line.database} {words}")
        if self.later_flushes:
            entry, position, line = self.later_flushes[0]
            warn(
                f"the replay repeats {counted(len(self.later_flushes), 'later flush', 'later flushes')}, "
                "which may delete the rescued keys again. Leave out each flush that was a mistake, for "
                f"example with a further --without {entry}:{position} for db{line.database} "
                f"{shown(line.words[0])}"
            )
        if self.lost_slots:
            warn(
                f"the undo is incomplete: it lacks the keys of {counted(self.lost_slots, 'slot')} that have "
                "moved to other shards since the mistake. To get these keys, make another export with "
                f"--at {self.omissions[0].entry - 1} instead of --without, and import it last, without "
                "--replace. That also brings back keys that clients have deleted since"
            )
        if self.differing:
            warn(
                "later commands now meet other data, or have other results than their clients got. Check "
                f"the {counted(len(self.differing), 'key')} of these commands:"
            )
            print_names(self.differing)


def replay_without(
    source: DataSource, places: Sequence[tuple[int, int]], last: int, report: Report
) -> Undone:
    """Rebuild the state as of entry `last` without some commands. Raises Refused and FatalError.

    `places` names the commands to leave out: (4711, 2) is the second command of entry 4711, and (4711, 0) is
    that entry's only command. If `places` is empty, this is an ordinary replay.
    """
    if not places:
        return Undone(source.state(last, report), [], [], [])
    omissions = [_find(source, entry, position, last) for entry, position in sorted(places)]
    history = _replay_unchanged(source, omissions, last, report)
    machine = source.state(omissions[0].entry - 1, report)
    with_other_reply: dict[KeyName, None] = {}
    with_other_presence: dict[KeyName, None] = {}
    results = _replay(source, machine, last, omissions, iter(history.reply_hashes), report)
    for result, reply, presence in zip(results, history.reply_hashes, history.presence_hashes, strict=True):
        if (result.reply_hash, result.presence_hash) != (reply, presence):
            names = with_other_presence if result.reply_hash == reply else with_other_reply
            names.update(dict.fromkeys(KeyName(result.database, key) for key in result.keys))
    differing = with_other_reply | with_other_presence  # a cache rewrites many keys, so these come last
    surplus = [
        KeyName(database, key)
        for database, keys in history.final_keys.items()
        for key in keys
        if machine.keyspace.database(database).look_at(key) is None
    ]
    flushes = [*_later_flushes(source, omissions, last)]
    return Undone(machine, omissions, [*differing], surplus, history.lost_slots, flushes)


def _later_flushes(source: DataSource, omissions: Sequence[Omission], last: int) -> Iterator[Omission]:
    """Yield the flushes that the replay repeats after the first mistake.

    The comparison of the two replays cannot notice them, because a flush names no keys and always replies OK.
    """
    places = {(each.entry, each.position) for each in omissions}
    for entry in source.entries(omissions[0].entry, last):
        if b"FLUSH" not in entry.data.upper():  # decoding is much slower than this test
            continue
        lines = [line for line in lines_of(entry)[1] if line.write]
        for position, line in enumerate(lines, 1):
            place = entry.index, position
            if is_flush(line) and place > min(places) and place not in places:
                yield Omission(*place, line)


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
            f"command's line in `ironkv dump {shlex.quote(str(source.path))} --log --from {index} "
            f"--to {index}`"
        )
    position = position or 1
    line = lines[position - 1]
    if sum(each.write is line.write for each in lines) > 1:  # such as a part of a migration's stream
        raise Refused(f"command {position} of entry {index} was logged as one with others, so it must stay")
    if line.words[0].upper() == b"ACL":
        raise Refused(
            f"command {position} of entry {index} changes users, but an export has no users: correct the "
            "mistake with ACL SETUSER"
        )
    return Omission(index, position, line)


def _replay_unchanged(
    source: DataSource, omissions: Sequence[Omission], last: int, report: Report
) -> _History:
    """Replay the log from the first mistake on, as the cluster has applied it."""
    machine = source.state(omissions[0].entry - 1, report)
    reply_hashes = array("q")
    presence_hashes = array("q")
    with closing(machine.keyspace) as keyspace:
        ownership = keyspace.slot_ownership
        owned = kept = (1 << SLOTS) - 1 if ownership is None else ownership.owned_bits
        for result in _replay(source, machine, last, omissions, None, report):
            reply_hashes.append(result.reply_hash)
            presence_hashes.append(result.presence_hash)
            if keyspace.slot_ownership is not None:  # a slot that leaves and returns has lost its keys, too
                kept &= keyspace.slot_ownership.owned_bits
        final_keys = {db.index: [*db.keys()] for db in keyspace.used()}
    return _History(reply_hashes, presence_hashes, final_keys, (owned ^ kept).bit_count())


def _replay(
    source: DataSource,
    machine: StateMachine,
    last: int,
    omissions: Sequence[Omission],
    old_replies: Iterator[int] | None,
    report: Report,
) -> Iterator[_Result]:
    """Apply the entries up to `last` to `machine`, and yield the result of each write in them.

    For the unchanged replay, `old_replies` is None, and all writes are applied. For the second replay,
    `old_replies` has the hashes of the first replay's replies, and the mistaken commands in `omissions` are
    left out.

    The second replay also leaves out the commands that originally failed, and pops that found nothing. For
    example, after the mistaken FLUSHALL, an XREADGROUP got NOGROUP and an LPOP got nil. Without the flush,
    both would take a job that no client has received. And a client that has retried a failed write would see
    it applied once for each attempt.
    """
    machine.handlers = {**machine.handlers, EFFECTS: _apply_effects}
    doing = "replaying the journal" + ("" if old_replies is None else " without the command")
    first = machine.applied + 1
    for entry in source.entries(first, last):
        if entry.kind is not BATCH:
            machine.apply(entry)
            continue
        stamp_ms, items = entry_codec.decode(entry.data)
        writes = [(database, write) for database, write, _ in _pair(items, repeat(None), 0)]
        mistakes = []
        if positions := [each.position for each in omissions if each.entry == entry.index]:
            numbered = [line.write for line in commands_in(items) if line.write]
            mistakes = [numbered[position - 1] for position in positions]
        if old_replies is not None:
            for _, write in writes:
                old_reply = next(old_replies)
                if old_reply == _FAILED or (old_reply in _EMPTY_REPLIES and _is_skipped_if_empty(write)):
                    write[:] = _NOTHING
            for write in mistakes:
                write[:] = _NOTHING
            mistakes = []
        found = [*_presence(machine.keyspace, writes, mistakes)]
        replies = _pair(items, iter(machine.run(entry.index, stamp_ms, items)), 0)
        for (database, _, reply), (keys, presence_hash) in zip(replies, found, strict=True):
            encoded = encode(reply)
            reply_hash = _FAILED if encoded.startswith(b"-") else hash(encoded)
            yield _Result(database, keys, reply_hash, presence_hash)
        report(doing, (entry.index + 1 - first) / (last + 1 - first))


def _is_skipped_if_empty(write: list[Any]) -> bool:
    """Return whether this write, like LPOP, must be left out of the replay if it originally found nothing.

    Without the mistake, such a write would remove an element that no client has received, and XREADGROUP
    would mark one as delivered. GETSET is never left out, because it writes a value even if it replies nil.
    Neither is GETDEL, because its client wanted that particular key to be deleted.
    """
    command = command_named(write[0])
    if command is None or REPEATED_BY_UNDO in command.own_traits:
        return False
    return command.deletes or command.fills is not None or "blocking" in command.flags


def _presence(
    keyspace: Keyspace, writes: Sequence[tuple[int, list[Any]]], mistakes: Sequence[list[Any]]
) -> Iterator[tuple[list[bytes], int]]:
    """For each write of the next entry, yield the write's keys and a hash of which of them exist.

    An entry is applied as a whole, so the state between two of its writes cannot be inspected. The existence
    is therefore read before the entry, with one correction: for writes that follow one of the `mistakes` in
    the same entry, the mistake's keys count as missing. After a mistake without keys, such as FLUSHALL, all
    keys count as missing.
    """
    removed: set[bytes] = set()
    is_flushed = False
    for database, write in writes:
        db = keyspace.database(database)
        keys = written_keys(write)
        exist = (db.look_at(key, as_logged=True) is not None and key not in removed for key in keys)
        yield keys, hash(tuple(each and not is_flushed for each in exist))
        if any(write is mistake for mistake in mistakes):
            removed.update(keys)
            is_flushed |= not keys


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
    """Apply the logged writes of a script as a transaction, so that each write has a reply to compare.

    On a node, a failure of such a write means that the replicas have diverged. Here a failure is expected
    when the mistake is left out, so it only counts as a different reply.
    """
    return execute(db, now_ms, 0, item[1], _apply_effect)


def _apply_effect(db: Database, effect: Any, now_ms: int) -> Reply:
    try:
        return handler_of(effect)(db, effect, now_ms)
    except (FatalError, *LOCAL_FAILURES):
        raise
    except Exception as error:
        return repr(error).encode()
