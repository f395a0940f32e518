"""The logs behind SLOWLOG and COMMANDLOG: slow commands, large requests and large replies.

A command counts as slow by its own execution time. The time spent waiting for replication or for the disk is
not included.
"""

from collections import deque
from itertools import islice
from typing import Final, NamedTuple

from ironkv.state.commands.admin.config import is_public_value, names_parameter
from ironkv.state.commands.table import TABLE, Args

ARGUMENTS_MAX: Final = 32
BYTES_MAX: Final = 128
"""Maximum bytes kept of each argument (slowlog.h)."""
NEVER: Final = 1 << 62
SLOW: Final = b"SLOW"
LARGE_REQUEST: Final = b"LARGE-REQUEST"
LARGE_REPLY: Final = b"LARGE-REPLY"
"""Names of the logs for COMMANDLOG."""
REDACTED: Final = b"(redacted)"


class CommandLogEntry(NamedTuple):
    """An entry of a `CommandLog`."""

    number: int
    at_s: int
    """Unix time in seconds."""
    amount: int
    """Execution time in microseconds, or size in bytes."""
    args: list[bytes]
    address: str
    name: bytes


class CommandLog:
    """The newest commands of one kind. The settings in the section `slowlog` apply."""

    def __init__(self) -> None:
        self.minimum = NEVER
        """Minimum execution time in nanoseconds, or minimum size in bytes."""
        self.entries: deque[CommandLogEntry] = deque(maxlen=128)
        """Newest first."""
        self._next = 0

    def bound(self, minimum: int, maximum: int) -> None:
        """Set `minimum` and the number of entries. If `minimum` is negative, the log takes no command."""
        self.minimum = minimum if minimum >= 0 else NEVER
        if maximum != self.entries.maxlen:
            self.entries = deque(islice(self.entries, maximum), maxlen=maximum)

    def note(self, args: Args, amount: int, at_s: float, address: str = "", name: bytes = b"") -> None:
        """Add a command. `at_s` is the Unix time."""
        self.entries.appendleft(
            CommandLogEntry(self._next, int(at_s), amount, shortened(args), address, name)
        )
        self._next += 1


def shortened(args: Args) -> list[bytes]:
    """Return a request as the slow log stores it: truncated and without secrets."""
    args = without_secrets(args)
    kept = args if len(args) <= ARGUMENTS_MAX else args[: ARGUMENTS_MAX - 1]
    shown = [
        arg if len(arg) <= BYTES_MAX else arg[:BYTES_MAX] + b"... (%d more bytes)" % (len(arg) - BYTES_MAX)
        for arg in kept
    ]
    if len(args) > ARGUMENTS_MAX:
        shown.append(b"... (%d more arguments)" % (len(args) - ARGUMENTS_MAX + 1))
    return shown


def without_secrets(args: Args) -> Args:
    """Return a request with its passwords replaced by `(redacted)`."""
    found = TABLE.get(args[0].upper())
    if found is None:
        return args
    sub = found.subcommands.get(args[1].upper(), found) if len(args) > 1 else found
    if first := sub.secrets_from or found.secrets_from:
        return [*args[:first], *(REDACTED for _ in args[first:])]
    if sub.name == "CONFIG|SET":
        # A request that fails is recorded too, and may be `CONFIG SET requirepas secret`. So only what is
        # known to be harmless is shown.
        shown = args[:2]
        for index in range(2, len(args)):
            is_public = is_public_value(args[index - 1]) if index % 2 else names_parameter(args[index])
            shown.append(args[index] if is_public else REDACTED)
        return shown
    return args
