"""Stale logins: closes the connections that a node may have accepted while its users were out of date.

As in Redis, a connection outlives a change of its user's password. That is only safe if the node sees each
change in time. A node with old users accepts a revoked password, or none at all. And if it gets the current
users in one step, it never sees that a user was deleted and created again. Either connection would keep the
rights of its user for good.

New rules apply to every further request, but do not end a MONITOR or CLIENT TRACKING. A node with an empty
directory lets anybody begin these, because its default user may do everything. So a connection is also closed
if its user turns out to be restricted.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from ironkv.resp.quoting import decode_text
from ironkv.server.console_client import ConsoleClient
from ironkv.server.server import Server
from ironkv.state.commands.acl.users import Accounts
from ironkv.state.keyspace.observers import Cause, Observer, Replacement
from ironkv.state.tables.users import DEFAULT_NAME, User

log = logging.getLogger(__name__)


class StaleLogins(Observer):
    """Users of this node before and after their newest change."""

    def __init__(self, server: Server, accounts: Accounts) -> None:
        self._clients = server.clients
        self._group = server.group
        self._accounts = accounts
        self._doubts: list[Callable[[], bool]] = [lambda: server.catch_up.is_behind]
        self._before: dict[bytes, User] = {}
        self._after: dict[bytes, User] = {}
        self._group.keyspace.observers.add(self)

    def add_doubt(self, is_late: Callable[[], bool]) -> None:
        """Register a function that tells, at each change of users, whether this node may have been late."""
        self._doubts.append(is_late)

    def on_change(self) -> None:
        """Handle a change of the users."""
        self._before = self._after
        self._after = dict(self._accounts.defined)
        if (default := self._accounts.user(DEFAULT_NAME)) is not None:
            self._after[DEFAULT_NAME] = default  # with the passwords of the settings
        if not self._group.loading and any(is_late() for is_late in self._doubts):
            self._close()

    def keys_replaced(self, replacement: Replacement) -> None:
        if replacement.cause is Cause.SNAPSHOT:  # this node has skipped entries, which may have changed users
            self._close()

    def _close(self) -> None:
        """Close the connections of the users that have lost a way to log in, or have become restricted."""
        for client in [*self._clients.by_id.values()]:
            if not client.authenticated or isinstance(client, ConsoleClient):
                continue
            before = self._before.get(client.user)
            after = self._after.get(client.user)
            if before is None or after is None:
                continue
            if _accepts_less(before, after) or (before.unrestricted and not after.unrestricted):
                log.info(
                    "closing %s: user %s lost a password or rights while this node was out of date",
                    client.address,
                    decode_text(client.user),
                )
                client.kill()  # at once, so that a request that waits for a leader is dropped


def _accepts_less(before: User, after: User) -> bool:
    """Return whether a login that a user has accepted before a change may fail after it."""
    if before.enabled and not after.enabled:
        return True
    return not after.nopass and (before.nopass or not set(before.passwords).issubset(after.passwords))
