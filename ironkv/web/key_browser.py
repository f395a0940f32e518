"""The console's key browser: lists keys and shows their values page by page, using ordinary Redis commands.

One page needs a bounded number of commands, and the node cuts off each reply after a megabyte. So a page has
fewer elements if they are large, and shows only the beginning of an element that exceeds that limit.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Annotated, Final

from msgspec import Meta, Struct

from ironkv.admin.client.connection import ErrorReply
from ironkv.state.types.definitions.value_type import ConsoleForm, Paging
from ironkv.state.types.value_types import VALUE_TYPES
from ironkv.web.json_api import DatabaseIndex
from ironkv.web.replies import Decoded, TruncatedString, Value

SCAN_COUNT: Final = 1_000
"""Keys that one request visits."""
NAME_MAX: Final = 64 << 10
"""Maximum bytes of a key's name. Longer ones are counted, but not listed."""
PAGE_ROWS: Final = 100
PAGE_BYTES: Final = 256 << 10
"""Bytes of a string on one page. A page of a collection aims at the same size."""
ROWS_MAX: Final = 1_000
"""Maximum rows of a page. A scan ignores COUNT if the collection has a compact encoding."""
SCANS_MAX: Final = 50
"""Maximum number of scans for one page of matching elements."""
AT_ONCE: Final = 8
"""Number of keys that are queried concurrently. Each running command counts as a client of the node."""

RunCommand = Callable[[list[bytes]], Awaitable[Decoded]]
"""Function that runs a command in the database of the request."""
Cell = bytes | TruncatedString
Row = list[Cell]
ExactNames = Annotated[list[Annotated[bytes, Meta(max_length=NAME_MAX)]], Meta(max_length=2)]
"""Names that the first page includes if they exist, because the pattern `tag[1]` does not match `tag[1]`."""


class KeysRequest(Struct):
    db: DatabaseIndex = 0
    cursor: Annotated[str, Meta(pattern=r"^[0-9]{1,20}\Z")] = "0"
    match: Annotated[bytes, Meta(max_length=NAME_MAX)] = b"*"
    type: str = ""
    exact: ExactNames = []


class TypesRequest(Struct):
    keys: Annotated[list[bytes], Meta(max_length=PAGE_ROWS)]
    db: DatabaseIndex = 0


class ValueRequest(Struct):
    key: bytes
    db: DatabaseIndex = 0
    at: Annotated[str, Meta(pattern=r"^([0-9]{1,20}(-[0-9]{1,20})?)?\Z")] = ""
    """Where the page starts: `Page.next` of the previous page, or "" for the first page.

    For a string, a list or a sorted set, it may be any offset.
    """
    match: Annotated[bytes, Meta(max_length=NAME_MAX)] = b""
    """Pattern for the fields of a hash, or the members of a set or a sorted set."""
    exact: ExactNames = []
    reverse: bool | None = None
    """True for the highest scores, the newest entries, or a list's tail first. The default for a stream."""


class Page(Struct):
    """One page of a value, as rows of cells.

    In JSON, a cell is a string in base64. A cell that was cut off is a pair of its beginning and its full
    size in bytes.
    """

    rows: list[Row]
    """[text], [element], [field, value], [member], [member, score] or [id, field, value, …]."""
    next: str | None
    offset: int | None = None
    """Index of the first byte or element, if the type has indexes."""
    complete: bool = True
    """False if elements between this page and the next one could not be shown."""


class NoSuchKey(Exception):
    """Error: the key does not exist."""


async def call[T](run: RunCommand, kind: type[T], *words: bytes) -> T:
    """Return the reply to a command on an existing key.

    Raises ErrorReply, or NoSuchKey for a null reply.
    """
    return _as(kind, (await run(list(words))).value)


def _as[T](kind: type[T], value: Value) -> T:
    if isinstance(value, ErrorReply):
        raise value
    if not isinstance(value, kind):
        raise NoSuchKey
    return value


