"""Entry codec: encodes and decodes the batch of commands in one Raft entry.

    msgpack([1, stamp_ms, [item, …]])      item = [name, arg, …]   a write, its name in upper case
                                                  | int            database of the following items
                                                  | ["EXEC", expires_at_ms, [item, …]]   a transaction
                                                  | ["EFFECTS", [item, …]]   the effects of a script

A transaction is applied as a whole, or not at all if `stamp_ms` >= `expires_at_ms` (0: no limit). It begins
with the number of its database. A database that is selected inside it applies to this transaction only.

Effects are writes that cannot fail (`state.commands.scripting.effects`). They begin with the number of their
database.

The first items use database 0. A batch without items is a tick: it only advances the state's time.
The leading number is the version of the format. An entry with receipts (`state.machine.receipts`) is
[2, stamp_ms, [item, …], [receipt, …]].
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, TypeAlias

from ironkv.errors import FatalError
from ironkv.message_pack import FIRST_BYTES, Packed, UnpackError, pack_into, unpack, unpack_trusted

VERSION: Final = 1
WITH_RECEIPTS: Final = 2
Item: TypeAlias = list[Any] | int
Encoded: TypeAlias = Packed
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
    """Return (stamp_ms, items, receipts).

    Raises FatalError if the version is unknown or the data is not a batch. Replicas that guessed could
    diverge.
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
    raise FatalError(f"an entry has batch format {version}, this ironkv reads 1 and 2: upgrade this node")
