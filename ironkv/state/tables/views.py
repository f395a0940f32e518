"""The three interfaces through which the core reads replicated state that belongs to optional modules.

IronKV's optional modules, such as sharding and migration from Redis, have replicated state of their own. Most
of it concerns only the module's own commands. But some state changes how all commands behave: for example, a
key may belong to another shard, or must not expire during a migration. The core must know these facts without
importing the module. So a module's table (`Table`) can provide a *view*: an object with one of the protocols
below, which the core finds as an attribute of `keyspace.tables`. The attribute is None if the feature is not
in use:

    ownership = keyspace.slot_ownership
    if ownership is not None and not ownership.served[slot]:
        raise ownership.refusal(slot)

A view is computed only from the table's contents, so it is the same on every replica.
"""

from collections.abc import Container
from typing import Final, Protocol

from ironkv.errors import NotAvailable

NO_EXPIRY_MS: Final = 1
"""Time of the state while it has an `Upstream`. No deadline is at or before it, so no key expires here."""


class SlotOwnership(Protocol):
    """The hash slots of this cluster, if it is one shard among others. Otherwise it has all slots."""

    @property
    def owned(self) -> bytes:
        """One byte for each slot: 1 if commands that list or count keys see the slot."""

    @property
    def owned_bits(self) -> int:
        """The same slots as a bit set."""

    @property
    def served(self) -> bytes:
        """One byte for each slot: 1 if commands may use its keys.

        This differs from `owned` for a slot that is frozen while it moves to another shard: that slot is
        still owned, but not served.
        """

    @property
    def version(self) -> int:
        """Number that rises whenever a slot of any shard changes its owner."""

    @property
    def is_moving(self) -> bool:
        """Whether slots are on their way from or to this shard."""

    @property
    def is_first(self) -> bool:
        """Whether this shard decides about the users and functions of all shards."""

    @property
    def history_id(self) -> int:
        """Raft cluster id that this shard's nodes must have since its last restore; 0 if there was none."""

    def move_of(self, slot: int) -> int | None:
        """Return the id of a running or waiting move that includes the slot, or None."""

    def refusal(self, slot: int) -> NotAvailable:
        """Return MOVED or TRYAGAIN for a slot that is not served."""


class Upstream(Protocol):
    """The Redis server from which this cluster is being migrated, and whose writes it replicates.

    While there is an upstream, only that server may remove keys. If this cluster removed a key by itself, the
    upstream's next write to the key would give a different result here. So no key is evicted, scripts cannot
    write, and the keyspace's time is frozen at `NO_EXPIRY_MS`, so that no key expires.
    """

    @property
    def address(self) -> str:
        """`host:port` of that server."""

    @property
    def refusal(self) -> str:
        """Error for the writes of clients."""

    @property
    def lacks_keys(self) -> bool:
        """Whether some keys of that server have not arrived."""

    @property
    def is_transferring(self) -> bool:
        """Whether all keys are being copied, which a new leader would have to begin again."""

    @property
    def has_stopped(self) -> bool:
        """Whether nothing more will arrive."""


class Recording(Protocol):
    """The streams of the change feeds. A change feed appends a record to its stream when another key changes.

    Any log entry may append to these streams, even if none of its commands names them. So the leader must
    assume that any write which is not applied yet may change such a stream, which matters if a client WATCHes
    the stream. These streams are also never evicted. See `state.machine.hooks.Recorder`.
    """

    def streams_in(self, database: int) -> set[bytes]:
        """Return the names of the streams in the database with this index."""

    def last_ids(self, names: Container[bytes]) -> list[int]:
        """Return a number that changes with each record, for each stream with one of these names."""
