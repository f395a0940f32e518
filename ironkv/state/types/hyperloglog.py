"""HyperLogLog, which estimates the number of distinct elements with a standard error of 0.81 %.

The value is a string in the same format as in Redis. These are its byte offsets:

    0   the letters HYLL
    4   the encoding, DENSE or SPARSE, followed by 3 unused bytes
    8   the cached cardinality (64 bits, little-endian); if the highest bit is set, it is out of date
    16  the 16,384 registers of 6 bits each

The lowest 14 bits of an element's hash select a register. The register holds the maximum, over its elements,
of one plus the number of trailing zeros in the other 50 bits. The dense encoding packs all registers one
after the other. The sparse encoding stores *runs* of equal registers, with these bit patterns:

    00xxxxxx            x + 1 registers that are 0
    01xxxxxx yyyyyyyy   xy + 1 registers that are 0
    1vvvvvxx            x + 1 registers that are v + 1

How the runs are split depends on the order in which elements were added. This module follows Redis exactly,
because dumps and replicas are compared byte by byte. The estimator is that of Otmar Ertl,
https://arxiv.org/abs/1702.01284.
"""

import re
from collections.abc import Iterator, Sequence
from math import floor, inf, sqrt
from struct import iter_unpack
from typing import Final
from zlib import adler32

from ironkv.errors import CommandError
from ironkv.state.types.recent import recent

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
_long_runs_of = re.compile(rb"[\x40-\x7f].", re.DOTALL).findall
_split_at_long_runs = re.compile(rb"([\x40-\x7f].?)", re.DOTALL).split
_ones = re.compile(b"\1").finditer
_NOT_ZERO: Final = b"\0" + b"\1" * 255
_LONG_STARTS: Final = bytes(range(0x40, 0x80))
_LENGTHS: Final = bytes(
    (byte & 3) + 1 if byte >= 0x80 else byte + 1 if byte < 0x40 else 0 for byte in range(256)
)
"""Registers of a run of one byte; 0 for the first byte of a long run."""
_VALUES: Final = bytes((byte >> 2 & 31) + 1 if byte >= 0x80 else 0 for byte in range(256))
"""Value of a run, by its first byte."""
_SHORT_RUNS: Final = [bytes((_VALUES[byte],)) * _LENGTHS[byte] for byte in range(256)]
"""Registers of each run of one byte."""
_LEAP_MIN: Final = 12
_LEAP_MAX: Final = 1_000
"""Bytes of runs that are skipped at once. Their lengths must add up to less than the modulus of Adler-32."""
_JOINED: Final = 5
"""Positions at which Redis tries to merge runs after a change."""
_HIGH_BITS: Final = int.from_bytes(b"\x80" * REGISTERS)

_LOW: Final = bytes(byte & 63 for byte in range(256))
_SHIFTED: Final = {
    shift: bytes((byte << shift if shift > 0 else byte >> -shift) & 63 for byte in range(256))
    for shift in (-6, -4, -2, 2, 4)
}
_UP: Final = {shift: bytes(byte << shift & 255 for byte in range(256)) for shift in (2, 4, 6)}
_DOWN: Final = {shift: bytes(byte >> shift for byte in range(256)) for shift in (2, 4)}


class CorruptHyperLogLog(CommandError):
    """A sparse HyperLogLog with runs that do not cover all registers."""

    def __init__(self) -> None:
        super().__init__("INVALIDOBJ Corrupted HLL object detected")


def is_hyperloglog(value: bytes) -> bool:
    """Return whether a string looks like a HyperLogLog. A sparse one may still be corrupt."""
    if len(value) < HEADER or value[:4] != MAGIC:
        return False
    return value[4] == SPARSE or (value[4] == DENSE and len(value) == DENSE_SIZE)


# -- hashing


