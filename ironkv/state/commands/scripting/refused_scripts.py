"""IRONKV REFUSE-SCRIPT and IRONKV ALLOW-SCRIPT, which only the logs of versions up to 0.10.0 contain.

They change a table of banned scripts, which no longer affects whether a script runs. But the table is part of
the digest of a state, so a replay must still fill it. No client can send these commands.
"""

from ironkv.errors import CommandError
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.table import RETIRED, Args
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.tables.registry import Tables


def refuse_script(db: Database, args: Args, now_ms: int) -> Reply:
    """Apply IRONKV REFUSE-SCRIPT sha1 report."""
    sha = args[2].lower()
    report = args[3]
    if db.keyspace.tables.refused_scripts.allowed.get(sha) != report:
        with db.keyspace.tables.changing(Tables.refused_scripts) as scripts:
            scripts.allowed.pop(sha, None)
            scripts.refused[sha] = report
    return OK


def allow_script(db: Database, args: Args, now_ms: int) -> Reply:
    """Apply IRONKV ALLOW-SCRIPT sha1."""
    sha = args[2].lower()
    if sha not in db.keyspace.tables.refused_scripts.refused:
        # If the error were raised, `check_failed` would look for the command in the command table.
        return CommandError("ERR this script is not refused")
    with db.keyspace.tables.changing(Tables.refused_scripts) as scripts:
        scripts.allowed[sha] = scripts.refused.pop(sha)
    return OK


RETIRED[b"IRONKV REFUSE-SCRIPT"] = refuse_script
RETIRED[b"IRONKV ALLOW-SCRIPT"] = allow_script
