"""Attempts: which leaders have had a client's open requests without answering them.

A request that has crashed one leader would also crash the next. So the proxy refuses a request once two
leaders were lost while they ran it (`retry_limit`). The count is kept for each request and not for
each request group, because groups do not survive a failover: the first requests of a group may have their
replies already, and the rest may be sent again together with newer requests.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice

from ironkv.proxy.client.connection_state import OpenTransaction
from ironkv.proxy.requests import Handling, command_of, handling_of
from ironkv.request_rules.retry_limit import NO_TERMS, Terms, is_exhausted
from ironkv.state.commands.table import READ, Args


class RequestAttempts:
    """Unanswered attempts of the first requests in a client's queue."""

    __slots__ = ("_tried_in", "undelivered_s")

    def __init__(self) -> None:
        self._tried_in: list[Terms] = []
        """For each of these requests, in the order of the queue: the terms whose leaders have had it."""
        self.undelivered_s = 0.0
        """Seconds that the requests have waited on a dead link before their deadline could begin."""

    def __len__(self) -> int:
        """Return the number of open requests that have had an attempt."""
        return len(self._tried_in)

    def add(self, count: int, term: int) -> None:
        """Record that the leader of `term` has had the first `count` requests, and has not answered them."""
        tried_in = self._tried_in
        tried_in += [NO_TERMS] * (count - len(tried_in))
        # A group may have thousands of requests, nearly all with the same terms. Let them share one set.
        extended = {terms: terms | {term} for terms in set(tried_in[:count])}
        tried_in[:count] = [extended[terms] for terms in tried_in[:count]]

    def excuse_first(self, term: int) -> None:
        """Withdraw the first request's attempt in `term`, because that leader has evidently survived it."""
        self._tried_in[0] -= {term}
        if self._tried_in == [NO_TERMS]:
            self._tried_in.clear()

    def remove(self, count: int) -> None:
        """Forget the first `count` requests, because they have their replies."""
        del self._tried_in[:count]

    def exhausted(self, term: int, transferred: Iterable[int]) -> int:
        """Return how many of the first requests must not be sent to the leader of `term`.

        `transferred` holds the terms that ended with a leadership transfer, which do not count.
        """
        harmless = set(transferred)
        count = 0
        for terms in self._tried_in:
            if not is_exhausted(terms, term, harmless):
                break
            count += 1
        return count

    def before_next_read(self, requests: Iterable[Args]) -> int | None:
        """Return the position of the next request that has had an attempt and may be a read, or None.

        The search begins behind the first request. Whether the result really is a read depends on the
        transaction that is open when its turn comes, so the caller ends the group there and asks `is_read`.
        """
        for position, args in islice(enumerate(requests), 1, len(self)):
            command = command_of(args)
            if command is not None and (command.route is READ or command.name == "EXEC"):
                return position
        return None


def is_read(args: Args, transaction: OpenTransaction | None) -> bool:
    """Return whether a request reads data and changes nothing.

    Within a transaction, a command is only queued. So only EXEC can be a read, if no queued command writes.
    """
    command = command_of(args)
    if command is None:
        return False
    if transaction is None:
        return command.route is READ
    if command.name != "EXEC" or transaction.changes_connection:
        return False
    return not any(Handling.RECORDED in handling_of(queued) for queued in transaction.requests)
