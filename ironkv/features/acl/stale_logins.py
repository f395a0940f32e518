"""Stale logins: closes the connections that a node may have accepted while its users were out of date.

As in Redis, a connection outlives a change of its user's password. That is only safe if the login came first.
But a node that lags accepts a password whose revocation the cluster has already acknowledged, and the
connection would keep the rights of its user for good. So a login is provisional until the node has applied
all that was acknowledged before the login (`reads.freshness_checks`). Until then, the login is checked
again at each change of users. Only a leader with a lease knows at once that its users are current.

A node forwards no request of a provisional login. But an older login may belong to a user that was deleted
and created again, and a forwarded request names only the user. So the leader believes that name only from a
node that has applied the user's last revocation (`believes`).

A node that gets the current users all together, from a snapshot or from the first shard, never sees that a
user was deleted and created again. Such a node closes all connections of each user that has lost a password.

New rules apply to every further request, but do not stop a MONITOR or CLIENT TRACKING, which the client may
have begun under rules that were already out of date. So a change of users also closes each connection that
watches others without the right to do so.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from typing import Final

from ironkv.features.monitor import Monitoring
from ironkv.features.tracking.tracked_client import TrackedClient
from ironkv.replication.reads.freshness_checks import FreshnessChecks
from ironkv.resp.quoting import decode_text
from ironkv.server.client import Client
from ironkv.server.console_client import ConsoleClient
from ironkv.server.server import Server
from ironkv.server.states import State
from ironkv.state.commands.acl.permissions import permissions_of
from ironkv.state.commands.acl.rules import hashed
from ironkv.state.commands.acl.users import Accounts
from ironkv.state.commands.table import Args, find
from ironkv.state.keyspace.observers import Cause, Observer, Replacement
from ironkv.state.tables.users import DEFAULT_NAME, User

log = logging.getLogger(__name__)

_WATCHING: Final[dict[type[State], Args]] = {
    Monitoring: [b"MONITOR"],
    TrackedClient: [b"CLIENT", b"TRACKING", b"ON"],
}
"""States in which a client learns what others do, each with the request that begins it.

`Authorizer.table_changed` must select the clients in these states, whichever user has changed.
"""


class ProvisionalLogin(State):
    """State of a client that has logged in while this node could not know that its users were current."""

    __slots__ = ("confirmation", "password_hash")

    def __init__(self, confirmation: int, password_hash: bytes | None) -> None:
        self.confirmation = confirmation
        """Number for `FreshnessChecks.has`. Once that is true, this state has no effect any more."""
        self.password_hash = password_hash
        """None if the client has given no password."""


def provisional_login(client: Client, freshness_checks: FreshnessChecks) -> ProvisionalLogin | None:
    """Return a client's login if this node may still learn that it was made with a revoked password."""
    login = client.state(ProvisionalLogin)
    return None if login is None or freshness_checks.has(login.confirmation) else login


class StaleLogins(Observer):
    """Users of this node before and after their newest change."""

    def __init__(self, server: Server, accounts: Accounts) -> None:
        self._clients = server.clients
        self._group = server.group
        self._freshness_checks = server.freshness_checks
        self._barriers = server.barriers
        self._accounts = accounts
        self._doubts: list[Callable[[], bool]] = []
        self._before: dict[bytes, User] = {}
        self._after: dict[bytes, User] = {}
        self._valid_from: dict[bytes, int] = {}
        """For each user, the index of an entry from which on every login that was accepted is still valid."""
        self._group.keyspace.observers.add(self)

    def add_doubt(self, is_late: Callable[[], bool]) -> None:
        """Register a function that tells, at each change of users, whether this node may have missed some."""
        self._doubts.append(is_late)

    def on_login(self, client: Client, password: bytes | None) -> None:
        """Handle a client that has got a user, with or without a password."""
        confirmation = self._freshness_checks.request()
        if self._freshness_checks.has(confirmation):
            client.leave(ProvisionalLogin)
        else:
            client.enter(ProvisionalLogin(confirmation, None if password is None else hashed(password)))

    def believes(self, peer: str, name: bytes) -> bool:
        """Return whether this leader may run requests as the user that a node has named for its client.

        If not, the node should ask again soon. It has closed the connection by then if the login was stale.
        """
        driver = self._group.driver
        if driver.applied_term != driver.core.term:  # an entry of a former leader may revoke the login
            return False
        return self._barriers.has_applied(peer, self._valid_from.get(name, 0))

    def on_change(self) -> set[bytes]:
        """Record a change of the users. Return the names of those that are new, different or deleted."""
        before = self._before = self._after
        after = self._after = dict(self._accounts.defined)
        if (default := self._accounts.user(DEFAULT_NAME)) is not None:
            after[DEFAULT_NAME] = default  # with the passwords of the settings
        changed = {
            name for name, user in after.items() if (old := before.get(name)) is not user and old != user
        }
        for name in changed:
            if name not in before or _accepts_less(before[name], after[name]):
                self._valid_from[name] = self._group.keyspace.applied_index
        deleted = before.keys() - after.keys()
        for name in deleted:
            del self._valid_from[name]
        return changed | deleted

    def close_stale(self, clients: Iterable[Client]) -> None:
        """Close those of these clients that may owe their rights to the users before the last change."""
        if not self._group.loading:
            self._close(clients, has_skipped=any(is_late() for is_late in self._doubts))

    def keys_replaced(self, replacement: Replacement) -> None:
        # The changes of users before such a state are unknown.
        if replacement.cause in (Cause.START, Cause.SNAPSHOT, Cause.REFETCH):
            self._valid_from = dict.fromkeys(self._valid_from, self._group.keyspace.applied_index)
        if replacement.cause is Cause.SNAPSHOT:
            self._close([*self._clients.by_id.values()], has_skipped=True)

    def _close(self, clients: Iterable[Client], *, has_skipped: bool) -> None:
        """Close the connections that may owe their rights to old users.

        `has_skipped` says that there may have been further changes between `_before` and `_after`.
        """
        for client in clients:
            if not client.authenticated or isinstance(client, ConsoleClient):
                continue
            before = self._before.get(client.user)
            after = self._after.get(client.user)
            if before is None or after is None:
                continue
            # At an empty node, anybody may do everything, and may have begun something that lasts.
            is_restricted_now = before.unrestricted and not after.unrestricted
            is_stale = has_skipped and (is_restricted_now or _accepts_less(before, after))
            if (login := provisional_login(client, self._freshness_checks)) is not None:
                is_stale |= is_restricted_now or not _accepts(after, login)
            if is_stale or _watches_without_right(client, after):
                log.info(
                    "closing client %s: a password or permission of user %s that this connection relies on "
                    "was revoked",
                    client.address,
                    decode_text(client.user),
                )
                client.kill()  # at once, so that a request that waits for a leader is dropped


def _watches_without_right(client: Client, user: User) -> bool:
    return any(
        client.state(kind) is not None and permissions_of(user).denial(find(request), request) is not None
        for kind, request in _WATCHING.items()
    )


def _accepts(user: User, login: ProvisionalLogin) -> bool:
    return user.enabled and (user.nopass or login.password_hash in user.passwords)


def _accepts_less(before: User, after: User) -> bool:
    """Return whether a login that a user has accepted before a change may fail after it."""
    if before.enabled and not after.enabled:
        return True
    return not after.nopass and (before.nopass or not set(before.passwords).issubset(after.passwords))
