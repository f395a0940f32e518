"""Looks up users and checks their passwords, and keeps this node's ACL LOG.

Users are part of the replicated state (`Tables.users`), but a node's own configuration provides two
fallbacks. While the default user has no password, as in a new cluster, the node requires the password of
the setting `requirepass`, if there is one. And while the replicated state has no users at all, the node uses
the users from its ACL file. After a restore, it applies that file to the users of the backup, until the
cluster has done so.
"""

import hmac
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from ironkv.state.commands.acl.permissions import Reason
from ironkv.state.commands.acl.rules import hashed
from ironkv.state.commands.acl.user_edits import adopt, is_new_restore, restore_changes_users
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.tables.feature_level import EDITED_USERS
from ironkv.state.tables.settings_users import SettingsUsers
from ironkv.state.tables.users import DEFAULT_NAME, DEFAULT_USER, User

SAME_WITHIN_MS: Final = 60_000
"""Milliseconds within which a repeated denial is counted in the same entry."""
NAME_MAX: Final = 256
"""Maximum bytes of an object's or user's name in the log."""


@dataclass(slots=True)
class AclLogEntry:
    """Entry of ACL LOG."""

    id: int
    reason: Reason
    context: bytes
    """`toplevel`, `multi` or `lua`."""
    object: bytes
    user: bytes
    client: bytes
    """Line of the client in CLIENT LIST."""
    created_ms: int
    updated_ms: int
    count: int = 1


class AclLog:
    """Recent denials on this node, newest first."""

    def __init__(self) -> None:
        self.entries: list[AclLogEntry] = []
        self.maximum = 128
        """Maximum number of entries (acllog-max-len)."""
        self.denied = dict.fromkeys(Reason, 0)
        self._last_id = 0

    def add(
        self, reason: Reason, context: bytes, what: bytes, user: bytes, client: bytes, now_ms: int
    ) -> None:
        what = what[:NAME_MAX]
        user = user[:NAME_MAX]
        self.denied[reason] += 1
        for index, entry in enumerate(self.entries[:10]):
            same = (entry.reason, entry.context, entry.object, entry.user) == (reason, context, what, user)
            if same and now_ms - entry.updated_ms <= SAME_WITHIN_MS:
                entry.count += 1
                entry.updated_ms = now_ms
                entry.client = client
                self.entries.insert(0, self.entries.pop(index))
                return
        self.entries.insert(
            0, AclLogEntry(self._last_id, reason, context, what, user, client, now_ms, now_ms)
        )
        self._last_id += 1
        del self.entries[self.maximum :]

    def clear(self) -> None:
        self.entries.clear()


