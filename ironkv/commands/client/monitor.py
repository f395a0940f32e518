"""MONITOR: shows the commands that clients of this node send."""

from __future__ import annotations

from ironkv.commands.session import Session
from ironkv.commands.table import Args, Route, command
from ironkv.errors import CommandError
from ironkv.resp.replies import OK, Reply


@command("MONITOR", 1, Route.LOCAL, "admin noscript loading stale +needs_connection")
def monitor(session: Session, args: Args) -> Reply:
    """Show the commands of this node's clients as they arrive, without administrative commands."""
    if session.in_exec:
        raise CommandError("ERR MONITOR isn't allowed for DENY BLOCKING client")
    session.node.monitor(session)
    return OK
