"""Stops a Redis server from accepting writes when a migration switches from it to IronKV.

During the *switch*, the Redis server (the *source*) delays writes with CLIENT PAUSE. Afterwards it is
*fenced*: `min-replicas-to-write` is so high that all writes fail with NOREPLICAS. CONFIG REWRITE makes the
fence survive a restart.

The fence may be removed only if the cluster has not taken over, and only the cluster that set the fence knows
that. So the setting's value includes a *tag*, a number that identifies this cluster. It also includes the
original value, so that this can be restored. For example, 1,481,516,002 consists of a leading 1, the tag
481,516 and the original value 2. The tag is 0 if several clusters have fenced the source.

A source that does not allow CONFIG can only be paused, and any of its clients can undo that with CLIENT
UNPAUSE. The tool cannot prevent this, but it renews the pause, and checks INFO to see whether a write got
through. A source older than Redis 7.0 is fenced, but is kept paused as well, because its scripts ignore
`min-replicas-to-write`.
"""

import contextlib
import time
import zlib
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Client, ErrorReply, InvalidReply, info, mapped
from ironkv.cli import output
from ironkv.cli.failure import Refused

FENCE: Final = 1_000_000_000
"""Lowest value of `min-replicas-to-write` that is a fence. The highest value of Redis is 2**31 - 1."""
_TAG_UNIT: Final = 1_000
"""The old value is kept below this. No server has as many replicas, so a higher one refuses no more."""
FOREVER_MS: Final = 10 * 365 * 86_400_000
PAUSE_MS: Final = 60_000
CATCH_UP_S: Final = 30.0
"""Maximum seconds in which writes are paused while the cluster receives the rest."""
NEAR_BYTES: Final = 1 << 20
"""Maximum distance in the stream at which the switch begins."""


class _WriteCounters(NamedTuple):
    """Fields of INFO. Each write raises `changes`, and a save sets that number back."""

    changes: str | None
    saves: tuple[str | None, ...]


