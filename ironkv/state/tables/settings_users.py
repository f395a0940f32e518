"""The users that the cluster last took from the nodes' settings, by which it notices an edit of them.

`state.commands.acl.user_edits` has the rules for an edit, and `features.acl.edited_users` logs it.
"""

from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from ironkv.state.tables.table import Table, TableFields
from ironkv.state.tables.users import User


class RemovedLine(NamedTuple):
    """A user that an edit has taken out of the settings, after commands had changed or deleted it."""

    line: User
    """The user as the settings had it."""
    left: User | None
    """The user as the commands had left it. None if they had deleted it."""


@dataclass(frozen=True, slots=True)
class SettingsUsers:
    """What the settings say about users: those of one node, or those that the cluster has adopted."""

    users: tuple[User, ...] | None = ()
    """The users in the order of their names. None if they were taken below the level that remembers them."""
    requirepass: tuple[bytes, ...] | None = None
    """Hashes of `requirepass` and `previous_requirepass`. None while `default` has no stored password."""
    restore_id: str = ""
    """Id of the last `ironkv restore` that has written the data, if any (`user_edits.restore_id_for`)."""
    outvoted: tuple[bytes, ...] = ()
    """Digests of the former values of `users` and `requirepass` that several voters have replaced."""
    removed: tuple[RemovedLine, ...] = ()
    """The removed lines that would undo a command if they simply returned, in the order of their names."""

    def plain(self) -> list[Any]:
        """Return the fields as lists, for a snapshot, an entry or a message. `from_plain` is the reverse."""
        users = None if self.users is None else [user.plain() for user in self.users]
        removed = [[line.plain(), left and left.plain()] for line, left in self.removed]
        return [users, self.requirepass, self.restore_id.encode(), *self.outvoted, *removed]

    @classmethod
    def from_plain(cls, plain: list[Any]) -> SettingsUsers:
        """Create the object from the lists of `plain`. Raises ValueError or TypeError for invalid ones."""
        users, hashes, restore_id, *rest = plain
        outvoted = [each for each in rest if type(each) is bytes]
        if not all(type(each) is bytes for each in (restore_id, *(hashes or ()))):
            raise TypeError("not the users of the settings")
        return cls(
            None if users is None else tuple(map(User.from_plain, users)),
            None if hashes is None else tuple(hashes),
            restore_id.decode(),
            tuple(outvoted),
            tuple(
                RemovedLine(User.from_plain(line), None if left is None else User.from_plain(left))
                for line, left in rest[len(outvoted) :]
            ),
        )


NO_USERS: Final = SettingsUsers()
UNKNOWN_USERS: Final = SettingsUsers(None)


class SettingsUsersTable(Table[SettingsUsers]):
    """The adopted settings. With shards, only those of the first shard count."""

    def empty(self) -> SettingsUsers:
        return NO_USERS

    def to_fields(self, contents: SettingsUsers) -> TableFields:
        return {} if contents == NO_USERS else {b"settings users": contents.plain()}

    def from_fields(self, fields: TableFields) -> SettingsUsers:
        return SettingsUsers.from_plain(fields.pop(b"settings users", NO_USERS.plain()))
