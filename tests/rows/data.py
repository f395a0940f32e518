"""Values for generated requests. The elements of a collection are the numbers from 1 on."""

import json
from collections.abc import Iterable, Iterator
from random import Random
from typing import Final

from ironkv.state.commands.table import Args, find
from ironkv.state.keyspace.keyspace import DATABASES, Database, Keyspace
from ironkv.state.slots import slot_of
from ironkv.state.types.packing import PackedValue
from ironkv.state.types.value_types import copied, type_of
from ironkv.state.types.values import Value
from tests.support.versions import OLD

NOW_MS: Final = 1_800_000_000_000
LARGE: Final = 5_000
"""Elements of the large collections where costs are measured."""
SMALL: Final = 100
"""Elements of the large collections where the cost of elements does not matter."""
WIDE: Final = 20_000
"""Bytes of a long element."""
SIBLINGS: Final = 300
"""Number of small values of each type, such as `set:1`, for requests that name many different keys."""
KEYS: Final = {
    "string": ["string", "number", "long", "huge", "tiny", "digits"],
    "bitmap": ["string", "long", "long"],
    "hyperloglog": ["hyperloglog", "dense", "long"],
    "list": ["list", "list-packed", "list-wide"],
    "set": ["set", "set-packed", "set-wide"],
    "sorted-set": ["sorted-set", "sorted-set-packed", "sorted-set-wide", "sorted-set-level", "set"],
    "hash": ["hash", "hash-packed", "hash-wide", "hash-floats", "hash-expiring"],
    "geo": ["geo", "geo", "sorted-set-wide"],
    "stream": ["stream", "stream", "stream-wide", "stream-groups", "stream-fields"],
    "json": ["json", "json-small", "json-numbers", "json-names", "json-deep", "json-wide"],
    "bf": ["bf", "bf-large", "bf-layers", "bf-full", "bf-precise"],
}
"""Keys by the group of commands that use them."""
ALL_KEYS: Final = sorted({key for keys in KEYS.values() for key in keys})

_ADD_AND_REMOVE: Final = {
    b"list": ("RPUSH ? x", "RPOP ?"),
    b"set": ("SADD ? 0", "SREM ? 0"),
    b"zset": ("ZADD ? 0 x", "ZREM ? x"),
    b"hash": ("HSET ? x x", "HDEL ? x"),
}


def _words(*parts: str | bytes | Iterable[bytes]) -> Args:
    words: Args = []
    for part in parts:
        if isinstance(part, str):
            words += part.encode().split()
        elif isinstance(part, bytes):
            words.append(part)
        else:
            words += part
    return words


def _numbers(count: int) -> list[bytes]:
    return [b"%d" % number for number in range(1, count + 1)]


def _pairs(firsts: Iterable[bytes], seconds: Iterable[bytes]) -> list[bytes]:
    return [word for pair in zip(firsts, seconds, strict=False) for word in pair]


