"""The cost limits of one request, and the limit on the total size of a transaction's replies."""

from typing import Final

from msgspec import Struct, field

from ironkv.errors import LimitExceeded
from ironkv.resp.replies import SHORT, Reply, size_of
from ironkv.state.commands.costs.model import UNKNOWN
from ironkv.state.types.write_limits import WriteLimits

RETAINED_FREE: Final = 8 << 20
"""Bytes that the replies of a transaction may always retain."""


class Limits(Struct):
    """Limits of one request: the nanoseconds of its writes, and the replies to the reads of a transaction."""

    write_ns: int = UNKNOWN
    reply_bytes: int = UNKNOWN
    of_writes: WriteLimits | None = field(default_factory=WriteLimits)
    """Value of `Keyspace.limits` while a write runs on a draft."""


class TooCostly(LimitExceeded):
    """A write was refused for the work of its arguments. Nothing was done."""

    def __init__(self, work_ns: int, limit_ns: int) -> None:
        super().__init__(
            f"ERR this write would take about {-(-work_ns // 1_000_000)} ms, and limits.max_write_work_ms "
            f"allows {limit_ns // 1_000_000}: split it, or raise the setting"
        )


class ReadMeter:
    """Sum of the replies to the reads of one transaction, which all stay in memory until it finishes."""

    __slots__ = ("_limits", "_retained", "_retained_bytes")

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._retained_bytes = 0
        self._retained: dict[int, int] = {}
        """Bytes by the `id` of a read. A transaction begins again if it meets an expired key.

        A read refers to this meter, so the read itself as the key would form a cycle.
        """

    def add(self, read: object) -> None:
        """Add a read before it runs. Raises LimitExceeded if the replies are too large already."""
        self._retained_bytes -= self._retained.pop(id(read), 0)
        if self._retained_bytes > max(self._limits.reply_bytes, RETAINED_FREE):
            raise LimitExceeded("OOM the replies of this transaction exceed maxmemory-clients: split it")

    def retain(self, read: object, reply: Reply) -> None:
        """Add the reply to a read of `add`."""
        if (size := size_of(reply)) >= SHORT:
            self._retained[id(read)] = size
            self._retained_bytes += size
