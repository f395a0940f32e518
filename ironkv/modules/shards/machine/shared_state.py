"""Encodes the state that all shards have in common: ACL users, function libraries and encoding limits.

Encoding limits are settings such as `hash-max-listpack-entries`. This *shared state* is changed only on the
first shard of the cluster, and the other shards copy it. It is sent and logged as an *image*:

    image = msgpack([[user, …], [library, …], [[encoding limit, value], …]])

Other replicated tables can be shared too, by setting `for_all_shards`. If any of these *further tables* has
contents, the image gets a fourth item: a map with all their fields, as in a snapshot.

An image may omit what the receiver already has: nil means that the users are unchanged, and a library's name
alone means that the library is unchanged. Without these omissions, each password change would send and log
all libraries again, and all libraries together would have to fit in one log entry.
"""

from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from hashlib import blake2b
from operator import attrgetter, is_
from typing import Any

from ironkv.message_pack import array_header, pack, unpack
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.tables.encoding_limits import EncodingLimits
from ironkv.state.tables.libraries import Libraries, Library
from ironkv.state.tables.registry import TABLES, Tables
from ironkv.state.tables.table import Table, TableFields
from ironkv.state.tables.users import User, Users


@dataclass(frozen=True)
class SharedState:
    """Shared state of one keyspace at one time. Its parts are immutable, so it needs no copy of them."""

    users: tuple[User, ...]
    libraries: tuple[Library, ...]
    limits: EncodingLimits
    further: bytes = b""
    """Encoded fields of the further tables; empty if they have none."""

    @classmethod
    def of(cls, keyspace: Keyspace) -> SharedState:
        tables = keyspace.tables
        further = _encode_further({table: tables.contents(table) for table in _further_tables()})
        return cls(tuple(tables.users.values()), tuple(tables.libraries), tables.encoding_limits, further)

    def is_of(self, keyspace: Keyspace) -> bool:
        """Return whether a keyspace still has this state. Users and libraries are compared by identity."""
        present = SharedState.of(keyspace)
        return (
            self.limits is present.limits
            and self.further == present.further
            and (len(self.users), len(self.libraries)) == (len(present.users), len(present.libraries))
            and all(map(is_, self.users, present.users))
            and all(map(is_, self.libraries, present.libraries))
        )

    def install(self, keyspace: Keyspace) -> None:
        """Replace the shared state of a keyspace."""
        keyspace.tables.users = Users(self.users)
        keyspace.tables.libraries = Libraries(self.libraries)
        keyspace.tables.encoding_limits = self.limits
        for table, contents in _decode_further(unpack(self.further) if self.further else {}).items():
            keyspace.tables.replace(table, contents)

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
        yield array_header(4 if self.further else 3)
        if with_users:
            yield from self._users_pieces()
        else:
            yield pack(None)
        yield array_header(len(self.libraries))
        for library in self.libraries:
            yield pack(library.plain() if library.name in libraries else library.name)
        yield pack([*self.limits.chosen().items()])
        yield self.further

    def _users_pieces(self) -> Iterator[bytes]:
        yield array_header(len(self.users))
        for user in sorted(self.users, key=attrgetter("name")):
            yield user.image

    def after(self, image: bytes) -> SharedState:
        """Return the state that results from updating this state with a received image.

        If the image only names a library, the existing library of that name is kept. If there is none, the
        library stays missing until a later image includes its code. Raises ValueError, TypeError or
        UnpackError if the image is malformed.
        """
        users, listed, limits, *rest = unpack(image)
        (further,) = rest or [{}]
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
            _encode_further(_decode_further(further)),
        )


def _further_tables() -> list[Table[Any]]:
    """Return the shared tables that have no item of their own in an image."""
    with_own_item = (Tables.users, Tables.libraries, Tables.encoding_limits)
    return [table for table in TABLES if table.for_all_shards and table not in with_own_item]


def _encode_further(tables: Mapping[Table[Any], Any]) -> bytes:
    fields: TableFields = {}
    for table, contents in tables.items():
        fields |= table.to_fields(contents)
    return pack(fields) if fields else b""


def _decode_further(fields: TableFields) -> dict[Table[Any], Any]:
    """Return the contents of each further table. Raises ValueError or TypeError."""
    left = dict(fields)
    try:
        tables = {table: table.from_fields(left) for table in _further_tables()}
    except LookupError as error:
        raise ValueError(f"a shared table is incomplete: {error!r}") from error
    if left:
        raise ValueError(f"this version does not know the shared table {min(left)!r}")
    return tables


def _digest(pieces: Iterable[bytes]) -> bytes:
    digest = blake2b(digest_size=16)
    for piece in pieces:
        digest.update(piece)
    return digest.digest()
