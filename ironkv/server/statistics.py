"""Statistics: the node-wide counters of INFO stats. Counters per command are in `command_stats`."""

import re
from collections import Counter, deque
from typing import Final, NamedTuple

from ironkv.errors import ReplyError
from ironkv.state.commands.scripting.redis_call import PassedOn
from ironkv.state.commands.table import WrongArity

SAMPLES: Final = 8
"""Number of samples, taken about once a second, over which throughput is measured."""
ERROR_CODES_MAX: Final = 128
"""Number of error codes that are counted apart, as in Redis. Errors with further codes count as ERR."""
REFUSAL_CODES: Final = ("OOM", "MISCONF")
"""Codes of writes that were refused for lack of memory or disk space. They are always counted apart."""

_is_error_code: Final = re.compile(r"[\w-]{1,30}", re.ASCII).fullmatch


class _TrafficSample(NamedTuple):
    at_s: float
    commands: int
    bytes_in: int
    bytes_out: int


class Statistics:
    """Counters since the start of the node, or since CONFIG RESETSTAT."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self.commands_processed = self.bytes_in = self.bytes_out = 0
        self.connections_received = self.connections_rejected = 0
        self.query_buffer_disconnections = 0
        self.errors: Counter[str] = Counter()
        """Number of error replies by error code."""
        self._samples: deque[_TrafficSample] = deque(maxlen=SAMPLES)

    def count_error(self, error: ReplyError) -> None:
        if type(error) is PassedOn:
            return
        if type(error) is WrongArity:
            error.usage.rejected += 1
        # A client can choose the first word: a script returns any error, and `NAME: no such index` begins
        # with an argument. Each code becomes a line of INFO, and stays in memory.
        code = str(error).partition(" ")[0]
        is_new = code not in self.errors and code not in REFUSAL_CODES
        if is_new and (len(self.errors) >= ERROR_CODES_MAX or not _is_error_code(code)):
            code = "ERR"
        self.errors[code] += 1

    def leave_out(self, request_bytes: int, reply_bytes: int) -> None:
        """Exclude the running request and its reply from the counters of commands and network bytes.

        Requests are counted in bulk on arrival, before their commands are known, because looking at each one
        would slow all clients down. So a request that should not count is subtracted afterwards. The reply's
        bytes are subtracted in advance, and will be added when the reply is sent.
        """
        if self.commands_processed > 0 and self.bytes_in >= request_bytes:  # not after CONFIG RESETSTAT
            self.commands_processed -= 1
            self.bytes_in -= request_bytes
            self.bytes_out -= reply_bytes

    def sample(self, now_s: float) -> None:
        """Record the counters at this monotonic time."""
        self._samples.append(_TrafficSample(now_s, self.commands_processed, self.bytes_in, self.bytes_out))

    def rates(self) -> tuple[float, float, float]:
        """Return (commands, bytes in, bytes out) per second: their mean growth over the last samples."""
        if len(self._samples) < 2:
            return 0.0, 0.0, 0.0
        first = self._samples[0]
        last = self._samples[-1]
        span = max(last.at_s - first.at_s, 0.001)
        return (
            (last.commands - first.commands) / span,
            (last.bytes_in - first.bytes_in) / span,
            (last.bytes_out - first.bytes_out) / span,
        )