def murmur64(data: bytes, seed: int = _SEED) -> int:
    """Return MurmurHash64A of `data`. The default seed is that of Redis's HyperLogLog.

    https://github.com/aappleby/smhasher
    """
    multiplier = _MULTIPLIER
    mask = _MASK64
    result = seed ^ (len(data) * multiplier & mask)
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
    """The runs of a sparse HyperLogLog while they are changed. Only those around a register are decoded."""

    def __init__(self, body: bytes) -> None:
        self._body = body
        self._seen: dict[int, int] = {}
        """Registers that were found high enough. Finding one takes up to 40 µs, and elements may repeat."""

    def raise_to(self, index: int, value: int, sparse_max: int) -> bool | None:
        """Raise the register at `index` to at least `value`, and return whether the register has changed.

        Return None, without any change, if the caller must first convert to the dense format. That is the
        case if `value` is above 32, or if the encoded registers would exceed `sparse_max` bytes. Raises
        CorruptHyperLogLog.
        """
        if value > _VALUE_MAX:
            return None
        if self._seen.get(index, 0) >= value:
            return False
        body = self._body
        start, stop, before, after = _locate(body, index)
        old = _VALUES[body[start]]
        if old >= value:
            self._seen[index] = old
            return False
        cut = _run(old, before) + _run(value, 1) + _run(old, after)
        growth = len(cut) - (stop - start)
        if growth > 0 and len(body) + growth > sparse_max:
            return None
        previous = _run_start(body, start - 1) if start else 0
        end = stop + 2 * _JOINED + 2
        self._body = body[:previous] + _joined(body[previous:start] + cut + body[stop:end]) + body[end:]
        return True

    def encoded(self) -> bytes:
        return self._body


