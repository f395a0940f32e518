"""Stale logins: closes the connections that a lagging node may have accepted with a revoked password.

As in Redis, a connection stays logged in when its user's password changes. That is only safe if the login
came before the change. But a lagging node accepts a password that the cluster has already revoked, and that
connection would keep its rights forever. Four rules prevent this:

- A login is *provisional* until the node has applied everything that was acknowledged before the login. Until
  then, the password is checked again at each change of users, and the node forwards none of the client's
  requests to the leader. A leader with a valid lease knows that its users are current, so logins there are
  never provisional.
- A request that a follower forwards carries the user's name, but no password. The follower may have missed a
  *revocation*, which is a change that invalidates logins, such as the deletion of the user or of a password.
  So the leader only accepts the request if the follower has applied that user's last revocation (`believes`).
- A node may get all users at once, from a snapshot or from the shard that manages the users. It then cannot
  tell whether a user has merely changed its password, or was deleted and created again. To be safe, it closes
  all connections of each user that has lost a password.
- MONITOR and CLIENT TRACKING keep sending data without further requests, and may have been started under
  outdated rules. So each change of users closes the connections that lack the permission for them.

An edit of the settings is stricter than a command. In Redis, the restart closes all connections, and the old
password never works again. Here, the nodes restart in turn, and accept it until the cluster has adopted the
edit. So the adoption closes the connections that have logged in with a password that it removes.
"""

import logging
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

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
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.table import Table
from ironkv.state.tables.users import DEFAULT_NAME, User, Users

log = logging.getLogger(__name__)

_WATCHING: Final[dict[type[State], Args]] = {
    Monitoring: [b"MONITOR"],
    TrackedClient: [b"CLIENT", b"TRACKING", b"ON"],
}
"""Client states in which a client receives data about other clients, each with the command that starts it.

`Authorizer.table_changed` must check every client in one of these states, whichever user has changed.
"""


class ProvisionalLogin(State):
    """A login with a password, or one while this node could not be sure that its users were up to date."""

    __slots__ = ("confirmation", "password_hash")

    def __init__(self, confirmation: int, password_hash: bytes | None) -> None:
        self.confirmation = confirmation
        """Number for `FreshnessChecks.has`. Once that is true, the login is no longer provisional."""
        self.password_hash = password_hash
        """None if the client has given no password."""


def provisional_login(client: Client, freshness_checks: FreshnessChecks) -> ProvisionalLogin | None:
    """Return the client's `ProvisionalLogin` if the login is still provisional, and otherwise None."""
    login = client.state(ProvisionalLogin)
    return None if login is None or freshness_checks.has(login.confirmation) else login


