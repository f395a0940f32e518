"""The limits on the size of one request, and the errors that name them.

A request announces the size of each argument ahead of its bytes. So a node or a proxy can refuse a request
that is too large before it has buffered any of it. The parser then skips the rest of the request, and the
connection stays open. After a close, a client that is still sending would get a TCP reset in place of the
error, and its library would send the whole pipeline again.
"""

from math import inf
from typing import NamedTuple

from ironkv.errors import CommandError


class RequestLimits(NamedTuple):
    """Limits in bytes."""

    argument: float = inf
    """proto-max-bulk-len."""
    request: float = inf
    """client-query-buffer-limit."""
    memory: float = inf
    """Limit on the buffers of all clients, which a single request cannot exceed either."""
    memory_name: str = "maxmemory-clients"

    def refusal(self, argument: int, request: int, overhead: int = 0) -> CommandError | None:
        """Return the error for a request, or None if it is within the limits.

        `argument` is the size of its latest argument, and `request` that of all its arguments so far.
        `overhead` is the further memory that these need.
        """
        if argument > self.argument:  # it begins with the words of Redis
            return CommandError(
                f"ERR Protocol error: invalid bulk length: an argument of {argument} bytes is larger than "
                f"proto-max-bulk-len ({self.argument} bytes)"
            )
        if request > self.request:
            return _too_large("client-query-buffer-limit", self.request)
        if request + overhead > self.memory:
            return _too_large(self.memory_name, self.memory)
        return None


def _too_large(name: str, limit: float) -> CommandError:
    return CommandError(f"ERR the request is larger than {name} ({limit} bytes)")


def crowded_out(name: str) -> CommandError:
    """Return the error for an incomplete request that is dropped to bring all buffers below their limit."""
    return CommandError(
        f"OOM the request was discarded, because the buffers of all clients together exceed {name}"
    )
