"""Attempts: what became of a client's open requests on earlier links, and which must not be sent again.

`ironkv.repetition` has the rule. Its terms are kept for each request, because the first requests of a run may
be answered before a leader is lost, and a later run may hold more of them.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice, takewhile

from ironkv.proxy.requests import Way, command_of, way_of
from ironkv.proxy.state import Transaction
from ironkv.repetition import NO_TERMS, Terms, is_exhausted
from ironkv.state.commands.table import READ, Args


class Attempts:
    """Unanswered attempts of the first requests in a client's queue."""

    __slots__ = ("_tried_in",)

    def __init__(self) -> None:
        self._tried_in: list[Terms] = []
        """Terms of each of these requests, in the order of the queue."""

    def __len__(self) -> int:
        """Return the number of open requests that have had an attempt."""
        return len(self._tried_in)

    def add(self, count: int, term: int) -> None:
        """Note that the leader of `term` has not answered the first `count` requests."""
        tried_in = self._tried_in
        tried_in += [NO_TERMS] * (count - len(tried_in))
        extended = {terms: terms | {term} for terms in {*tried_in[:count]}}  # equal sets share one object
        tried_in[:count] = [extended[terms] for terms in tried_in[:count]]

    def excuse_first(self, term: int) -> None:
        """Note that the first request, which is a run of its own, has done the leader of `term` no harm."""
        self._tried_in[0] -= {term}
        if self._tried_in == [NO_TERMS]:
            self._tried_in.clear()

    def remove(self, count: int) -> None:
        """Forget the first requests, which have their replies."""
        del self._tried_in[:count]

    def exhausted(self, term: int, transferred: Iterable[int]) -> int:
        """Return how many of the first requests must not be sent to the leader of `term`."""
        known = {*transferred}
        return sum(1 for _ in takewhile(lambda terms: is_exhausted(terms, term, known), self._tried_in))

    def before_next_read(self, requests: Iterable[Args]) -> int | None:
        """Return how many requests precede the next one that has had an attempt and may be a read.

        The first request does not count, and None means that there is no such request. Whether it is a read
        depends on the transaction that is open by then (`is_read`).
        """
        for position, args in islice(enumerate(requests), 1, len(self)):
            command = command_of(args)
            if command is not None and (command.route is READ or command.name == "EXEC"):
                return position
        return None


def is_read(args: Args, transaction: Transaction | None) -> bool:
    """Return whether a request reads data and changes none. The commands of a transaction run at its EXEC."""
    command = command_of(args)
    if command is None:
        return False
    if transaction is None:
        return command.route is READ
    if command.name != "EXEC" or transaction.changes_connection:
        return False
    return not any(Way.RECORDED in way_of(each) for each in transaction.requests)