class StaleLogins(Observer):
    """Compares the users before and after each change, and closes the connections that it has revoked."""

    def __init__(self, server: Server, accounts: Accounts) -> None:
        self._clients = server.clients
        self._group = server.group
        self._freshness_checks = server.freshness_checks
        self._barriers = server.barriers
        self._accounts = accounts
        self._doubts: list[Callable[[], bool]] = []
        self._defined: Mapping[bytes, User] = {}
        """Object that held the users at the latest change."""
        self._before: dict[bytes, User | None] = {}
        """Former definitions of the users that the latest change has affected; None for a new user."""
        self._after: dict[bytes, User] = {}
        self._valid_from: dict[bytes, int] = {}
        """For each user, the log index of its creation or last revocation, such as the removal of a password.

        If that index is unknown, as after loading a snapshot, this is a later one.
        """
        self._changed_at = 0
        """Applied index at the latest change."""
        self._group.keyspace.observers.add(self, tables=[Tables.settings_users])

    def add_doubt(self, is_late: Callable[[], bool]) -> None:
        """Register a function that returns True if this node may have skipped earlier changes of users.

        The function is called at each change of users.
        """
        self._doubts.append(is_late)

    def on_login(self, client: Client, password: bytes | None) -> None:
        """Mark a client's new login as provisional, unless this node knows that its users are current."""
        confirmation = self._freshness_checks.request()
        if password is None and self._freshness_checks.has(confirmation):
            client.leave(ProvisionalLogin)
        else:
            client.enter(ProvisionalLogin(confirmation, None if password is None else hashed(password)))

    def believes(self, peer: str, name: bytes) -> bool:
        """Return whether this leader may run a request that `peer` has forwarded for the user `name`.

        The result is False while the peer or this leader may not have applied the user's last revocation. The
        peer should then retry soon. If the login was revoked, the peer will have closed the client's
        connection by then.
        """
        driver = self._group.driver
        if driver.applied_term != driver.core.term:  # an entry of a former leader may revoke the login
            return False
        return self._barriers.has_applied(peer, self._valid_from.get(name, 0))

    def on_change(self) -> set[bytes]:
        """Record a change of the users. Return the names of those that are new, different or deleted."""
        self._accounts.refresh()
        defined = self._accounts.defined
        if defined is self._defined and isinstance(defined, Users):
            names = defined.take_changed()
        else:
            names = {*self._after, *defined}
        self._defined = defined
        self._before = {}
        self._changed_at = self._group.keyspace.applied_index
        for name in {*names, DEFAULT_NAME}:  # the default user also has the passwords of the settings
            before = self._after.get(name)
            after = self._accounts.user(name)
            if before is after or before == after:
                continue
            self._before[name] = before
            if after is None:
                del self._after[name]
                del self._valid_from[name]
                continue
            self._after[name] = after
            if before is None or _accepts_less(before, after):
                self._valid_from[name] = self._group.keyspace.applied_index
        return set(self._before)

    def close_stale(self, clients: Iterable[Client]) -> None:
        """Close those of `clients` whose login or MONITOR may have been allowed only by outdated users."""
        if not self._group.loading:
            self._close(clients, has_skipped=any(is_late() for is_late in self._doubts))

    def table_changed(self, table: Table[Any]) -> None:
        self.close_edited_out()

    def close_edited_out(self) -> None:
        """Close the logins that an adoption of the settings has revoked. It has just changed the users."""
        if self._group.loading or self._changed_at != self._group.keyspace.applied_index:
            return
        for client in [*self._clients.by_id.values()]:
            before = self._before.get(client.user)
            after = self._after.get(client.user)
            if (
                before is None
                or after is None
                or not client.authenticated
                or isinstance(client, ConsoleClient)
            ):
                continue
            if _loses_login(client, before, after):
                _close_revoked(client)

    def keys_replaced(self, replacement: Replacement) -> None:
        # The changes of users before such a state are unknown.
        if replacement.cause in (Cause.START, Cause.SNAPSHOT, Cause.REFETCH):
            self._valid_from = dict.fromkeys(self._valid_from, self._group.keyspace.applied_index)
        if replacement.cause is Cause.SNAPSHOT:
            self._close([*self._clients.by_id.values()], has_skipped=True)

    def _close(self, clients: Iterable[Client], *, has_skipped: bool) -> None:
        """Close those of `clients` that were accepted with a password or a permission that is now revoked.

        The method compares the users before and after the latest change. `has_skipped` says that this node
        may have missed other changes in between, such as the deletion of a user that was then created again.
        With `has_skipped`, even a login that is no longer provisional is closed if its user has lost a
        password, was disabled, or is no longer unrestricted.
        """
        for client in clients:
            if not client.authenticated or isinstance(client, ConsoleClient):
                continue
            after = self._after.get(client.user)
            before = self._before.get(client.user, after)
            if before is None or after is None:
                continue
            # At an empty node, anybody may do everything, and may have begun something that lasts.
            is_restricted_now = before.unrestricted and not after.unrestricted
            is_stale = has_skipped and (is_restricted_now or _accepts_less(before, after))
            if (login := provisional_login(client, self._freshness_checks)) is not None:
                is_stale |= is_restricted_now or not _accepts(after, login.password_hash)
            if (
                is_stale
                or self._is_edited_out(client, before, after)
                or _watches_without_right(client, after)
            ):
                _close_revoked(client)

    def _is_edited_out(self, client: Client, before: User, after: User) -> bool:
        """Return whether a shard other than the first has lost a client's login to an edit of the settings.

        Such a shard only copies the users, and sees no adoption. So it assumes one if its own settings reject
        the login too, and have a password that the user still has, or none.
        """
        sharding = self._group.keyspace.slot_ownership
        if sharding is None or sharding.is_first:
            return False
        line = self._accounts.user_among(self._accounts.of_file, client.user)
        if line is None or (line.passwords and set(line.passwords).isdisjoint(after.passwords)):
            return False
        return _loses_login(client, before, after) and _loses_login(client, before, line)


def _close_revoked(client: Client) -> None:
    log.info(
        "closing client %s: a password or permission of user %s that this connection relies on was revoked",
        client.address,
        decode_text(client.user),
    )
    client.kill()  # at once, so that a request that waits for a leader is dropped


def _watches_without_right(client: Client, user: User) -> bool:
    return any(
        client.state(kind) is not None and permissions_of(user).denial(find(request), request) is not None
        for kind, request in _WATCHING.items()
    )


def _loses_login(client: Client, before: User, after: User) -> bool:
    login = client.state(ProvisionalLogin)
    password_hash = None if login is None else login.password_hash
    return _accepts(before, password_hash) and not _accepts(after, password_hash)


def _accepts(user: User, password_hash: bytes | None) -> bool:
    return user.enabled and (user.nopass or password_hash in user.passwords)


def _accepts_less(before: User, after: User) -> bool:
    """Return whether a change revokes a login: the user is disabled, or a valid password stops working."""
    if before.enabled and not after.enabled:
        return True
    return not after.nopass and (before.nopass or not set(before.passwords).issubset(after.passwords))