def _items(value: Value) -> list[Value]:
    return _as(list, value)


def _cells(value: Value) -> Row:
    return [each for each in _items(value) if isinstance(each, bytes | TruncatedString)]


async def _fitting(run: RunCommand, count: int, *words: bytes) -> tuple[Decoded, int]:
    """Run a command with the option COUNT, and repeat it with a lower count while the reply is too long.

    Return the last reply and its count. The reply can still be incomplete if the count is 1.
    """
    while True:
        reply = await run([*words, b"COUNT", b"%d" % count])
        if reply.complete or count == 1:
            return reply, count
        count = max(count // 8, 1)


# -- keys


async def scan(run: RunCommand, asked: KeysRequest) -> dict[str, object]:
    """Return the next cursor ("0" at the end), the matching keys, and how many keys were visited."""
    of_type = [b"TYPE", asked.type.encode()] if asked.type else []
    reply, count = await _fitting(
        run, SCAN_COUNT, b"SCAN", asked.cursor.encode(), b"MATCH", asked.match, *of_type
    )
    cursor, found = _items(reply.value)
    names = [each for each in _items(found) if isinstance(each, bytes) and len(each) <= NAME_MAX]
    unlisted = len(_items(found)) - len(names)
    for name in asked.exact if asked.cursor == "0" else ():
        kind, _ = await _listed(run, name)
        if kind != "none" and asked.type in ("", kind) and name not in names:
            names.append(name)
    return {"cursor": _as(bytes, cursor).decode(), "keys": names, "visited": count, "unlisted": unlisted}


async def types(run: RunCommand, asked: TypesRequest) -> list[tuple[str, int]]:
    """Return the replies to TYPE and PTTL for each key."""
    found: list[tuple[str, int]] = []
    for start in range(0, len(asked.keys), AT_ONCE):
        found += await asyncio.gather(*(_listed(run, key) for key in asked.keys[start : start + AT_ONCE]))
    return found


async def _listed(run: RunCommand, key: bytes) -> tuple[str, int]:
    """Return TYPE and PTTL of a key that a scan has found.

    If the key has moved to another shard since the scan, the result is the same as for a missing key.
    """
    try:
        return await _type_and_ttl(run, key)
    except ErrorReply as error:
        if str(error).startswith("MOVED "):
            return "none", -2
        raise


async def _type_and_ttl(run: RunCommand, key: bytes) -> tuple[str, int]:
    return await call(run, str, b"TYPE", key), await call(run, int, b"PTTL", key)


# -- values


async def describe(run: RunCommand, asked: ValueRequest) -> dict[str, object]:
    """Return the properties of a key and one page of its value. Raises NoSuchKey, ErrorReply."""
    key = asked.key
    kind, ttl_ms = await _type_and_ttl(run, key)
    value_type = VALUE_TYPES.get(kind.encode())
    if value_type is None:
        raise NoSuchKey
    form = value_type.console
    if asked.reverse is None:
        asked.reverse = form.paging is Paging.IDS
    memory, encoding = await asyncio.gather(
        call(run, int, b"MEMORY", b"USAGE", key),
        call(run, bytes, b"OBJECT", b"ENCODING", key),
    )
    page, page_size, length = await _page(run, asked, form, memory)
    return {
        "type": kind, "ttl_ms": ttl_ms, "length": length, "memory": memory, "encoding": encoding.decode(),
        "page": page, "page_size": page_size, "reverse": asked.reverse,
        "length_unit": value_type.length_unit, "is_summary": form.paging is Paging.SUMMARY,
        "field_ttls_ms": await _field_ttls(run, key, page.rows) if form.has_field_ttls else [],
        "groups": await _groups(run, key) if form.has_groups else [],
    }  # fmt: skip


async def _page(
    run: RunCommand, asked: ValueRequest, form: ConsoleForm, memory: int
) -> tuple[Page, int, int]:
    """Return one page of a value, the size of a full page, and the length of the whole value.

    The size and the length count bytes for a string, and elements for a collection. `form` says how to read
    the value's type. `memory` is the value's size in bytes, from which the number of elements per page is
    estimated.
    """
    if form.paging is Paging.NONE:
        return await _only_page(run, asked, form)
    assert form.length is not None
    length = await call(run, int, form.length, asked.key)
    if form.paging is Paging.SUMMARY:
        return await _summary_page(run, asked, form), PAGE_ROWS, length
    if form.paging is Paging.BYTES:
        return await _string_page(run, asked, form, length), PAGE_BYTES, length
    count = min(max(PAGE_BYTES * length // max(memory, 1), 1), PAGE_ROWS)
    if form.paging is Paging.IDS:
        page = await _stream_page(run, asked, form, count)
    elif form.paging is Paging.CURSOR or (asked.match and form.scan is not None):
        page = await _scan_page(run, asked, form, count)
    else:
        page = await _range_page(run, asked, form, length, count)
    return page, count, length


async def _only_page(run: RunCommand, asked: ValueRequest, form: ConsoleForm) -> tuple[Page, int, int]:
    """Return what `_page` returns, for a value that can only be read as one text."""
    text = (await run([form.read, asked.key])).value
    if isinstance(text, TruncatedString):
        return Page([[text]], None, complete=False), len(text.data), text.size
    whole = _as(bytes, text)
    return Page([[whole]], None), len(whole), len(whole)


async def _summary_page(run: RunCommand, asked: ValueRequest, form: ConsoleForm) -> Page:
    """Return a row of a name and a number for each fact that the value has."""
    reply = _items((await run([form.read, asked.key])).value)
    facts = zip(reply[::2], reply[1::2], strict=True)
    return Page([[_as(str, name).encode(), b"%d" % fact] for name, fact in facts if type(fact) is int], None)


def _read_command(asked: ValueRequest, form: ConsoleForm) -> bytes:
    if asked.reverse and form.read_reversed is not None:
        return form.read_reversed
    return form.read


def _offset(asked: ValueRequest, length: int, count: int) -> int:
    """Return the offset at which the requested page starts.

    If the value has shrunk, so that this offset is beyond its end, return the offset of the last page.
    """
    offset = int(asked.at.partition("-")[0] or 0)
    return offset if offset < length else max(length - 1, 0) // count * count


async def _string_page(run: RunCommand, asked: ValueRequest, form: ConsoleForm, length: int) -> Page:
    start = _offset(asked, length, PAGE_BYTES)
    # One more byte shows whether the string continues. Its length may have changed meanwhile.
    data = await call(run, bytes, form.read, asked.key, b"%d" % start, b"%d" % (start + PAGE_BYTES))
    return Page([[data[:PAGE_BYTES]]], str(start + PAGE_BYTES) if len(data) > PAGE_BYTES else None, start)


async def _range_page(
    run: RunCommand, asked: ValueRequest, form: ConsoleForm, length: int, count: int
) -> Page:
    start = _offset(asked, length, count)
    if asked.reverse and form.read_reversed is None:
        rows = await _rows_from_tail(run, asked.key, form, start, count)
    else:
        bounds = [asked.key, b"%d" % start, b"%d" % (start + count - 1)]
        reply = await run([_read_command(asked, form), *bounds, *form.options])
        rows = _grouped(reply.value, form.cells)
        if len(rows) > 1 and _is_partial(rows[-1], len(rows[0])):
            rows.pop()  # it begins the next page, where it may fit
    end = start + len(rows)
    return Page(rows, str(end) if rows and end < length else None, start)


async def _rows_from_tail(
    run: RunCommand, key: bytes, form: ConsoleForm, start: int, count: int
) -> list[Row]:
    """Return up to `count` rows of a list in reverse order, after skipping `start` elements at its tail.

    A reply that is cut off lacks the rows that must come first, so it is repeated with fewer rows.
    """
    while True:
        reply = await run([form.read, key, b"%d" % (-start - count), b"%d" % (-start - 1), *form.options])
        if reply.complete or count == 1:
            return _grouped(reply.value, form.cells)[::-1]
        count = max(count // 8, 1)


async def _scan_page(run: RunCommand, asked: ValueRequest, form: ConsoleForm, count: int) -> Page:
    cursor = asked.at.encode() or b"0"
    matching = [b"MATCH", asked.match] if asked.match else []
    rows = [] if asked.at else await _exact_rows(run, asked, form)
    for scans in range(SCANS_MAX):
        step = count if rows or not scans else 8 * count  # matches are rare
        reply, fitted = await _fitting(run, step, form.scan or form.read, asked.key, cursor, *matching)
        following, found = _items(reply.value)
        cursor = _as(bytes, following)
        rows += [row for row in _grouped(found, form.cells) if row[0] not in asked.exact]
        if cursor == b"0" or fitted < step or len(rows) >= count or _size(rows) > PAGE_BYTES // 2:
            break
    # A cursor of 0 from a cut reply may hide the rest of a compact collection.
    complete = len(rows) <= ROWS_MAX and (reply.complete or cursor != b"0")
    return Page(rows[:ROWS_MAX], None if cursor == b"0" else cursor.decode(), complete=complete)


async def _exact_rows(run: RunCommand, asked: ValueRequest, form: ConsoleForm) -> list[Row]:
    """Return the rows of those of the exact names that the collection has."""
    assert form.lookup is not None
    rows: list[Row] = []
    for name in dict.fromkeys(asked.exact):
        found = (await run([form.lookup, asked.key, name])).value
        if isinstance(found, bytes | TruncatedString):
            rows.append([name, found])
        elif found == 1:
            rows.append([name])
    return rows


async def _stream_page(run: RunCommand, asked: ValueRequest, form: ConsoleForm, count: int) -> Page:
    name = _read_command(asked, form)
    first, last = (b"+", b"-") if asked.reverse else (b"-", b"+")
    start = b"(" + asked.at.encode() if asked.at else first
    # One more entry shows whether the stream continues.
    reply, fitted = await _fitting(run, count + 1, name, asked.key, start, last)
    rows: list[Row] = [[_as(bytes, each[0]), *_cells(each[1])] for each in map(_items, _items(reply.value))]
    if len(rows) < fitted:
        return Page(rows, None)
    rows = rows[:-1] or rows
    return Page(rows, _as(bytes, rows[-1][0]).decode(), complete=reply.complete)


def _grouped(value: Value, width: int) -> list[Row]:
    cells = _cells(value)
    return [cells[start : start + width] for start in range(0, len(cells), width)]


def _is_partial(row: Row, width: int) -> bool:
    return len(row) < width or isinstance(row[-1], TruncatedString)


def _size(rows: list[Row]) -> int:
    return sum(len(cell if isinstance(cell, bytes) else cell.data) for row in rows for cell in row)


async def _field_ttls(run: RunCommand, key: bytes, rows: list[Row]) -> list[Value]:
    """Return the reply to HPTTL for the rows. Only the last field can be truncated."""
    fields = [row[0] for row in rows if isinstance(row[0], bytes)]
    if not fields:
        return []
    return _items((await run([b"HPTTL", key, b"FIELDS", b"%d" % len(fields), *fields])).value)


async def _groups(run: RunCommand, key: bytes) -> list[dict[str, Value]]:
    """Return the first consumer groups of a stream, with the fields of XINFO GROUPS."""
    reply = await run([b"XINFO", b"GROUPS", key])
    groups = _items(reply.value)[: None if reply.complete else -1][:PAGE_ROWS]
    return [
        {_as(bytes, name).decode(): value for name, value in zip(each[::2], each[1::2], strict=True)}
        for each in map(_items, groups)
    ]
