"""Stand-ins for the log and for a connection, with which `Proposals` runs without a node."""

from collections.abc import Callable
from typing import Any

from ironkv.errors import NotAvailable
from ironkv.raft.messages import Entry
from ironkv.replication.writes.batch import ReplyReceiver
from ironkv.resp.replies import Reply
from ironkv.state.machine.state_machine import StateMachine

NOT_READ = NotAvailable("CLUSTERDOWN")


class LogOf:
    """`ProposalLog` for tests: a list of entries, with a lease that always holds."""

    def __init__(self, machine: StateMachine, entries: list[Entry], append: Callable[[bytes], Entry]) -> None:
        self._machine = machine
        self._entries = entries
        self.append = append

    @property
    def next_index(self) -> int | None:
        last = len(self._entries)
        return last + 1 if self._machine.applied == last else None

    def must_wait(self) -> bool:
        return False

    def confirm(self, confirmed: Callable[[NotAvailable | None], None]) -> None:
        confirmed(None)


class Asker(ReplyReceiver):
    """Connection as `Proposals` sees it, with a record of its requests and replies."""

    def __init__(self, name: int) -> None:
        super().__init__()
        self.name = name
        self.asked: list[tuple[str, Any]] = []
        self.told: list[Reply] = []

    def deliver(self, replies: list[Reply]) -> None:
        assert replies
        self.pending -= len(replies)
        self.told += replies
