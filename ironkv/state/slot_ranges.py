"""Sets of hash slots, and the conversions between their representations.

A set of slots has three representations:

    ranges   (first, last) pairs. This form is stored and sent in messages.
    bits     an integer in which bit n stands for slot n. This form makes unions and differences easy.
    table    one byte for each slot. This form is the fastest for testing the slot of a request.
"""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Annotated, Final

from msgspec import Meta

from ironkv.errors import CommandError
from ironkv.state.slots import SLOTS

type Slot = Annotated[int, Meta(ge=0, lt=SLOTS)]
type Ranges = tuple[tuple[Slot, Slot], ...]
"""(First slot, last slot) of each range, in ascending order."""

ALL_SLOTS: Final[Ranges] = ((0, SLOTS - 1),)

_RANGE: Final = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")
_INVALID_SLOTS: Final = f"ERR slots must be numbers from 0 to {SLOTS - 1}, such as 0-99,200"
_DIGIT_TO_BYTE: Final = bytes.maketrans(b"01", b"\0\1")


def bits_of(ranges: Iterable[tuple[int, int]]) -> int:
    """Return the slots of these ranges as a bit set."""
    bits = 0
    for first, last in ranges:
        if first <= last:
            bits |= (1 << (last + 1)) - (1 << first)
    return bits


@lru_cache(maxsize=8)  # each part of a move creates a new `Sharding`, which needs the same tables again
def table_of(bits: int) -> bytes:
    """Return a byte for each slot: 1 if it is in the set, else 0."""
    return f"{bits:0{SLOTS}b}".encode()[::-1].translate(_DIGIT_TO_BYTE)


def ranges_of(bits: int) -> Ranges:
    """Return the fewest ranges that cover a set of slots."""
    table = table_of(bits) + b"\0"
    ranges = []
    end = 0
    while (first := table.find(1, end)) >= 0:
        end = table.find(0, first)
        ranges.append((first, end - 1))
    return tuple(ranges)


def slots_in(ranges: Ranges) -> list[int]:
    """Return the slots of these ranges in order."""
    return [slot for first, last in ranges for slot in range(first, last + 1)]


def parse_ranges(text: str) -> Ranges:
    """Parse slots such as `0-99,200`. Raises CommandError."""
    ranges = []
    for part in text.split(","):
        found = _RANGE.fullmatch(part)
        if found is None:
            raise CommandError(_INVALID_SLOTS)
        first = int(found[1])
        last = int(found[2] or found[1])
        if not first <= last < SLOTS:
            raise CommandError(_INVALID_SLOTS)
        ranges.append((first, last))
    return ranges_of(bits_of(ranges))


def format_ranges(ranges: Ranges, separator: str = ",") -> str:
    """Return ranges in the form that `parse_ranges` reads."""
    return separator.join(f"{first}-{last}" if first < last else f"{first}" for first, last in ranges)


def format_slots(bits: int) -> str:
    """Return a set of slots in the form that `parse_ranges` reads."""
    return format_ranges(ranges_of(bits))
