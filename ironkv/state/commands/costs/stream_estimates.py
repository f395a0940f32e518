"""Estimates the memory of a reply with stream entries, from their number and the largest entry's size."""

from typing import Final

from ironkv.state.commands.costs.model import UNKNOWN, stored
from ironkv.state.commands.streams.stream_reads import parse_read
from ironkv.state.commands.table import Args
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.stream_blocks import ID_MAX, Id
from ironkv.state.types.streams import Stream

REPLY_ENTRY_BYTES: Final = 300
REPLY_WORD_BYTES: Final = 50
"""Memory in a reply for an entry, and for a field or a value, without their text."""
FEW: Final = 1_000
"""Number of entries up to which all of them count, because finding the range would cost more."""


def reply_bytes(stream: Stream, first: Id, last: Id, maximum: int | None) -> int:
    """Return about the memory of a reply with the entries from id `first` to `last`, at most `maximum`."""
    entries = stream.entries
    count = min(len(entries), maximum or UNKNOWN)
    if count > FEW:
        count = min(count, entries.count_near(first, last))
    words = count * entries.words_max
    size = count * entries.bytes_max
    if size > 16 << 20:
        size = min(size, entries.weight())
        words = min(words, size)
    return REPLY_ENTRY_BYTES * count + REPLY_WORD_BYTES * words + size


def unread_bytes(db: Database, args: Args) -> int:
    """Return about the bytes of the new entries in the reply to an XREADGROUP. Raises CommandError."""
    request = parse_read(args)
    size = 0
    for key in {*request.keys}:
        stream = stored(db, key)
        if type(stream) is Stream and (group := stream.groups.get(request.group or b"")) is not None:
            size += reply_bytes(stream, group.last_id, ID_MAX, request.maximum)
    return size
