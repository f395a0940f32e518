"""Shared state: the users, functions and encoding limits, which all shards copy from the first one.

It travels, and is logged, as an *image*:

    image = msgpack([[user, …], [library, …], [[encoding limit, value], …]])

From `feature_level.SHARED_IN_PIECES` on, an image may leave out what its receiver already has: nil stands for
the unchanged users, and a bare name for an unchanged library. Otherwise every change of a password would send
and log all libraries again, and their total size would be limited by the size of one entry.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from hashlib import blake2b
from operator import attrgetter, is_

from ironkv.message_pack import array_header, pack, unpack
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.tables.encoding_limits import EncodingLimits
from ironkv.state.tables.libraries import Libraries, Library
from ironkv.state.tables.users import User


@dataclass(frozen=True)
class SharedState:
    """Shared state of one keyspace at one time. Its parts are immutable, so it needs no copy of them."""

    users: tuple[User, ...]
    libraries: tuple[Library, ...]
    limits: EncodingLimits

    @classmethod
    def of(cls, keyspace: Keyspace) -> SharedState:
        return cls(tuple(keyspace.users.values()), tuple(keyspace.libraries), keyspace.encoding_limits)

    def is_of(self, keyspace: Keyspace) -> bool:
        """Return whether a keyspace still has these very objects. This reads none of their contents."""
        users = keyspace.users.values()
        libraries = keyspace.libraries
        return (
            self.limits is keyspace.encoding_limits
            and (len(self.users), len(self.libraries)) == (len(users), len(libraries))
            and all(map(is_, self.users, users))
            and all(map(is_, self.libraries, libraries))
        )

    def install(self, keyspace: Keyspace) -> None:
        """Replace the shared state of a keyspace."""
        keyspace.users = {user.name: user for user in self.users}
        keyspace.libraries = Libraries(self.libraries)
        keyspace.encoding_limits = self.limits
        keyspace.notify_users()

    # -- digests

    @cached_property
    def digest(self) -> bytes:
        """Digest of the whole image, computed without holding that image."""
        return _digest(self._pieces(with_users=True, libraries=self._names))

    @cached_property
    def users_digest(self) -> bytes:
        return _digest(self._users_pieces())

    @cached_property
    def library_digests(self) -> tuple[bytes, ...]:
        """Digest of each library, in the order of `libraries`."""
        return tuple(_digest([pack(library.plain())]) for library in self.libraries)

    # -- images

    def encode(self) -> bytes:
        """Return the whole image. Equal states have equal images."""
        return self.encode_only(with_users=True, libraries=self._names)

    def encode_only(self, *, with_users: bool, libraries: Container[bytes]) -> bytes:
        """Return an image that has only the libraries of these names in full."""
        return b"".join(self._pieces(with_users=with_users, libraries=libraries))

    @property
    def _names(self) -> set[bytes]:
        return {library.name for library in self.libraries}

    def _pieces(self, *, with_users: bool, libraries: Container[bytes]) -> Iterator[bytes]:
        yield array_header(3)
        if with_users:
            yield from self._users_pieces()
        else:
            yield pack(None)
        yield array_header(len(self.libraries))
        for library in self.libraries:
            yield pack(library.plain() if library.name in libraries else library.name)
        yield pack([*self.limits.chosen().items()])

    def _users_pieces(self) -> Iterator[bytes]:
        yield array_header(len(self.users))
        for user in sorted(self.users, key=attrgetter("name")):
            yield user.image

    def after(self, image: bytes) -> SharedState:
        """Return the state that results from applying an image to this one.

        A library that the image only names is kept if it is present here. If it is not, it stays absent until
        a later image brings it. Raises ValueError, TypeError or UnpackError if the image is invalid.
        """
        users, listed, limits = unpack(image)
        present = {library.name: library for library in self.libraries}
        libraries = []
        for each in listed:
            if not isinstance(each, bytes):
                libraries.append(Library.from_plain(each))
            elif each in present:
                libraries.append(present[each])
        return SharedState(
            self.users if users is None else tuple(map(User.from_plain, users)),
            tuple(libraries),
            EncodingLimits(**dict(limits)),
        )


def _digest(pieces: Iterable[bytes]) -> bytes:
    digest = blake2b(digest_size=16)
    for piece in pieces:
        digest.update(piece)
    return digest.digest()
