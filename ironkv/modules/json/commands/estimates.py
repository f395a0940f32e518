"""Predicts the size of the replies of JSON reads, and the memory that JSON writes need for parsing."""

from typing import Final

from ironkv.modules.json.commands.access import check_size
from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.json.state.text import count_values
from ironkv.state.commands.costs.model import ELEMENT_BYTES, FREE, Cost, stored
from ironkv.state.commands.table import Args, allocation_of, find, size_hint_of
from ironkv.state.keyspace.keyspace import Database


@size_hint_of("JSON.GET", "JSON.MGET", "JSON.RESP")
def _documents(db: Database, args: Args) -> int:
    values = (stored(db, key) for key in find(args).key_args(args))
    return sum(value.size for value in values if type(value) is JsonDocument) // ELEMENT_BYTES


# -- writes: the one allocation that no signal can end (`state.commands.costs.allocations`)

SMALL_JSON_BYTES: Final = 16 << 10
"""Bytes of JSON text whose decoding needs no check. It takes less than 1 MB."""
DECODED_PER_BYTE: Final = 8
DECODED_PER_VALUE: Final = 90
"""Memory for decoding JSON. One emoji makes Python store its whole string with four bytes for each letter."""


@allocation_of("JSON.SET", "JSON.MERGE", "JSON.ARRAPPEND", "JSON.ARRINSERT", "JSON.STRAPPEND")
def _json_text(db: Database, args: Args) -> Cost:
    return _decoding(db, args[1], max(args[2:], key=len))


@allocation_of("JSON.MSET")
def _json_texts(db: Database, args: Args) -> Cost:
    pairs = zip(args[1::3], args[3::3], strict=False)  # the handler rejects an incomplete last triple
    return _decoding(db, *max(pairs, key=lambda pair: len(pair[1])))


def _decoding(db: Database, key: bytes, text: bytes) -> Cost:
    """Count the decoding of a request's longest text. The texts are decoded one at a time."""
    if len(text) <= SMALL_JSON_BYTES:
        return FREE
    check_size(db, key, len(text), is_sent=True)  # the client must learn of the limit, and not get OOM
    return Cost(0, 0, DECODED_PER_BYTE * len(text) + DECODED_PER_VALUE * count_values(text))
