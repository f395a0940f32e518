"""The messages that the nodes of different shards send to each other.

Any message may be lost or delayed. `SharedRequest` and `PublishedMessages` are never sent twice, because they
are not idempotent. All other messages may be repeated. The *first shard* is the one that keeps the slot map,
and a *part* is one batch of keys in a slot move.

A message is a MessagePack array: its numeric tag, followed by its fields in order. Nodes of different
versions talk to each other during an upgrade. So never change a tag, and add a field only at the end, with a
default.
"""

from enum import Enum, auto
from typing import Final

from msgspec import Struct

from ironkv.message_pack import unpacker_of
from ironkv.modules.shards.machine.effects import Part, PartWithPiece, PartWithScripts, SharedUpdate
from ironkv.modules.shards.state.shard_map import ShardMap, ShardMember
from ironkv.modules.shards.state.sharding import ImportState, ShardHistory
from ironkv.replication.members.address_book import ClientPorts
from ironkv.replication.members.member_health import Health
from ironkv.state.tables.feature_level import OLDEST_PEER


class MoveProgress(Struct, frozen=True, array_like=True):
    """The progress of a move, as its source reports it in heartbeats."""

    move: int
    copied: int
    """Number of keys that the present attempt has sent for the first time."""
    keys: int
    """Number of keys that the slots had when the attempt began."""
    is_frozen: bool
    obstacle: str
    """Why the move does not advance; empty if it does."""
    needs_restart: bool = False
    """Whether an attempt has failed after the freeze. The first shard must then restart the move."""


class MemberReport(Struct, frozen=True, array_like=True):
    """What the leader of a shard knows about a member, beyond the addresses in the map."""

    health: Health
    ports: ClientPorts
    applied: int


class Heartbeat(Struct, frozen=True, tag=10, array_like=True):
    """A leader's periodic report on its shard. Each one is complete, so it does no harm to lose some."""

    term: int
    version: int
    """Version of the map that the shard has recorded."""
    shared: bytes
    """Digest of the shard's users, functions and encoding limits (`SharedState.digest`)."""
    members: tuple[ShardMember, ...]
    offline: tuple[str, ...]
    """Members that the leader cannot reach."""
    applied: int
    imported: int
    """Id of the move whose keys have all arrived at this shard, or 0. The first shard then finishes it."""
    export: MoveProgress | None
    """Progress of the move whose source this shard is, if there is one."""
    http_port: int = 0
    """Port of the leader's console; 0 if it has none."""
    level: int = OLDEST_PEER
    """Feature level that the shard uses."""
    shared_index: int = 0
    """Index in the log of the first shard at which the shard last compared or copied the shared state."""
    map_digest: bytes = b""
    """Digest of the map that the shard has recorded."""
    in_map: bool = False
    """Whether that map lists the shard."""
    newest_place: int = 0
    """Highest `ShardHistory.place` that the shard has recorded. It shows whether a history is missing."""
    reports: tuple[MemberReport, ...] = ()
    """One for each of `members`, in their order."""
    is_committing: bool = False
    """Whether the shard is at work on something that other shards may wait for (`OwnLog.is_committing`)."""


class HeartbeatRequest(Struct, tag=11, array_like=True):
    """Request for a heartbeat. Only a leader answers it."""


class MapNews(Struct, tag=12, array_like=True):
    """The current map, which the first shard sends to a leader whose heartbeat shows an older one."""

    map: ShardMap
    histories: tuple[ShardHistory, ...] = ()
    follows: bytes = b""
    """Digest of the receiver's map, if the first shard has checked that its own log once had that map.

    Empty if the first shard cannot tell.
    """


class ShownMap(Struct, frozen=True, array_like=True):
    """Map that a shard has reported in a heartbeat."""

    shard: str
    version: int
    digest: bytes


type Evidence = ShardHistory | ShownMap | ShardMap
"""Fact that may prove that the history of a shard is obsolete (`histories`)."""


class Objection(Struct, tag=40, array_like=True):
    """Tells a node that its whole shard may have outdated data, after a restore or a disk rollback.

    Exactly one of the three fields is set. It holds the evidence, such as the record of a later restore of
    the shard. The receiver checks the evidence, and stops serving if it is valid (`histories`). One field
    with a union type would not work: all three types are encoded as plain arrays, which a decoder cannot tell
    apart.
    """

    history: ShardHistory | None = None
    shown: ShownMap | None = None
    map: ShardMap | None = None

    @classmethod
    def of(cls, evidence: Evidence) -> Objection:
        if isinstance(evidence, ShardHistory):
            return cls(history=evidence)
        if isinstance(evidence, ShownMap):
            return cls(shown=evidence)
        return cls(map=evidence)

    @property
    def evidence(self) -> Evidence | None:
        return self.history or self.shown or self.map


