"""Decodes what jobs are made of, and turns values into printable texts of a bounded length."""

import base64
import json
import re
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Final
from uuid import UUID

from ironkv.message_pack import UnpackError, unpack
from ironkv.modules.queues.state.jobs.cut_json import CutValue, outer_fields
from ironkv.modules.queues.state.jobs.pickles import PickledDict, PickledObject, UnfinishedPickle, read_pickle
from ironkv.modules.queues.state.jobs.reader import EDGE_BYTES, STRING_MAX, Shortened, size_of
from ironkv.resp.quoting import readable

NAME_MAX: Final = 200
TEXT_MAX: Final = 2_000
TRACEBACK_MAX: Final = 8_000
"""Maximum characters of an id or a task's name, of the arguments or an error, and of a traceback."""
DEPTH_MAX: Final = 20
PACKED_ITEMS_MAX: Final = 2_000
"""Maximum length of an array or a map in MessagePack, whose decoder allocates what a header announces."""
YEAR_3000_MS: Final = 32_503_680_000_000
_GROUP_MARGIN: Final = re.compile(r"^ +(?:\| |\+-.*)", re.MULTILINE)
"""Matches the frame that Python draws around the tracebacks of an ExceptionGroup."""

# -- bytes to values


def decoded(data: bytes) -> Any:
    """Return the value of JSON, a pickle or MessagePack; UnfinishedPickle for a part of one; or else None."""
    if data[:1] == b"\x80":
        try:
            return read_pickle(_beginning(data))
        except UnfinishedPickle as unfinished:
            return unfinished.with_traceback(None)
    with suppress(ValueError, TypeError, OverflowError, RecursionError, UnpackError):
        if b"\x81" <= data[:1] <= b"\x9f" or data[:1] in (b"\xdc", b"\xde"):
            return unpack(_beginning(data), max_array_len=PACKED_ITEMS_MAX, max_map_len=PACKED_ITEMS_MAX)
        # The two ends of a long job are valid JSON if what is missing was inside of one string.
        return json.loads(data.decode("utf-8", "surrogateescape"))
    if data[:1] == b"{" and len(data) > EDGE_BYTES:
        return outer_fields(data.decode("utf-8", "surrogateescape"), TEXT_MAX + 1) or None
    return None


def _beginning(data: bytes) -> bytes:
    return data[:EDGE_BYTES] if isinstance(data, Shortened) else data


def inflated(data: bytes) -> bytes:
    """Return the beginning of what zlib has compressed, or else `data`."""
    try:
        return zlib.decompressobj().decompress(_beginning(data), STRING_MAX)
    except zlib.error:
        return data


def from_base64(text: Any) -> bytes:
    with suppress(ValueError, TypeError):
        return base64.b64decode(_beginning(text))
    return b""


def record(value: Any) -> dict[Any, Any]:
    """Return a decoded value if it is a map, and otherwise an empty one."""
    if type(value) is PickledDict:
        return value.with_text_keys()
    return value if type(value) is dict else {}


def unix_ms(value: Any, unit_ms: int = 1) -> float | None:
    """Return a number, or its digits, as Unix ms. Return None for 0, and for what is no plausible time."""
    with suppress(ValueError, TypeError, OverflowError):
        if 0 < (time_ms := float(value) * unit_ms) < YEAR_3000_MS:
            return time_ms
    return None


def iso_ms(value: Any) -> float | None:
    """Return a time in ISO 8601 as Unix ms. It is in UTC unless it names a zone."""
    with suppress(ValueError, TypeError, OverflowError):
        moment = datetime.fromisoformat(value.decode() if isinstance(value, bytes) else value)
        return unix_ms(moment.replace(tzinfo=moment.tzinfo or UTC).timestamp(), 1000)
    return None


# -- values to texts


def line(value: Any, maximum: int = NAME_MAX) -> str:
    """Return a string or bytes as one printable line, and an empty one for any other value."""
    if isinstance(value, bytes):
        value = value[: 4 * maximum + 1].decode("utf-8", "surrogateescape")
    if type(value) is not str:
        return ""
    try:
        data = value[:maximum].encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:  # JSON may have half of a surrogate pair
        data = value[:maximum].encode("utf-8", "backslashreplace")
    # The text may have escapes of its own, which should not be escaped again.
    return "\\".join(map(readable, data.split(b"\\"))) + "…" * (len(value) > maximum)


def raw(data: bytes) -> str:
    """Return bytes that were not decoded, with their number if they are cut off."""
    text = line(data, TEXT_MAX)
    return f"{text} ({size_of(data):,} bytes)" if len(data) > TEXT_MAX and text.endswith("…") else text


