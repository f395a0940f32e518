"""Sizes in bytes, as redis.conf, Kubernetes and IronKV's own messages write them."""

import re
from fractions import Fraction
from typing import Final

from ironkv.system.user_input import THOUSANDS

UNITS: Final = {
    "": 1,
    "b": 1,
    **{letter: 1000**power for power, letter in enumerate("kmgt", 1)},
    **{letter + end: 1024**power for power, letter in enumerate("kmgt", 1) for end in ("b", "i", "ib")},
}
"""Bytes per unit. As in redis.conf, `m` is a multiple of 1000 and `mb` one of 1024, like `Mi` and `MiB`."""
_size_of = re.compile(r"(\d{1,18}(?:\.\d{1,18})?) *([a-z]*)", re.ASCII).fullmatch


def parse_size(text: str) -> int:
    """Parse a size such as `512mb`, `512Mi` or `1.5 GiB`. Raises ValueError."""
    match = _size_of(text.lower())
    if match is None or match[2] not in UNITS or re.fullmatch(THOUSANDS, match[1]):
        raise ValueError(text)
    size = Fraction(match[1]) * UNITS[match[2]]
    # Rounding must not turn a limit into 0, which stands for no limit.
    if 0 < size < 1 or (size.denominator != 1 and UNITS[match[2]] == 1):
        raise ValueError(text)
    return int(size)


def size_text(size: int) -> str:
    """Format bytes in the largest unit that leaves no remainder: `512mb`."""
    for unit in ("gb", "mb", "kb"):
        if size and size % UNITS[unit] == 0:
            return f"{size // UNITS[unit]}{unit}"
    return str(size)
