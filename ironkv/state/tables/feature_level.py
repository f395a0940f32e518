"""Feature level: a number that says which commands and results all cluster members can apply.

During a rolling upgrade, old and new nodes apply the same log. If the leader logged something new at once,
the old nodes would stop, or compute another state. So each such change has a level, and is used only once the
cluster has reached that level.

A version supports every level up to `LEVEL`. The level in use is state (`Keyspace.feature_level`). The leader
raises it by a log entry, once all members support a higher one (`replication.feature_level`).
"""

from __future__ import annotations

from typing import Final

from ironkv.errors import Fault
from ironkv.state.tables.table import Table, TableFields

LOWEST: Final = 1
"""Level of a state that does not contain one."""
AS_REDIS_8: Final = 2
"""Level from which writes accept the arguments of Redis 8, and have its effects. Level 1 followed Redis 7."""
SESSIONS: Final = 3
"""Level from which the state has sessions, so that a request can be sent again (`state.tables.sessions`)."""
RESEALING: Final = 3
"""Level from which the log can replace the sealed password of a migration."""
SOURCE_FAILOVERS: Final = 4
"""Level from which the source of a migration may have Sentinels, change its address, and count as lost."""
STANDBYS: Final = 3
"""Level from which a configuration can name standbys (`raft.configuration`)."""
SUBSCRIBER_COUNTS: Final = 3
"""Level of nodes that tell each other of their subscribers (`features.pubsub.subscriber_counts`)."""
ARCHIVE_MARKS: Final = 3
"""Level from which a node takes the marks of archives from its peers (`replication.archive_marks`)."""
SHARDS: Final = 3
"""Level from which a cluster can be a shard (`state.tables.sharding`)."""
BLOCKED_NOTICES: Final = 4
"""Level of nodes that tell a forwarding node when its client's command blocks (`ironkv.repetition`)."""
STRICT_WEIGHTS: Final = 3
"""Level from which SORT rejects an empty number, and one with blanks, as Redis 8.8 does."""
SIZE_LIMITS: Final = 4
"""Level from which applying an entry keeps users and evaluated scripts within `state.tables.size_limits`."""
SHARED_IN_PIECES: Final = 4
"""Level from which a shard logs only those users and libraries that it lacks (`shards.shared_state`)."""
AUDITED_DENIALS: Final = 4
"""Level from which the leader reports its denials of forwarded requests for the audit log."""
SEARCH: Final = 4
"""Level from which the state has search indexes (`state.tables.indexes`)."""
SHARD_HISTORIES: Final = 4
"""Level from which a shard records histories and past maps, and gives up only slots that it has frozen."""
MOVES_IN_PIECES: Final = 4
"""Level from which a shard takes a large value in pieces (`state.machine.shards.pieces`)."""
MOVED_SCRIPTS: Final = 4
"""Level from which the target of a move takes the cached scripts of its source."""
CHANGE_FEEDS: Final = 4
"""Level from which entries record changes of keys in streams (`state.tables.change_feeds`)."""
RESTARTED_MOVES: Final = 4
"""Level from which the first shard restarts a move that has failed after its freeze."""
DISABLED_SHARDS: Final = 4
"""Level from which the only shard can give up its map (`state.tables.former_sharding`)."""
GROWTH_CHECK: Final = 4
"""Level of nodes that tell each other which requests shards would refuse (`features.shards.growth_check`)."""
FACTS: Final = 4
"""Level from which nodes ask each other for the facts that show their health."""
FAIR_SESSIONS: Final = 4
"""Level from which the user that holds most sessions or kept replies loses first (`tables.sessions`)."""
JSON: Final = 4
"""Level from which a key may hold a JSON document (`state.types.json`)."""
ARCHIVE_HISTORIES: Final = 4
"""Level of nodes that tell each other of their origins, and of failures and losses of archives."""
KEYSPACE_EVENTS: Final = 4
"""Level from which CONFIG SET logs notify-keyspace-events (`state.tables.keyspace_events`)."""
ALL_RULE_NAMES: Final = 4
"""Level from which an ACL rule may name more commands than version 0.3 had (`state.commands.acl.names`)."""
FIRST_USERS: Final = 4
"""Level from which the leader logs the users of its ACL file (`features.acl.first_users`)."""
SLOW_CLOCK: Final = 4
"""Level from which a cluster clock may run slowly. An older node would undo that when it is elected."""
PRESENCE: Final = 4
"""Level of nodes that tell each other that they run and are ready (`replication.presence`)."""
GROUPED_TRANSACTIONS: Final = 4
"""Level from which a forwarded request group may hold transactions beside other requests."""
WATCHED_LOGS: Final = 4
"""Level from which the position of a proxy's watch names its log (`features.attachment`)."""
GEO_DESTINATIONS: Final = 4
"""Level from which a shard that applies GEORADIUS finds a destination that is named like the option STORE."""
SCRIPT_READS: Final = 4
"""Level from which the leader names the keys that a forwarded script has read, for client-side caching."""
LEVEL = 4
"""The highest level that this version supports. CONTRIBUTING.md says when to raise it."""


def check_supported(level: int) -> None:
    """Raise Fault if the cluster uses a level that this version does not support."""
    if level > LEVEL:
        raise Fault(
            f"the cluster uses feature level {level}, this version of IronKV supports {LEVEL}: "
            "upgrade this node"
        )


class FeatureLevelTable(Table[int]):
    """The level in use. A handler checks it if a newer version changes the handler's result."""

    def empty(self) -> int:
        return LOWEST

    def to_fields(self, contents: int) -> TableFields:
        return {b"feature level": contents} if contents > LOWEST else {}

    def from_fields(self, fields: TableFields) -> int:
        """Return the level of a snapshot. Raises Fault if this version does not support it."""
        level: int = fields.pop(b"feature level", LOWEST)
        check_supported(level)
        return level
