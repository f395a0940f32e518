"""The ACL users, with the commands, keys and channels that each may use, as part of the replicated state.

This file has only the data classes. `state.commands.acl.rules` parses the rules of ACL SETUSER, and
`state.commands.acl.permissions` checks a request against a user's permissions.

https://redis.io/docs/latest/operate/oss_and_stack/management/security/acl/
"""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

from ironkv.message_pack import pack
from ironkv.state.tables.size_limits import ENTRY_BYTES
from ironkv.state.tables.table import Table, TableFields

DEFAULT_NAME: Final = b"default"
READ: Final = 1
WRITE: Final = 2


@dataclass(frozen=True, slots=True)
class Selector:
    """One set of permissions. One selector must allow a request as a whole."""

    all_commands: bool = False
    """Permissions before `commands` applies: True for +@all, False for -@all."""
    commands: tuple[bytes, ...] = ()
    """Rules such as `+get`, `-@write`, `+config|get`, in the order given. The last matching rule decides."""
    all_keys: bool = False
    keys: tuple[tuple[int, bytes], ...] = ()
    """Pairs of a pattern's use (READ, WRITE or both) and the pattern."""
    all_channels: bool = False
    channels: tuple[bytes, ...] = ()

    @property
    def unrestricted(self) -> bool:
        return self.all_commands and not self.commands and self.all_keys and self.all_channels

    def words(self) -> list[bytes]:
        """Return the rule that creates this selector from an empty one."""
        found = [b"~*"] if self.all_keys else [_key_word(*key) for key in self.keys]
        found += [b"&*"] if self.all_channels else [b"resetchannels", *(b"&" + c for c in self.channels)]
        return [*found, *self.command_words()]

    def command_words(self) -> list[bytes]:
        return [b"+@all" if self.all_commands else b"-@all", *self.commands]


def _key_word(uses: int, pattern: bytes) -> bytes:
    head = {READ: b"%R~", WRITE: b"%W~", READ | WRITE: b"~"}[uses]
    return head + pattern


@dataclass(frozen=True)
class User:
    """A user. Every change creates a new object."""

    name: bytes
    enabled: bool = False
    nopass: bool = False
    """True if any password is accepted."""
    trusted_payloads: bool = False
    """`skip-sanitize-payload`: stored and shown only. RESTORE always checks payloads."""
    passwords: tuple[bytes, ...] = ()
    """SHA-256 of each password, in 64 hexadecimal digits."""
    root: Selector = Selector()
    selectors: tuple[Selector, ...] = ()

    @property
    def unrestricted(self) -> bool:
        """Whether the user may do everything."""
        return self.root.unrestricted

    @cached_property
    def image(self) -> bytes:
        """`plain` in MessagePack. It is kept, so that a change of one user does not encode all the others."""
        return pack(self.plain())

    @cached_property
    def size(self) -> int:
        """Bytes that count against `size_limits.USERS_BYTES`."""
        return len(self.image) + ENTRY_BYTES

    def flags(self) -> list[bytes]:
        """Return the flags that ACL GETUSER shows."""
        return [
            b"on" if self.enabled else b"off",
            *([b"nopass"] if self.nopass else []),
            b"skip-sanitize-payload" if self.trusted_payloads else b"sanitize-payload",
        ]

    def words(self) -> list[bytes]:
        """Return the rules that create this user from an empty one."""
        passwords = [b"#" + password for password in self.passwords]
        selectors = [b"(%b)" % b" ".join(selector.words()) for selector in self.selectors]
        return [*self.flags(), *passwords, *self.root.words(), *selectors]

    def line(self) -> bytes:
        """Return the line that defines this user, as in ACL LIST and in an ACL file."""
        return b" ".join([b"user", self.name, *self.words()])

    def plain(self) -> list[Any]:
        """Return the fields as lists, for a snapshot. `from_plain` is the reverse."""
        return [
            self.name, self.enabled, self.nopass, self.trusted_payloads, self.passwords, _plain(self.root),
            [_plain(selector) for selector in self.selectors],
        ]  # fmt: skip

    @classmethod
    def from_plain(cls, plain: list[Any]) -> User:
        """Create a user from the lists of `plain`. Raises ValueError or TypeError if they are not valid."""
        name, enabled, nopass, trusted, passwords, root, selectors = plain
        if type(name) is not bytes or not {type(enabled), type(nopass), type(trusted)} <= {bool}:
            raise TypeError("not a user")
        others = tuple(map(_selector, selectors))
        return cls(name, enabled, nopass, trusted, _texts(passwords), _selector(root), others)


def _plain(selector: Selector) -> list[Any]:
    return [
        selector.all_commands, selector.commands, selector.all_keys, selector.keys, selector.all_channels,
        selector.channels,
    ]  # fmt: skip


def _selector(plain: list[Any]) -> Selector:
    all_commands, commands, all_keys, keys, all_channels, channels = plain
    if not {type(all_commands), type(all_keys), type(all_channels)} <= {bool}:
        raise TypeError("not a selector")
    for uses, pattern in keys:
        if uses not in (READ, WRITE, READ | WRITE) or type(pattern) is not bytes:
            raise TypeError("not a pattern of keys")
    return Selector(
        all_commands,
        _texts(commands),
        all_keys,
        tuple((uses, pattern) for uses, pattern in keys),
        all_channels,
        _texts(channels),
    )


def _texts(items: Iterable[Any]) -> tuple[bytes, ...]:
    found = tuple(items)
    if not set(map(type, found)) <= {bytes}:
        raise TypeError("not a text")
    return found


EVERYTHING: Final = Selector(all_commands=True, all_keys=True, all_channels=True)
DEFAULT_USER: Final = User(DEFAULT_NAME, enabled=True, nopass=True, root=EVERYTHING)
"""The user of a new connection until the default user is changed."""


class Users(dict[bytes, User]):
    """Users by name. Change them only with `users[name] = user` and `del users[name]`.

    These two keep the total size and the changed names. Looking at all users after each ACL SETUSER would
    make a transaction of thousands of them quadratic.
    """

    def __init__(self, users: Iterable[User] = ()) -> None:
        super().__init__((user.name, user) for user in users)
        self.size = sum(user.size for user in self.values())
        """Bytes that count against `size_limits.USERS_BYTES`."""
        self._changed: set[bytes] = set()

    def __setitem__(self, name: bytes, user: User) -> None:
        self.size += user.size - (self[name].size if name in self else 0)
        self._changed.add(name)
        super().__setitem__(name, user)

    def __delitem__(self, name: bytes) -> None:
        self.size -= self.pop(name).size
        self._changed.add(name)

    def take_changed(self) -> set[bytes]:
        """Return the names that were set or deleted since the last call. Only `StaleLogins` may call this."""
        changed = self._changed
        self._changed = set()
        return changed


class UsersTable(Table[Users]):
    """The users by name. The default user has an entry only once it differs from `DEFAULT_USER`."""

    for_all_shards = True

    def empty(self) -> Users:
        return Users()

    def to_fields(self, contents: Users) -> TableFields:
        if not contents:
            return {}
        return {b"users": [contents[name].plain() for name in sorted(contents)]}

    def from_fields(self, fields: TableFields) -> Users:
        return Users(map(User.from_plain, fields.pop(b"users", [])))

    def copy(self, contents: Users) -> Users:
        return Users(contents.values())
