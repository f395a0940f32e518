"""SAVE, BGSAVE, BGREWRITEAOF and LASTSAVE: snapshots of the node that receives the command.

Every acknowledged write is already on disk. A snapshot only shortens a restart and allows the journal to be
trimmed.
"""

from __future__ import annotations

from ironkv.commands.session import Session
from ironkv.commands.table import Args, Route, command
from ironkv.errors import CommandError, SyntaxFault
from ironkv.resp.replies import Reply, Status


@command("SAVE", 1, Route.LOCAL, "admin noscript no_async_loading no_multi")
def save(session: Session, args: Args) -> Reply:
    """Take a snapshot, and reply OK once it is on disk. Other clients are served meanwhile."""
    return session.node.save()


@command("BGSAVE", -1, Route.LOCAL, "admin noscript no_async_loading")
def bgsave(session: Session, args: Args) -> Reply:
    """Start a snapshot: BGSAVE [SCHEDULE]."""
    schedule = len(args) > 1
    if len(args) > 2 or (schedule and args[1].upper() != b"SCHEDULE"):
        raise SyntaxFault
    return Status(b"Background saving " + _begin(session, may_wait=schedule))


@command("BGREWRITEAOF", 1, Route.LOCAL, "admin noscript no_async_loading")
def bgrewriteaof(session: Session, args: Args) -> Reply:
    """Start a snapshot, which allows the journal to be trimmed.

    The journal is this node's append-only file.
    """
    return Status(b"Background append only file rewriting " + _begin(session, may_wait=True))


def _begin(session: Session, *, may_wait: bool) -> bytes:
    """Start or schedule a snapshot, and return the word for which it was. Raises CommandError."""
    if not session.in_exec:  # a snapshot must hold whole entries
        try:
            session.node.save()
        except CommandError:
            if not may_wait:
                raise
        else:
            return b"started"
    session.node.save_soon()
    return b"scheduled"


@command("LASTSAVE", 1, Route.LOCAL, "loading stale fast @admin @dangerous +describes_node +harmless")
def lastsave(session: Session, args: Args) -> Reply:
    """Return the Unix time of the newest snapshot in seconds, or that of the node's start without one."""
    saved: int = session.node.snapshot_view()["last_save_s"]
    return saved
