"""Barriers: delay replies until nodes have applied the writes that these replies are about.

A follower applies an entry a few milliseconds after the leader. Yet a node answers much from its own state:
AUTH, ACL LIST, INFO, whether a request is allowed, whether a new client needs a password.

    here        A node that forwarded a write returns the reply once it has applied the write itself.
    everywhere  A change of users is answered once all connected nodes have applied it.

Both use a ReadIndex round (`replication.read_index`). It ends when all entries that were committed at its
start are applied.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ironkv.commands.reply_future import ReplyFuture
from ironkv.resp.replies import Reply
from ironkv.server.forwarding.messages import APPLIED, APPLY, SendMessage

if TYPE_CHECKING:
    from ironkv.server.dispatch import Dispatch

AGAIN_S: Final = 0.02


class _Round:
    """ReadIndex round that is repeated until a leader confirms it or `timeout_ms` is over.

    Implements `replication.read_index.Reader`.
    """

    def __init__(self, dispatch: Dispatch, work: Callable[[], None]) -> None:
        self._dispatch = dispatch
        self._work = work
        self._until = dispatch.server.steady_ms() + dispatch.server.timeout_ms

    def begin(self) -> None:
        self._dispatch.reads.wait(self)
        self._dispatch.server.wake()

    def backlog_size(self) -> int:
        return 0

    def may_read(self, requests: int) -> None:
        self._work()

    def may_not_read(self, requests: int) -> None:
        server = self._dispatch.server
        if server.steady_ms() < self._until:
            server.call_later(AGAIN_S, self.begin)
        else:
            self._work()


class Barriers:
    """Barriers of this node, and its replies to those of other nodes."""

    def __init__(self, dispatch: Dispatch, send: SendMessage) -> None:
        self._dispatch = dispatch
        self._send = send
        self._asked: dict[int, tuple[set[str], Callable[[], None]]] = {}
        """By barrier number: nodes that have not answered, and the function to call after the last answer."""
        self._last_number = random.SystemRandom().getrandbits(60)

    def here(self, work: Callable[[], None]) -> None:
        """Call `work` once this node has applied all that is committed now.

        Without a leader, `work` is called after `timeout_ms`.
        """
        _Round(self._dispatch, work).begin()

    def everywhere(self, future: ReplyFuture) -> ReplyFuture:
        """Return a future for the same reply, resolved once all connected nodes have applied the change.

        A node that does not answer delays the reply by at most `timeout_ms`. It may be cut off, stopped or
        loading.
        """
        held = ReplyFuture()
        held.waits = False

        def settled(reply: Reply) -> None:
            if isinstance(reply, Exception):
                held.resolve(reply)
            else:
                self._ask(lambda: held.resolve(reply))

        future.then(settled)
        return held

    def _ask(self, work: Callable[[], None]) -> None:
        server = self._dispatch.server
        peers = set(server.reachable())
        if not peers:
            work()
            return
        self._last_number = number = self._last_number + 1
        self._asked[number] = peers, work
        for peer in sorted(peers):  # in a fixed order, so that a simulated run can be repeated
            self._send(peer, [APPLY, number])
        server.call_later(server.timeout_ms / 1000, lambda: self._end(number))

    def _end(self, number: int) -> None:
        _, work = self._asked.pop(number, (None, None))
        if work is not None:
            work()

    # -- between nodes

    def arrived(self, peer: str, kind: int, number: int) -> None:
        if kind == APPLY:
            self.here(lambda: self._send(peer, [APPLIED, number]))
        elif number in self._asked:
            self._answered(peer, number)

    def lost(self, peer: str) -> None:
        """Stop waiting for a node after its connection broke."""
        for number in [*self._asked]:
            self._answered(peer, number)

    def _answered(self, peer: str, number: int) -> None:
        peers, _ = self._asked[number]
        peers.discard(peer)
        if not peers:
            self._end(number)
