"""Runs a blocking command such as BLPOP at Redis in one-second *slices*, so that it can move to IronKV.

During a migration, the proxy relays requests to Redis (the *source*), and later moves its clients to the
cluster. A blocked command may move only once Redis has ended it and confirmed that it has popped nothing.
There are three ways to end it. CLIENT UNBLOCK needs a permission that applications often do not have. Closing
the connection could discard an element that was just popped. Only a timeout works for any user, and its null
reply is the confirmation. So the proxy sends the command with a short timeout, and repeats it until the
client's own timeout has passed.
"""

from math import inf
from typing import Final

from ironkv.proxy.replies import ERROR, decode
from ironkv.state.commands.blocking import wait_ms, with_less_time
from ironkv.state.commands.streams.stream_reads import parse_read
from ironkv.state.commands.table import Args, Command

SLICE_MS: Final = 1_000
"""Maximum timeout at the source. The switch holds requests for about as long, so it seldom waits for one."""
EARLY: Final = 0.98
"""Fraction of a slice before which a null must be the result of CLIENT UNBLOCK."""
_NULLS: Final = (b"*-1\r\n", b"$-1\r\n", b"_\r\n")


class SlicedWait:
    """One blocking command, from its first slice to its reply. Times are in seconds."""

    def __init__(self, command: Command, args: Args, now: float) -> None:
        """Begin the wait. Each `$` of an XREAD will be replaced in `args` itself."""
        self._command = command
        self._args = args
        self.began_at = now
        self._repeats_from = inf
        """Time from which a null only means that the present slice has timed out."""
        self._is_sliced = True
        """False if the source has refused something that slices need. The command is then sent as it is."""
        self.open_ends: list[tuple[bytes, int]] = []
        """Key and position of each `$`. In a later slice, it would skip the entries added in between."""
        if command.name == "XREAD":
            keys = parse_read(args).keys
            self.open_ends = [(key, at) for at, key in enumerate(keys, -len(keys)) if args[at] == b"$"]

    def next_request(self, now: float, until: float | None) -> Args:
        """Return the request to send. `until` is a time at which the command must time out at the latest."""
        self._repeats_from = inf
        if not self._is_sliced:
            return self._args
        if self.open_ends:  # XREAD with `+`, which the proxy sends to nodes, needs Redis 7.4
            return [b"XREVRANGE", self.open_ends[-1][0], b"+", b"-", b"COUNT", b"1"]
        left_ms = (wait_ms(self._command, self._args) or inf) - 1000 * (now - self.began_at)
        if until is not None:
            left_ms = min(left_ms, 1000 * (until - now))
        if left_ms > SLICE_MS:
            left_ms = SLICE_MS
            self._repeats_from = now + EARLY * SLICE_MS / 1000
        # Some versions of Redis round 0.001 seconds down to 0, which means for ever.
        return with_less_time(self._command, self._args, 0, limit_ms=max(2, round(left_ms)))

    def take(self, wire: bytes, now: float) -> bool:
        """Handle `wire`, Redis's encoded reply to the latest slice. Return whether to send another slice.

        If the result is False, the reply is final, and goes to the client.
        """
        if not self._is_sliced:
            return False
        if self.open_ends and wire[0] != ERROR:
            entries = decode(wire)
            _, at = self.open_ends.pop()
            self._args[at] = entries[0][0] if entries else b"0-0"
            return True
        if self.open_ends or wire.startswith(b"-ERR timeout is not an integer"):  # before Redis 6
            self._is_sliced = False
            return True
        return wire in _NULLS and now >= self._repeats_from
