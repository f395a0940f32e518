"""Keys of all types, whose values follow from the number of their writes.

Each key is a queue of consecutive numbers, kept in a value of its type. Step 1 creates the key. After that,
an even step adds the next number, and an odd step removes the oldest one. So one integer says exactly what a
key must hold and what each command must reply, and neither the data nor the checker grows during a run.
A Bloom filter cannot forget, and so keeps all its items, but has room for a thousand steps.
"""

import hashlib
import json
from abc import ABC, abstractmethod
from collections import deque
from dataclasses import dataclass, field
from typing import Any, ClassVar, Final, NamedTuple

from ironkv.admin.client.connection import Argument

type Command = list[Argument]

FAR_DEADLINE_MS: Final = 4_000_000_000_000
SHORT_LIFE_MS: Final = 2_000
FEED_PREFIX: Final = "app:{feed}:"
"""Prefix of the keys that the change feed records. With shards, they must share the slot of its stream."""
CUT_FRONT: Final = (
    "local rest = redis.call('GETRANGE', KEYS[1], ARGV[1], -1) "
    "redis.call('SET', KEYS[1], rest, 'KEEPTTL') return #rest"
)


class Change(NamedTuple):
    """A write, and the reply that it must get."""

    command: Command
    reply: Any


@dataclass(slots=True, eq=False)
class ModelKey:
    """A key as the only client that writes it knows it."""

    name: str
    kind: ValueKind
    owner: str
    width: int
    """Number of elements after an odd step."""
    element_bytes: int
    has_deadline: bool
    step: int = 0
    """Last step that is known to have happened."""
    step_in_doubt: int | None = None
    """Goal of a write whose outcome is unknown. The key is not written until a read has shown that step."""
    is_spoiled: bool = False
    """True after a violation. The key is then left alone, so that one fault is reported once."""
    unrecorded: deque[int] = field(default_factory=deque)
    """Goals of the writes whose records the reader of the change feed has yet to see."""

    @property
    def is_in_feed(self) -> bool:
        return self.name.startswith(FEED_PREFIX)

    def numbers(self, step: int) -> range:
        """Return the numbers that the key holds after a step."""
        if step == 0:
            return range(0)
        return range((step - 1) // 2, self.width + step // 2)

    def element(self, number: int) -> bytes:
        """Return the text that stands for a number. No other key or number has the same one."""
        return hashlib.shake_128(f"{self.name} {number}".encode()).hexdigest(self.element_bytes // 2).encode()

    def value(self, step: int) -> Any:
        """Return the value after a step, in the form of `ValueKind.decode`."""
        return self.kind.value(self, self.numbers(step))

    def changes(self, step: int) -> list[Change]:
        """Return the writes of one step."""
        if step % 2 == 0:
            return self.kind.add(self, self.numbers(step))
        if step > 1:
            return self.kind.remove(self, self.numbers(step))
        changes = [change for end in range(self.width) for change in self.kind.add(self, range(end + 1))]
        if self.has_deadline:
            changes.append(Change(["PEXPIREAT", self.name, FAR_DEADLINE_MS], 1))
        return changes


class ValueKind(ABC):
    """Commands that keep a queue of numbers in one type. `numbers` is always the queue after the change."""

    name: ClassVar[str]
    type: ClassVar[bytes]
    """Reply to TYPE."""
    is_in_records: ClassVar[bool] = False
    """Whether the records of a change feed contain the value."""
    index: ClassVar[str] = ""
    """Name of the search index that covers these keys, if any."""

    @abstractmethod
    def add(self, key: ModelKey, numbers: range) -> list[Change]:
        """Return the writes that add the last of these numbers."""

    @abstractmethod
    def remove(self, key: ModelKey, numbers: range) -> list[Change]:
        """Return the writes that remove the number before these."""

    @abstractmethod
    def read(self, key: ModelKey) -> Command:
        """Return the command that reads the whole value."""

    @abstractmethod
    def value(self, key: ModelKey, numbers: range) -> Any:
        """Return the value that holds these numbers. Without numbers, the key does not exist."""

    def decode(self, reply: Any) -> Any:
        """Return the value in a reply to `read`, or in a record of the change feed."""
        return reply


class Counters(ValueKind):
    """Integers that count the additions and the removals."""

    name = "counter"
    type = b"string"
    is_in_records = True

    def add(self, key: ModelKey, numbers: range) -> list[Change]:
        return [Change(["INCR", key.name], numbers.start + numbers.stop)]

    remove = add

    def read(self, key: ModelKey) -> Command:
        return ["GET", key.name]

    def value(self, key: ModelKey, numbers: range) -> Any:
        return b"%d" % (numbers.start + numbers.stop) if numbers else None


class Strings(ValueKind):
    name = "string"
    type = b"string"
    is_in_records = True

    def add(self, key: ModelKey, numbers: range) -> list[Change]:
        return [Change(["APPEND", key.name, key.element(numbers[-1])], key.element_bytes * len(numbers))]

    def remove(self, key: ModelKey, numbers: range) -> list[Change]:
        return [Change(["EVAL", CUT_FRONT, 1, key.name, key.element_bytes], key.element_bytes * len(numbers))]

    def read(self, key: ModelKey) -> Command:
        return ["GET", key.name]

    def value(self, key: ModelKey, numbers: range) -> Any:
        return b"".join(map(key.element, numbers)) or None


class Lists(ValueKind):
    name = "list"
    type = b"list"

    def add(self, key: ModelKey, numbers: range) -> list[Change]:
        return [Change(["RPUSH", key.name, key.element(numbers[-1])], len(numbers))]

    def remove(self, key: ModelKey, numbers: range) -> list[Change]:
        oldest = key.element(numbers.start - 1)
        if numbers.start % 2:
            return [Change(["BLPOP", key.name, 0], [key.name.encode(), oldest])]
        return [Change(["LPOP", key.name], oldest)]

    def read(self, key: ModelKey) -> Command:
        return ["LRANGE", key.name, 0, -1]

    def value(self, key: ModelKey, numbers: range) -> Any:
        return [*map(key.element, numbers)]


class Sets(ValueKind):
    name = "set"
    type = b"set"

    def add(self, key: ModelKey, numbers: range) -> list[Change]:
        return [Change(["SADD", key.name, key.element(numbers[-1])], 1)]

    def remove(self, key: ModelKey, numbers: range) -> list[Change]:
        return [Change(["SREM", key.name, key.element(numbers.start - 1)], 1)]

    def read(self, key: ModelKey) -> Command:
        return ["SMEMBERS", key.name]

    def value(self, key: ModelKey, numbers: range) -> Any:
        return sorted(map(key.element, numbers))

    def decode(self, reply: Any) -> Any:
        return sorted(reply)


class SortedSets(ValueKind):
    name = "zset"
    type = b"zset"

    def add(self, key: ModelKey, numbers: range) -> list[Change]:
        return [Change(["ZINCRBY", key.name, numbers.stop, key.element(numbers[-1])], b"%d" % numbers.stop)]

    def remove(self, key: ModelKey, numbers: range) -> list[Change]:
        return [Change(["ZPOPMIN", key.name], [key.element(numbers.start - 1), b"%d" % numbers.start])]

    def read(self, key: ModelKey) -> Command:
        return ["ZRANGE", key.name, 0, -1, "WITHSCORES"]

    def value(self, key: ModelKey, numbers: range) -> Any:
        return [word for number in numbers for word in (key.element(number), b"%d" % (number + 1))]


class Streams(ValueKind):
    name = "stream"
    type = b"stream"

    def add(self, key: ModelKey, numbers: range) -> list[Change]:
        # The node chooses the second half of the id, so a doubled XADD succeeds and leaves its trace.
        command: Command = ["XADD", key.name, f"{numbers.stop}-*", "element", key.element(numbers[-1])]
        return [Change(command, b"%d-0" % numbers.stop)]

    def remove(self, key: ModelKey, numbers: range) -> list[Change]:
        return [Change(["XTRIM", key.name, "MAXLEN", len(numbers)], 1)]

    def read(self, key: ModelKey) -> Command:
        return ["XRANGE", key.name, "-", "+"]

    def value(self, key: ModelKey, numbers: range) -> Any:
        return [[b"%d-0" % (number + 1), [b"element", key.element(number)]] for number in numbers]


def _indexed_fields(key: ModelKey, numbers: range) -> dict[str, Any]:
    return {"owner": key.owner, "newest": numbers[-1], "words": f"number n{numbers[-1]}"}


class Hashes(ValueKind):
    name = "hash"
    type = b"hash"
    is_in_records = True
    index = "hashes"

    def add(self, key: ModelKey, numbers: range) -> list[Change]:
        fields = {numbers[-1]: key.element(numbers[-1]), **_indexed_fields(key, numbers)}
        words = [word for pair in fields.items() for word in pair]
        return [Change(["HSET", key.name, *words], len(fields) if numbers.stop == 1 else 1)]

    def remove(self, key: ModelKey, numbers: range) -> list[Change]:
        return [Change(["HDEL", key.name, numbers.start - 1], 1)]

    def read(self, key: ModelKey) -> Command:
        return ["HGETALL", key.name]

    def value(self, key: ModelKey, numbers: range) -> Any:
        if not numbers:
            return {}
        indexed = {name.encode(): str(text).encode() for name, text in _indexed_fields(key, numbers).items()}
        return {b"%d" % number: key.element(number) for number in numbers} | indexed

    def decode(self, reply: Any) -> Any:
        if isinstance(reply, dict):
            return reply
        return dict(zip(reply[::2], reply[1::2], strict=True))


class Documents(ValueKind):
    name = "json"
    type = b"ReJSON-RL"
    is_in_records = True
    index = "documents"

    def add(self, key: ModelKey, numbers: range) -> list[Change]:
        if numbers.stop == 1:
            return [Change(["JSON.SET", key.name, "$", json.dumps(self.value(key, numbers))], "OK")]
        item = json.dumps(key.element(numbers[-1]).decode())
        return [
            Change(["JSON.ARRAPPEND", key.name, "$.items", item], [len(numbers)]),
            Change(["JSON.MERGE", key.name, "$", json.dumps(_indexed_fields(key, numbers))], "OK"),
        ]

    def remove(self, key: ModelKey, numbers: range) -> list[Change]:
        return [Change(["JSON.ARRPOP", key.name, "$.items", 0], [b'"%b"' % key.element(numbers.start - 1)])]

    def read(self, key: ModelKey) -> Command:
        return ["JSON.GET", key.name]

    def value(self, key: ModelKey, numbers: range) -> Any:
        if not numbers:
            return None
        return {**_indexed_fields(key, numbers), "items": [key.element(each).decode() for each in numbers]}

    def decode(self, reply: Any) -> Any:
        return None if reply is None else json.loads(reply)


class BloomFilters(ValueKind):
    """Filters that get one item for each addition and each removal, and must know all of them for ever.

    An item that was never added counts as a wrong value, so the filters are large and nearly empty. A low
    error rate alone is not enough: filters for 20 items at 1e-15 gave one false positive in 15,000.
    """

    name = "bloom"
    type = b"MBbloom--"

    def add(self, key: ModelKey, numbers: range) -> list[Change]:
        newest = numbers.start + numbers.stop - 1
        item = key.element(newest)
        if newest == 0:
            return [Change(["BF.INSERT", key.name, "CAPACITY", 1000, "ERROR", 1e-9, "ITEMS", item], [1])]
        if newest % 2:
            return [Change(["BF.ADD", key.name, item], 1)]
        return [Change(["BF.MADD", key.name, key.element(0), item], [0, 1])]

    remove = add

    def read(self, key: ModelKey) -> Command:
        """Ask for all items so far, and for those of the next steps."""
        return ["BF.MEXISTS", key.name, *map(key.element, range(key.width + key.step + 4))]

    def value(self, key: ModelKey, numbers: range) -> Any:
        return [*range(numbers.start + numbers.stop)]

    def decode(self, reply: Any) -> Any:
        return [number for number, is_present in enumerate(reply) if is_present]


CORE_KINDS: Final = (Counters(), Strings(), Lists(), Sets(), SortedSets(), Streams(), Hashes())
"""Kinds that a Redis without modules has."""
KINDS: Final = (*CORE_KINDS, Documents(), BloomFilters())
INDEXES: Final = (
    "FT.CREATE hashes ON HASH PREFIX 1 app: SCHEMA owner TAG newest NUMERIC words TEXT",
    "FT.CREATE documents ON JSON PREFIX 1 app: SCHEMA "
    "$.owner AS owner TAG $.newest AS newest NUMERIC $.words AS words TEXT",
)


def keys_of(owner: str, kinds: tuple[ValueKind, ...], prefix: str, count: int) -> list[ModelKey]:
    """Return `count` keys of each kind. Some have many or long elements, and so no compact encoding."""
    keys = []
    for kind in kinds:
        for number in range(count):
            name = f"{prefix}{kind.name}:{owner}:{number}"
            width = 150 if number % 50 == 20 else 2 + number % 7
            element_bytes = 2000 if number % 10 == 5 else 40
            keys.append(ModelKey(name, kind, owner, width, element_bytes, has_deadline=number % 3 == 0))
    return keys
