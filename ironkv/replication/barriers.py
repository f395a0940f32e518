"""Barriers: delay the reply to a write until certain nodes have applied that write.

A follower applies an entry a few milliseconds after the leader. Yet a node answers much from its own state:
AUTH, ACL LIST, INFO, whether a request is allowed, whether a new client needs a password.

    at, here    A node that forwarded a write returns the reply once it has applied the write itself.
    everywhere  A change of users is answered once all connected nodes have applied it.

Without a barrier, a client could get OK for a new password, and then fail to log in with it.

Unless the write's index is known, a barrier uses a ReadIndex round (`replication.read_index`). It ends when
all entries that were committed at its start are applied.
"""

from __future__ import annotations

import random
from collections.abc import Callable

from ironkv.replication.group import Group
from ironkv.replication.messages import APPLIED, APPLY, Message
from ironkv.resp.replies import Reply
from ironkv.state.commands.reply_future import ReplyFuture


class Barriers:
    """Barriers of this node, and its replies to those of other nodes."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._asked: dict[int, tuple[set[str], Callable[[], None]]] = {}
        """By barrier number: nodes that have not answered, and the function to call after the last answer."""
        self._last_number = random.SystemRandom().getrandbits(60)
        group.channel.on((APPLY, APPLIED), self._on_message)
        group.events.peer_lost.subscribe(self._on_peer_lost)
        self.waiting: list[tuple[int, float, Callable[[], None]]] = []
        """Calls of `at`: the index, the steady time in ms at which the wait ends anyway, and the work."""
        group.cron.every(0.0, self.release)

    def at(self, index: int, work: Callable[[], None]) -> None:
        """Call `work` once this node has applied entry `index`, at the latest after `Group.timeout_ms`."""
        group = self._group
        if index <= group.machine.applied:
            work()
        else:
            self.waiting.append((index, group.scheduler.steady_ms() + group.timeout_ms, work))

    def release(self) -> None:
        """End the waits of `at` that are over."""
        if self.waiting:
            applied = self._group.machine.applied
            now = self._group.scheduler.steady_ms()
            waiting = self.waiting
            self.waiting = []
            for wait in waiting:
                if wait[0] <= applied or wait[1] <= now:
                    wait[2]()
                else:
                    self.waiting.append(wait)

    def here(self, work: Callable[[], None]) -> None:
        """Call `work` once this node has applied all that is committed now.

        Without a leader, `work` is called after `Group.timeout_ms`.
        """
        self._group.confirm(lambda is_current: work(), patience_ms=self._group.timeout_ms)

    def everywhere(self, future: ReplyFuture) -> ReplyFuture:
        """Return a future for the same reply, resolved once all connected nodes have applied the change.

        A node that does not answer delays the reply by at most `Group.timeout_ms`. It may be cut off, stopped
        or loading.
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
        group = self._group
        peers = set(group.reachable())
        if not peers:
            work()
            return
        self._last_number = number = self._last_number + 1
        self._asked[number] = peers, work
        for peer in sorted(peers):  # in a fixed order, so that a simulation can be repeated
            group.channel.send(peer, [APPLY, number])
        group.scheduler.call_later(group.timeout_ms / 1000, lambda: self._end(number))

    def _end(self, number: int) -> None:
        _, work = self._asked.pop(number, (None, None))
        if work is not None:
            work()

    # -- between nodes

    def _on_message(self, peer: str, message: Message) -> None:
        kind, number, *_ = message
        if kind == APPLY:
            self.here(lambda: self._group.channel.send(peer, [APPLIED, number]))
        elif number in self._asked:
            self._answered(peer, number)

    def _on_peer_lost(self, peer: str) -> None:
        for number in [*self._asked]:
            self._answered(peer, number)

    def _answered(self, peer: str, number: int) -> None:
        peers, _ = self._asked[number]
        peers.discard(peer)
        if not peers:
            self._end(number)
