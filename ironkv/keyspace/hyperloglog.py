"""HyperLogLogs: estimate the number of different elements to about 0.81 %, in Redis's string format.

    0   HYLL
    4   1 byte: DENSE or SPARSE; then 3 unused bytes
    8   64 bits, little-endian: the last computed cardinality; the highest bit says that it is out of date
    16  the registers, 2^14 of 6 bits

The lower 14 bits of an element's hash select a register. The register holds the longest run of zeros, plus
one, with which the other 50 bits of any element began. The dense format packs the registers one after the
other, each from the lowest free bit on. The sparse format stores runs in as few bytes as possible:

    00xxxxxx            x + 1 registers that are 0
    01xxxxxx yyyyyyyy   xy + 1 registers that are 0
    1vvvvvxx            x + 1 registers that are v + 1

How runs are split depends on the order of the elements. It follows Redis exactly, because dumps and replicas
are compared by their bytes. The estimate is that of Otmar Ertl, https://arxiv.org/abs/1702.01284.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator
from functools import cache
from itertools import accumulate
from math import floor, inf, sqrt
from struct import iter_unpack
from typing import Final

from ironkv.errors import CommandError

MAGIC: Final = b"HYLL"
DENSE: Final = 0
SPARSE: Final = 1
HEADER: Final = 16

_INDEX_BITS: Final = 14
REGISTERS: Final = 1 << _INDEX_BITS
_RUN_MAX: Final = 64 - _INDEX_BITS + 1
"""Maximum value of a register."""
DENSE_SIZE: Final = HEADER + REGISTERS * 6 // 8

_STALE: Final = 0x80
_VALUE_MAX: Final = 32
"""Maximum value of a run."""
_VALUES_MAX: Final = 4
"""Maximum registers in a run that are not 0."""
_ZEROS_MAX: Final = 64
"""Maximum registers in a one-byte run of zeros."""

_ALPHA: Final = 0.721347520444481703680
_MASK64: Final = 2**64 - 1
_SEED: Final = 0xADC83B19
_MULTIPLIER: Final = 0xC6A4A7935BD1E995

EMPTY: Final = MAGIC + bytes((SPARSE,)) + bytes(11) + b"\x7f\xff"

_runs_of = re.compile(rb"[\x40-\x7f].?|[^\x40-\x7f]", re.DOTALL).findall

_LOW: Final = bytes(byte & 63 for byte in range(256))
_SHIFTED: Final = {
    shift: bytes((byte << shift if shift > 0 else byte >> -shift) & 63 for byte in range(256))
    for shift in (-6, -4, -2, 2, 4)
}
_UP: Final = {shift: bytes(byte << shift & 255 for byte in range(256)) for shift in (2, 4, 6)}
_DOWN: Final = {shift: bytes(byte >> shift for byte in range(256)) for shift in (2, 4)}


class Corrupt(CommandError):
    """A sparse HyperLogLog with runs that do not cover all registers."""

    def __init__(self) -> None:
        super().__init__("INVALIDOBJ Corrupted HLL object detected")


def is_hyperloglog(value: bytes) -> bool:
    """Return whether a string looks like a HyperLogLog. A sparse one may still be corrupt."""
    if len(value) < HEADER or value[:4] != MAGIC:
        return False
    return value[4] == SPARSE or (value[4] == DENSE and len(value) == DENSE_SIZE)


# -- hashing


def murmur64(data: bytes) -> int:
    """Return MurmurHash64A of `data` with Redis's seed.

    https://github.com/aappleby/smhasher
    """
    multiplier, mask = _MULTIPLIER, _MASK64
    result = _SEED ^ (len(data) * multiplier & mask)
    whole = len(data) & ~7
    for (word,) in iter_unpack("<Q", data[:whole]):
        word = word * multiplier & mask
        word = (word ^ word >> 47) * multiplier & mask
        result = (result ^ word) * multiplier & mask
    if whole < len(data):
        result = (result ^ int.from_bytes(data[whole:], "little")) * multiplier & mask
    result = (result ^ result >> 47) * multiplier & mask
    return result ^ result >> 47


def register_of(element: bytes) -> tuple[int, int]:
    """Return an element's register and the minimum value that the register must have."""
    number = murmur64(element)
    rest = number >> _INDEX_BITS | 1 << (64 - _INDEX_BITS)
    return number & (REGISTERS - 1), (rest & -rest).bit_length()


# -- writing