def writes(size: int, siblings: int) -> Iterator[Args]:
    """Yield the writes that create all values. A large collection has `size` elements."""
    many = _numbers(size)
    wide = [number.rjust(WIDE, b"0") for number in _numbers(3)]
    yield _words("MSET number 5 huge 1e4900 tiny 1e-4900 string", b"0" * 500, "digits", b"7" * 4900)
    yield _words("SET long", Random(0).randbytes(200 * size))
    yield _words("PFADD hyperloglog", _numbers(500))
    yield _words("PFADD dense", many)
    for suffix, elements in (("", many), ("-packed", _numbers(60)), ("-wide", wide)):
        yield _words(f"RPUSH list{suffix}", elements)
        yield _words(f"SADD set{suffix}", elements)
        yield _words(f"ZADD sorted-set{suffix}", _pairs(many, elements))
        yield _words(f"HSET hash{suffix}", _pairs(many, elements))
    yield _words("ZADD sorted-set-level", _pairs([b"0"] * size, many))
    yield _words("HSET hash-floats 1 1e4900 3 1e-4900 2", b"7" * 4900)
    yield _words(f"HSETEX hash-expiring EX 9999 FIELDS {size}", _pairs(many, many))
    places = [(b"1.0" + number, b"1.0" + number[::-1], number) for number in many[: size // 5]]
    yield _words("GEOADD geo", *places)
    yield from _streams(size, wide)
    yield from _documents(size, wide)
    yield _words("BF.MADD bf", many[:300])
    yield _words(f"BF.INSERT bf-large CAPACITY {200 * size} ITEMS 1 2 3")
    yield _words("BF.INSERT bf-layers CAPACITY 1 EXPANSION 1 ITEMS", many[:40])
    yield _words("BF.INSERT bf-full CAPACITY 2 NONSCALING ITEMS 1 2")
    yield _words("BF.INSERT bf-precise ERROR 1e-100 ITEMS 1 2 3")
    for number in range(1, siblings + 1):
        yield _words(f"SET string:{number} {number}")
        yield _words(f"PFADD hyperloglog:{number} {number}")
        yield _words(f"RPUSH list:{number} 1 2 {number}")
        yield _words(f"SADD set:{number} 1 2 {number}")
        yield _words(f"ZADD sorted-set:{number} 1 1 2 {number}")
        yield _words(f'JSON.SET json:{number} $ {{"a":[{number}]}}')
        yield _words(f"XADD stream:{number} 1 field 1")
        yield _words(f"XGROUP CREATE stream:{number} g 0")


def _streams(size: int, wide: list[bytes]) -> Iterator[Args]:
    for number in range(1, size // 2):
        yield _words(f"XADD stream {number} field {number}")
    for number, value in enumerate(wide, 1):
        yield _words(f"XADD stream-wide {number} field", value)
        yield _words(f"XADD stream-groups {number} field 1")
        yield _words(f"XADD stream-fields {number}", _pairs(_numbers(size // 5), _numbers(size // 5)))
    for key in ("stream", "stream-wide", "stream-groups", "stream-fields"):
        yield _words(f"XGROUP CREATE {key} g 0")
        yield _words(f"XGROUP CREATE {key} unread 0")
        yield _words(f"XREADGROUP GROUP g alice STREAMS {key} >")
    for number in range(size // 20):
        yield _words(f"XGROUP CREATE stream-groups g{number} 0")
        yield _words(f"XGROUP CREATECONSUMER stream-groups g consumer{number}")


def _documents(size: int, wide: list[bytes]) -> Iterator[Args]:
    """Yield documents in which `a` is an array, and that have a value of each other kind."""
    deep: object = [0]
    for _ in range(60):
        deep = [{"a": deep, "n": 1}]
    arrays = {
        "json": [{"n": number, "s": f"word {number}", "a": [1.5, True]} for number in range(size // 5)],
        "json-small": [1, "s", True, {"n": 1}, []],
        "json-numbers": [1] * (4 * size),
        "json-names": [{str(number): 0 for number in range(size)}],
        "json-deep": deep,
        "json-wide": [word.decode() for word in wide],
    }
    for key, array in arrays.items():
        document = {"n": 1.5, "s": "text", "b": True, "a": array}
        yield _words(f"JSON.SET {key} $", json.dumps(document).encode())


def search_writes(size: int) -> Iterator[Args]:
    """Yield the writes that create two indexes on `size` hashes. Their names are those that requests draw."""
    schema = "1 TAG 2 NUMERIC 3 TEXT x GEO v VECTOR FLAT 6 TYPE INT8 DIM 4 DISTANCE_METRIC L2"
    for name in "01":
        yield _words(f"FT.CREATE {name} PREFIX 1 document: SCHEMA {schema}")
    yield _words("FT.ALIASADD alias 0")
    for number in range(size):
        yield _words(
            f"HSET document:{number} 1 {number % 7} 2 {number} x 1,1 v {number:04} 3", b"1 2 %d" % number
        )


class Data:
    """A keyspace with all values. `restore` undoes the writes, so that a request can be measured again."""

    def __init__(self, size: int) -> None:
        self.small = Data(SMALL) if size > SMALL else None
        """The same keys with few elements."""
        self.keyspace = Keyspace()
        self.keyspace.feature_level = OLD
        self.keyspace.advance(NOW_MS)
        for index in range(DATABASES):  # a node creates each database once
            self.keyspace.database(index)
        for args in writes(size, SIBLINGS):
            self._write(args)
        self.pack()
        self._originals: dict[bytes, Value] = {key: self.stored(key) for key in self.db.keys()}  # noqa: SIM118
        self._changed = {*self._originals}

    @property
    def db(self) -> Database:
        return self.keyspace.database(0)

    def stored(self, key: bytes) -> Value:
        return self.db.values[slot_of(key)].get(key)  # type: ignore[return-value]

    def pack(self) -> None:
        """Pack the small values, as a node does some commands after their last write."""
        while self.keyspace.unpacked:
            self.keyspace.pack_oldest()

    def note_write(self, keys: Iterable[bytes]) -> None:
        """Record that a write may have changed these keys. Without keys, it may have changed everything."""
        if named := {*keys}:
            self._changed |= named
            return
        self.keyspace.flush()
        while self.keyspace.sweep(1 << 20):
            pass
        self._changed = {*self._originals}

    def restore_all(self) -> None:
        self.restore([*self._changed])

    def restore(self, keys: Iterable[bytes]) -> None:
        """Give these keys their original values. A key that had none is removed from all databases."""
        self.keyspace.applying = True
        for key in self._changed.intersection(keys):
            self._changed.remove(key)
            for db in self.keyspace.databases:
                if db is not None and key in db.values[slot_of(key)]:
                    db.remove(key)
            if key in self._originals:
                self._install(key, self._originals[key])
        self.keyspace.applying = False
        self.pack()

    def _install(self, key: bytes, original: Value) -> None:
        if type(original) is PackedValue:
            self.db.set(key, original.unpacked())
        elif type_of(original).is_immutable:
            self.db.set(key, copied(original))
        else:
            self.db.set(key, original.copy())
            # The tables of a copy are full. Their next growth is paid for by the elements that they hold.
            for line in _ADD_AND_REMOVE.get(original.type_name, ()):
                self._write([key if word == b"?" else word for word in line.encode().split()])

    def _write(self, args: Args) -> None:
        self.keyspace.applying = True
        find(args).handler(self.db, args, NOW_MS)
