"""The option `--without`: replay the log to its end, but leave out a mistaken command.

For example, a list has 100 elements, somebody sends FLUSHALL, and a client pushes two more. The state before
the flush has 100 elements, and the cluster has 2. The replay without the flush has all 102.

Without the mistake, later commands may behave differently than they did in the cluster: an LPOP would take
another element than its client has received, and a SETNX may now do nothing. The log holds no replies, so the
tool replays it twice. The first replay is unchanged, and notes what each write did in the cluster. The second
replay leaves out the mistake, and treats each later write in one of three ways:

- A write that failed in the cluster is left out. Otherwise, a client that has retried a write would see it
  applied once for each attempt.
- A write that chose elements is repeated for exactly those elements (`state.commands.exact_forms`).
- Any other write is repeated as it is.

A rescued key never expires before the key that has taken its place in the cluster. For example, a rate
limiter sends `SET hits 0 EX 60 NX` and `INCR hits`. Without the mistake, the SET finds the rescued key and
does nothing. If that key then expired first, a later INCR would create a counter that never expires.

`undo_report` tells the operator where these writes have met rescued data. The keys of only one replay are in
memory at a time.

A mistake often shares its entry with the writes of other clients. So `--at 4711:5`, which ends a replay after
the fifth command of an entry, is implemented here, too.
"""

import shlex
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from functools import partial
from itertools import chain, groupby
from operator import itemgetter
from typing import Any, NamedTuple

from ironkv.cli.arguments import WithinEntry
from ironkv.cli.failure import Refused
from ironkv.cli.offline.data_source import DataSource, must_have_all_writes
from ironkv.cli.offline.key_listing import NAMES_MAX, KeyName, print_names
from ironkv.cli.offline.log_listing import LogLine, commands_in, is_flush, lines_of, written_keys
from ironkv.cli.offline.undo_report import (
    KeyResult,
    LaterWrite,
    Lengths,
    length_of,
    print_limits,
    print_results,
)
from ironkv.cli.output import Report, counted, note, shown, warn
from ironkv.errors import LOCAL_FAILURES, CommandError, FatalError
from ironkv.raft.messages import BATCH, Entry
from ironkv.resp.replies import Reply
from ironkv.state.commands.exact_forms import CHOOSES, EXACT_FORMS, Repeat
from ironkv.state.commands.scripting.effects import EFFECTS, handler_of
from ironkv.state.commands.table import check_failed, command_named
from ironkv.state.commands.transactions import EXEC, execute
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.slots import SLOTS


class Omission(NamedTuple):
    """A command to leave out of the replay.

    It has the index of its log entry, its position in that entry (1 for the first command), and its line as
    `ironkv dump --log` shows it.
    """

    entry: int
    position: int
    line: LogLine


class Undone(NamedTuple):
    """Result of `replay_without`."""

    machine: StateMachine
    omissions: list[Omission]
    results: Mapping[KeyName, KeyResult]
    """Keys with rescued data that later commands have written."""
    surplus: list[KeyName]
    """Keys that the cluster has, but `machine` does not, such as the new name after a mistaken RENAME."""
    lost_slots: int = 0
    """Number of slots that have moved to other shards since the mistake. `machine` lacks their old keys."""
    later_flushes: Sequence[Omission] = ()
    """Flushes after the first mistake that were not left out."""
    other_keys: Sequence[KeyName] = ()
    """Keys without rescued data that later commands have changed, perhaps in reaction to the mistake."""
    is_partial: bool = False
    """Whether `machine` lacks the last commands of its last entry, because of `--at ENTRY:N`."""

    @property
    def before(self) -> str:
        """Value of `--at` for the data just before the first mistake, such as `4710` or `4711:4`."""
        entry, position, _ = self.omissions[0]
        if position == 1 or (entry < 24 and 10 < position <= 60):  # 10:15 would be a time of day
            return str(entry - 1)
        return f"{entry}:{position - 1}"

    def explain(self) -> None:
        """Print on stderr what was left out, and what later commands have done to the rescued data."""
        for entry, position, line in self.omissions[:NAMES_MAX]:
            words = " ".join(shown(word, 60) for word in line.words[:8])
            note(f"left out command {position} of entry {entry}: db{line.database} {words}")
        if further := self.omissions[NAMES_MAX:]:
            note(f"left out {counted(len(further), 'further command')}")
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
                f"--at {self.before} instead of --without, and import it last, without "
                "--replace. That also brings back keys that clients have deleted since"
            )
        if self.surplus:
            note(
                f"`ironkv import --replace` will delete {counted(len(self.surplus), 'key')} that would not "
                "exist without the mistake:"
            )
            print_names(self.surplus)
        if self.omissions:
            print_results(self.results, self.before)
            print_limits(self.other_keys)


