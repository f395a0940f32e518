"""Subscriptions: the states of a client that listens for messages."""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import Final, TypeAlias

from ironkv.errors import CommandError
from ironkv.server.client import Client
from ironkv.server.states import Gate, State, Verdict
from ironkv.state.commands.patterns import COMPILED_BYTES
from ironkv.state.commands.table import Args, Command

Subscriber: TypeAlias = int | bytes
"""Id of a client on its node, or the name under which a proxy subscribes for one client at several nodes."""
NAME_BYTES: Final = 1_000
"""Memory for a subscription, beside its name. Each other node needs most of that, too."""


class Kind(Enum):
    """Kind of a subscription. The value is the prefix of `subscribe` and `message` in replies."""

    CHANNEL = b""
    PATTERN = b"p"
    SHARD = b"s"
    """Channels of SSUBSCRIBE and SPUBLISH: a separate namespace, without patterns."""


def memory_of(kind: Kind, name: bytes) -> int:
    """Return the approximate bytes for a subscription."""
    if kind is Kind.PATTERN:
        return 2 * NAME_BYTES + COMPILED_BYTES * len(name)
    return NAME_BYTES + len(name)


class Subscriptions(Gate):
    """State of a client with at least one subscription. RESP2 cannot tell other replies from messages."""

    listens = True

    def __init__(self, remove: Callable[[Client, Kind, bytes, Subscriber | None], None]) -> None:
        self._remove = remove
        self.names: dict[Kind, dict[bytes, Subscriber | None]] = {kind: {} for kind in Kind}
        """Names by kind, in the order of subscription, each with the subscriber that counts for it."""
        self._memory = 0

    def add(self, kind: Kind, name: bytes, subscriber: Subscriber | None) -> None:
        """Add a name that it does not have yet."""
        self.names[kind][name] = subscriber
        self._memory += memory_of(kind, name)

    def pop(self, kind: Kind, name: bytes) -> Subscriber | None:
        """Remove one of its names, and return the subscriber that counts for it."""
        self._memory -= memory_of(kind, name)
        return self.names[kind].pop(name)

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        if client.proto == 3 or command.for_subscribers:
            return command
        return CommandError(
            f"{'' if command.name == 'EXEC' else 'ERR '}Can't execute '{command.lower_name}': only "
            "(P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
        )

    def count(self, kind: Kind) -> int:
        """Return the count for a confirmation. Channels and patterns count together, shard channels apart."""
        if kind is Kind.SHARD:
            return len(self.names[kind])
        return len(self.names[Kind.CHANNEL]) + len(self.names[Kind.PATTERN])

    @property
    def flags(self) -> str:
        return "P"

    @property
    def fields(self) -> dict[str, int]:
        return {f"{kind.value.decode()}sub": len(names) for kind, names in self.names.items()}

    @property
    def memory(self) -> int:
        return self._memory

    def on_leave(self, client: Client) -> None:
        for kind, names in self.names.items():
            for name, subscriber in names.items():
                self._remove(client, kind, name, subscriber)


class Feed(State):
    """State of a proxy's connection after IRONKV FEED (`feeds`)."""

    __slots__ = ()


class ServedByFeeds(State):
    """State of the connection on which a proxy sends its client's requests.

    Its subscriptions are checked and listed as usual. But they neither count nor get published messages.
    """

    __slots__ = ()
    survives_reset = True
