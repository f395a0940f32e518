"""Fence around the source of a migration: it delays writes during the switch, and refuses them afterwards.

`min-replicas-to-write` is raised so high that the source refuses all writes with NOREPLICAS. CONFIG REWRITE
makes this survive a restart of the source.
"""

from __future__ import annotations

import contextlib
import re
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import Client, ErrorReply, info, mapped
from ironkv.cli import output

FENCE: Final = 1_000_000_000
"""Added to `min-replicas-to-write`, so that the source refuses all writes and the old value is not lost."""
FOREVER_MS: Final = 10 * 365 * 86_400_000
PAUSE_MS: Final = 60_000
CATCH_UP_S: Final = 30.0
"""Maximum seconds in which writes are paused while the cluster receives the rest."""
NEAR_BYTES: Final = 1 << 20
"""Maximum distance in the stream at which the switch begins."""
LOCK_NAME: Final = "ironkv-switch-"
"""Beginning of the name of a connection that holds the `lock`."""


class SourceLocked(OSError):
    """Another run of `ironkv migrate` holds the `lock` of a source."""


def lock(source: Client, owner: str) -> None:
    """Keep other runs of the tool from a source while this connection is open. Raises SourceLocked.

    A switch that fails ends the pause of the source, on which another one would still rely. The lock is the
    name of the connection, so it ends with its process. Of two that begin at once, at least one sees the
    other. `owner` is a random word by which a run knows its own earlier connections. A source that refuses
    these commands is not locked.
    """
    with contextlib.suppress(ErrorReply):
        source.call("CLIENT", "SETNAME", LOCK_NAME + owner)
        listed = source.call("CLIENT", "LIST", "TYPE", "normal")
        assert isinstance(listed, bytes)
        lines = listed.decode(errors="replace")
        for address, other in re.findall(rf" addr=(\S+) .*? name={LOCK_NAME}(\w+) ", lines):
            if other != owner:
                raise SourceLocked(
                    f"another `ironkv migrate` at {address} is working on this source, so nothing was "
                    f"changed. If that program is gone, send CLIENT KILL {address} to the source"
                )


class SourceFence:
    """What a source can do against writes, and the commands for it."""

    def __init__(self, source: Client, access: Access | None = None) -> None:
        """Try the commands with the values that the source has, so that nothing changes.

        With `access`, the fence can be undone after the connection has broken.
        """
        self.source = source
        self._access = access
        self.may_pause = self.may_refuse = self.is_durable = False
        self.is_inherited = is_fenced(source)
        """Whether an earlier switch has raised the fence. That one may have made the cluster writable."""
        with contextlib.suppress(ErrorReply):
            source.call("CLIENT", "PAUSE", 1, "WRITE")
            self.may_pause = True
        with contextlib.suppress(ErrorReply):
            before = mapped(source.call("CONFIG", "GET", "min-replicas-*"))
            source.call("CONFIG", "SET", "min-replicas-to-write", before["min-replicas-to-write"])
            self.may_refuse = before["min-replicas-max-lag"] != "0"  # 0 switches the limit off
            source.call("CONFIG", "REWRITE")
            self.is_durable = self.may_refuse

    def check_role(self, *, force: bool) -> None:
        """Raise OSError if the source is a replica, unless forced."""
        if not force and info(self.source.pipeline([["INFO", "replication"]])[0]).get("role") == "slave":
            raise OSError(
                "the source is a replica, so its primary would accept writes after the switch. Use --force, "
                "and stop all clients of the primary before the switch"
            )

    def check(self, *, force: bool) -> None:
        """Print what the source cannot do. Raises OSError if it can do nothing, unless forced."""
        self.check_role(force=force)
        if not (self.may_pause or self.may_refuse or force):
            raise OSError(
                "the source supports neither CLIENT PAUSE … WRITE nor CONFIG SET min-replicas-to-write, so "
                "it would accept writes after the switch. Use --force, and stop all clients before the switch"
            )
        if not self.may_refuse:
            output.line("the source cannot refuse writes: it will delay them until --release-source")
        if not self.is_durable:
            output.line("the source cannot save its settings: it will accept writes again after a restart")

    def delay(self) -> None:
        """Let the source delay writes, or refuse them if it cannot."""
        if self.may_pause:
            self.source.call("CLIENT", "PAUSE", PAUSE_MS if self.may_refuse else FOREVER_MS, "WRITE")
        elif self.may_refuse:
            self.refuse()

    def reject_delayed(self) -> None:
        """Let the source refuse the writes that it has delayed."""
        if self.may_pause and self.may_refuse:
            self.source.call("CLIENT", "UNPAUSE")

    def explain(self, address: str) -> None:
        """Print until when the source does not accept writes."""
        if self.may_pause or self.may_refuse:
            does = "refuses" if self.may_refuse else "delays"
            output.line(
                f"source:  it {does} writes until {'' if self.is_durable else 'it restarts, or until '}"
            )
            output.line(f"         ironkv migrate --release-source redis://{address}")
        if not self.is_durable:
            output.line("source:  stop it, or keep its clients away: writes to it would be lost")

    def undo(self) -> None:
        """Let the source accept writes again, unless the fence `is_inherited`. Raises OSError."""
        lower = _unpause if self.is_inherited else release
        if self._access is None:
            lower(self.source)
            return
        # The old connection may be gone: Sentinel closes all clients of a server that it reconfigures.
        with self._access.connect() as client:
            lower(client)

    def refuse(self) -> None:
        """Let the source refuse writes. Raises ErrorReply if it cannot."""
        value = _min_replicas(self.source)
        if value < FENCE:
            self.source.call("CONFIG", "SET", "min-replicas-to-write", value + FENCE)
        if self.is_durable:
            self.source.call("CONFIG", "REWRITE")