def replay_without(
    source: DataSource, places: Sequence[tuple[int, int]], last: int, report: Report, at: int | None = None
) -> Undone:
    """Rebuild the state as of entry `last` without some commands. Raises Refused and FatalError.

    `places` names the commands to leave out: (4711, 2) is the second command of entry 4711, and (4711, 0) is
    that entry's only command. If `places` is empty, this is an ordinary replay. `at` is the option `--at`,
    which may end the replay within the entry `last`.
    """
    shortened = _shorten(source, last, at.position) if isinstance(at, WithinEntry) else None
    if not places:
        machine = source.state(last if shortened is None else last - 1, report)
        if shortened is not None:
            machine.apply(shortened)
        must_have_all_writes(machine, "leave it out with --without")
        return Undone(machine, [], {}, [], is_partial=shortened is not None)
    if isinstance(at, WithinEntry) and max(places) > (last, at.position):
        raise Refused(f"--without names a command after {last}:{at.position}, at which the replay ends")
    omissions: list[Omission] = []
    for index, of_entry in groupby(sorted(places), key=itemgetter(0)):
        omissions += _find(source, index, (position for _, position in of_entry), last)
    before = omissions[0].entry - 1
    history = _History(source.state(before, report), omissions)
    with closing(history.machine.keyspace) as keyspace:
        history.run(source, last, shortened, partial(report, "replaying the log"))
        final_keys = {db.index: [*db.keys()] for db in keyspace.used()}
        lost_slots = history.lost_slots
    repair = _Repair(source.state(before, report), history)
    repair.run(source, last, shortened, partial(report, "replaying the log without the command"))
    machine = repair.machine
    surplus = [
        KeyName(database, key)
        for database, keys in final_keys.items()
        for key in keys
        if machine.keyspace.database(database).look_at(key) is None
    ]
    return Undone(
        machine,
        omissions,
        repair.results,
        surplus,
        lost_slots,
        history.later_flushes,
        repair.other_keys,
        is_partial=shortened is not None,
    )


def _shorten(source: DataSource, index: int, position: int) -> Entry | None:
    """Return an entry without the commands after `position`, or None if there are none. Raises Refused."""
    if index <= source.reach[0]:
        raise Refused(
            f"--at {index}:{position} is out of reach: {source.path} has the data only from the end of entry "
            f"{source.reach[0]} on"
        )
    (entry,) = source.entries(index, index)
    stamp_ms, items = entry_codec.decode(entry.data) if entry.kind is BATCH else (0, [])
    writes = [line.write for line in commands_in(items) if line.write]
    if position > len(writes):
        raise Refused(
            f"--at {index}:{position} does not exist: entry {index} has {counted(len(writes), 'command')}"
        )
    if position == len(writes):
        return None
    if writes[position] is writes[position - 1]:  # such as a part of a migration's stream
        raise Refused(f"command {position} of entry {index} was logged as one with the next command")
    return Entry(index, entry.term, BATCH, entry_codec.encode(stamp_ms, _up_to(items, writes[position - 1])))


def _up_to(items: list[Any], last_write: list[Any]) -> list[Any]:
    """Return the items up to a write, which may be in a transaction or a script; [] if it is not there."""
    for number, item in enumerate(items):
        if item is last_write:
            return items[: number + 1]
        if (
            not isinstance(item, int)
            and item[0] in (EXEC, EFFECTS)
            and (inner := _up_to(item[-1], last_write))
        ):
            return [*items[:number], [*item[:-1], inner]]
    return []


def _find(source: DataSource, index: int, positions: Iterable[int], last: int) -> Iterator[Omission]:
    """Yield these commands of an entry. Position 0 means the entry's only command. Raises Refused."""
    if index > last:
        raise Refused(f"--without {index} is after entry {last}, at which the replay of {source.path} ends")
    if index <= source.reach[0]:
        raise Refused(
            f"--without {index} is out of reach: {source.path} has the data and all later writes only from "
            f"entry {source.reach[0]} on"
        )
    (entry,) = source.entries(index, index)
    lines = [line for line in lines_of(entry)[1] if line.write]
    lines_of_write = Counter(id(line.write) for line in lines)
    for wanted in positions:
        if not lines or wanted > len(lines) or (not wanted and len(lines) > 1):
            raise Refused(
                f"entry {index} has {counted(len(lines), 'command')}: give --without the first word of the "
                f"command's line in `ironkv dump {shlex.quote(str(source.path))} --log --from {index} "
                f"--to {index}`"
            )
        position = wanted or 1
        line = lines[position - 1]
        if lines_of_write[id(line.write)] > 1:  # such as a part of a migration's stream
            raise Refused(
                f"command {position} of entry {index} was logged as one with others, so it must stay"
            )
        if line.words[0].upper() == b"ACL":
            raise Refused(
                f"command {position} of entry {index} changes users, but an export has no users: correct the "
                "mistake with ACL SETUSER"
            )
        yield Omission(index, position, line)