class Dense:
    """The registers of a dense HyperLogLog while they are changed."""

    def __init__(self, packed: bytes) -> None:
        self._packed = bytearray(packed)

    def raise_to(self, index: int, value: int) -> bool:
        """Raise a register to at least `value`, and return whether it was lower."""
        packed = self._packed
        position, shift = divmod(6 * index, 8)
        window = int.from_bytes(packed[position : position + 2], "little")
        old = window >> shift & 63
        if value <= old:
            return False
        window += value - old << shift
        packed[position : position + 2] = window.to_bytes(min(2, len(packed) - position), "little")
        return True

    def encoded(self) -> bytes:
        return bytes(self._packed)


class Sparse:
    """The runs of a sparse HyperLogLog while they are changed."""

    def __init__(self, body: bytes) -> None:
        self._runs: list[bytes] = _runs_of(body)
        self._ends = list(accumulate(map(_length, self._runs)))
        """The index after the last register of each run."""
        self._size = len(body)

    def raise_to(self, index: int, value: int, sparse_max: int) -> bool | None:
        """Raise a register to at least `value`, and return whether it was lower.

        Return None if the result needs the dense format: `value` does not fit into a run, or the runs do not
        fit into `sparse_max` bytes. Raises Corrupt.
        """
        if value > _VALUE_MAX:
            return None
        position = bisect_right(self._ends, index)
        if position == len(self._runs):
            raise Corrupt
        run = self._runs[position]
        if _is_long(run) and len(run) == 1:
            raise Corrupt
        if _value(run) >= value:
            return False
        first, end = self._ends[position - 1] if position else 0, self._ends[position]
        cut = [_run(_value(run), index - first), _run(value, 1), _run(_value(run), end - index - 1)]
        ends = [index, index + 1, end]
        parts = [(part, until) for part, until in zip(cut, ends, strict=True) if part]
        growth = sum(len(part) for part, _ in parts) - len(run)
        if growth > 0 and self._size + growth > sparse_max:
            return None
        self._size += growth
        self._runs[position : position + 1] = [part for part, _ in parts]
        self._ends[position : position + 1] = [until for _, until in parts]
        self._join(max(position - 1, 0))
        return True

    def _join(self, position: int) -> None:
        """Merge adjacent runs of the same value. Like Redis, check five positions only."""
        runs = self._runs
        for _ in range(5):
            if position + 1 >= len(runs):
                return
            value, following = _value(runs[position]), runs[position + 1]
            both = _length(runs[position]) + _length(following)
            if value and value == _value(following) and both <= _VALUES_MAX:
                runs[position : position + 2] = [_run(value, both)]
                del self._ends[position]
                self._size -= 1
            else:
                position += 1

    def encoded(self) -> bytes:
        return b"".join(self._runs)


@cache
def _length(run: bytes) -> int:
    """Return the number of registers in a run."""
    first = run[0]
    if _is_long(run):
        return ((first & 0x3F) << 8 | run[-1]) + 1
    return (first & 3 if first >= 0x80 else first) + 1


def _is_long(run: bytes) -> bool:
    """Return whether a run has two bytes by its first byte. The second byte may be missing."""
    return 0x40 <= run[0] < 0x80


def _value(run: bytes) -> int:
    return (run[0] >> 2 & 31) + 1 if run[0] >= 0x80 else 0


def _run(value: int, length: int) -> bytes:
    """Encode a run, or return no bytes for no registers."""
    if not length:
        return b""
    if value:
        return bytes((0x80 | value - 1 << 2 | length - 1,))
    if length > _ZEROS_MAX:
        return bytes((0x40 | length - 1 >> 8, length - 1 & 0xFF))
    return bytes((length - 1,))


class HyperLogLog:
    """A HyperLogLog while it is changed."""

    def __init__(self, value: bytes, sparse_max: int) -> None:
        """Decode `value`. `sparse_max` is the maximum size in bytes of the sparse format."""
        self._header = value[:HEADER]
        self._sparse_max = sparse_max - HEADER
        body = value[HEADER:]
        self._registers: Dense | Sparse = Dense(body) if value[4] == DENSE else Sparse(body)

    def raise_to(self, index: int, value: int) -> bool:
        """Raise a register to at least `value`, and return whether it was lower. Raises Corrupt."""
        if isinstance(self._registers, Sparse):
            done = self._registers.raise_to(index, value, self._sparse_max)
            if done is not None:
                return done
            self.become_dense()
        assert isinstance(self._registers, Dense)
        return self._registers.raise_to(index, value)

    def add(self, element: bytes) -> bool:
        """Add an element, and return whether a register changed. Raises Corrupt."""
        return self.raise_to(*register_of(element))

    def become_dense(self) -> None:
        """Convert to the dense format. Raises Corrupt."""
        if isinstance(self._registers, Sparse):
            self._registers = Dense(_packed(_spread(self._registers.encoded())))
            self._header = self._header[:4] + bytes((DENSE,)) + self._header[5:]

    def encoded(self) -> bytes:
        """Return the string, with its cardinality marked as out of date."""
        stale = bytes((self._header[HEADER - 1] | _STALE,))
        return self._header[: HEADER - 1] + stale + self._registers.encoded()


