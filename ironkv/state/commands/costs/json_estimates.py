"""Estimates for the JSON commands.

Each command finds the matches of a path, and then works on the matched values. For a definite path in a small
document, the size of the document bounds both parts. In any other case, the estimate runs the path with a
limit (`state.types.json.effort`): nothing else tells how often `..` visits a value, or to how many matches a
value will be written. That takes the time of the path once more, on one node.

A path cannot be run on a document that writes in flight are changing. A definite path then gets the bound by
size, and any other path an unknown cost, so that the request waits for a draft.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec import Struct

from ironkv.errors import CommandError
from ironkv.state.commands.costs.model import FREE, UNCHANGED, UNKNOWN, Cost, Growth, Sizes
from ironkv.state.commands.json.reads import parse_get
from ironkv.state.commands.table import Args, cost_of, cost_of_arguments, growth_of
from ironkv.state.types.json.document import CHUNK_BYTES, JsonDocument
from ironkv.state.types.json.editing import BRANCH_BYTES, count_branches
from ironkv.state.types.json.effort import MEMBER_NS, SCAN_BYTE_NS, Effort, TooMuchEffort, opened_max_for
from ironkv.state.types.json.nodes import Location, Node
from ironkv.state.types.json.path_parser import PARSE_BYTE_NS, compile_path
from ironkv.state.types.json.paths import DocumentReader, JsonPath
from ironkv.state.types.json.text import DEPTH_MAX, canonical_size, count_slow_numbers, count_values, depth_of

SMALL_BYTES: Final = 8 << 10
"""Bytes of a document or a value up to which its size alone gives the estimate."""
UNESTIMATED_BYTES: Final = 2 << 10
"""Bytes of a value up to which JSON.SET of a whole document needs no estimate."""
PATH_NS: Final = 8_000
"""Work for a path, or for a write to one match, whatever the sizes are."""
LEVEL_NS: Final = 4_000
"""Work for each level of a location, to open a container and to close it again."""
MEMBER_BYTES: Final = 80
"""Memory for each member of an opened container."""
PARSE_BYTE_WORK_NS: Final = 8
VALUE_NS: Final = 150
VALUE_BYTES: Final = 80
"""Work for each byte of a client's text, and the work and the memory for each value in it."""
SLOW_NUMBER_NS: Final = 700
"""Further work for each number of `count_slow_numbers`."""
PATCH_VALUE_NS: Final = 1_500
"""Work for each name or value of a merge patch, at each match."""
EXPANSION: Final = 4
"""Factor by which canonical text may be longer than what the client sent. `1e15` becomes 18 bytes."""
LEVEL_COPIES: Final = 2
"""Copies of each large container on the way to a change. All of them stay in use until the change is made."""
NUMBER_BYTES: Final = 24
"""Maximum bytes of a number in canonical text."""
POWER_NS: Final = 200_000
"""Work for a power of floats."""


class _PathTrial(Struct):
    """Upper bounds for the matches of a path."""

    cost: Cost
    """Cost of finding them."""
    count: int = 0
    size: int = 0
    """Bytes of all matched values."""
    levels: int = 0
    """Sum of the lengths of their locations."""
    depth: int = 0
    """Length of the longest location."""
    nodes: Sequence[Node] | None = None
    """The matched values, if the path has run."""
    locations: Sequence[Location] = ()
    """Their locations, likewise."""
    repeats: int = 0
    """Number of pairs of matches with the same location, as from `[0,0]`."""

    def count_values(self) -> int:
        """Return an upper bound of the values and names within the matched values."""
        if self.nodes is None or self.size <= SMALL_BYTES:
            return self.size // 2 + self.count
        return sum(map(count_values, self.nodes))


def _document_bytes(sizes: Sizes, key: bytes) -> int:
    value = sizes.stored(key)
    return (value.size if type(value) is JsonDocument else 0) + sizes.growth(key).bytes


