"""Estimates for the JSON commands that read, and for the memory that the writes need to decode a text.

Each command finds the matches of a path, and then works on the matched values. For a definite path in a small
document, the size of the document bounds both parts. In any other case, the estimate runs the path with a
limit (`modules.json.state.effort`), because nothing else tells how often `..` visits a value. That takes the
time of the path once more.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec import Struct

from ironkv.errors import CommandError
from ironkv.modules.json.commands.access import check_size
from ironkv.modules.json.commands.reads import parse_get
from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.json.state.effort import MEMBER_NS, SCAN_BYTE_NS, Effort, TooMuchEffort, opened_max_for
from ironkv.modules.json.state.nodes import Node
from ironkv.modules.json.state.path_parser import PARSE_BYTE_NS, compile_path
from ironkv.modules.json.state.paths import DocumentReader, JsonPath
from ironkv.modules.json.state.text import DEPTH_MAX, count_slow_numbers, count_values
from ironkv.state.commands.costs.model import FREE, Cost, Sizes
from ironkv.state.commands.table import Args, allocation_of, cost_of
from ironkv.state.keyspace.keyspace import Database

SMALL_BYTES: Final = 8 << 10
"""Bytes of a document or a value up to which its size alone gives the estimate."""
PATH_NS: Final = 8_000
"""Work for a path, whatever the sizes are."""
LEVEL_NS: Final = 4_000
"""Work for each level of a location, to open a container and to close it again."""
PARSE_BYTE_WORK_NS: Final = 8
VALUE_NS: Final = 150
"""Work for each byte of a client's text, and for each value in it."""
SLOW_NUMBER_NS: Final = 700
"""Further work for each number of `count_slow_numbers`."""


class _PathTrial(Struct):
    """Upper bounds for the matches of a path."""

    work: int
    """Nanoseconds for finding them."""
    count: int = 0
    size: int = 0
    """Bytes of all matched values."""
    nodes: Sequence[Node] | None = None
    """The matched values, if the path has run."""

    def count_values(self) -> int:
        """Return an upper bound of the values and names within the matched values."""
        if self.nodes is None or self.size <= SMALL_BYTES:
            return self.size // 2 + self.count
        return sum(map(count_values, self.nodes))


def _document_bytes(sizes: Sizes, key: bytes) -> int:
    value = sizes.stored(key)
    return value.size if type(value) is JsonDocument else 0


def _try_path(sizes: Sizes, key: bytes, path: JsonPath) -> _PathTrial:
    """Return the bounds for a path on the document at a key."""
    document = sizes.stored(key)
    size = _document_bytes(sizes, key)
    if type(document) is not JsonDocument or (size <= SMALL_BYTES and not path.selectors):
        # At worst, each level has to be opened, and every second byte is a member.
        depth = min(len(path.steps), DEPTH_MAX)
        work = PATH_NS + LEVEL_NS * depth + size * (SCAN_BYTE_NS * (depth + 1) + MEMBER_NS // 2)
        return _PathTrial(work, 1, size)
    effort = Effort.limited(size)
    effort.work_max_ns = min(effort.work_max_ns, sizes.work_max)
    try:
        nodes = [node for _, node in path.find(DocumentReader(document, effort))]
    except TooMuchEffort:  # the read would fail in the same way
        return _PathTrial(max(effort.work_ns, sizes.work_max + 1))
    except CommandError:
        # The handler fails in the same way, but only after it has come this far. So the error must not leave
        # the estimate, which would make the request free.
        return _PathTrial(PATH_NS + effort.work_ns)
    return _PathTrial(PATH_NS + effort.work_ns, len(nodes), sum(map(len, nodes)), nodes)


def _parsing_values(texts: Sequence[bytes]) -> Cost:
    """Return the cost of making a client's texts canonical."""
    size = sum(map(len, texts))
    work = PARSE_BYTE_WORK_NS * size
    if size <= SMALL_BYTES:
        count = size // 2
    else:
        count = sum(map(count_values, texts))
        work += SLOW_NUMBER_NS * min(count, sum(map(count_slow_numbers, texts)))
    return Cost(work + VALUE_NS * count)


def _path_of(args: Args) -> bytes:
    """Return the path of a request `NAME key [path ...]`."""
    return args[2] if len(args) > 2 else b"."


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
    work = trial.work + PARSE_BYTE_NS * len(text) + byte_ns * trial.size + LEVEL_NS // 4 * trial.count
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
