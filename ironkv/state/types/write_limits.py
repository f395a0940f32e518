"""Write limits: the sizes that the leader allows a client's write to create.

These limits come from the leader's settings, so they must never decide how an entry is applied: replicas with
other settings would differ. A handler therefore finds them as `keyspace.limits` only while the leader runs a
client's write on a draft. Everywhere else that attribute is None, and the handler accepts any size:

    limits = db.keyspace.limits
    if limits is not None and len(name) > limits.name_bytes:
        raise LimitExceeded("ERR the name is longer than ...")

The row of such a command must not be `+plain`, because the leader logs a plain write without running it.
"""

from __future__ import annotations

from msgspec import Struct

from ironkv.errors import LimitExceeded


class LateRefusal(Exception):
    """A write has exceeded a limit after it may have changed the draft, so no script may catch the error."""

    def __init__(self, error: LimitExceeded) -> None:
        super().__init__(str(error))
        self.error = error


class WriteLimits(Struct, frozen=True):
    """Limits that handlers check. `Server` builds them from the settings."""

    json_document_bytes: int = 4 << 20
    """Maximum size of a JSON document."""
    name_bytes: int = 1_024
    """Maximum length of a name that is repeated: of a consumer, a group, a user, or a hash with deadlines."""

    def check_name(self, kind: str, name: bytes) -> None:
        """Raise LimitExceeded if a name is too long. `kind` says what has the name.

        Memory holds such a name once, but a snapshot repeats it, for example with each pending entry of a
        consumer. A name of 1 MB with 4,096 entries would be cheap to create, and take 4 GB in each digest.
        """
        if len(name) > self.name_bytes:
            raise LimitExceeded(
                f"ERR the name of this {kind} has {len(name)} bytes, and limits.max_name_bytes allows "
                f"{self.name_bytes}: use a shorter name, or raise the setting"
            )
