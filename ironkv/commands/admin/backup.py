"""IRONKV BACKUP and IRONKV RECORDS: `ironkv backup` sends them to a running node. Redis has neither."""

from __future__ import annotations

from ironkv.commands.arguments import integer
from ironkv.commands.session import Session
from ironkv.commands.table import Args, Route, command
from ironkv.resp.replies import Reply


@command("IRONKV", -2, Route.LOCAL, "+during_migration")
def ironkv(session: Session, args: Args) -> Reply:
    """Raise AssertionError: the table calls the subcommand's handler, never this one."""
    raise AssertionError("a container has no handler")


@command("IRONKV|BACKUP", 2, Route.LOCAL, "admin noscript no_multi")
def backup(session: Session, args: Args) -> Reply:
    """Take a snapshot of all applied entries. Once it is on disk, return [manifest, cluster, version]."""
    return session.node.backup()


@command("IRONKV|RECORDS", 4, Route.LOCAL, "admin noscript no_multi")
def records(session: Session, args: Args) -> Reply:
    """Return [key, record, ...], about 1 MB of a backup's snapshot: IRONKV RECORDS index after.

    The records follow the key `after`. The reply is empty at the end.
    """
    return session.node.backup_records(integer(args[2]), args[3])
