"""Operations of a job queue's clients on a node that runs short of memory.

Redis replays them without a limit. So a request that got OOM must be missing from the log, and all other
replies must be those of a server with enough memory. A fetch that is held back is a blocking command without
an element, and the replay checks that it has taken none.
"""

from itertools import count
from typing import Any

from tests.serial.grammar import Args
from tests.serial.operations import MARK_KEY, Kind, Operation, Outcome, Session
from tests.serial.workload import row_of, writes
from tests.state.commands.wire import ErrorReply


def is_out_of_memory(operation: Operation) -> bool:
    """Return whether a command, or a transaction as a whole, was refused with OOM."""
    replies = operation.replies
    if not (replies and isinstance(replies[-1], ErrorReply)):
        return False
    return any(isinstance(each, ErrorReply) and "OOM command not allowed" in each for each in replies)


class JobOperations:
    """What the clients of a queue have sent and were told. No two of their writes may have the same words."""

    def __init__(self) -> None:
        self._ticks = count(1)
        self.operations: list[Operation] = []

    def begin(self, session: Session, commands: list[Args]) -> Operation:
        """Return the operation for one command, or for a transaction of several. It must be sent now."""
        tick = next(self._ticks)
        if len(commands) > 1:
            # A library's transaction may carry any write, so the mark does not change what is refused.
            mark = b"%d" % tick
            parts: list[Any] = [*commands, [b"SET", MARK_KEY, mark]]
            operation = Operation(session, Kind.MARKED, parts, is_transaction=True, mark=mark)
        else:
            row = row_of(commands[0])
            assert row is not None
            kind = Kind.BLOCKING if row.blocks else Kind.WRITE if writes(commands[0]) else Kind.READ
            operation = Operation(session, kind, [*commands])
        operation.began = tick
        self.operations.append(operation)
        return operation

    def answered(self, operation: Operation, replies: list[Any]) -> None:
        operation.answer(replies, next(self._ticks))
        if is_out_of_memory(operation):
            operation.outcome = Outcome.NOT_DONE