@contextlib.contextmanager
def raised(fences: Sequence[SourceFence], catch_up: Callable[[], None] = lambda: None) -> Iterator[None]:
    """Delay writes during the block, and refuse them from its end on. Undo both if the block fails.

    `catch_up` is called once writes are refused, because any client of a source may have ended its pause.
    Raises OSError if the block took so long that a source has accepted writes again.
    """
    began = time.monotonic()
    try:
        for fence in fences:
            fence.delay()
        yield
        expiring = [fence for fence in fences if fence.may_pause and fence.may_refuse]
        for fence in expiring:
            fence.refuse()
        catch_up()
        if expiring and time.monotonic() - began > PAUSE_MS / 1000:
            raise OSError("the switch took longer than the source delays writes. Try again")
    except BaseException:
        _undo([fence for fence in fences if fence.may_pause or fence.may_refuse])
        raise


def _undo(fences: Sequence[SourceFence]) -> None:
    result = "nothing was changed: the source accepts writes again"
    if any(fence.is_inherited for fence in fences):
        result = "the source still refuses writes since an earlier switch: see --release-source"
    for fence in fences:
        try:
            fence.undo()
        except OSError:
            result = "the source may refuse writes now: see --release-source"
    if fences:
        output.line(result)


def is_fenced(source: Client) -> bool:
    """Return whether a source refuses writes since a switch."""
    with contextlib.suppress(ErrorReply):
        return _min_replicas(source) >= FENCE
    return False


def offset_of(source: Client) -> tuple[str, int]:
    """Return the replication id of a source, and the end of its stream."""
    fields = info(source.call("INFO", "replication"))
    return fields["master_replid"], int(fields["master_repl_offset"])


def release(source: Client) -> None:
    """Let a source accept writes again."""
    with contextlib.suppress(ErrorReply):
        value = _min_replicas(source)
        if value >= FENCE:
            source.call("CONFIG", "SET", "min-replicas-to-write", value - FENCE)
            source.call("CONFIG", "REWRITE")
    _unpause(source)


def _unpause(source: Client) -> None:
    with contextlib.suppress(ErrorReply):
        source.call("CLIENT", "UNPAUSE")


def _min_replicas(source: Client) -> int:
    return int(mapped(source.call("CONFIG", "GET", "min-replicas-to-write"))["min-replicas-to-write"])
