"""Views: the three facts that the core reads from the tables of modules.

Most tables concern only their own commands. But a few change how all commands behave: a key may belong to
another shard, or may not expire. The core must know such a fact, but not the module behind it. So a table
names the view that it fills (`Table.view`), and `Tables` offers that view as an attribute. It is None in
a plain cluster, and reading it calls no function:

    ownership = keyspace.slot_ownership
    if ownership is not None and not ownership.served[slot]:
        raise ownership.refusal(slot)

A view follows from the table's contents alone, so every replica and every draft has the same.
"""

from __future__ import annotations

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
        """One byte for each slot: 1 if commands may use its keys. A slot that is leaving is only owned."""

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
    """Another server that alone decides which keys there are.

    Meanwhile the time of the state stands still at `NO_EXPIRY_MS`, nothing is evicted, and scripts cannot
    write. A key that this cluster removed by itself would be missing for the other server's next write.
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
    """Streams to which any entry may append, although no command names them (`state.machine.hooks.Recorder`).

    Eviction spares these streams, and a WATCH cannot tell from the commands in flight that one is unchanged.
    """

    def streams_in(self, database: int) -> set[bytes]:
        """Return the names of the streams in the database with this index."""

    def last_ids(self, names: Container[bytes]) -> list[int]:
        """Return a number that changes with each record, for each stream with one of these names."""