class _Replay(ABC):
    """One pass over the log from the first mistake on, which gives each write to `_apply`."""

    def __init__(self, machine: StateMachine, omissions: Sequence[Omission]) -> None:
        self.machine = machine
        self.omissions = omissions
        self.positions: dict[int, set[int]] = {}
        """Positions of the commands to leave out, by log entry."""
        for each in omissions:
            self.positions.setdefault(each.entry, set()).add(each.position)
        self._numbers: dict[int, int] = {}
        """Number of each write of the present entry, by its `id`. Both replays count the writes alike."""
        self._count = 0

    def run(
        self, source: DataSource, last: int, shortened: Entry | None, report: Callable[[float], None]
    ) -> None:
        """Apply the entries up to `last`, with `shortened` in place of the last one. Raises FatalError."""
        machine = self.machine
        first = machine.applied + 1
        entries = (
            chain(source.entries(first, last - 1), [shortened]) if shortened else source.entries(first, last)
        )
        for entry in entries:
            if entry.kind is not BATCH:
                machine.apply(entry)
                continue
            stamp_ms, items = entry_codec.decode(entry.data)
            self._numbers = {id(write): number for number, write in enumerate(_writes(items), self._count)}
            self._count += len(self._numbers)
            self._begin_entry(entry, items)
            machine.handlers = {item[0]: self._handle for item in items if not isinstance(item, int)}
            machine.run(entry.index, stamp_ms, [*_one_by_one(items)])
            report((entry.index + 1 - first) / (last + 1 - first))

    def _handle(self, db: Database, item: Any, now_ms: int) -> Reply:
        if item[0] == EXEC:
            return execute(db, now_ms, item[1], item[2], self._handle)
        if item[0] == EFFECTS:
            return execute(db, now_ms, 0, item[1], self._handle)
        try:
            self._apply(db, item, now_ms, self._numbers[id(item)])
        except (FatalError, *LOCAL_FAILURES):
            raise
        except Exception as error:  # the state machine would only log it, and go on without the write
            raise FatalError(f"entry {self.machine.applied} cannot be replayed: {error!r}") from error
        return None

    @abstractmethod
    def _begin_entry(self, entry: Entry, items: list[Any]) -> None:
        """Look at an entry and its decoded items, before they are applied."""

    @abstractmethod
    def _apply(self, db: Database, write: list[Any], now_ms: int, number: int) -> None:
        """Apply a single write, which may belong to a transaction or to a script."""


class _History(_Replay):
    """The first replay, which notes what each write did in the cluster."""

    def __init__(self, machine: StateMachine, omissions: Sequence[Omission]) -> None:
        super().__init__(machine, omissions)
        self.lengths: list[tuple[Lengths, ...] | None] = []
        """For each write by its number: the lengths of its keys, or None if it has failed or not run."""
        self.repeats: dict[int, Repeat] = {}
        """Exact effects of the writes that have chosen elements, by their numbers."""
        self.deadlines: dict[tuple[int, bytes], int] = {}
        """Deadlines that writes have given to keys without one, by the write's number and the key."""
        self.last_changes: dict[KeyName, int] = {}
        """Number of the last write that has changed each key."""
        self.later_flushes: list[Omission] = []
        self._known: dict[tuple[Lengths, ...], tuple[Lengths, ...]] = {}
        """Distinct values of `lengths`. Most of them occur many times, and sharing them saves memory."""
        self._owned_at_first = self._always_owned = self._owned_now()

    @property
    def lost_slots(self) -> int:
        """Number of slots that this shard has given to others. One that has returned has lost its keys."""
        return (self._owned_at_first & ~(self._always_owned & self._owned_now())).bit_count()

    def _owned_now(self) -> int:
        ownership = self.machine.keyspace.slot_ownership
        return (1 << SLOTS) - 1 if ownership is None else ownership.owned_bits

    def _begin_entry(self, entry: Entry, items: list[Any]) -> None:
        self.lengths += [None] * len(self._numbers)
        self._always_owned &= self._owned_now()
        if b"FLUSH" in entry.data.upper():  # making the lines is much slower than this test
            left_out = self.positions.get(entry.index, ())
            for position, line in enumerate((line for line in commands_in(items) if line.write), 1):
                place = entry.index, position
                if is_flush(line) and place > self.omissions[0][:2] and position not in left_out:
                    self.later_flushes.append(Omission(*place, line))

    def _apply(self, db: Database, write: list[Any], now_ms: int, number: int) -> None:
        keys = written_keys(write)
        before = [length_of(db, key) for key in keys]
        without_deadline = [key for key in keys if db.deadline(key) is None]
        changes = db.keyspace.counters.changes
        command = command_named(write[0].upper())
        try:
            if command is None or CHOOSES not in command.own_traits:
                _run(db, write, now_ms)
            elif repeat := EXACT_FORMS[command.name](db, write, partial(_run, db, write, now_ms)):
                self.repeats[number] = repeat
        except CommandError:
            check_failed(write)
            return
        lengths = tuple(Lengths(length, length_of(db, key)) for key, length in zip(keys, before, strict=True))
        self.lengths[number] = self._known.setdefault(lengths, lengths)
        if db.keyspace.counters.changes != changes:
            self.last_changes.update((KeyName(db.index, key), number) for key in keys)
        for key in without_deadline:
            if deadline_ms := db.deadline(key):
                self.deadlines[number, key] = deadline_ms