class PartOffer(Struct, tag=13, array_like=True):
    """A part of a move, from the leader of its source to the leader of its target."""

    part: Part | PartWithPiece | PartWithScripts
    shared: bytes
    """Digest of the source's users, functions and encoding limits."""
    level: int = OLDEST_PEER
    """Feature level that the part needs."""


class PartAck(Struct, tag=14, array_like=True):
    """The target's answer to a `PartOffer`. It is sent when the part has been applied, or is refused."""

    move: int
    imported: ImportState | None
    """Progress of the import in the target's replicated state; None before the first part."""
    time_ms: int
    """Cluster time of the target."""
    obstacle: str
    """Why the part was refused, or an empty string."""
    level: int = OLDEST_PEER
    """Feature level of the target."""
    room: int | None = None
    """Bytes that the target could still import at the last offer."""
    ahead_ms: int = 0
    """Time that the target's clock has yet to lose by running slowly (`ClusterClock.ahead_ms`)."""


def needs_level(needed: int, level: int) -> str:
    """Return the obstacle for a part that needs a higher feature level than the target has."""
    return (
        f"a value needs feature level {needed}, and the target has {level}: upgrade all nodes of the target "
        "shard, whose version of IronKV is too old to store that value"
    )


class PublishedMessages(Struct, tag=15, array_like=True):
    """The (channel, message) pairs of PUBLISH commands, for the subscribers at other shards."""

    messages: list[tuple[bytes, bytes]]
    origin: int
    """Random id of the sender's process."""
    previous: int
    """Number of messages that this process has sent before."""
    previous_age_ms: float
    """Time since the last of those messages."""


class SharedRequest(Struct, tag=16, array_like=True):
    """A client's command that changes users, functions or encoding limits, for the first shard to run."""

    number: int
    """Number by which the sender recognizes the response."""
    args: list[bytes]
    users: bytes = b""
    """Digest of the users with which the sender has checked the command."""
    user: bytes | None = None
    """Name of the client's user. None for the console, which has its own token."""
    passwords: tuple[bytes, ...] = ()
    """For the default user: hashes of the passwords that the sender accepts, including `requirepass`."""


class SharedResponse(Struct, tag=17, array_like=True):
    """The first shard's answer to a `SharedRequest`."""

    number: int
    reply: bytes | None
    """The command's reply in RESP2, or None if the node that got the request does not lead."""
    is_stale: bool = False
    """Whether the request was refused because its sender has other users than the first shard."""


class Compare(Struct, tag=30, array_like=True):
    """The first shard's request for a shard's `SharedDigests`."""


class SharedDigests(Struct, tag=31, array_like=True):
    """Digests of a shard's users and of each of its libraries. They show the first shard what is missing."""

    users: bytes
    libraries: tuple[bytes, ...]


class FactsRequest(Struct, tag=50, array_like=True):
    """Request for a node's facts (`features.health.exchange`)."""

    number: int


class FactsReply(Struct, tag=51, array_like=True):
    """A node's answer to a `FactsRequest`."""

    number: int
    facts: bytes


type Body = (
    Heartbeat
    | HeartbeatRequest
    | MapNews
    | SharedUpdate
    | PartOffer
    | PartAck
    | PublishedMessages
    | SharedRequest
    | SharedResponse
    | Compare
    | SharedDigests
    | Objection
    | FactsRequest
    | FactsReply
)


class AcceptedSender(Enum):
    """The shards from which a kind of message is accepted."""

    ANY_SHARD = auto()
    """Any shard of this cluster, even one that is not in the map yet or has been removed from it."""
    IN_MAP = auto()
    FIRST_SHARD = auto()


SENDERS: Final[dict[type, AcceptedSender]] = {
    Heartbeat: AcceptedSender.ANY_SHARD,  # so that a shard learns that it was added or removed
    HeartbeatRequest: AcceptedSender.ANY_SHARD,
    SharedRequest: AcceptedSender.ANY_SHARD,  # a shard outside the map gets an error for its client
    FactsRequest: AcceptedSender.ANY_SHARD,
    FactsReply: AcceptedSender.ANY_SHARD,
    MapNews: AcceptedSender.FIRST_SHARD,
    Compare: AcceptedSender.FIRST_SHARD,
    SharedUpdate: AcceptedSender.FIRST_SHARD,
    SharedResponse: AcceptedSender.FIRST_SHARD,
}
"""Accepted senders of each kind of message. For all other kinds, the sender must be in the map."""


class Envelope(Struct, array_like=True):
    """A message together with the identity of its sender."""

    cluster: bytes
    """`ShardMap.id`."""
    shard: str
    token: bytes
    node: ShardMember
    body: Body
    place: int = 0
    """`ShardHistory.place` of the sender's log. Messages from a replaced log are dropped."""


decode_envelope: Final = unpacker_of(Envelope)
