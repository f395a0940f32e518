"""The obsolete commands IRONKV REFUSE-SCRIPT and IRONKV ALLOW-SCRIPT, kept for old logs.

They change a table of banned scripts, which no longer affects whether a script runs. But the logs and
snapshots of version 0.6.0 may contain these commands and the table, and replicas include the table when they
compare their data. This file can be removed once that version is no longer supported.
"""

from __future__ import annotations

import re
from typing import Final

from ironkv.errors import CommandError
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.admin import ironkv_container  # noqa: F401  (IRONKV itself must come first)
from ironkv.state.commands.table import Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.tables.registry import Tables

_SHA: Final = re.compile(rb"[0-9a-fA-F]{40}")


def check_sha(args: Args) -> None:
    """Check the SHA-1 in a request. Raises CommandError."""
    if not _SHA.fullmatch(args[2]):
        raise CommandError("ERR the SHA-1 of a script must have 40 hexadecimal digits")


@command("IRONKV|REFUSE-SCRIPT", 4, Route.WRITE, "write admin noscript @scripting +audited", check=check_sha)
def refuse_script(db: Database, args: Args, now_ms: int) -> Reply:
    """IRONKV REFUSE-SCRIPT sha1 report."""
    check_sha(args)
    sha = args[2].lower()
    report = args[3]
    if db.keyspace.tables.refused_scripts.allowed.get(sha) != report:
        with db.keyspace.tables.changing(Tables.refused_scripts) as scripts:
            scripts.allowed.pop(sha, None)
            scripts.refused[sha] = report
    return OK


@command(
    "IRONKV|ALLOW-SCRIPT",
    3,
    Route.WRITE,
    "write admin noscript @scripting +audited +audits_arguments",
    check=check_sha,
)
def allow_script(db: Database, args: Args, now_ms: int) -> Reply:
    """IRONKV ALLOW-SCRIPT sha1."""
    sha = args[2].lower()
    if sha not in db.keyspace.tables.refused_scripts.refused:
        raise CommandError("ERR this script is not refused")
    with db.keyspace.tables.changing(Tables.refused_scripts) as scripts:
        scripts.allowed[sha] = scripts.refused.pop(sha)
    return OK
