"""Entry codec: encodes and decodes the data of a Raft log entry, which is a batch of write commands.

    entry = msgpack([1, stamp_ms, [item, …]])
          | msgpack([2, stamp_ms, [item, …], [receipt, …]])

    item  = [name, arg, …]                       a write command, with its name in upper case
          | int                                  selects the database for the following items
          | ["EXEC", expires_at_ms, [item, …]]   a transaction
          | ["EFFECTS", [item, …]]               the writes that a script has made on the leader

The leading number is the version of the format. `stamp_ms` is the leader's timestamp for the entry. Receipts
tell the replicas which replies to store for retries after a failover (`state.machine.receipts`). Database 0
is selected at the start of each entry. An entry without items is called a *tick*: it only advances the time.

A transaction is applied as a whole. `expires_at_ms` is the earliest expiry time of its watched keys, or 0 if
there is none. If `stamp_ms` has reached that time, the transaction is aborted. The first item of a
transaction selects its database. After the transaction, the database that was selected before it applies
again.

The writes in EFFECTS have already succeeded on the leader, so they are not expected to fail
(`state.commands.scripting.effects`). They also begin with an item that selects their database.
"""

from collections.abc import Sequence
from typing import Any, Final

from ironkv.errors import FatalError, TooNew
from ironkv.message_pack import FIRST_BYTES, Packed, UnpackError, pack_into, unpack, unpack_trusted

VERSION: Final = 1
WITH_RECEIPTS: Final = 2
type Item = list[Any] | int
Encoded = Packed
"""An item that is encoded already."""

_SIZE_MAX: Final = 2**31 - 1


def encode(stamp_ms: int, items: Sequence[object], receipts: Sequence[object] = ()) -> bytes:
    """Return the data of an entry. Each item is an `Item` or `Encoded`."""
    data = bytearray(FIRST_BYTES)
    pack_into((WITH_RECEIPTS, stamp_ms, items, receipts) if receipts else (VERSION, stamp_ms, items), data)
    return bytes(data)


def decode_item(data: bytes) -> list[Any]:
    """Return a command that this process has encoded."""
    item: list[Any] = unpack_trusted(data)
    return item


def decode(data: bytes) -> tuple[int, list[Item]]:
    """Return (stamp_ms, items). Raises FatalError as `decode_all` does."""
    return decode_all(data)[:2]


def decode_all(data: bytes) -> tuple[int, list[Item], list[Any]]:
    """Decode the data of a log entry, and return (stamp_ms, items, receipts).

    Raises FatalError if the data is malformed or has an unknown format version. The node must not guess what
    such an entry means, because it could then diverge from the other replicas.
    """
    try:
        version, stamp_ms, items, *more = unpack(
            data, max_bin_len=_SIZE_MAX, max_array_len=_SIZE_MAX, max_str_len=0, max_map_len=0, max_ext_len=0
        )
    except (ValueError, TypeError, UnpackError) as error:
        raise FatalError(f"an entry cannot be read as a batch of commands: {error}") from error
    if version == VERSION and not more:
        return stamp_ms, items, more
    if version == WITH_RECEIPTS and len(more) == 1:
        return stamp_ms, items, more[0]
    raise TooNew(f"an entry has batch format {version}, but this version reads 1 and 2")
