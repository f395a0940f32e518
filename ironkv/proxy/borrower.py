"""Borrower: sends the first requests of one client on a shared link, if that can harm nobody.

A client has at most one part on a shared link, and sends nothing else until that part is answered or
returned. So its requests keep their order, whichever links they take.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Final

from ironkv.proxy.backend import Backend
from ironkv.proxy.client_context import ClientContext, ClientPart
from ironkv.proxy.connection_state import ConnectionState
from ironkv.proxy.link import encode
from ironkv.proxy.replies import OK
from ironkv.proxy.requests import command_of, plan_part
from ironkv.proxy.responder import Responder
from ironkv.proxy.shared_links import BundlePart, LinkPool, SharedLink
from ironkv.state.commands.table import Args

PIPELINE_MAX: Final = 12
"""Maximum requests in the queue of a client that uses a shared link. A longer pipeline is a bundle itself."""
PART_BYTES: Final = 16 << 10
"""Maximum bytes of a part."""
LARGE_REPLY: Final = 64 << 10
SLOW_SCRIPT_S: Final = 0.1
APART_S: Final = 10.0
"""Seconds for which a client uses only its own link after replies of that size, or a script of that time."""


class Borrower(ClientPart):
    """One client as a user of shared links. Implements `PartOwner`."""

    __slots__ = (
        "_apart_until", "_changes", "_pools", "_responder", "_shared_state", "_size", "link",
    )  # fmt: skip

    def __init__(self, client: ClientContext, responder: Responder) -> None:
        super().__init__(client)
        self._responder = responder
        self._changes = -1
        """`ConnectionState.changes` for which the next two attributes hold."""
        self._shared_state: ConnectionState | None = None
        """State that a shared link needs for this client; None if the client must not use one."""
        self._pools: dict[Backend, LinkPool] = {}
        """Pool of which the client is a member, by its own backend at the same shard."""
        self._apart_until = 0.0
        self.link: SharedLink | None = None
        """Link that has the first requests of the queue; None if none has."""
        self._size = 0
        """Number of these requests."""

    @property
    def memory(self) -> int:
        """Approximate bytes that a shared link holds for the client."""
        return 0 if self.link is None else self.link.memory_of(self)

    # -- sending

    def send(self, requests: Sequence[Args]) -> bool:
        """Send some of these requests on a shared link. Return False if they need the client's own link.

        They must be the first ones in the queue. The current backend must be ready, and at their shard.
        """
        if len(self._requests) > PIPELINE_MAX or self._queue.memory > PART_BYTES:
            return False
        pool = self._pool()
        if pool is None:
            return False
        size, is_recorded = plan_part(requests)
        link = pool.link_for(is_recorded=is_recorded) if size else None
        if link is None or link.backend.term != self._backends.current.term:
            return False
        # The client's own bytes are not passed on. If the leader found one request more in them than the
        # proxy, all later replies would go to the wrong clients.
        wire = encode(requests if size == len(requests) else islice(requests, size))
        if len(wire) > PART_BYTES:
            return False
        self.link = link
        self._size = size
        link.add(BundlePart(self, self._client.id, size, wire))
        return True

    def _pool(self) -> LinkPool | None:
        """Return the client's pool at the current shard; None if the client must not use one now."""
        proxy = self._proxy
        state = self._state
        client = self._client
        if state.changes != self._changes:
            self.leave_all()
            self._changes = state.changes
            self._shared_state = state.for_shared_link() if proxy.options.shares_links else None
        if self._shared_state is None or state.is_bound or not state.is_logged_in:
            return None
        if not client.passes_unseen or client.is_target or self._socket.has_unsent:
            return None
        backend = self._backends.current
        # A request that may have cost a leader must not take new neighbours to the next one.
        if backend.attempts is not None or proxy.now < self._apart_until:
            return None
        pool = self._pools.get(backend)
        if pool is None:
            pool = LinkPool.join(proxy, backend.shard, self._shared_state)
            self._pools[backend] = pool
        return pool

    def leave(self, backend: Backend) -> None:
        """Leave the pool at the shard of a backend, because the client's own link has ended."""
        pool = self._pools.pop(backend, None)
        if pool is not None:
            pool.leave()

    def leave_all(self) -> None:
        for backend in [*self._pools]:
            self.leave(backend)

    # -- the end of a part (`PartOwner`)

    @property
    def has_own_link(self) -> bool:
        return self._backends.current.is_restored

    def on_answered(self, wires: list[bytes], *, has_error: bool, took_s: float) -> None:
        self.link = None
        socket = self._socket
        if socket.closing:
            return
        data = b"".join(wires)
        if len(data) >= LARGE_REPLY or (took_s >= SLOW_SCRIPT_S and self._has_script()):
            self.keep_apart()
        if has_error:  # it may have consequences (`ironkv.refusals`)
            self._answer(wires)
            socket.owner.advance()
        else:
            self._responder.on_plain_replies(data, len(wires))

    def on_returned(self, wires: list[bytes], shared: Backend | None, first: int) -> None:
        self.link = None
        if self._socket.closing:
            return
        answered = _before_open_transaction(self._requests, wires)
        self._answer(wires[:answered])
        if shared is not None and not self._socket.closing:
            self._backends.current.take_over(shared, first + answered, self._size - answered)
        # Not at once: the client's own backend may not have been told yet that the leader has changed.
        self._proxy.network.call_later(0, self._socket.owner.advance)

    def _answer(self, wires: list[bytes]) -> None:
        for wire in wires:
            if not self._socket.closing:
                self._responder.answer(wire)
        self._socket.flush()

    def _has_script(self) -> bool:
        commands = map(command_of, islice(self._requests, self._size))
        return any(command is not None and command.runs_lua for command in commands)

    def keep_apart(self) -> None:
        self._apart_until = self._proxy.now + APART_S

    def close(self) -> None:
        self._socket.close()


def _before_open_transaction(requests: Sequence[Args], wires: list[bytes]) -> int:
    """Return how many of these replies precede a transaction that they leave open; all if they leave none.

    That transaction has ended with the shared link, so the client's own link must get it from MULTI on.
    Behind a refused MULTI, the commands have run one by one, and must not be repeated.
    """
    begins_at = None
    for position, (args, wire) in enumerate(zip(requests, wires, strict=False)):
        name = args[0].upper()
        if name == b"MULTI" and wire == OK:
            begins_at = position
        elif name == b"EXEC":
            begins_at = None
    return len(wires) if begins_at is None else begins_at
