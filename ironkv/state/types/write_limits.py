"""Limits on the size of the values that a client's write may create, such as a JSON document.

The limits come from the leader's settings. Other replicas may have different settings, so a limit must never
be checked while a log entry is applied. Instead, the leader checks the limit before logging the write, by
executing the write on a private copy of the data. Outside a script, that is called a *dry run*.
`keyspace.limits` is set only on such a copy. On the real keyspace it is None, and the command's handler must
accept any size:

    limits = db.keyspace.limits
    if limits is not None and size > limits.json_document_bytes:
        raise LimitExceeded("ERR the document is larger than ...")

A command that checks a limit must not have the flag `+plain` in the command table, because the leader logs
such commands without a dry run.
"""

from msgspec import Struct


class WriteLimits(Struct, frozen=True):
    """Limits that handlers check. `Server` builds them from the settings."""

    json_document_bytes: int = 4 << 20
    """Maximum size of a JSON document."""
