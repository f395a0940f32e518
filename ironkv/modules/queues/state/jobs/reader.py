"""Reads the keys of a queue with ordinary commands, in pages and within a budget.

The queue keeps moving between two commands. So a listing may miss a job that moves while it is read.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import batched, islice
from typing import Any, Final, Literal, NamedTuple, Self

from ironkv.modules.queues.state.table import End

EDGE_BYTES: Final = 128 << 10
"""Bytes that are kept at each end of a long string. Celery puts the task's name behind the arguments."""
STRING_MAX: Final = 2 * EDGE_BYTES
PAGE_MAX: Final = 100
PAGE_BYTES: Final = 256 << 10
"""Maximum elements of a reply, and the bytes at which it aims."""
COMMANDS_MAX: Final = 5_000
ELEMENTS_MAX: Final = 10_000
BYTES_MAX: Final = 16 << 20
"""The budget of one listing. The bytes that are dropped from a long string count for a sixteenth."""
SCAN_COUNT: Final = 1_000
SCANS_MAX: Final = 200
"""Keys that one SCAN visits, and the maximum number of those commands."""


class Shortened(bytes):
    """The two ends of a string of more than `STRING_MAX` bytes."""

    size: int
    """Bytes of the whole string."""

    def __new__(cls, ends: bytes, size: int) -> Self:
        made = super().__new__(cls, ends)
        made.size = size
        return made


def size_of(data: bytes) -> int:
    return data.size if isinstance(data, Shortened) else len(data)


class ReplyTooLong(Exception):
    """The connection cannot carry this reply. The reader then asks for one element at a time."""


type RunRead = Callable[[list[bytes]], Any]
"""Returns the reply to a command as in RESP2, or None for a key of another type. It may shorten strings."""


class QueueEntry(NamedTuple):
    """An element of a list or a sorted set, the id of a stream's entry, or the value of a whole key."""

    key: bytes
    end: End | Literal["key"]
    position: int
    """Distance from `end` when the element was read."""
    value: bytes
    score: bytes = b""


