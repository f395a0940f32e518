"""Commands for arrays: JSON.ARRAPPEND, ARRINSERT, ARRPOP, ARRTRIM, ARRLEN and ARRINDEX."""

from collections import Counter
from typing import Final

import msgspec
from msgspec import Raw

from ironkv.errors import CommandError
from ironkv.modules.json.commands.access import (
    NO_KEY,
    NO_PATH,
    all_or_last,
    change_matches,
    check_maximum,
    check_texts,
    find_document,
    json_read,
    json_write,
    no_path_or,
    optional_path,
    parse_values,
    read_matches,
    reply_for_each,
    wrong_kind,
)
from ironkv.modules.json.state.effort import Effort
from ironkv.modules.json.state.nodes import (
    ARRAY,
    Location,
    Node,
    absolute_index,
    closed,
    count_members,
    kind_of,
    open_array,
)
from ironkv.modules.json.state.path_parser import compile_path
from ironkv.modules.json.state.paths import JsonPath
from ironkv.modules.json.state.text import canonical, decode
from ironkv.resp.replies import Reply
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.exact_forms import Repeat, Run, exact_form_of
from ironkv.state.commands.table import Args, find
from ironkv.state.keyspace.keyspace import Database

NO_ARRAY: Final = "not an array"
ARRAYS: Final = b"["
DECODING_FACTOR: Final = 8
"""Bytes of memory that decoding may need per byte of JSON. With one emoji, a str uses 4 bytes a letter."""
_encode_sorted: Final = msgspec.json.Encoder(order="sorted").encode


def _nearest_index(index: int, count: int) -> int:
    """Return the position of the element that is nearest to an index. An empty array gives 0."""
    return max(0, min(absolute_index(index, count), count - 1))


def _all_or_outermost(path: JsonPath, changed: tuple[list[Reply], dict[int, Location]]) -> Reply:
    """Build the reply of JSON.ARRINSERT, ARRPOP or ARRTRIM from the results for all matching arrays.

    A path with `$` gets all results. A legacy path, which has no `$`, gets only the result for the array that
    Redis would change last. For these commands, Redis changes an inner array before the array that contains
    it. It visits the members of an object in ascending order of their names, and the elements of an array
    from last to first.
    """
    replies, suitable = changed

    def rank(position: int) -> list[tuple[int | str, ...]]:
        steps = [(0, -member if isinstance(member, int) else member) for member in suitable[position]]
        return [*steps, (1, position)]

    if path.is_legacy and suitable:
        return replies[max(suitable, key=rank)]
    return all_or_last(path, changed, NO_ARRAY)


# -- adding elements


@json_write("JSON.ARRAPPEND", -4, lambda args: check_texts(args[2:3], args[3:]), "denyoom")
def json_arrappend(db: Database, args: Args, now_ms: int) -> Reply:
    """Append values to arrays, and return their lengths: JSON.ARRAPPEND key path value [value ...]."""
    path = compile_path(args[2])
    values = parse_values(db, args[1], *args[3:])

    def append(array: Node) -> tuple[Node, Reply]:
        elements = open_array(array)
        elements += map(Raw, values)
        return closed(elements), len(elements)

    changed = change_matches(db, args[1], path, ARRAYS, append, b"json.arrappend", elements=values)
    return all_or_last(path, changed, NO_ARRAY)


def _check_arrinsert(args: Args) -> None:
    integer(args[3])
    check_texts(args[2:3], args[4:])


@json_write("JSON.ARRINSERT", -5, _check_arrinsert, "denyoom")
def json_arrinsert(db: Database, args: Args, now_ms: int) -> Reply:
    """Insert values in front of an index: JSON.ARRINSERT key path index value [value ...]."""
    path = compile_path(args[2])
    index = integer(args[3])
    values = parse_values(db, args[1], *args[4:])

    def insert(array: Node) -> tuple[Node, Reply]:
        elements = open_array(array)
        count = len(elements)
        if not -count <= index <= count:
            raise CommandError("ERR index out of bounds")
        position = absolute_index(index, count)
        elements[position:position] = map(Raw, values)
        return closed(elements), len(elements)

    changed = change_matches(db, args[1], path, ARRAYS, insert, b"json.arrinsert", elements=values)
    return _all_or_outermost(path, changed)


# -- removing elements


def _parse_arrpop(args: Args) -> tuple[JsonPath, int]:
    check_maximum(args, 4)
    return optional_path(args[:3]), integer(args[3]) if len(args) == 4 else -1