def traceback_text(value: Any, *, from_end: bool = True) -> str:
    """Return printable lines. Python has the cause at the end of a traceback, and others at its beginning."""
    if isinstance(value, bytes):
        value = value.decode("utf-8", "surrogateescape")
    if type(value) is not str:
        return ""
    if len(value) > TRACEBACK_MAX:
        value = f"…{value[-TRACEBACK_MAX:]}" if from_end else f"{value[:TRACEBACK_MAX]}…"
    return "\n".join(line(each, TRACEBACK_MAX + 1) for each in value.rstrip().split("\n"))


def python_error(traceback: Any) -> str:
    """Return the line of a traceback that names the last exception. Its message may have further lines."""
    if isinstance(traceback, bytes):
        traceback = traceback.decode("utf-8", "surrogateescape")
    if type(traceback) is not str:
        return ""
    lines = _GROUP_MARGIN.sub("", traceback).rstrip().split("\n")
    frame = max((number for number, each in enumerate(lines) if each.startswith('  File "')), default=0)
    return line(next((each for each in lines[frame:] if each[:1].strip()), lines[-1]), TEXT_MAX)


def json_text(value: Any) -> str:
    """Return a value that came from JSON in that notation."""
    with suppress(ValueError, TypeError, RecursionError):
        return _joined(json.JSONEncoder(ensure_ascii=False).iterencode(value))
    return python_text(value)


def python_text(value: Any) -> str:
    return _joined(_pieces(value, 0))


def call_text(args: Any, kwargs: Any) -> str:
    """Return arguments as in a call, such as `(7, 'a', copy=True)`."""
    return _joined(_call(args, kwargs, 0))


def _joined(pieces: Iterable[str]) -> str:
    """Join pieces up to the maximum length. A short pickle can repeat one value billions of times."""
    text = ""
    for piece in pieces:
        text += piece
        if len(text) > TEXT_MAX:
            break
    return line(text, TEXT_MAX)


def _pairs(value: Any) -> Iterable[tuple[Any, ...]]:
    return value.pairs if type(value) is PickledDict else record(value).items()


def _enclosed(brackets: str, items: Iterable[Iterable[str]]) -> Iterator[str]:
    yield brackets[0]
    for number, pieces in enumerate(items):
        yield ", " * bool(number)
        yield from pieces
    yield brackets[1]


def _call(args: Any, kwargs: Any, depth: int) -> Iterator[str]:
    def items() -> Iterator[Iterator[str]]:
        positional = args if type(args) in (list, tuple) else [] if args is None else [args]
        yield from (_pieces(each, depth) for each in positional)
        if type(kwargs) is CutValue:
            yield _pieces(kwargs, depth)
        yield from (_pair([f"{line(name)}="], value, depth) for name, value in _pairs(kwargs))

    return _enclosed("()", items())


def _pair(head: Iterable[str], value: Any, depth: int, between: str = "") -> Iterator[str]:
    yield from head
    yield between
    yield from _pieces(value, depth)


def _pieces(value: Any, depth: int) -> Iterator[str]:
    depth += 1
    if depth > DEPTH_MAX or value is ...:
        yield "…"
    elif isinstance(value, str | bytes | bytearray):
        yield repr(value[: TEXT_MAX + 1])
    elif type(value) in (list, tuple):
        yield from _enclosed("[]" if type(value) is list else "()", (_pieces(each, depth) for each in value))
    elif type(value) in (dict, PickledDict):
        pairs = (_pair(_pieces(key, depth), each, depth, ": ") for key, each in _pairs(value))
        yield from _enclosed("{}", pairs)
    elif type(value) is CutValue:
        yield value.beginning
    elif type(value) is PickledObject:
        yield from _object(value, depth)
    elif type(value) is int and value.bit_length() > 3 * TEXT_MAX:
        yield f"<an integer of {value.bit_length()} bits>"
    else:
        yield repr(value)


def _object(value: PickledObject, depth: int) -> Iterator[str]:
    yield line(value.name)
    match value.name, value.args, value.state:
        case _, None, _:
            pass
        case "date" | "datetime", (bytes(packed), *zone), _ if len(packed) in (4, 10):
            numbers = (int.from_bytes(packed[:2]), packed[2] & 0x7F, *packed[3:7])
            yield from _call((*numbers, *zone), None, depth)
        case "UUID", (), PickledDict([("int", int(number)), *_]) if 0 <= number < 1 << 128:
            yield f"('{UUID(int=number)}')"
        case _, (), state if state is not None and type(state) is not PickledDict:
            yield from _call([state], None, depth)
        case _, (), PickledDict([(key, _), *_]) if type(key) is not str:
            yield from _call([value.state], None, depth)
        case _:
            yield from _call(value.args, value.state, depth)
