"""Doubles as text, in the notation of Redis."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from msgspec.json import Encoder

EXACT_INTEGERS: Final = 2.0**62
"""Largest absolute value of a double that is formatted as an integer if it is whole."""

_as_json: Final = Encoder().encode
"""Writes the shortest digits of doubles, several times as fast as `repr`. Infinity and NaN become `null`."""
_as_json_into: Final = Encoder().encode_into
"""Writes a list of doubles into a given buffer.

`_as_json` is unsafe for long lists: msgspec crashes the process if its own buffer cannot grow.
"""
_EXPONENT, _NULL = b"en"
_has_exponent_in_redis: Final = re.compile(rb"\.(?:(?<=\d{5}\.)\d{7}|(?<!\d0\.)(?<=0\.)000\d{4})").search
"""Finds a number from 10,000 on, or below 0.001, that has more than six decimals."""


def format_float(value: float) -> bytes:
    """Format a double as Redis 7.2 does (d2string): the shortest text that reads back the same."""
    text = _as_json(float(value))
    if _is_usual(text):
        return text.removesuffix(b".0")
    if value != value:
        return b"nan"
    if value in (float("inf"), float("-inf")):
        return b"inf" if value > 0 else b"-inf"
    if value == 0:
        return b"-0" if str(value)[0] == "-" else b"0"
    if -EXACT_INTEGERS <= value <= EXACT_INTEGERS and value == int(value):
        return b"%d" % int(value)
    sign = b"-" if value < 0 else b""
    return sign + _shortest(abs(value))


def format_floats(values: Sequence[float]) -> list[bytes]:
    """Format doubles as `format_float` does. There must be at least one."""
    text = bytearray()
    _as_json_into(values, text)
    if _is_usual(text):
        return bytes(text)[1:-1].replace(b".0,", b",").removesuffix(b".0").split(b",")
    return [*map(format_float, values)]


def _is_usual(text: bytes | bytearray) -> bool:
    """Return whether Redis writes these numbers of JSON in the same way, apart from a final `.0`."""
    return not (_EXPONENT in text or _NULL in text or _has_exponent_in_redis(text))


def _shortest(value: float) -> bytes:
    """Format a positive double with Python's digits and the point of Redis's fpconv (emit_digits).

    Redis's Grisu2 misses the shortest digits for one in two hundred random doubles. Both texts read back the
    same.
    """
    mantissa, _, power = repr(value).partition("e")
    whole, _, part = mantissa.partition(".")
    padded = (whole + part).rstrip("0")
    digits = padded.lstrip("0")
    exponent = int(power or 0) + len(whole) - len(padded)  # exponent of the last digit
    point = len(digits) + exponent  # digits before the point; if negative, zeros after it
    if exponent >= 0 and abs(point - 1) < len(digits) + 7:
        text = digits + "0" * exponent
    elif exponent < 0 and (exponent > -7 or abs(point - 1) < 4):
        text = f"{digits[:point]}.{digits[point:]}" if point > 0 else f"0.{'0' * -point}{digits}"
    else:
        text = f"{digits[0]}.{digits[1:]}".rstrip(".") + f"e{point - 1:+d}"
    return text.encode()