@json_write("JSON.ARRPOP", -2, _parse_arrpop, "+never_grows +chooses")
def json_arrpop(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove an element, by default the last, and return its text: JSON.ARRPOP key [path [index]]."""
    path, index = _parse_arrpop(args)

    def pop(array: Node) -> tuple[Node | None, Reply]:
        elements = open_array(array)
        if not elements:
            return None, None
        removed = elements.pop(_nearest_index(index, len(elements)))
        return closed(elements), bytes(removed)

    return _all_or_outermost(path, change_matches(db, args[1], path, ARRAYS, pop, b"json.arrpop"))


def _parse_arrtrim(args: Args) -> tuple[JsonPath, int, int]:
    return compile_path(args[2]), integer(args[3]), integer(args[4])


@json_write("JSON.ARRTRIM", 5, _parse_arrtrim, "+never_grows +chooses")
def json_arrtrim(db: Database, args: Args, now_ms: int) -> Reply:
    """Keep only the elements in a range that includes both ends: JSON.ARRTRIM key path start stop."""
    path, start, stop = _parse_arrtrim(args)

    def trim(array: Node) -> tuple[Node, Reply]:
        elements = open_array(array)
        count = len(elements)
        first = absolute_index(start, count)
        end = min(_nearest_index(stop, count) + 1, count)
        if first >= end:
            return b"[]", 0
        return closed(elements[first:end]), end - first

    return _all_or_outermost(path, change_matches(db, args[1], path, ARRAYS, trim, b"json.arrtrim"))


@exact_form_of("JSON.ARRPOP", "JSON.ARRTRIM")
def _remove_same_elements(db: Database, args: Args, run: Run) -> Repeat | None:
    """Let an undo remove the same elements. A path with several arrays is repeated as it is."""
    path = optional_path(args[:3])

    def arrays(db: Database) -> list[Node]:
        document = find_document(db, args[1])
        nodes = [] if document is None else read_matches(document, path, Effort())
        return [node for node in nodes if kind_of(node) == ARRAY]

    before = arrays(db)
    run()
    if len(before) > 1:
        return None
    removed = Counter(bytes(element) for array in before for element in open_array(array))
    removed -= Counter(bytes(element) for array in arrays(db) for element in open_array(array))
    fingerprint = hash((*map(bytes, before),))

    def remove(array: Node) -> tuple[Node, Reply]:
        kept = []
        for element in open_array(array):
            if removed[bytes(element)]:
                removed[bytes(element)] -= 1
            else:
                kept.append(element)
        return closed(kept), None

    def repeat(db: Database, now_ms: int) -> None:
        if hash((*map(bytes, arrays(db)),)) == fingerprint:  # the position tells equal elements apart
            find(args).handler(db, args, now_ms)
        else:
            change_matches(db, args[1], path, ARRAYS, remove, b"json.arrpop")

    return repeat


# -- reading


@json_read("JSON.ARRLEN", -2)
def json_arrlen(db: Database, args: Args, now_ms: int) -> Reply:
    """JSON.ARRLEN key [path]."""
    path = optional_path(args)
    document = find_document(db, args[1])
    if document is None:
        if path.is_legacy:
            return None
        raise CommandError(NO_KEY)
    nodes = read_matches(document, path)
    if not path.is_legacy:
        return reply_for_each(nodes, ARRAY, count_members)
    if not nodes:
        raise CommandError(NO_PATH)
    if kind_of(nodes[0]) != ARRAY:
        raise no_path_or(NO_ARRAY)
    return count_members(nodes[0])


@json_read("JSON.ARRINDEX", -4)
def json_arrindex(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the first index of a value in an array, or -1: JSON.ARRINDEX key path value [start [stop]].

    `stop` is exclusive, and a `stop` of 0 means the end of the array. The numbers 1 and 1.0 count as
    different values here, although they are equal in a JSONPath filter.
    """
    check_maximum(args, 6)
    path = compile_path(args[2])
    start = integer(args[4]) if len(args) > 4 else 0
    stop = integer(args[5]) if len(args) > 5 else 0
    document = find_document(db, args[1])
    effort = Effort.limited(0 if document is None else document.size)
    effort.retain(DECODING_FACTOR * len(args[3]))
    wanted = canonical(args[3])
    if document is None:
        raise CommandError(NO_PATH)
    # The members of an object have no order here, so a value that contains one may have several texts.
    wanted_sorted = _encode_sorted(decode(wanted)) if b"{" in wanted else None

    def search(array: Node) -> int:
        elements = open_array(array)
        count = len(elements)
        first = _nearest_index(start, count)
        end = min(absolute_index(stop, count), count) if stop else count
        for index, element in enumerate(elements[first:end], first):
            if len(element) != len(wanted):
                continue
            text = bytes(element)
            if text == wanted or (wanted_sorted and _encode_sorted(decode(text)) == wanted_sorted):
                return index
        return -1

    nodes = read_matches(document, path, effort)
    if not path.is_legacy:
        return reply_for_each(nodes, ARRAY, search)
    if not nodes:
        raise CommandError(NO_PATH)
    if kind_of(nodes[0]) != ARRAY:
        raise wrong_kind("array")
    return search(nodes[0])
