"""Stream ids in the forms that clients use: `1526919030474-55`, `5-*`, `-`, `+`, `(7-3`."""

import re
from typing import Final, NamedTuple

from ironkv.errors import CommandError, WrongType
from ironkv.resp.quoting import c_text
from ironkv.resp.replies import Reply
from ironkv.state.commands.table import Args
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.stream_blocks import HALF_MAX, ID_MAX, Entry, Id, id_of
from ironkv.state.types.stream_groups import ConsumerGroup
from ironkv.state.types.streams import Stream

TEXT_MAX: Final = 127

_number = re.compile(rb"[ \t\n\v\f\r]*([+-]?)([0-9]+)\Z").match
_is_negative_number = re.compile(rb"-[1-9][0-9]*\Z").match
_is_usual_id = re.compile(rb"([0-9]{1,19})-([0-9]{1,19})\Z").match
_is_short_number = re.compile(rb"[0-9]{1,19}\Z").match


def stream_at(db: Database, key: bytes) -> Stream | None:
    """Return the live stream at `key`, or None. Raises WrongType, ExpiryNotLogged."""
    value = db.find(key)
    if value is None or type(value) is Stream:
        return value
    raise WrongType


def group_at(db: Database, key: bytes, name: bytes, where: str = "") -> tuple[Stream, ConsumerGroup]:
    """Return a stream and one of its groups. Raises CommandError if either is missing.

    `where` is appended to the error text.
    """
    stream = stream_at(db, key)
    group = None if stream is None else stream.groups.get(name)
    if stream is None or group is None:
        raise CommandError(f"NOGROUP No such key '{c_text(key)}' or consumer group '{c_text(name)}'{where}")
    return stream, group


# -- writing


def entry_reply(entry: Entry) -> Reply:
    """Return an entry in the form of XRANGE."""
    id_, items = entry
    return [b"%d-%d" % (id_ >> 64, id_ & HALF_MAX), items]  # as `id_text`, without a call for each entry


# -- reading


def invalid_id() -> CommandError:
    return CommandError("ERR Invalid stream ID specified as stream command argument")


def _half(text: bytes) -> int:
    """Parse an unsigned 64-bit number (string2ull). Raises CommandError.

    As in strtoull, blanks, signs and leading zeros are allowed.
    """
    if _is_short_number(text):
        return int(text)
    match = _number(text)
    if match is None or (_is_negative_number(text) and int(text) >= -(2**63)):
        raise invalid_id()
    number = int(match[2])
    if number > HALF_MAX:
        raise invalid_id()
    return -number & HALF_MAX if match[1] == b"-" else number


class IdPattern(NamedTuple):
    """An id as written. `sequence` is None for `*`."""

    ms: int
    sequence: int | None


def parse_pattern(text: bytes, missing: int = 0) -> IdPattern:
    """Parse `ms`, `ms-sequence` or `ms-*`. `missing` replaces a missing sequence. Raises CommandError."""
    if len(text) > TEXT_MAX:
        raise invalid_id()
    ms, dash, sequence = text.partition(b"\0")[0].partition(b"-")
    if not dash:
        return IdPattern(_half(ms), missing)
    return IdPattern(_half(ms), None if sequence == b"*" else _half(sequence))


def parse_id(text: bytes, missing: int = 0) -> Id:
    """Parse `ms` or `ms-sequence`. Raises CommandError."""
    if usual := _is_usual_id(text):
        return int(usual[1]) << 64 | int(usual[2])
    ms, sequence = parse_pattern(text, missing)
    if sequence is None:
        raise invalid_id()
    return id_of(ms, sequence)


def parse_ids(texts: Args) -> list[Id]:
    """Parse ids with or without a sequence. Raises CommandError."""
    return [parse_id(text) for text in texts]


def parse_end(text: bytes, missing: int = 0) -> Id:
    """Parse an id, `-` for the lowest id, or `+` for the highest. Raises CommandError."""
    if len(text) <= TEXT_MAX and (special := text.partition(b"\0")[0]) in (b"-", b"+"):
        return 0 if special == b"-" else ID_MAX
    return parse_id(text, missing)


def parse_start(text: bytes) -> Id:
    """Return the first id of a range. Raises CommandError."""
    if len(text) < 2 or text[:1] != b"(":
        return parse_end(text)
    start = parse_id(text[1:]) + 1
    if start > ID_MAX:
        raise CommandError("ERR invalid start ID for the interval")
    return start


def parse_stop(text: bytes) -> Id:
    """Return the last id of a range. Raises CommandError."""
    if len(text) < 2 or text[:1] != b"(":
        return parse_end(text, HALF_MAX)
    stop = parse_id(text[1:], HALF_MAX) - 1
    if stop < 0:
        raise CommandError("ERR invalid end ID for the interval")
    return stop
