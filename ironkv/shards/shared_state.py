"""Shared state: the users, functions and encoding limits, which all shards take from the first one."""

from __future__ import annotations

from typing import NamedTuple

from ironkv.keyspace.encoding_limits import EncodingLimits
from ironkv.keyspace.keyspace import Keyspace
from ironkv.keyspace.libraries import Libraries, Library
from ironkv.keyspace.users import User
from ironkv.message_pack import pack, unpack


class SharedState(NamedTuple):
    """Shared state of one keyspace at one time. Its parts are immutable, so it is cheap to compare."""

    users: tuple[User, ...]
    libraries: tuple[Library, ...]
    limits: EncodingLimits

    @classmethod
    def of(cls, keyspace: Keyspace) -> SharedState:
        users = tuple(keyspace.users[name] for name in sorted(keyspace.users))
        return cls(users, tuple(keyspace.libraries), keyspace.encoding_limits)

    def install(self, keyspace: Keyspace) -> None:
        """Replace the shared state of a keyspace."""
        keyspace.users = {user.name: user for user in self.users}
        keyspace.libraries, keyspace.encoding_limits = Libraries(self.libraries), self.limits
        keyspace.notify_users()

    def encode(self) -> bytes:
        """Return an image. Equal states have equal images."""
        users, libraries = [each.plain() for each in self.users], [each.plain() for each in self.libraries]
        return pack([users, libraries, [*self.limits.chosen().items()]])

    @classmethod
    def decode(cls, image: bytes) -> SharedState:
        """Return the state of an image. Raises ValueError, TypeError or UnpackError."""
        users, libraries, limits = unpack(image)
        return cls(
            tuple(map(User.from_plain, users)),
            tuple(map(Library.from_plain, libraries)),
            EncodingLimits(**dict(limits)),
        )