class SourceFence:
    """What a source can do against writes, and the commands for it."""

    def __init__(self, source: Client, access: Access | None = None, tag: int = 0) -> None:
        """Find out which of CLIENT PAUSE, CONFIG SET and CONFIG REWRITE the source allows.

        The commands are tried with a pause of 1 ms and with the current setting, so no setting changes.
        `access` lets `undo` open a new connection if `source` has broken. `tag` identifies this cluster
        (`tag_of`).
        """
        self.source = source
        self._access = access
        self._tag = tag
        self.may_pause = False
        self.may_limit = False
        """Whether `min-replicas-to-write` can be raised."""
        self._may_rewrite = False
        self.is_inherited = is_fenced(source)
        """Whether an earlier switch has raised the fence. That one may have made the cluster writable."""
        self._counters = _WriteCounters(None, ())
        """Result of `_write_counters` at `secure`."""
        with contextlib.suppress(ErrorReply):
            source.call("CLIENT", "PAUSE", 1, "WRITE")
            self.may_pause = True
        with contextlib.suppress(ErrorReply):
            before = mapped(source.call("CONFIG", "GET", "min-replicas-*"))
            source.call("CONFIG", "SET", "min-replicas-to-write", before["min-replicas-to-write"])
            self.may_limit = before["min-replicas-max-lag"] != "0"  # 0 switches the limit off
            source.call("CONFIG", "REWRITE")
            self._may_rewrite = True
        version = info(source.call("INFO", "server")).get("redis_version", "0")
        self.may_refuse = self.may_limit and int(version.partition(".")[0]) >= 7
        """Whether that limit stops all writes, so that the pause can be lifted."""
        self.is_durable = self.may_refuse and self._may_rewrite

    def check_role(self, *, force: bool) -> None:
        """Raise OSError if the source is a replica, unless forced."""
        if not force and info(self.source.pipeline([["INFO", "replication"]])[0]).get("role") == "slave":
            raise OSError(
                "the source is a replica, so its primary would still accept writes after the switch. Add "
                "--force, and stop all clients of the primary before the switch"
            )

    def check(self, *, force: bool) -> None:
        """Print what the source cannot do. Raises OSError if it can do nothing, unless forced."""
        self.check_role(force=force)
        if not (self.may_pause or self.may_refuse or force):
            raise OSError(
                "the source cannot be made to pause or refuse all writes, so writes to it after the switch "
                "would be lost. Add --force, and stop all clients before the switch"
            )
        if not self.may_refuse:
            output.line(
                "the source cannot refuse writes, so they will stay paused (CLIENT PAUSE) until "
                "--release-source"
            )
        if not self.is_durable:
            output.line("if the source restarts after the switch, it will accept writes again")

    def delay(self) -> None:
        """Let the source delay writes, or refuse them if it cannot."""
        if self.may_pause:
            self.source.call("CLIENT", "PAUSE", PAUSE_MS if self.may_refuse else FOREVER_MS, "WRITE")
        elif self.may_limit:
            self.refuse()

    def secure(self) -> None:
        """Let the source refuse writes as far as it can, renew its pause, and note its counters."""
        if self.may_limit:
            self.refuse()
        self.delay()
        self._counters = _write_counters(self.source)

    def is_unbroken(self) -> bool:
        """Return False if the source may have accepted a write since `secure`. This renews its pause."""
        self.delay()
        counters = _write_counters(self.source)
        if counters.saves != self._counters.saves:  # a save hides the changes, so only the fence can tell
            return self.may_refuse
        return counters.changes == self._counters.changes

    def reject_delayed(self) -> None:
        """Let the source refuse the writes that it has delayed."""
        if self.may_pause and self.may_refuse:
            self.source.call("CLIENT", "UNPAUSE")

    def explain(self) -> None:
        """Print until when the source does not accept writes."""
        if self.may_pause or self.may_refuse:
            does = "refuses" if self.may_refuse else "pauses"
            until = "until" if self.is_durable else "until it restarts, or until"
            output.line(f"source:  it {does} writes {until} you release it with --release-source SOURCE")
        if not self.is_durable:
            output.line(
                "source:  stop the server, or keep clients away from it: any write that it accepts would be "
                "lost"
            )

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
            _set_min_replicas(self.source, FENCE + self._tag * _TAG_UNIT + min(value, _TAG_UNIT - 1))
        elif _tag_in(value) != self._tag:  # from now on, either of two clusters may have taken over
            _set_min_replicas(self.source, FENCE + value % _TAG_UNIT)
        if self._may_rewrite:
            self.source.call("CONFIG", "REWRITE")


@contextlib.contextmanager
def raised(fences: Sequence[SourceFence], catch_up: Callable[[], None] = lambda: None) -> Iterator[None]:
    """Context manager that pauses writes at the sources during the block, and fences the sources after it.

    Any client may have lifted the pause during the block, and written more. So after fencing, this calls
    `catch_up`, which must copy everything that the cluster is still missing. Raises OSError if a source may
    have accepted a write that `catch_up` has not copied, or if the pause has expired. On any exception, the
    pause and the fences are undone. After success, call `switch_log.commit` to make the cluster accept
    writes.
    """
    began = time.monotonic()
    try:
        for fence in fences:
            fence.delay()
        yield
        for fence in fences:
            fence.secure()
        catch_up()
        if not all(fence.is_unbroken() for fence in fences):
            raise OSError(
                "the source may have accepted writes during the switch, so the switch was cancelled. Try "
                "again"
            )
        may_expire = any(fence.may_pause and fence.may_refuse for fence in fences)
        if may_expire and time.monotonic() - began > PAUSE_MS / 1000:
            raise OSError(
                "the switch took longer than the CLIENT PAUSE at the source, so it was cancelled. Try again"
            )
    except BaseException:
        undo(fences)
        raise