def _try_path(sizes: Sizes, key: bytes, path: JsonPath) -> _PathTrial:
    """Return the bounds for a path on the document at a key."""
    document = sizes.stored(key)
    growth = sizes.growth(key)
    if type(document) is not JsonDocument:
        document = None
    size = growth.bytes if document is None else growth.bytes + document.size
    if path.selectors and growth is not UNCHANGED:
        return _PathTrial(Cost(2 * UNKNOWN))
    if document is None or growth is not UNCHANGED or (size <= SMALL_BYTES and not path.selectors):
        # At worst, each level has to be opened, and every second byte is a member.
        depth = min(len(path.steps), DEPTH_MAX)
        work = PATH_NS + LEVEL_NS * depth + size * (SCAN_BYTE_NS * (depth + 1) + MEMBER_NS // 2)
        scratch = size * (2 + MEMBER_BYTES // 2 + LEVEL_COPIES * depth)
        return _PathTrial(Cost(work, 0, scratch), 1, size, depth, depth)
    effort = Effort.limited(size)
    effort.work_max_ns = min(effort.work_max_ns, sizes.work_max)
    try:
        matches = path.find(DocumentReader(document, effort))
    except TooMuchEffort:
        # A read would fail in the same way. A write must not be logged, because applying it has no limit.
        return _PathTrial(Cost(max(effort.work_ns, sizes.work_max + 1)))
    except CommandError:
        # The handler fails in the same way, but only after it has parsed its values and come this far. So the
        # error must not leave the estimate, which would make the request free.
        cost = Cost(PATH_NS + effort.work_ns, 0, effort.held_bytes + _opening_bytes(document, effort))
        return _PathTrial(cost)
    lengths = [len(location) for location, _ in matches]
    nodes = [node for _, node in matches]
    held = effort.held_bytes if path.selectors else 0
    cost = Cost(PATH_NS + effort.work_ns, 0, held + _opening_bytes(document, effort))
    trial = _PathTrial(cost, len(matches), sum(map(len, nodes)), sum(lengths), max(lengths, default=0), nodes)
    trial.locations = [location for location, _ in matches]
    if len(matches) > 1:
        occurrences = Counter(trial.locations)
        trial.repeats = sum(count * (count - 1) // 2 for count in occurrences.values())
    return trial


def _opening_bytes(document: JsonDocument, effort: Effort) -> int:
    """Return the memory for the containers on a path."""
    return 3 * MEMBER_BYTES * count_values(document.text()) + 3 * effort.opened_bytes


def _parsing_paths(texts: Sequence[bytes]) -> Cost:
    size = sum(map(len, texts))
    return Cost(PARSE_BYTE_NS * size, 0, 100 * size)


def _parsing_values(texts: Sequence[bytes]) -> Cost:
    """Return the cost of making a client's texts canonical."""
    size = sum(map(len, texts))
    work = PARSE_BYTE_WORK_NS * size
    if size <= SMALL_BYTES:
        count = size // 2
    else:
        count = sum(map(count_values, texts))
        work += SLOW_NUMBER_NS * min(count, sum(map(count_slow_numbers, texts)))
    return Cost(work + VALUE_NS * count, 0, 3 * size + VALUE_BYTES * count)


def _path_of(args: Args) -> bytes:
    """Return the path of a request `NAME key [path ...]`."""
    return args[2] if len(args) > 2 else b"."


# -- reads


def _reading(sizes: Sizes, key: bytes, text: bytes, byte_ns: int, value_ns: int = 0) -> Cost:
    """Return the cost of a read that needs this work for each byte and each value of its matches."""
    path = compile_path(text)
    if not (path.selectors or value_ns):
        # Running the path would double the time of the read, so the size decides unless that refuses it.
        size = _document_bytes(sizes, key)
        opened = min(size * len(path.steps), opened_max_for(size))
        work = (
            PATH_NS + PARSE_BYTE_NS * len(text) + SCAN_BYTE_NS * opened + (MEMBER_NS // 16 + byte_ns) * size
        )
        if size > SMALL_BYTES and work < sizes.work_max // 2:
            return Cost(work, 0, size)
    trial = _try_path(sizes, key, path)
    work = trial.cost.work + PARSE_BYTE_NS * len(text) + byte_ns * trial.size + LEVEL_NS // 4 * trial.count
    if value_ns:
        work += value_ns * trial.count_values()
    return Cost(work, 0, trial.size)


def _reading_text(sizes: Sizes, key: bytes, text: bytes) -> Cost:
    """Return the cost of the text at a path. That of the root needs no search."""
    if text in (b".", b"$"):
        size = _document_bytes(sizes, key)
        return Cost(size + PATH_NS // 4, 0, size)
    return _reading(sizes, key, text, 1)


def _sum_up_to_limit(sizes: Sizes, costs: Sequence[Callable[[], Cost]]) -> Cost:
    """Return the sum of costs, including their scratch. Stop once the request is certain to be refused."""
    work = memory = scratch = 0
    for estimate in costs:
        cost = estimate()
        work += cost.work
        memory += cost.memory
        scratch += cost.scratch
        if work > sizes.work_max:
            break
    return Cost(work, memory, scratch)


@cost_of("JSON.GET")
def _get(sizes: Sizes, args: Args) -> Cost:
    if len(args) == 2:
        return _reading_text(sizes, args[1], b".")
    if len(args) == 3 and args[2][:1] in b"$.":
        return _reading_text(sizes, args[1], args[2])
    texts, layout = parse_get(args)
    cost = _sum_up_to_limit(sizes, [partial(_reading_text, sizes, args[1], text) for text in {*texts}])
    if not any(layout):
        return cost
    # Each byte may be a bracket that begins a line. The handler ends a reply that grows beyond its limit.
    size = cost.scratch + sum(map(len, texts))
    line_bytes = len(layout.newline) + len(layout.space) + DEPTH_MAX * len(layout.indent)
    reply_bytes = min(size * (1 + line_bytes), size + Effort.limited(size).held_max)
    return Cost(cost.work + 400 * size + reply_bytes, 0, reply_bytes)


@cost_of("JSON.MGET")
def _mget(sizes: Sizes, args: Args) -> Cost:
    """Count the text for each occurrence of a key, although it is found only once."""

    def estimate(key: bytes, times: int) -> Cost:
        cost = _reading_text(sizes, key, args[-1])
        return Cost(cost.work + (times - 1) * cost.scratch, 0, times * cost.scratch)

    return _sum_up_to_limit(sizes, [partial(estimate, *each) for each in Counter(args[1:-1]).items()])


def _reads(name: str, byte_ns: int, value_ns: int = 0) -> None:
    cost_of(name)(lambda sizes, args: _reading(sizes, args[1], _path_of(args), byte_ns, value_ns))


_reads("JSON.TYPE", 0)
_reads("JSON.STRLEN", 4)
_reads("JSON.RESP", 10, 700)
_reads("JSON.OBJKEYS", SCAN_BYTE_NS, 250)
cost_of("JSON.DEBUG|MEMORY")(lambda sizes, args: _reading(sizes, args[2], _path_of(args[1:]), 0))


@cost_of("JSON.ARRLEN", "JSON.OBJLEN")
def _length(sizes: Sizes, args: Args) -> Cost:
    """Count the search, and the opening of its matches."""
    cost = _reading(sizes, args[1], _path_of(args), 0)
    return Cost(cost.work + MEMBER_NS // 16 * cost.scratch)


@cost_of("JSON.ARRINDEX")
def _arrindex(sizes: Sizes, args: Args) -> Cost:
    parsing = _parsing_values(args[3:4])
    return parsing + parsing + Cost(_reading(sizes, args[1], args[2], 10, 400).work)


# -- writes


def _changing(
    sizes: Sizes, key: bytes, text: bytes, added: int, match_ns: int = 0
) -> tuple[Cost, _PathTrial]:
    """Return the cost of a write that adds some bytes at each match, and the bounds of the matches.

    The request itself is charged with the memory for one match.
    """
    path = compile_path(text)
    trial = _try_path(sizes, key, path)
    if path.selectors:
        # Each container on the way to a match is rewritten, with all that the write has added within it.
        memory = added * trial.count
        rewritten = _document_bytes(sizes, key) + memory
        branches = count_branches(trial.locations)
    else:
        branches = 0
        memory = 0
        rewritten = added + _document_bytes(sizes, key)
    work = (
        2 * trial.cost.work
        + LEVEL_NS * trial.levels // (4 if path.selectors else 1)
        + LEVEL_NS * max(0, branches - trial.count)
        + (PATH_NS + match_ns) * max(1, trial.count)
        + SCAN_BYTE_NS * (trial.depth + 1) * rewritten
        # A value that matches again is opened again, with all that its earlier matches have added to it.
        + MEMBER_NS // 2 * added * trial.repeats
    )
    scratch = trial.cost.scratch + 3 * rewritten + BRANCH_BYTES * branches
    return _parsing_paths([text]) + Cost(work, memory, scratch), trial


def _is_estimated_set(args: Args) -> bool:
    return len(args[3]) > UNESTIMATED_BYTES or args[2] not in (b"$", b".")


def _setting(sizes: Sizes, key: bytes, text: bytes, value: bytes) -> Cost:
    cost = _parsing_values([value])
    if text not in (b"$", b"."):
        cost += _changing(sizes, key, text, canonical_size(value) + 2)[0]
    return cost


cost_of("JSON.SET", when=_is_estimated_set)(lambda sizes, args: _setting(sizes, *args[1:4]))


@cost_of("JSON.MSET")
def _mset(sizes: Sizes, args: Args) -> Cost:
    """Count each value, and the containers that earlier values of the request may have put on its way."""
    total = FREE
    earlier: dict[bytes, int] = {}
    deepest = 0
    for key, text, value in zip(args[1::3], args[2::3], args[3::3], strict=False):
        try:
            cost = _setting(sizes, key, text, value)
        except CommandError:  # the handler meets this malformed path after its work for the earlier values
            break
        total += cost + Cost(PATH_NS)
        if (added := earlier.get(key, 0)) and text not in (b"$", b"."):
            path = compile_path(text)
            depth = DEPTH_MAX if path.selectors else min(len(path.steps), DEPTH_MAX)
            total += Cost(depth * (MEMBER_NS // 4 * min(added, SMALL_BYTES) + added // 16))
            deepest = max(deepest, depth)
        earlier[key] = added + len(value) + cost.memory
        if total.work > sizes.work_max:
            break
    work = SCAN_BYTE_NS * deepest * sum(earlier.values())
    scratch = total.scratch + LEVEL_COPIES * deepest * max(earlier.values(), default=0)
    return total + Cost(work, 0, scratch)


@cost_of("JSON.MERGE")
def _merge(sizes: Sizes, args: Args) -> Cost:
    """Count a pass over each matched value for each level of the patch."""
    patch = args[3]
    parsing = _parsing_values([patch])
    if parsing.work > sizes.work_max:
        return parsing
    added = canonical_size(patch)
    cost, trial = _changing(sizes, args[1], args[2], added, PATCH_VALUE_NS * count_values(patch))
    passed = trial.size + trial.count * added
    count = trial.count_values()
    levels = min(depth_of(patch), DEPTH_MAX)
    work = SCAN_BYTE_NS * levels * passed + MEMBER_NS * count
    scratch = cost.scratch + MEMBER_BYTES * count + (3 + LEVEL_COPIES * levels) * passed
    return parsing + parsing + cost + Cost(work, 0, scratch)


def _adds_elements(name: str, first: int) -> None:
    @cost_of(name)
    def estimate(sizes: Sizes, args: Args) -> Cost:
        values = args[first:]
        added = sum(map(canonical_size, values)) + len(values)
        return _parsing_values(values) + _changing_arrays(sizes, args, added, MEMBER_NS * len(values))


def _changing_arrays(sizes: Sizes, args: Args, added: int = 0, match_ns: int = 0) -> Cost:
    """Return the cost of a write that opens each matched array."""
    cost, trial = _changing(sizes, args[1], _path_of(args), added, match_ns)
    return cost + Cost(MEMBER_NS // 4 * trial.size)


_adds_elements("JSON.ARRAPPEND", 3)
_adds_elements("JSON.ARRINSERT", 4)
cost_of("JSON.ARRTRIM")(_changing_arrays)


@cost_of("JSON.ARRPOP")
def _arrpop(sizes: Sizes, args: Args) -> Cost:
    """Count the reply, too. The removed element may be nearly the whole document."""
    size = _document_bytes(sizes, args[1])
    return _changing_arrays(sizes, args) + Cost(size // 2, 0, size)


@cost_of("JSON.STRAPPEND")
def _strappend(sizes: Sizes, args: Args) -> Cost:
    cost, trial = _changing(sizes, args[1], _path_of(args[:-1]), len(args[-1]))
    return _parsing_values(args[-1:]) + cost + Cost(SCAN_BYTE_NS * trial.size, 0, 3 * trial.size)


def _changes(*names: str, added: int = 0, match_ns: int = 0) -> None:
    cost_of(*names)(lambda sizes, args: _changing(sizes, args[1], _path_of(args), added, match_ns)[0])


_changes("JSON.TOGGLE", added=1)
_changes("JSON.NUMINCRBY", "JSON.NUMMULTBY", added=NUMBER_BYTES)
_changes("JSON.NUMPOWBY", added=NUMBER_BYTES, match_ns=POWER_NS)


@cost_of("JSON.DEL", "JSON.FORGET", "JSON.CLEAR")
def _removing(sizes: Sizes, args: Args) -> Cost:
    text = _path_of(args)
    if text in (b"$", b".") and args[0].upper() != b"JSON.CLEAR":
        return FREE
    return _changing(sizes, args[1], text, 0)[0]


cost_of_arguments(3_000, "JSON.SET", "JSON.MSET", "JSON.ARRAPPEND", "JSON.ARRINSERT")

# -- what writes in flight add. Every write counts, because any change may change the matches of a later path.

_ANY_SIZE: Final = Growth(UNKNOWN, UNKNOWN)


def _growth(args: Args, paths: Sequence[bytes]) -> Growth:
    """Return what a write adds. A path that may have many matches has `*`, `..`, `,`, `:` or `?`."""
    if any(map(_may_have_many_matches, paths)):
        return _ANY_SIZE
    size = EXPANSION * sum(map(len, args)) + NUMBER_BYTES
    return Growth(1 + size // CHUNK_BYTES, size)


_may_have_many_matches: Final = re.compile(rb"[*,:?]|\.\.").search

growth_of("JSON.MSET")(lambda args: _growth(args, args[2::3]))
growth_of("JSON.STRAPPEND")(lambda args: _growth(args, args[2:-1]))
growth_of(
    "JSON.SET", "JSON.MERGE", "JSON.ARRAPPEND", "JSON.ARRINSERT", "JSON.TOGGLE", "JSON.NUMINCRBY",
    "JSON.NUMMULTBY", "JSON.NUMPOWBY",
)(lambda args: _growth(args, args[2:3]))  # fmt: skip
growth_of("JSON.DEL", "JSON.FORGET", "JSON.CLEAR", "JSON.ARRPOP", "JSON.ARRTRIM")(lambda args: Growth())
