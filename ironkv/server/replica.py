"""Replica: what dispatch needs from the node."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeVar

from ironkv.errors import NotAvailable

if TYPE_CHECKING:
    import asyncio

    from ironkv.commands.scripting.redis_call import ScriptActivity
    from ironkv.replication.deferred_reply import ScriptRequest
    from ironkv.server.client_state import ClientState
    from ironkv.server.pubsub import Message


T = TypeVar("T")


class Room(NamedTuple):
    """Bytes that writes may add to the memory of the leader."""

    data: int
    """Up to `maxmemory` and the margin above it."""
    machine: int
    """Up to what the machine or the container can hold."""
    unnoticed: int
    """Up to the point at which `Replica.no_room` must be checked again."""
    evictable: int
    """Further bytes of `data` if all keys were evicted; 0 without an eviction policy."""


class Replica(Protocol):
    """Interface of the node for dispatch."""

    leading: bool
    loading: bool
    no_room: NotAvailable | None
    """Error for commands that add data while the disk or the leader's memory is full, otherwise None."""

    replayed: int
    """Last journal index at the node's start. Entries up to it may have been applied before."""

    timeout_ms: float
    """Milliseconds to wait for a leader, and for the replies of a node that no longer leads."""

    @property
    def is_suspect(self) -> bool:
        """Whether the state must not be used, because it may differ from that of the other replicas."""

    def recheck_room(self) -> NotAvailable | None:
        """Check the memory again and return `no_room`.

        Some memory may have been freed since the last check.
        """

    def memory_room(self, admitted: int) -> Room:
        """Measure the memory, and renew `no_room`. Writes of `admitted` bytes came since the last call."""

    def make_room(self, size: int, request: ScriptRequest) -> int:
        """Evict about `size` bytes ahead of a request that waits for them. Return the bytes, 0 if none."""

    def leader_to_ask(self) -> str | None:
        """Return the node that gets forwarded requests.

        It is None if no leader is known, or if this node is not a cluster member.
        """

    def is_connected(self, peer: str) -> bool:
        """Return whether the peer is connected."""

    def reachable(self) -> list[str]:
        """Return the connected peers."""

    def is_member(self, node: str) -> bool:
        """Return whether the node is a member of the cluster. The leader always knows."""

    def forward(self, peer: str, message: list[Any]) -> None:
        """Send a peer a message of `server.forwarding.messages` at the end of this loop turn."""

    def may_read(self, connection: ClientState) -> bool:
        """Return whether the state is now current for this connection's reads."""

    def is_current(self) -> bool:
        """Return whether the state is current for every client."""

    def leader_time_ms(self) -> int:
        """Return the cluster time in ms: that of now on the leader, else the last one that a leader sent."""

    def append_tick(self) -> None:
        """Log the current time, if this node leads."""

    def not_leader(self, slot: int = 0, *, redirect: bool = False) -> NotAvailable:
        """Return the error for a write to this slot on a node that does not lead.

        `redirect` means that the client follows `-REDIRECT`.
        """

    def no_quorum(self) -> NotAvailable:
        """Return the error for a read if no leader confirms that the state is current."""

    def steady_ms(self) -> float:
        """Return the steady clock's time in milliseconds."""

    def call_later(self, delay_s: float, work: Callable[[], None]) -> asyncio.TimerHandle:
        """Call `work` after `delay_s` seconds."""

    @property
    def script_activity(self) -> ScriptActivity:
        """Return the recorder of the running script, in case the script ends this process."""

    def run_in_thread(self, work: Callable[[], T], done: Callable[[T], None]) -> None:
        """Run `work` in a thread, then call `done` with its result on the event loop."""

    def run_on_loop(self, work: Callable[[], T]) -> T:
        """Run `work` on the event loop, and return its result. A script in a thread may call this."""

    def wake(self) -> None:
        """Schedule the work at the end of this loop turn: there is something to propose, read or send."""

    def broadcast(self, messages: list[Message]) -> None:
        """Send messages that were published here to all other nodes."""
