"""Refused scripts: scripts that crashed a node, and the commands that refuse and allow them.

When a script ends the process of a node, the crash reporter (`features.scripts`) reports it. The leader
logs the report with IRONKV REFUSE-SCRIPT, so that every node refuses the script until an administrator
allows it. An allowed script keeps its report, because a node that was down may send the same one again.
"""

from __future__ import annotations

import re
from typing import Final

from ironkv.errors import CommandError
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.admin import ironkv_container  # noqa: F401  (IRONKV's own row comes first)
from ironkv.state.commands.table import Args, Route, command
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.tables.registry import Tables

_SHA: Final = re.compile(rb"[0-9a-fA-F]{40}")


def check_refused(keyspace: Keyspace, sha: bytes) -> None:
    """Refuse to run a script that ended a node. Raises CommandError."""
    report = keyspace.tables.refused_scripts.refused.get(sha)
    if report is None:
        report = keyspace.reported_scripts.get(sha)
        if report is None or report == keyspace.tables.refused_scripts.allowed.get(sha):
            return
    raise CommandError(
        f"REFUSED this script ended a node: {report.decode('utf-8', 'replace')}. "
        f"An administrator can allow it with IRONKV ALLOW-SCRIPT {sha.decode()}"
    )


def refused(keyspace: Keyspace) -> dict[bytes, bytes]:
    """Return the reports of all refused scripts by SHA-1, including reports that are not logged yet."""
    allowed = keyspace.tables.refused_scripts.allowed
    reported = {
        sha: report for sha, report in keyspace.reported_scripts.items() if allowed.get(sha) != report
    }
    return reported | keyspace.tables.refused_scripts.refused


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
