"""Parses Redis's replication stream, and cuts it into *parts*, each of which becomes one log entry.

A part always ends between two commands, and never inside MULTI/EXEC, so that no reader sees half a
transaction. As in Redis, offsets count the bytes of the stream. `modules.migration.commands.source_commands`
handles the differences between replicated commands and those of a client.
"""

import hashlib
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from ironkv.errors import CommandError
from ironkv.modules.migration.commands import source_commands
from ironkv.resp.parser import Parser, wire_size
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.scripting.effects import SCRIPT
from ironkv.state.commands.table import TABLE, Args
from ironkv.state.keyspace.keyspace import DATABASES

CHUNK: Final = 64 << 10
"""Maximum bytes to pass to `feed` at once. They become one part, which every node applies without a pause."""
TRANSACTION_BYTES: Final = 128 << 20
"""Maximum bytes of a transaction. It must fit into one log entry."""
IDLE_BYTES: Final = 64 << 10
"""Bytes without a write after which an empty part is logged, only to advance the offset.

An idle source still sends PINGs. If the logged offset never moved, it would drop out of the source's backlog,
and the next link would need a full transfer.
"""
_OF_SLOT_MOVES: Final = (b"RESTORE-ASKING", b"TRIMSLOTS", b"CLUSTER")
"""Commands that Redis Cluster and Valkey send to their replicas only for a move of slots."""


class Unusable(Exception):
    """The source has sent something that IronKV cannot apply. Retrying is useless, so the migration stops."""


class StreamPart(NamedTuple):
    """The commands between the offsets `begin` and `end` of the stream."""

    begin: int
    end: int
    database: int
    """Database that is selected at `end`."""
    items: list[Any]
    """The writes. An integer among them selects the database for the following ones."""
    messages: list[Args]
    """PUBLISH and SPUBLISH commands."""
    has_code: bool = False
    """Whether an item loads function libraries, whose code the leader must run first."""

    @property
    def size(self) -> int:
        """Bytes in the stream."""
        return self.end - self.begin


class ReplicationStream:
    """A parser for the replication stream, which starts at `offset` with `database` selected."""

    def __init__(self, offset: int, database: int = 0) -> None:
        self.offset = offset
        """Offset after the last complete command."""
        self.wants_ack = False
        """Whether the source has sent REPLCONF GETACK. The link resets this when it answers."""
        self._begin = offset
        self._received = offset
        self._parser = Parser()
        self._writes = {
            name: command
            for name, command in TABLE.items()
            if source_commands.is_write(command) and not command.subcommands
        }
        """The ordinary writes by name, for the fast path of `feed`."""
        self._database = database
        """Database that the stream has selected."""
        self._written = database
        """Database that is selected at the end of `_items`."""
        self._items: list[Any] = []
        self._messages: list[Args] = []
        self._has_code = False
        self._in_transaction = False

    @property
    def settled(self) -> int:
        """Offset up to which `feed` has yielded everything that has to be applied."""
        return self._begin if self._items or self._messages or self._in_transaction else self.offset

    def feed(self, data: bytes) -> Iterator[StreamPart]:
        """Parse up to `CHUNK` further bytes, and yield a part if they complete one. Raises Unusable."""
        requests = self._parser.feed(data)
        self._received += len(data)
        end = self.offset + wire_size(requests)
        # The offset is computed from the parsed commands, which assumes that each was a plain array of bulk
        # strings. Any other encoding would make the offset wrong, and a later PSYNC would skip or repeat
        # bytes.
        if self._parser.idle and end != self._received and self._parser.error is None:
            raise Unusable(
                f"after offset {self.offset} of the replication stream: the source sent a command in an "
                "unknown encoding"
            )
        writes = self._writes
        normalized = source_commands.normalized
        for place, args in enumerate(requests):
            try:
                command = writes.get(args[0])
                if command is None or not command.minimum <= len(args) <= command.maximum:
                    self._add(args)
                else:
                    self._append(normalized(command, args))
            except CommandError as error:
                name = args[0][:64].decode("utf-8", "replace")
                offset = self.offset + wire_size(requests[:place])
                raise Unusable(f"{name} at offset {offset} of the replication stream: {error}") from None
        self.offset = end
        if self._parser.error is not None:
            text = str(self._parser.error).removeprefix("ERR ")
            raise Unusable(f"after offset {end} of the replication stream: {text}")
        if self._in_transaction:
            if self._received - self._begin > TRANSACTION_BYTES:
                raise Unusable(
                    f"a transaction after offset {self._begin} is larger than {TRANSACTION_BYTES >> 20} MB"
                )
        elif self._items or self._messages or end - self._begin > IDLE_BYTES:
            yield self._cut()

    def _cut(self) -> StreamPart:
        part = StreamPart(
            self._begin, self.offset, self._database, self._items, self._messages, self._has_code
        )
        self._begin = self.offset
        self._items = []
        self._messages = []
        self._has_code = False
        self._written = self._database
        return part

    def _add(self, args: Args) -> None:
        """Handle a command that the fast path of `feed` has not taken. Raises CommandError."""
        name = args[0] = args[0].upper()
        if name == b"PING":
            return
        if name == b"REPLCONF":
            self.wants_ack |= len(args) > 1 and args[1].upper() == b"GETACK"
            return
        if name in _OF_SLOT_MOVES:
            raise CommandError(
                "the source is moving slots between its primaries, which it must not do during a migration"
            )
        command = source_commands.find_command(args)
        if name == b"SELECT":
            self._database = integer(args[1])
            if not 0 <= self._database < DATABASES:
                raise CommandError(f"IronKV has only {DATABASES} databases")
        elif name == b"MULTI" or name == b"EXEC":
            begins = name == b"MULTI"
            if begins == self._in_transaction:
                raise CommandError("nested MULTI, or EXEC without MULTI")
            self._in_transaction = begins
        elif command.publishes:
            self._messages.append(args)
        elif command.name == "SCRIPT|LOAD":
            sha = hashlib.sha1(args[2], usedforsecurity=False).hexdigest().encode()
            self._append([SCRIPT, sha, args[2], True])
        elif source_commands.is_write(command) or source_commands.loads_library(command):
            self._append(source_commands.normalized(command, args))
            self._has_code |= source_commands.loads_library(command)
        else:
            raise CommandError("IronKV cannot apply this command")

    def _append(self, item: list[Any]) -> None:
        if self._written != self._database:
            self._written = self._database
            self._items.append(self._database)
        self._items.append(item)
