"""Write limits: the sizes that the leader allows a client's write to create.

These limits come from the leader's settings, so they must never decide how an entry is applied: replicas with
other settings would differ. A handler therefore finds them as `keyspace.limits` only while the leader runs a
client's write on a draft. Everywhere else that attribute is None, and the handler accepts any size:

    limits = db.keyspace.limits
    if limits is not None and size > limits.json_document_bytes:
        raise LimitExceeded("ERR the document is larger than ...")

Such a command must not be `+plain`, because the leader logs a plain write without running it.
"""

from __future__ import annotations

from msgspec import Struct


class WriteLimits(Struct, frozen=True):
    """Limits that handlers check. `Server` builds them from the settings."""

    json_document_bytes: int = 4 << 20
    """Maximum size of a JSON document."""
