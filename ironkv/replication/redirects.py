"""Redirects: errors that lead clients to the current leader.

Clients of Redis Cluster learn of a new leader by `-MOVED`, those of Sentinel by `-READONLY`, those of Valkey
by `-REDIRECT`, and operators by `-NOTLEADER`. After each of these errors, the request was not executed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ironkv.errors import NotAvailable

if TYPE_CHECKING:
    from ironkv.config.settings import Settings
    from ironkv.replication.address_book import AddressBook

ADVICE: Final = " (with server.on_follower_write = forward, every node takes writes)"


class Redirects:
    """Errors with the leader's address. `leader` returns the leader as far as this node knows."""

    def __init__(
        self, settings: Settings, address_book: AddressBook, leader: Callable[[], str | None]
    ) -> None:
        self._settings = settings
        self._address_book = address_book
        self._leader = leader
        self._me = settings.node.id
        self.last_leader: str | None = None
        """Last known leader, or None. Clients are sent there while no leader is known."""

    def changed(self) -> None:
        """Remember the leader, if one is known."""
        leader = self._leader()
        if leader in self._address_book.clients:
            self.last_leader = leader

    def not_leader(self, slot: int = 0, *, redirect: bool = False) -> NotAvailable:
        """Return the error for a request that only the leader can serve. `slot` is that of its keys.

        `redirect` means that the client has announced this capability (CLIENT CAPA).
        """
        leader = self._leader()
        # A leader that is not in the address book leads only until its own removal is committed.
        if leader is None or leader == self._me or leader not in self._address_book.clients:
            return self.no_quorum()
        host, port = self._address_book.clients[leader]
        if self._settings.redirects:
            return NotAvailable(f"MOVED {slot} {host}:{port}")
        if redirect:
            return NotAvailable(f"REDIRECT {host}:{port}")
        if self._settings.server.on_follower_write == "readonly":
            return NotAvailable("READONLY You can't write against a read only replica.")
        advice = "" if self._settings.forwards else ADVICE
        return NotAvailable(f"NOTLEADER not leader: the leader is {leader} at {host}:{port}{advice}")

    def write_lost(self) -> NotAvailable:
        """Return the error for a write that was accepted but certainly not executed.

        It is not MOVED, because clients of Redis Cluster remember the slot in MOVED. The slot is not known
        here, as several writes may share one error.
        """
        if self._settings.redirects:
            return NotAvailable("TRYAGAIN leadership changed before the write was executed")
        return self.not_leader()

    def no_quorum(self) -> NotAvailable:
        if self._address_book.is_removed:
            return NotAvailable("CLUSTERDOWN this node is not a member of the cluster")
        return NotAvailable(
            "CLUSTERDOWN no leader is known: an election is under way or too few nodes are up"
        )
