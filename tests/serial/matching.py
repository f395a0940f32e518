"""The writes of the committed log, each with the operation that it comes from."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from ironkv.modules.migration.commands.follow import SOURCE
from ironkv.raft.messages import Entry, EntryKind
from ironkv.resp.replies import NULL_ARRAY
from ironkv.state.commands.scripting.effects import EFFECTS, POP_RETURNED
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import StateMachine
from tests.serial.operations import MARK_KEY, Kind, Operation, Outcome, shown
from tests.serial.workload import Words, reply_shows_noop, row_of, words_of
from tests.sim.checks import must

WITHOUT_KEYS: Final = frozenset(
    {b"ACL", b"FUNCTION", b"SCRIPT", b"SCRIPT-TEXT", b"LIBRARIES", b"FEATURE-LEVEL", b"FIRST-USERS", SOURCE}
    | {b"SETTINGS-USERS", b"SETTINGS-SET", b"SETTINGS-FILES"}
    | {b"SESSION-OPEN", b"SESSION-END", b"MESSAGE", b"REPLIES-RECEIVED"}
)
"""Commands and effects that change no key, so that they may come from others than the recorded clients."""


@dataclass(eq=False)
class Logged:
    """An item of the log. An entry without any has one with no words, which only stands for its time."""

    index: int
    now_ms: int
    item: list[Any]
    operation: Operation | None = None
    is_noop: bool = False
    """Whether it is a write such as RPOP that has found nothing (`_without_noops`)."""

    @property
    def is_attempt(self) -> bool:
        """Whether it is an attempt of a blocking command."""
        row = row_of(self.item) if self.item else None
        return row is not None and row.blocks and (row.name != "XREADGROUP" or b"BLOCK" in self.item)

    @property
    def is_return(self) -> bool:
        """Whether it puts back what an attempt has taken."""
        return self.item[:1] == [EFFECTS] and any(
            each[:1] == [POP_RETURNED] for each in self.item[1][-1:] if isinstance(each, list)
        )


def match(entries: Iterable[Entry], operations: list[Operation], since: int = 0) -> list[tuple[int, Logged]]:
    """Return the items after the entry `since`, with their databases.

    Raises Violation for a write that nobody has sent.
    """
    log = [(database, each) for database, each in _items(entries) if each.index > since]
    by_mark = {each.mark: each for each in operations if each.kind is Kind.MARKED}
    sent: defaultdict[Words, list[Operation]] = defaultdict(list)
    for operation in operations:
        if operation.kind is Kind.WRITE and operation.outcome is not Outcome.NOT_DONE:
            sent[words_of(operation.args)].append(operation)
    logged: defaultdict[Words, list[Logged]] = defaultdict(list)
    for _, each in log:
        if not each.item or each.is_attempt or each.is_return:
            continue
        if (pop := _lone_pop(each.item)) is not None:
            logged[words_of(pop)].append(each)
        elif each.item[0] in (b"EXEC", EFFECTS):
            _match_mark(each, by_mark)
        elif not _is_foreign(each.item):
            logged[words_of(each.item)].append(each)
    for words, all_items in logged.items():
        items, candidates = _without_noops(all_items, sent[words])
        if items:
            _match_words(items, candidates)
    return log


def _items(entries: Iterable[Entry]) -> Iterator[tuple[int, Logged]]:
    now_ms = 0
    machine = StateMachine()
    for entry in entries:
        if entry.kind is EntryKind.BATCH:
            stamp_ms, items = entry_codec.decode(entry.data)
            machine.applied = entry.index - 1  # the steps of a migration refer to each other by index
            replies = iter(machine.run(entry.index, stamp_ms, items))
            now_ms = max(now_ms, stamp_ms)
            database = 0
            yield 0, Logged(entry.index, now_ms, [])
            for item in items:
                if isinstance(item, int):
                    database = item
                    continue
                is_noop = _is_nothing(next(replies)) and reply_shows_noop(item)
                if not _is_own(item):
                    yield database, Logged(entry.index, now_ms, item, is_noop=is_noop)
    machine.keyspace.close()  # or the simulation would take it for a leak of a node


def _is_nothing(reply: object) -> bool:
    return reply is None or reply is NULL_ARRAY or (isinstance(reply, int | list) and not reply)


def _without_noops(items: list[Logged], operations: list[Operation]) -> tuple[list[Logged], list[Operation]]:
    """Return the items and the operations with the same words, except those that have found nothing.

    The leader logs an RPOP of an empty list only sometimes, such as behind another write. If clients have got
    null three times and the log has one such RPOP, nothing tells whose it is. So all three are judged like
    reads, and the item is left out of the replay. IronKV's own state machine says which items have found
    nothing. If it is wrong, Redis disagrees with a reply or with the final state.
    """
    others = [each for each in items if not each.is_noop]
    if not reply_shows_noop(items[0].item):
        return others, operations
    words = shown(items[-1].item)
    must(len(items) <= len(operations), f"the log has a write that nobody may expect: {words}")
    return others, [
        each
        for each in operations
        if each.outcome is not Outcome.ANSWERED or not _is_nothing(each.replies[-1])
    ]


def _lone_pop(item: list[Any]) -> list[bytes] | None:
    """Return the request if an item is an SPOP whose members the leader has chosen, else None."""
    commands = [each for each in item[1] if isinstance(each, list)] if item[0] == EFFECTS else []
    if len(commands) == 1 and commands[0][0] == b"SPOP" and not _is_own(commands[0]):
        return commands[0][:3]
    return None


def _is_own(item: list[Any]) -> bool:
    """Return whether a command names a key that begins with `own:`, which no recorded client sees."""
    return any(isinstance(word, bytes) and word.startswith(b"own:") for word in item)


def _is_foreign(item: list[Any]) -> bool:
    """Return whether an item changes no key of the recorded clients, and is not part of a migration."""
    return _is_own(item) or item[0] in WITHOUT_KEYS or (item[0] == b"IRONKV" and item[1].upper() != b"FOLLOW")


def _match_mark(logged: Logged, by_mark: dict[bytes, Operation]) -> None:
    commands = [each for each in logged.item[-1] if isinstance(each, list)]
    marks = [each[2] for each in commands if each[:2] == [b"SET", MARK_KEY]]
    if not marks:
        must(all(map(_is_foreign, commands)), f"entry {logged.index} has writes of nobody: {logged.item}")
        return
    must(len(marks) == 1 and marks[0] in by_mark, f"entry {logged.index} repeats a write: {logged.item}")
    logged.operation = operation = by_mark.pop(marks[0])
    must(operation.outcome is not Outcome.NOT_DONE, f"entry {logged.index} has a refused write: {operation}")


def _match_words(items: list[Logged], operations: list[Operation]) -> None:
    """Match the items that have the same words with their operations, which are in the same order."""
    words = shown(_lone_pop(items[-1].item) or items[-1].item)
    must(
        len(items) <= len(operations), f"entry {items[-1].index} has a write that nobody may expect: {words}"
    )
    spare = len(items) - sum(each.outcome is Outcome.ANSWERED for each in operations)
    rest = iter(items)
    for operation in operations:
        if operation.outcome is not Outcome.ANSWERED:
            spare -= 1
            if spare < 0:
                continue
        if (logged := next(rest, None)) is not None:
            logged.operation = operation