class KeyReader:
    """One database during one listing. A key of an unexpected type counts as missing."""

    def __init__(self, run: RunRead, now_ms: int, run_long: RunRead | None = None) -> None:
        """`run_long` takes over where `run` raises ReplyTooLong, but never for a page of several elements."""
        self._run = run
        self._run_long = run_long
        self.now_ms = now_ms
        self.is_complete = True
        """False once the budget has ended an iterator early, or has left a job unread."""
        self._commands = 0
        self._elements = 0
        self._bytes = 0

    def call(self, *words: bytes | int, elements: int = 1) -> Any:
        """Return the reply to a command that asks for this many `elements`. Long strings are shortened."""
        self._commands += 1
        command = [b"%d" % each if isinstance(each, int) else each for each in words]
        try:
            return self._kept(self._run(command))
        except ReplyTooLong:
            if elements > 1 or self._run_long is None:
                raise
        return self._kept(self._run_long(command))

    def _kept(self, reply: Any) -> Any:
        if isinstance(reply, list):
            return [self._kept(each) for each in reply]
        if not isinstance(reply, bytes):
            return reply
        if len(reply) > STRING_MAX:
            reply = Shortened(reply[:EDGE_BYTES] + reply[-EDGE_BYTES:], len(reply))
        self._bytes += len(reply) + (size_of(reply) - len(reply)) // 16
        return reply

    def _may_go_on(self) -> bool:
        if self._commands >= COMMANDS_MAX or self._elements >= ELEMENTS_MAX or self._bytes >= BYTES_MAX:
            self.is_complete = False
            return False
        return True

    def _pages[T](self, read: Callable[[int], tuple[list[T], bool]]) -> Iterator[T]:
        """Yield what `read(count)` returns, until it says that its page is the last one."""
        count = 4  # the size of the elements is not known yet
        while self._may_go_on():
            before = self._bytes
            try:
                page, is_last = read(count)
            except ReplyTooLong:
                if count == 1:
                    raise
                count = 1
                continue
            fitting = PAGE_BYTES * max(len(page), 1) // max(self._bytes - before, 1)
            count = max(min(fitting, 5 * count, PAGE_MAX), 1)
            for each in page:
                if not self._may_go_on():
                    return
                self._elements += 1
                yield each
            if is_last:
                return

    def string(self, key: bytes) -> bytes:
        return self.call(b"GET", key) or b""

    def fields(self, key: bytes, *names: bytes, elements: int = 1) -> list[bytes]:
        """Return these fields of a hash. A missing one is empty."""
        values = self.call(b"HMGET", key, *names, elements=elements)
        return [each or b"" for each in values or [b""] * len(names)]

    def elements(self, key: bytes, end: End, start: int = 0) -> Iterator[QueueEntry]:
        """Yield the elements of a list or a sorted set as seen from `end`, from the position `start` on."""

        def read(count: int) -> tuple[list[QueueEntry], bool]:
            nonlocal start
            first = start
            last = start + count - 1
            call = partial(self.call, elements=count)
            found: Iterable[tuple[bytes, ...]]
            if end == "left":
                found = zip(call(b"LRANGE", key, first, last) or ())
            elif end == "right":
                found = zip(reversed(call(b"LRANGE", key, -1 - last, -1 - first) or ()))
            else:
                command = b"ZRANGE" if end == "min" else b"ZREVRANGE"
                found = batched(call(command, key, first, last, b"WITHSCORES") or (), 2, strict=True)
            page = [QueueEntry(key, end, position, *each) for position, each in enumerate(found, first)]
            start += count
            return page, len(page) < count

        return self._pages(read)

    def count_up_to(self, key: bytes, score: int) -> int:
        """Return the number of members of a sorted set with at most this score."""
        return self.call(b"ZCOUNT", key, b"-inf", score) or 0

    def members(self, key: bytes) -> Iterator[bytes]:
        """Yield the members of a set."""
        return self._scan(b"SSCAN", key)

    def field_names(self, key: bytes) -> Iterator[bytes]:
        return self._scan(b"HSCAN", key, b"NOVALUES")

    def _scan(self, command: bytes, key: bytes, *options: bytes) -> Iterator[bytes]:
        cursor = b"0"

        def read(count: int) -> tuple[list[bytes], bool]:
            nonlocal cursor
            reply = self.call(command, key, cursor, b"COUNT", count, *options, elements=count)
            cursor, page = reply or (b"0", [])
            return page, cursor == b"0"

        return self._pages(read)

    def with_values[T: bytes | QueueEntry](self, names: Iterable[T], key: bytes) -> Iterator[tuple[T, bytes]]:
        """Yield each of `names` with the value of that field in a hash. A missing one is empty."""
        source = iter(names)
        ahead: list[T] = []

        def read(count: int) -> tuple[list[tuple[T, bytes]], bool]:
            ahead.extend(islice(source, max(count - len(ahead), 0)))
            asked = ahead[:count]
            words = [each.value if isinstance(each, QueueEntry) else each for each in asked]
            values = self.fields(key, *words, elements=count) if words else []
            page = [*zip(asked, values, strict=True)]
            del ahead[:count]
            self._elements -= len(page)  # they were counted when their names were read
            return page, len(page) < count

        return self._pages(read)

    def entries(self, key: bytes, after: bytes) -> Iterator[tuple[bytes, list[bytes]]]:
        """Yield the id and the fields of each entry of a stream behind the id `after`."""
        return self._by_id(
            lambda start, count: self.call(b"XRANGE", key, start, b"+", b"COUNT", count, elements=count),
            after,
        )

    def pending(self, key: bytes, group: bytes) -> Iterator[tuple[bytes, bytes, int, int]]:
        """Yield the id, the consumer, the idle time in ms and the deliveries of a group's pending entries."""
        return self._by_id(
            lambda start, count: self.call(b"XPENDING", key, group, start, b"+", count), b"0-0"
        )

    def _by_id(self, read_from: Callable[[bytes, int], list[Any] | None], after: bytes) -> Iterator[Any]:
        def read(count: int) -> tuple[list[Any], bool]:
            nonlocal after
            # Redis refuses a range that begins behind the highest possible id.
            page = [] if after == b"%d-%d" % ((2**64 - 1,) * 2) else read_from(b"(" + after, count) or []
            after = page[-1][0] if page else after
            return page, len(page) < count

        return self._pages(read)

    def keys(self, prefix: bytes) -> Iterator[bytes]:
        """Yield the names of the keys that begin with `prefix`."""
        pattern = b"".join(b"\\%c" % byte for byte in prefix) + b"*"
        cursor = b"0"
        scans = 0

        def read(_: int) -> tuple[list[bytes], bool]:
            nonlocal cursor, scans
            cursor, page = self.call(b"SCAN", cursor, b"MATCH", pattern, b"COUNT", SCAN_COUNT)
            scans += 1
            if cursor != b"0" and scans == SCANS_MAX:
                self.is_complete = False
            return page, cursor == b"0" or scans == SCANS_MAX

        return self._pages(read)
