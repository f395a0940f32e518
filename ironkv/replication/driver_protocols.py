"""Interfaces through which the Raft driver does its I/O, in a real node or in a simulation."""

from collections.abc import Callable, Iterable
from typing import Protocol

from ironkv.errors import FatalError
from ironkv.raft.messages import Entry, Message, Persist


class DriverEnv(Protocol):
    """Clocks, disk and callbacks for the driver."""

    def monotonic_ms(self) -> float:
        """Return the time of the monotonic clock (`clock.boot_ms`)."""

    def wall_ms(self) -> float:
        """Return the time of this machine's wall clock."""

    def must_wait_for_disk(self, now_ms: float, *, is_paced: bool) -> bool:
        """Return whether waiting batches must not be proposed yet.

        They always wait while the leader is stuck (`replication.writes.stuck_writes`). With `is_paced`, they
        also wait while disk space is short (`replication.writes.write_pacing`).
        """

    def check_room(self, size: int) -> None:
        """Raise OutOfSpace if this node's disk has no space for an entry of `size` bytes."""

    def persist(self, persist: Persist) -> None:
        """Start a journal write, and call `Driver.persisted` when it is durable."""

    def has_persisted(self) -> bool:
        """Return whether the last write is already durable. If so, `Driver.persisted` is not called."""

    def role_changed(self) -> None:
        """Handle a change of role, term or leader."""

    def members_changed(self) -> None:
        """Handle a change of the Raft configuration, both when it is appended and when it is applied."""

    def applied(self, index: int, size: int, took_ms: float) -> None:
        """Handle applied entries up to `index`, which together have `size` bytes and took `took_ms`."""

    def cannot_apply(self, entry: Entry, fault: Exception) -> FatalError:
        """Return the fatal error, extended by advice for the operator about the entry."""

    def set_draining(self, is_draining: bool) -> None:
        """Suspend clients' writes during a leadership transfer, or resume them."""

    def may_apply(self) -> bool:
        """Return whether the state may change. It must not while another thread reads it."""

    def guard(self, work: Callable[[float], None], now: float) -> None:
        """Run work whose failure must stop the node, also if a command has called the driver."""

    def flush(self) -> None:
        """Send the replies that are ready."""

    def wake(self) -> None:
        """Schedule a call of `Driver.on_client_requests`."""


class DriverTransport(Protocol):
    """The connections between nodes, as the driver uses them."""

    def send(self, messages: Iterable[Message], cluster_ms: float) -> None:
        """Send each message to its receiver, with the cluster's time (ms) if this node leads, else 0."""

    def is_busy(self, peer: str) -> bool:
        """Return True if a silent peer is known to run."""
