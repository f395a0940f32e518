"""Feature level: a number that says which commands and behaviours all members of a cluster support.

During a rolling upgrade, old and new nodes apply the same log. If a new leader logged a new command
immediately, or gave an old command a new result, the old nodes would stop or diverge. So each such change is
assigned a level, and takes effect only once the cluster has reached that level.

This version of IronKV supports the levels from `OLDEST` to `LEVEL`. The cluster's current level is part of
the replicated state (`Keyspace.feature_level`). The leader raises it with a log entry, once all members
support a higher one (`members.feature_level`). docs/decisions/0058-oldest-supported-version.md explains
which old data can still be loaded.
"""

from __future__ import annotations

from typing import Final

from ironkv.errors import FatalError
from ironkv.state.tables.table import Table, TableFields

INITIAL: Final = 1
"""Level of a state that does not contain one. Every log begins there, and raises it with its first item."""
OLDEST: Final = 4
"""The lowest level at which this version applies writes. Logs of version 0.6.0 may have this level."""
OLDEST_PEER: Final = 5
"""The highest level of the previous version. Every other node must support it, and a hold stops there."""
BLOOM_FILTERS: Final = 5
"""Level that has added Bloom filters and their writes."""
RECORDED_SWITCH: Final = 5
"""Level from which the end of a migration is recorded, and waits for the leases of relaying proxies."""
ORDERED_BLOCKS: Final = 5
"""Level from which no entry of a stream gets into a block whose key is above its id."""
EQUAL_AFTER_LOAD: Final = 5
"""Level from which HSET treats a hash that has lost all its deadlines like one that never had any."""
PROPORTIONAL_PURGE: Final = 6
"""Level from which the number of expired keys that an entry frees depends on the TTLs that the entry sets."""
LEVEL = 6
"""The highest level that this version supports. docs/internals/recipes.md says when to raise it."""


class TooOld(FatalError):
    """Error: the data needs a behaviour that this version no longer has. The message has the remedy."""

    def __init__(self, finding: str) -> None:
        super().__init__(
            f"{finding}, which this version of IronKV no longer supports. Run version 0.6.0 on all nodes, "
            "take a snapshot on each node (SAVE) and a new backup, and then upgrade again"
        )


def check_supported(level: int) -> None:
    """Raise FatalError if the cluster uses a level that this version does not support."""
    if INITIAL < level < OLDEST:
        raise TooOld(f"the data has feature level {level}")
    if level > LEVEL:
        raise FatalError(
            f"the cluster uses feature level {level}, this version of IronKV supports {LEVEL}: "
            "upgrade this node"
        )


class FeatureLevelTable(Table[int]):
    """The level in use. A handler checks it if a newer version changes the handler's result."""

    def empty(self) -> int:
        return INITIAL

    def to_fields(self, contents: int) -> TableFields:
        return {b"feature level": contents} if contents > INITIAL else {}

    def from_fields(self, fields: TableFields) -> int:
        """Return the level of a snapshot. Raises FatalError if this version does not support it."""
        level: int = fields.pop(b"feature level", INITIAL)
        check_supported(level)
        return level
