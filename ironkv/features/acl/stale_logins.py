"""Stale logins: closes the connections that a node may have accepted while its users were out of date.

As in Redis, a connection outlives a change of its user's password. That is only safe if the node sees each
change in time. A node with old users accepts a revoked password, or none at all. And if it gets the current
users in one step, it never sees that a user was deleted and created again. Either connection would keep the
rights of its user for good.

New rules apply to every further request, but do not end a MONITOR or CLIENT TRACKING. A node with an empty
directory lets anybody begin these, because its default user may do everything. So a connection is also closed
if its user turns out to be restricted, or not to have the right to watch others. The client may have begun to
watch as another user.

A node that was only out of contact with its leader sees every change, but late. Each election is such a
gap, so it doubts only the logins of that time (`LateLogin`), and not the connections that it had before.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from ironkv.features.monitor import Monitoring
from ironkv.features.tracking.tracked_client import TrackedClient
from ironkv.replication.leader_contact import LeaderContact
from ironkv.resp.quoting import decode_text
from ironkv.server.client import Client
from ironkv.server.console_client import ConsoleClient
from ironkv.server.server import Server
from ironkv.server.states import State
from ironkv.state.commands.acl.permissions import permissions_of
from ironkv.state.commands.acl.users import Accounts
from ironkv.state.commands.table import Args, find
from ironkv.state.keyspace.observers import Cause, Observer, Replacement
from ironkv.state.tables.users import DEFAULT_NAME, User

log = logging.getLogger(__name__)

_WATCHING: Final[dict[type[State], Args]] = {
    Monitoring: [b"MONITOR"],
    TrackedClient: [b"CLIENT", b"TRACKING", b"ON"],
}
"""States in which a client learns what others do, each with the request that begins it."""


class LateLogin(State):
    """State of a client that has logged in during a gap in this node's contact with the leader."""

    survives_reset = True

    def __init__(self, gap: int) -> None:
        self.gap = gap


def is_unconfirmed(client: Client, contact: LeaderContact) -> bool:
    """Return whether this node may still learn that a client's password had been revoked before its login."""
    login = client.state(LateLogin)
    return login is not None and login.gap > contact.confirmed_gap


class StaleLogins(Observer):
    """Users of this node before and after their newest change."""

    def __init__(self, server: Server, accounts: Accounts) -> None:
        self._clients = server.clients
        self._group = server.group
        self._contact = server.leader_contact
        self._accounts = accounts
        self._doubts: list[Callable[[], bool]] = [lambda: server.catch_up.is_behind]
        self._before: dict[bytes, User] = {}
        self._after: dict[bytes, User] = {}
        self._group.keyspace.observers.add(self)

    def add_doubt(self, is_late: Callable[[], bool]) -> None:
        """Register a function that tells, at each change of users, whether this node may have been late."""
        self._doubts.append(is_late)

    def on_login(self, client: Client) -> None:
        """Handle a client that has got a user, with or without a password."""
        if self._contact.has_gap():
            client.enter(LateLogin(self._contact.last_gap))

    def on_change(self) -> None:
        """Handle a change of the users."""
        self._before = self._after
        self._after = dict(self._accounts.defined)
        if (default := self._accounts.user(DEFAULT_NAME)) is not None:
            self._after[DEFAULT_NAME] = default  # with the passwords of the settings
        group = self._group
        if group.loading:
            return
        if any(is_late() for is_late in self._doubts):
            self._close(doubts_all=True)
            return
        is_own_change = group.leading and group.driver.applied_term == group.driver.core.term
        if not is_own_change and self._contact.has_gap():
            self._close(doubts_all=False)

    def keys_replaced(self, replacement: Replacement) -> None:
        if replacement.cause is Cause.SNAPSHOT:  # this node has skipped entries, which may have changed users
            self._close(doubts_all=True)

    def _close(self, *, doubts_all: bool) -> None:
        """Close the connections that may owe their rights to old users.

        Unless this node `doubts_all` logins, it doubts only those that are unconfirmed.
        """
        for client in [*self._clients.by_id.values()]:
            if not client.authenticated or isinstance(client, ConsoleClient):
                continue
            before = self._before.get(client.user)
            after = self._after.get(client.user)
            if before is None or after is None:
                continue
            has_lost = _accepts_less(before, after) or (before.unrestricted and not after.unrestricted)
            is_doubted = doubts_all or is_unconfirmed(client, self._contact)
            if (has_lost and is_doubted) or _watches_without_right(client, after):
                log.info(
                    "closing %s: user %s lost a password or rights while this node was out of date",
                    client.address,
                    decode_text(client.user),
                )
                client.kill()  # at once, so that a request that waits for a leader is dropped


def _watches_without_right(client: Client, user: User) -> bool:
    return any(
        client.state(kind) is not None and permissions_of(user).denial(find(request), request) is not None
        for kind, request in _WATCHING.items()
    )


def _accepts_less(before: User, after: User) -> bool:
    """Return whether a login that a user has accepted before a change may fail after it."""
    if before.enabled and not after.enabled:
        return True
    return not after.nopass and (before.nopass or not set(before.passwords).issubset(after.passwords))
