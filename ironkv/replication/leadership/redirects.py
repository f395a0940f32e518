"""Redirects: builds the errors that lead clients to the current leader.

Each kind of client understands a different error: `-MOVED` for clients of Redis Cluster, `-READONLY` for
clients of Sentinel, `-REDIRECT` for clients of Valkey, and `-NOTLEADER` for people. Each of these errors
means that the request was not executed.

A cluster client updates its slot map from each MOVED. So a request without keys never gets MOVED: the error
would have to name an arbitrary slot, which might belong to another shard.
"""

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


def is_redirect(error: NotAvailable) -> bool:
    """Return whether an error sends the client to the leader."""
    return str(error) == READ_ONLY_REPLICA or _ADDRESS.match(str(error)) is not None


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
        """Return the error for a request that only the leader can serve. It names the leader if it can.

        `slot` is the hash slot of the request's keys, or None without keys. `redirect` is true if the client
        has sent CLIENT CAPA redirect. `is_write` only matters for a request without keys in cluster mode: it
        then gets READONLY, as from a replica of Redis Cluster. If no leader is known, the error is
        CLUSTERDOWN.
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
        """Return `error` with the TLS port or the plain port of the node that it names, to suit the client.

        An error without an address is returned unchanged. The port is adjusted only when the reply is sent,
        because one error object may answer several clients, and because the state machine, which also creates
        MOVED errors, knows nothing of TLS.
        """
        text = str(error)
        found = _ADDRESS.match(text)
        if found is None:
            return error
        port = self._address_book.ports_at(found[1], int(found[2])).of_kind(is_tls)
        return NotAvailable(f"{text[: found.start(2)]}{port}{text[found.end(2) :]}")

    def write_lost(self) -> NotAvailable:
        """Return the error for an accepted write that was certainly not executed, as the leader changed.

        In cluster mode, the error is TRYAGAIN rather than MOVED. MOVED must name the right slot, because
        clients store it, but one error object may answer writes to different slots.
        """
        if self._settings.redirects:
            return NotAvailable("TRYAGAIN leadership changed before the write was executed")
        return self.not_leader()

    def no_quorum(self) -> NotAvailable:
        if self._address_book.is_removed:
            return NotAvailable("CLUSTERDOWN this node is not a member of the cluster")
        return self._why_no_leader() or NotAvailable("CLUSTERDOWN no leader is known")
