"""Redirects: errors that lead clients to the current leader.

Clients of Redis Cluster learn of a new leader by `-MOVED`, those of Sentinel by `-READONLY`, those of Valkey
by `-REDIRECT`, and operators by `-NOTLEADER`. After each of these errors, the request was not executed.

A cluster client stores the slot and the address of each MOVED in its map. So a request without keys never
gets MOVED: any slot in it might belong to another shard.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ironkv.errors import NotAvailable

if TYPE_CHECKING:
    from ironkv.config.settings import Settings
    from ironkv.replication.members.address_book import AddressBook

ADVICE: Final = " (with server.on_follower_write = forward, every node takes writes)"
READ_ONLY_REPLICA: Final = "READONLY You can't write against a read only replica."
_ADDRESS: Final = re.compile(r"(?:MOVED \d+|REDIRECT|NOTLEADER not leader: the leader is \S+ at) (\S+):(\d+)")


class Redirects:
    """Errors with the leader's address. `leader` returns the leader as far as this node knows."""

    def __init__(
        self,
        settings: Settings,
        address_book: AddressBook,
        leader: Callable[[], str | None],
        why_no_leader: Callable[[], NotAvailable | None] = lambda: None,
    ) -> None:
        """`why_no_leader` returns a more exact error than the usual CLUSTERDOWN, if there is one."""
        self._why_no_leader = why_no_leader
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

    def not_leader(
        self, slot: int | None = None, *, redirect: bool = False, is_write: bool = False
    ) -> NotAvailable:
        """Return the error for a request that only the leader can serve. `slot` is that of its keys, if any.

        `redirect` means that the client has announced this capability (CLIENT CAPA). `is_write` means that a
        replica of Redis Cluster would refuse the request as a write.
        """
        leader = self._leader()
        # A leader that is not in the address book leads only until its own removal is committed.
        if leader is None or leader == self._me or leader not in self._address_book.clients:
            return self.no_quorum()
        host, port = self._address_book.clients[leader]
        named = f"NOTLEADER not leader: the leader is {leader} at {host}:{port}"
        if self._settings.redirects:
            if slot is not None:
                return NotAvailable(f"MOVED {slot} {host}:{port}")
            return NotAvailable(READ_ONLY_REPLICA if is_write else named)
        if redirect:
            return NotAvailable(f"REDIRECT {host}:{port}")
        if self._settings.server.on_follower_write == "readonly":
            return NotAvailable(READ_ONLY_REPLICA)
        return NotAvailable(named if self._settings.forwards else named + ADVICE)

    def for_client(self, error: NotAvailable, is_tls: bool) -> NotAvailable:
        """Return an error in which the address, if it has one, has the port for this kind of client.

        The port is chosen only as the reply leaves. One error may answer the writes of several clients, and
        the state machine, which also answers MOVED, knows nothing of TLS.
        """
        text = str(error)
        found = _ADDRESS.match(text)
        if found is None:
            return error
        port = self._address_book.ports_at(found[1], int(found[2])).of_kind(is_tls)
        return NotAvailable(f"{text[: found.start(2)]}{port}{text[found.end(2) :]}")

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
        return self._why_no_leader() or NotAvailable(
            "CLUSTERDOWN no leader is known: an election is under way or too few nodes are up"
        )