# -- all registers at once, one byte each


def registers(value: bytes) -> bytes:
    """Return the registers of a HyperLogLog. Raises Corrupt."""
    body = value[HEADER:]
    return _unpacked(body) if value[4] == DENSE else _spread(body)


def runs_described(value: bytes) -> Iterator[bytes]:
    """Yield the runs of a sparse HyperLogLog in the format of PFDEBUG DECODE.

    These are `z:12`, `Z:16000` and `v:value,length`.
    """
    for run in _runs_of(value[HEADER:]):
        length, held = _length(run), _value(run)
        if held:
            yield b"v:%d,%d" % (held, length)
        else:
            yield b"%b:%d" % (b"Z" if _is_long(run) else b"z", length)


def greater(one: bytes, other: bytes) -> bytes:
    """Return the higher value of each register."""
    return bytes(map(max, one, other))


def _spread(body: bytes) -> bytes:
    found = b"".join(bytes((_value(run),)) * _length(run) for run in _runs_of(body))
    if len(found) != REGISTERS:
        raise Corrupt
    return found


def _unpacked(packed: bytes) -> bytes:
    """Unpack four registers from every three bytes."""
    low, middle, high = packed[::3], packed[1::3], packed[2::3]
    found = bytearray(REGISTERS)
    found[::4] = low.translate(_LOW)
    found[1::4] = _either(low.translate(_SHIFTED[-6]), middle.translate(_SHIFTED[2]))
    found[2::4] = _either(middle.translate(_SHIFTED[-4]), high.translate(_SHIFTED[4]))
    found[3::4] = high.translate(_SHIFTED[-2])
    return bytes(found)


def _packed(values: bytes) -> bytes:
    first, second, third, fourth = (values[position::4] for position in range(4))
    found = bytearray(REGISTERS * 6 // 8)
    found[::3] = _either(first, second.translate(_UP[6]))
    found[1::3] = _either(second.translate(_DOWN[2]), third.translate(_UP[4]))
    found[2::3] = _either(third.translate(_DOWN[4]), fourth.translate(_UP[2]))
    return bytes(found)


def _either(one: bytes, other: bytes) -> bytes:
    """Return the bitwise or of two strings of the same length."""
    return (int.from_bytes(one) | int.from_bytes(other)).to_bytes(len(one))


# -- counting


def cardinality(value: bytes) -> int:
    """Return the approximate number of elements that were added. Raises Corrupt."""
    if not value[HEADER - 1] & _STALE:
        return int.from_bytes(value[8:HEADER], "little")
    return estimate(registers(value))


def with_cardinality(value: bytes, count: int) -> bytes:
    """Return the string with this count in its header, as PFCOUNT leaves it in Redis."""
    return value[:8] + count.to_bytes(8, "little") + value[HEADER:]


def estimate(values: bytes) -> int:
    """Estimate the number of elements from the registers. Raises Corrupt."""
    size = float(REGISTERS)
    total = size * _tau((size - values.count(_RUN_MAX)) / size)
    for value in range(_RUN_MAX - 1, 0, -1):
        total = (total + values.count(value)) * 0.5
    total += size * _sigma(values.count(0) / size)
    if not total:  # values that no hash produces
        raise Corrupt
    return floor(_ALPHA * size * size / total + 0.5)


def _sigma(x: float) -> float:
    if x == 1.0:
        return inf
    weight, total, before = 1.0, x, -1.0
    while total != before:
        x *= x
        before = total
        total += x * weight
        weight += weight
    return total


def _tau(x: float) -> float:
    if x in (0.0, 1.0):
        return 0.0
    weight, total, before = 1.0, 1.0 - x, -1.0
    while total != before:
        x = sqrt(x)
        before = total
        weight *= 0.5
        total -= (1.0 - x) ** 2 * weight
    return total / 3
