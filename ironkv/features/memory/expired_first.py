"""Makes writes wait, instead of refusing them, while a full node still holds expired keys.

Suppose that 200,000 sessions expire at midnight on a node that is at `maxmemory`. Freeing them takes some
hundred log entries, and a SET that arrives in that time would get OOM because of keys that no client can see
any more. So the leader holds back commands that add data, and logs empty entries as fast as it can. The
commands continue as soon as the data fits, or no expired key is left.

A node with an eviction policy need not hold anything back, because it accepts writes while it frees memory.
"""

from collections.abc import Callable

from ironkv.features.pause import WritesPaused
from ironkv.server.server import Server
from ironkv.state.commands.table import Args, Command


class PausedForExpiredKeys(WritesPaused):
    """Gate that delays the commands that would get OOM."""

    def _delays(self, command: Command, args: Args) -> bool:
        return (command.adds_data or command.runs_lua) and super()._delays(command, args)


class ExpiredFirst:
    """Closes the gate, frees expired keys, and opens the gate again."""

    def __init__(self, server: Server, is_over_limit: Callable[[], bool]) -> None:
        """`is_over_limit` returns whether this node leads, and has more data than it may have or evict."""
        self._group = server.group
        self._clients = server.clients
        self._admission = server.admission
        self._is_over_limit = is_over_limit
        self._gate = PausedForExpiredKeys(server.group)
        self.is_freeing = False
        """Whether writes wait for expired keys to be freed."""

    def begin(self) -> None:
        """Make further writes wait if the node is full, and has expired keys to free."""
        if not self.is_freeing and self._is_needed():
            self.is_freeing = True
            self._clients.close_gate(self._gate)
            self._group.events.applied.subscribe(self._continue)
            self._group.scheduler.call_later(0.0, self._continue)  # the caller may be preparing a batch

    def check(self) -> None:
        """Notice keys that have expired since the node became full, and the loss of the leadership."""
        if self.is_freeing:
            self._continue()
        elif self._admission.space_error is not None:
            self.begin()

    def _is_needed(self) -> bool:
        # A full disk takes no entry, and writes must get its error.
        group = self._group
        return self._is_over_limit() and group.has_expired_keys and group.full_disks.lacking is None

    def _continue(self, size: int = 0) -> None:
        """Free the next expired keys, or let the writes go on. `size` comes with the event, and is unused."""
        if not self.is_freeing:
            return
        if self._is_needed():
            self._group.free_expired_keys()
            return
        self.is_freeing = False
        self._group.events.applied.unsubscribe(self._continue)
        self._admission.forget()
        self._admission.refresh_space_error()
        self._clients.open_gate(self._gate)
