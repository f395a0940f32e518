"""Messages between the nodes of different shards.

Any of them may be lost or late. All but `SharedRequest` and `PublishedMessages`, which are sent once,
may be repeated.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final, TypeAlias

from msgspec import Struct

from ironkv.message_pack import unpacker_of
from ironkv.state.machine.shards.effects import Part, PartWithPiece, SharedUpdate
from ironkv.state.tables.feature_level import SHARDS
from ironkv.state.tables.shard_map import ShardMap, ShardMember
from ironkv.state.tables.sharding import ImportState, ShardHistory


class MoveProgress(Struct, frozen=True, array_like=True):
    """Progress of a move at its source."""

    move: int
    copied: int
    """Number of keys that the present attempt has sent for the first time."""
    keys: int
    """Number of keys that the slots had when the attempt began."""
    is_frozen: bool
    obstacle: str
    """Why the move does not advance; empty if it does."""
    needs_restart: bool = False
    """Whether an attempt has failed after the freeze. Only the first shard can end the clients' wait."""


class Heartbeat(Struct, frozen=True, tag=10, array_like=True):
    """Report of a leader on its shard."""

    term: int
    version: int
    """Version of the map in its state."""
    shared: bytes
    """Digest of its shared state."""
    members: tuple[ShardMember, ...]
    offline: tuple[str, ...]
    """Members that the leader cannot reach."""
    applied: int
    imported: int
    """Id of the move whose import is complete, else 0."""
    export: MoveProgress | None
    http_port: int = 0
    """Port of the leader's console; 0 if it has none."""
    level: int = 0
    """Feature level that the shard uses; 0 from a node of 0.3."""
    shared_index: int = 0
    """Index in the log of the first shard at which the shard last compared or copied the shared state."""
    map_digest: bytes = b""
    """Digest of the map in its state. Nodes of 0.3 send none."""
    in_map: bool = False
    """Whether that map lists the shard."""
    newest_place: int = 0
    """Highest place among the histories in its state."""


class HeartbeatRequest(Struct, tag=11, array_like=True):
    """Request for a heartbeat. Only a leader answers it."""


class MapNews(Struct, tag=12, array_like=True):
    """Map of the first shard, for a shard that has an older one."""

    map: ShardMap
    histories: tuple[ShardHistory, ...] = ()
    follows: bytes = b""
    """Digest of the receiver's map, which the first shard has found in its log; empty if it cannot tell."""


class ShownMap(Struct, frozen=True, array_like=True):
    """Map that a shard has reported in a heartbeat."""

    shard: str
    version: int
    digest: bytes


Evidence: TypeAlias = ShardHistory | ShownMap | ShardMap
"""Fact that may prove that the history of a shard has ended (`histories`)."""


class Objection(Struct, tag=40, array_like=True):
    """Evidence against the history of the receiver. One field is set, because arrays carry no type."""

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
    """Part for the target of a move, with the digest of the source's shared state."""

    part: Part | PartWithPiece
    shared: bytes
    level: int = 0
    """Feature level that the part needs. Nodes of 0.3 send none."""


class PartAck(Struct, tag=14, array_like=True):
    """Answer of a target to an offer, once its log has decided."""

    move: int
    imported: ImportState | None
    time_ms: int
    """Cluster time of the target."""
    obstacle: str
    level: int = SHARDS
    """Feature level of the target. Nodes of 0.3 send none."""
    room: int | None = None
    """Bytes that the target could still import at the last offer. Nodes of 0.3 send none."""
    ahead_ms: int = 0
    """Time that the target's clock has yet to lose by running slowly (`ClusterClock.ahead_ms`)."""


def needs_level(needed: int, level: int) -> str:
    """Return the obstacle for a part that needs a higher feature level than the target has."""
    return (
        f"a value needs feature level {needed}, and the target has {level}: upgrade all nodes of the target"
    )


class PublishedMessages(Struct, tag=15, array_like=True):
    """(Channel, message) of PUBLISH commands."""

    messages: list[tuple[bytes, bytes]]


class SharedRequest(Struct, tag=16, array_like=True):
    """Command that changes the shared state, for the leader of the first shard."""

    number: int
    args: list[bytes]
    users: bytes = b""
    """Digest of the users with which the sender has checked the command. Nodes of 0.3 send none."""
    user: bytes | None = None
    """Name of the client's user. None for the console, which has its own token, and from nodes of 0.3."""
    passwords: tuple[bytes, ...] = ()
    """For the default user: the hashes of the passwords that the sender accepts, also by its settings."""


class SharedResponse(Struct, tag=17, array_like=True):
    """Reply to a request in RESP2; None if the receiver does not lead."""

    number: int
    reply: bytes | None
    is_stale: bool = False
    """Whether the request was refused because its sender has other users than the first shard."""


class Compare(Struct, tag=30, array_like=True):
    """Request of the first shard for `Holdings`. It needs `feature_level.SHARED_IN_PIECES`."""


class Holdings(Struct, tag=31, array_like=True):
    """Digests of a shard's users, and of each of its libraries."""

    users: bytes
    libraries: tuple[bytes, ...]


Body: TypeAlias = (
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
    | Holdings
    | Objection
)


class AcceptedSender(Enum):
    """Nodes from which a kind of message is accepted."""

    ANY_SHARD = auto()
    """Also a shard that is not in the map yet, or was removed from it."""
    IN_MAP = auto()
    FIRST_SHARD = auto()


SENDERS: Final[dict[type, AcceptedSender]] = {
    Heartbeat: AcceptedSender.ANY_SHARD,  # so that a shard learns that it was added or removed
    HeartbeatRequest: AcceptedSender.ANY_SHARD,
    SharedRequest: AcceptedSender.ANY_SHARD,  # a shard outside the map gets an error for its client
    MapNews: AcceptedSender.FIRST_SHARD,
    Compare: AcceptedSender.FIRST_SHARD,
    SharedUpdate: AcceptedSender.FIRST_SHARD,
    SharedResponse: AcceptedSender.FIRST_SHARD,
}
"""Accepted senders of each kind of message. For all other kinds, the sender must be in the map."""


class Envelope(Struct, array_like=True):
    """Message with its sender."""

    cluster: bytes
    """`ShardMap.id`."""
    shard: str
    token: bytes
    node: ShardMember
    body: Body
    place: int = 0
    """Place of the history that the sender belongs to."""


decode_envelope: Final = unpacker_of(Envelope)