def _locate(body: bytes, index: int) -> tuple[int, int, int, int]:
    """Find the run that contains register `index` in the body of a sparse HyperLogLog.

    Return (the run's start offset, its end offset, its registers before `index`, its registers after
    `index`). Registers are spread evenly over the body, so the search skips ahead by interpolation instead of
    decoding every run. Raises CorruptHyperLogLog.
    """
    start = 0
    leap = len(body) * index // REGISTERS
    while (leap := min(leap * 15 // 16 - 4, _LEAP_MAX, len(body) - start)) >= _LEAP_MIN:
        runs = body[start : _run_start(body, start + leap)]
        skipped = _covered(runs)
        if skipped <= index:
            start = start + len(runs)
            index = index - skipped
        leap = len(runs) * index // skipped
    try:
        while True:
            length = _LENGTHS[body[start]]
            stop = start + 1
            if not length:
                length = ((body[start] & 0x3F) << 8 | body[stop]) + 1
                stop = stop + 1
            if index < length:
                return start, stop, index, length - index - 1
            start = stop
            index = index - length
    except IndexError:
        raise CorruptHyperLogLog from None


def _run_start(body: bytes, position: int) -> int:
    """Return the start of the run with this byte. Bytes that could begin a long run form pairs."""
    return position - (position - len(body[:position].rstrip(_LONG_STARTS)) & 1)


def _covered(runs: bytes) -> int:
    """Return the number of registers in whole runs of at most `_LEAP_MAX` bytes."""
    long_runs = b"".join(_long_runs_of(runs))
    seconds = long_runs[1::2]
    # The lower half of Adler-32 is the sum of the bytes, and several times as fast as `sum`.
    in_short = adler32(runs.translate(_LENGTHS), 0) - adler32(seconds.translate(_LENGTHS), 0) & 0xFFFF
    return in_short + (sum(long_runs[::2]) - 0x40 * len(seconds) << 8) + sum(seconds) + len(seconds)


def _joined(runs: bytes) -> bytes:
    """Merge adjacent runs of the same value among the first ones, as Redis does."""
    position = 0
    for _ in range(_JOINED):
        if position + 1 >= len(runs):
            break
        one = runs[position]
        other = runs[position + 1]
        if (
            one >= 0x80
            and one >> 2 == other >> 2
            and (both := _LENGTHS[one] + _LENGTHS[other]) <= _VALUES_MAX
        ):
            runs = runs[:position] + _run(_VALUES[one], both) + runs[position + 2 :]
        else:
            position += 1 if _LENGTHS[one] else 2
    return runs


@recent(None)
def _length(run: bytes) -> int:
    """Return the number of registers in a run."""
    first = run[0]
    if _is_long(run):
        return ((first & 0x3F) << 8 | run[-1]) + 1
    return (first & 3 if first >= 0x80 else first) + 1


def _is_long(run: bytes) -> bool:
    """Return whether a run has two bytes by its first byte. The second byte may be missing."""
    return 0x40 <= run[0] < 0x80


@recent(None)
def _run(value: int, length: int) -> bytes:
    """Encode a run, or return no bytes for no registers."""
    if not length:
        return b""
    if value:
        return bytes((0x80 | value - 1 << 2 | length - 1,))
    if length > _ZEROS_MAX:
        return bytes((0x40 | length - 1 >> 8, length - 1 & 0xFF))
    return bytes((length - 1,))


def _sparse_runs(values: dict[int, int]) -> tuple[bytes, int, int]:
    """Encode registers in the sparse format, with as few runs as possible.

    `values` maps the index of each nonzero register to its value, which must be at most 32. The result has
    three elements:

    - The encoded runs.
    - The bytes that the encoding would take if each nonzero register had a run of its own.
    - The largest number of adjacent nonzero registers, or 0 if no two are adjacent.
    """
    runs: list[bytes] = []
    merges = 0
    adjacent = 0
    most_adjacent = 0
    end = 0
    run_value = 0
    run_length = 0
    for index in sorted(values):
        value = values[index]
        if index > end:
            runs.append(_run(0, index - end))
            adjacent = 0
        adjacent += 1
        if adjacent > 1:
            most_adjacent = max(most_adjacent, adjacent)
        if adjacent > 1 and value == run_value and run_length < _VALUES_MAX:
            run_length += 1
            merges += 1
            runs[-1] = _run(value, run_length)
        else:
            run_value = value
            run_length = 1
            runs.append(_run(value, 1))
        end = index + 1
    runs.append(_run(0, REGISTERS - end))
    body = b"".join(runs)
    return body, len(body) + merges, most_adjacent


class HyperLogLog:
    """A HyperLogLog while it is changed."""

    def __init__(self, value: bytes, sparse_max: int) -> None:
        """Decode `value`. `sparse_max` is the maximum size in bytes of the sparse format."""
        self._header = value[:HEADER]
        self._sparse_max = sparse_max - HEADER
        body = value[HEADER:]
        self._registers: Dense | Sparse = Dense(body) if value[4] == DENSE else Sparse(body)

    def raise_to(self, index: int, value: int) -> bool:
        """Raise a register to at least `value`, and return whether it was lower.

        Raises CorruptHyperLogLog.
        """
        if isinstance(self._registers, Sparse):
            done = self._registers.raise_to(index, value, self._sparse_max)
            if done is not None:
                return done
            self.become_dense()
        assert isinstance(self._registers, Dense)
        return self._registers.raise_to(index, value)

    def add(self, element: bytes) -> bool:
        """Add an element, and return whether a register changed. Raises CorruptHyperLogLog."""
        return self.raise_to(*register_of(element))

    def fill(self, elements: Sequence[bytes]) -> None:
        """Add the first elements to a HyperLogLog that was made from `EMPTY`."""
        if elements and not self._fill_at_once(elements):
            for element in elements:
                self.add(element)

    def _fill_at_once(self, elements: Sequence[bytes]) -> bool:
        """Add all `elements` to an empty HyperLogLog in one step, which is much faster than one by one.

        The resulting bytes must equal those that Redis gets by adding the elements in order. So this method
        returns False, and changes nothing, if a value is too high for the sparse format, or if the order of
        the elements could matter. The order can matter in two cases:

        - More than four adjacent registers are nonzero. A run holds at most four, so five equal registers
          could be split as 4 + 1 or as 3 + 2.
        - The final runs fit into the sparse format only because some of them are merged. Redis might have
          exceeded the size limit earlier, and converted to the dense format for good.
        """
        values: dict[int, int] = {}
        for index, value in map(register_of, elements):
            if value > values.get(index, 0):
                values[index] = value
        if max(values.values()) > _VALUE_MAX:
            return False
        body, unmerged_size, most_adjacent = _sparse_runs(values)
        is_dense = len(body) > self._sparse_max
        if not is_dense and (unmerged_size > self._sparse_max or most_adjacent > _VALUES_MAX):
            return False
        self._registers = Sparse(body)
        if is_dense:
            self.become_dense()
        return True

    def merge(self, values: bytes) -> None:
        """Raise all registers to these values, none of which is lower than its register.

        Raises CorruptHyperLogLog.
        """
        if isinstance(self._registers, Sparse):
            present = registers(self.encoded())
            higher = (int.from_bytes(values) ^ int.from_bytes(present)).to_bytes(REGISTERS)
            for match in _ones(higher.translate(_NOT_ZERO)):  # much faster than a search for [^\0]
                self.raise_to(match.start(), values[match.start()])
                if self._header[4] == DENSE:
                    break
        if isinstance(self._registers, Dense):
            self._registers = Dense(_packed(values))

    def become_dense(self) -> None:
        """Convert to the dense format. Raises CorruptHyperLogLog."""
        if isinstance(self._registers, Sparse):
            self._registers = Dense(_packed(_spread(self._registers.encoded())))
            self._header = self._header[:4] + bytes((DENSE,)) + self._header[5:]

    def encoded(self) -> bytes:
        """Return the string, with its cardinality marked as out of date."""
        stale = bytes((self._header[HEADER - 1] | _STALE,))
        return self._header[: HEADER - 1] + stale + self._registers.encoded()


# -- all registers at once, one byte each


def registers(value: bytes) -> bytes:
    """Return the registers of a HyperLogLog. Raises CorruptHyperLogLog."""
    return _recent_registers(value) if len(value) <= DENSE_SIZE else _spread(value[HEADER:])


@recent(16)
def _recent_registers(value: bytes) -> bytes:
    """Decode a HyperLogLog. Unions tend to share their sources, such as those of the last seven days."""
    body = value[HEADER:]
    return _unpacked(body) if value[4] == DENSE else _spread(body)


def runs_described(value: bytes) -> Iterator[bytes]:
    """Yield the runs of a sparse HyperLogLog in the format of PFDEBUG DECODE.

    These are `z:12`, `Z:16000` and `v:value,length`.
    """
    for run in _runs_of(value[HEADER:]):
        length = _length(run)
        register = _VALUES[run[0]]
        if register:
            yield b"v:%d,%d" % (register, length)
        else:
            yield b"%b:%d" % (b"Z" if _is_long(run) else b"z", length)


def greater(first: int, second: int) -> int:
    """Return the higher value of each register. Each byte of these numbers is a register."""
    if not first:
        return second
    is_first = ((first | _HIGH_BITS) - second) & _HIGH_BITS  # in each byte: whether it needed no borrow
    return second ^ (first ^ second) & (is_first - (is_first >> 7))


def _spread(body: bytes) -> bytes:
    """Return the registers of sparse runs. Raises CorruptHyperLogLog."""
    parts = _split_at_long_runs(body)
    zeros = [*map(_length, parts[1::2])]
    if sum(zeros) + sum(b"".join(parts[::2]).translate(_LENGTHS)) != REGISTERS:
        raise CorruptHyperLogLog
    parts[::2] = [b"".join([_SHORT_RUNS[run] for run in runs]) for runs in parts[::2]]
    parts[1::2] = map(bytes, zeros)
    return b"".join(parts)


def _unpacked(packed: bytes) -> bytes:
    """Unpack four registers from every three bytes."""
    low = packed[::3]
    middle = packed[1::3]
    high = packed[2::3]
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
    """Return the approximate number of elements that were added. Raises CorruptHyperLogLog."""
    if not value[HEADER - 1] & _STALE:
        return int.from_bytes(value[8:HEADER], "little")
    return _recent_cardinality(value) if len(value) <= DENSE_SIZE else estimate(registers(value))


@recent(128)
def _recent_cardinality(value: bytes) -> int:
    """Count a HyperLogLog. Redis keeps the result in the string, which a read cannot do here."""
    return estimate(registers(value))


def with_cardinality(value: bytes, count: int) -> bytes:
    """Return the string with this count in its header, as PFCOUNT leaves it in Redis."""
    return value[:8] + count.to_bytes(8, "little") + value[HEADER:]


def estimate(values: bytes) -> int:
    """Estimate the number of elements from the registers. Raises CorruptHyperLogLog."""
    size = float(REGISTERS)
    counts = []
    for value in range(_RUN_MAX + 1):  # few registers are left after the first values
        rest = values.translate(None, bytes((value,))) if value in values else values
        counts.append(len(values) - len(rest))
        values = rest
    total = size * _tau((size - counts[_RUN_MAX]) / size)
    for value in range(_RUN_MAX - 1, 0, -1):
        total = (total + counts[value]) * 0.5
    total += size * _sigma(counts[0] / size)
    if not total:  # values that no hash produces
        raise CorruptHyperLogLog
    return floor(_ALPHA * size * size / total + 0.5)


def _sigma(x: float) -> float:
    if x == 1.0:
        return inf
    weight = 1.0
    total = x
    before = -1.0
    while total != before:
        x *= x
        before = total
        total += x * weight
        weight += weight
    return total


def _tau(x: float) -> float:
    if x in (0.0, 1.0):
        return 0.0
    weight = 1.0
    total = 1.0 - x
    before = -1.0
    while total != before:
        x = sqrt(x)
        before = total
        weight *= 0.5
        total -= (1.0 - x) ** 2 * weight
    return total / 3