class Accounts:
    """Users as this node sees them."""

    def __init__(
        self,
        keyspace: Keyspace,
        configured: Callable[[], tuple[str, ...]],
        of_file: Mapping[bytes, User],
        restore_id: str = "",
    ) -> None:
        """Create the view. `configured` returns the passwords in the settings, newest first."""
        self._keyspace = keyspace
        self.of_file = of_file
        """Users of the node's ACL file or `user` lines at its start, with the default user; or none."""
        users = tuple(of_file[name] for name in sorted(of_file))
        self.of_settings = SettingsUsers(users, tuple(dict.fromkeys(map(_hash, configured()))), restore_id)
        """What this node's settings say about users, as of its start or its last ACL SAVE."""
        self._restored: Mapping[bytes, User] | None = None
        """The users of the state with `of_settings` applied, while `is_restore_pending`."""
        self._configured = configured
        self.required: tuple[bytes, ...] | None = None
        """Hashes of `requirepass` where the cluster's value or an override has replaced the node's own."""
        self.is_overriding = False
        """Whether `required` is this node's override, and so replaces even the stored passwords."""
        self.log = AclLog()
        self._plain_password = ""

    def note_saved(self, users: Mapping[bytes, User]) -> None:
        """Take the users that ACL SAVE has written as those of the settings."""
        self.of_settings = replace(self.of_settings, users=tuple(users[name] for name in sorted(users)))

    def forget_restore(self) -> None:
        self.of_settings = replace(self.of_settings, restore_id="")

    def remember_password(self, password: str) -> None:
        """Remember a password from CONFIG SET requirepass, so that CONFIG GET can show it."""
        self._plain_password = password

    def password_shown(self) -> str:
        """Return the default user's password if this node knows its plain text, else an empty string."""
        user = self.user(DEFAULT_NAME)
        for password in (self._plain_password, *self._configured()[:1]):
            if password and user is not None and _hash(password) in user.passwords:
                return password
        return ""

    @property
    def defined(self) -> Mapping[bytes, User]:
        """The users of the state, or those of the file while the state has none."""
        return self._restored or self._keyspace.tables.users or self.of_file

    @property
    def is_restore_pending(self) -> bool:
        """Whether the state still has a backup's users. Other shards than the first get theirs from that."""
        keyspace = self._keyspace
        sharding = keyspace.slot_ownership
        if sharding is not None and not sharding.is_first:
            return False
        # Below that level, a restore that changes no user leaves nothing to log.
        is_due = is_new_restore if keyspace.feature_level >= EDITED_USERS else restore_changes_users
        return is_due(keyspace.tables.users, keyspace.tables.settings_users, self.of_settings)

    @property
    def is_outdated(self) -> bool:
        """Whether the cluster has adopted a restore since the last `refresh`."""
        return self._restored is not None and not self.is_restore_pending

    def refresh(self) -> None:
        """Bring `defined` up to date after a change of the users, or of the adopted settings."""
        tables = self._keyspace.tables
        self._restored = None
        if self.is_restore_pending:
            self._restored, _ = adopt(tables.users, tables.settings_users, self.of_settings)

    def user(self, name: bytes) -> User | None:
        """Return a user according to the entries that this node has applied, or None."""
        return self.user_among(self.defined, name)

    def user_among(self, users: Mapping[bytes, User], name: bytes) -> User | None:
        """Return what `user` would if these were the users of the state."""
        user = users.get(name)
        if name != DEFAULT_NAME:
            return user
        user = user or DEFAULT_USER
        if self.is_overriding or (user.nopass and self._requirepass):
            user = replace(user, nopass=not self._requirepass, passwords=self._requirepass)
        return user

    @property
    def _requirepass(self) -> tuple[bytes, ...]:
        return tuple(map(_hash, self._configured())) if self.required is None else self.required

    def everyone(self) -> list[User]:
        """Return all users, sorted by name."""
        names = sorted({*self.defined, DEFAULT_NAME})
        return [user for name in names if (user := self.user(name)) is not None]

    @property
    def open(self) -> bool:
        """Whether a new connection is the default user without authentication."""
        user = self.user(DEFAULT_NAME)
        return user is not None and user.enabled and user.nopass

    def is_open_with(self, users: Iterable[User]) -> bool:
        """Return what `open` would be if these were the users of the state."""
        default = next((user for user in users if user.name == DEFAULT_NAME), DEFAULT_USER)
        return default.enabled and default.nopass and not self._requirepass

    @property
    def wide_open(self) -> bool:
        """Whether a new connection may do everything without authentication."""
        user = self.user(DEFAULT_NAME)
        return self.open and user is not None and user.unrestricted

    def accepts(self, name: bytes, password: bytes) -> bool:
        """Return whether this user exists, is enabled and has this password."""
        return admits(self.user(name), password)

    def is_setting(self, password: bytes) -> bool:
        """Return whether a password is one of this node's settings."""
        return any(hmac.compare_digest(hashed(password), each) for each in self._own_passwords)

    @property
    def _own_passwords(self) -> tuple[bytes, ...]:
        return self._requirepass if self.is_overriding else tuple(map(_hash, self._configured()))

    @property
    def is_setting_overridden(self) -> bool:
        """Whether `requirepass` has no effect, because the default user has stored passwords or is off."""
        default = self.defined.get(DEFAULT_NAME, DEFAULT_USER)
        return not (default.enabled and default.nopass)

    @property
    def setting_counts(self) -> bool:
        """Whether the passwords in the settings are those of the default user."""
        user = self.user(DEFAULT_NAME)
        hashes = set(self._own_passwords)
        return user is not None and user.enabled and bool(hashes) and hashes.issubset(user.passwords)


def admits(user: User | None, password: bytes | None) -> bool:
    """Return whether a client may log in as `user` with this password, or with None without any."""
    if user is None or not user.enabled:
        return False
    if user.nopass or password is None:
        return user.nopass
    given = hashed(password)
    return any(hmac.compare_digest(given, known) for known in user.passwords)


def _hash(password: str) -> bytes:
    return hashed(password.encode("utf-8", "surrogateescape"))