class _Repair(_Replay):
    """The second replay, which leaves out the mistakes."""

    def __init__(self, machine: StateMachine, history: _History) -> None:
        super().__init__(machine, history.omissions)
        self.results: dict[KeyName, KeyResult] = {}
        self._history = history
        self._mistakes: set[int] = set()
        """The `id` of each write of the present entry that is left out."""
        self._rescued: set[KeyName] = set()
        """Keys that are known to hold other data than in the cluster."""
        self._first_mistake = len(history.lengths)
        """Number of the first write that is left out."""

    @property
    def other_keys(self) -> list[KeyName]:
        """Keys without rescued data that writes have changed after the first mistake."""
        changes = self._history.last_changes.items()
        return [
            name for name, number in changes if number > self._first_mistake and name not in self._rescued
        ]

    def _begin_entry(self, entry: Entry, items: list[Any]) -> None:
        self._mistakes = set()
        if positions := self.positions.get(entry.index):
            numbered = [line.write for line in commands_in(items) if line.write]
            self._mistakes = {id(numbered[position - 1]) for position in positions}

    def _apply(self, db: Database, write: list[Any], now_ms: int, number: int) -> None:
        in_cluster = self._history.lengths[number]
        if in_cluster is None:
            return
        names = [KeyName(db.index, key) for key in written_keys(write)]
        if id(write) in self._mistakes:
            self._first_mistake = min(self._first_mistake, number)
            self._rescued.update(names)
            return
        later_writes = []
        for name, lengths in zip(names, in_cluster, strict=True):
            if name in self._rescued or length_of(db, name.name) != lengths.before:
                self._rescued.add(name)
                later_writes.append(LaterWrite(db, name, write, lengths))
        has_failed = False
        try:
            if repeat := self._history.repeats.pop(number, None):
                repeat(db, now_ms)
            else:
                _run(db, write, now_ms)
        except CommandError:  # such as WRONGTYPE for a rescued key
            has_failed = True
        for later in later_writes:
            outcome = later.outcome(has_failed=has_failed)
            known = self.results.get(later.key)
            if known is None or outcome.urgency > known.outcome.urgency:
                self.results[later.key] = KeyResult(outcome, shown(write[0].upper()), self.machine.applied)
            key = later.key.name
            if (own_ms := db.deadline(key)) and own_ms < self._history.deadlines.get((number, key), 0):
                db.set_deadline(key, self._history.deadlines[number, key])


def _run(db: Database, write: list[Any], now_ms: int) -> Reply:
    """Apply a write or an effect. Raises CommandError for any failure that a node would turn into a reply."""
    try:
        return handler_of(write)(db, write, now_ms)
    except (CommandError, FatalError, *LOCAL_FAILURES):
        raise
    except Exception as error:
        raise CommandError("ERR internal error") from error


def _writes(items: list[Any]) -> Iterator[list[Any]]:
    """Yield the writes among the items of an entry, including those in transactions and scripts."""
    for item in items:
        if isinstance(item, int):
            continue
        if item[0] in (EXEC, EFFECTS):
            yield from _writes(item[-1])
        else:
            yield item


def _one_by_one(items: list[Any]) -> Iterator[Any]:
    """Yield the items, and select the database before each. So the applier finds no bulk of equal writes.

    It would apply a bulk without asking `StateMachine.handlers`.
    """
    database = 0
    for item in items:
        if isinstance(item, int):
            database = item
        else:
            yield database
            yield item