def confirm(fences: Sequence[SourceFence]) -> None:
    """Raise Refused if a source may have accepted a write between `raised` and the end of the switch."""
    for fence in fences:
        try:
            if fence.is_unbroken():
                continue
            why = "the source's INFO shows a write or a save during the switch"
        except (OSError, ErrorReply, InvalidReply) as error:
            if fence.may_refuse:  # no client can lift this fence, and a failover does not either
                continue
            why = f"the source could not be checked: {error}"
        raise Refused(
            f"the cluster accepts writes now, but may be missing the last writes of the source ({why}). "
            "Proxies with --relay-to move their clients to the cluster. Move all other clients too, and keep "
            "the source's data so that you can compare it"
        )


def _write_counters(source: Client) -> _WriteCounters:
    """Return the INFO fields that reveal whether the source has accepted a write since an earlier call.

    The replication offset would not work for this: pings to replicas also advance it, and it stands still on
    a server that has no replica.
    """
    fields = info(source.call("INFO", "persistence"))
    saves = fields.get("rdb_last_save_time"), fields.get("rdb_saves")
    return _WriteCounters(fields.get("rdb_changes_since_last_save"), saves)


def undo(fences: Sequence[SourceFence]) -> None:
    """Lower the fences of a switch that has certainly not happened, and print the result."""
    fences = [fence for fence in fences if fence.may_pause or fence.may_limit]
    result = "nothing was changed: the source accepts writes again"
    if any(fence.is_inherited for fence in fences):
        result = "the source still refuses writes because of an earlier --finish: see --release-source"
    for fence in fences:
        try:
            fence.undo()
        except OSError:
            result = "the source could not be reached, and may still refuse writes: run --release-source"
    if fences:
        output.line(result)


def is_fenced(source: Client) -> bool:
    """Return whether a source refuses writes since a switch."""
    with contextlib.suppress(ErrorReply):
        return _min_replicas(source) >= FENCE
    return False


def tag_of(cluster: ClusterClient) -> int:
    """Return the tag for the fences of a cluster, from 1 to 999,999. With shards, name the first one."""
    cluster_id = info(cluster.call("INFO", "migration"))["migration_cluster_id"]
    return 1 + zlib.crc32(cluster_id.encode()) % (FENCE // _TAG_UNIT - 1)


def check_tag(source: Client, tag: int) -> None:
    """Raise Refused if a source may refuse or delay writes for another cluster than the one with this tag."""
    if is_fenced(source):
        if _tag_in(_min_replicas(source)) == tag:
            return
        doubt = "a migration to another cluster has made the source refuse writes"
    elif SourceFence(source).may_limit:
        return
    else:
        doubt = "the source does not show whether a migration to another cluster has paused it"
    raise Refused(
        f"the writes were not switched to this cluster, but {doubt}. If no other cluster accepts writes in "
        "place of the source, add --force"
    )


def _tag_in(value: int) -> int:
    return (value - FENCE) // _TAG_UNIT


def offset_of(source: Client) -> tuple[str, int]:
    """Return the replication id of a source, and the end of its stream."""
    fields = info(source.call("INFO", "replication"))
    return fields["master_replid"], int(fields["master_repl_offset"])


def release(source: Client) -> None:
    """Let a source accept writes again."""
    with contextlib.suppress(ErrorReply):
        value = _min_replicas(source)
        if value >= FENCE:
            _set_min_replicas(source, value % _TAG_UNIT)
            source.call("CONFIG", "REWRITE")
    _unpause(source)


def _unpause(source: Client) -> None:
    with contextlib.suppress(ErrorReply):
        source.call("CLIENT", "UNPAUSE")


def _min_replicas(source: Client) -> int:
    return int(mapped(source.call("CONFIG", "GET", "min-replicas-to-write"))["min-replicas-to-write"])


def _set_min_replicas(source: Client, value: int) -> None:
    source.call("CONFIG", "SET", "min-replicas-to-write", value)
