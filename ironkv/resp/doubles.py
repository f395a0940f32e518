"""Doubles as text, in the notation of Redis."""

import re
from collections.abc import Sequence
from typing import Final

from msgspec.json import Encoder

EXACT_INTEGERS: Final = 2.0**62
"""Largest absolute value of a double that is formatted as an integer if it is whole."""

_as_json: Final = Encoder().encode
"""Writes the shortest digits of doubles, several times as fast as `repr`. Infinity and NaN become `null`."""
_as_json_into: Final = Encoder().encode_into
"""Writes a list of doubles as JSON into a given buffer.

`_as_json` is unsafe for long lists, because msgspec crashes the process if its own buffer cannot grow.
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
    """Return whether Redis would format the numbers in this JSON text the same way, apart from a `.0`."""
    return not (_EXPONENT in text or _NULL in text or _has_exponent_in_redis(text))


def _shortest(value: float) -> bytes:
    """Format a positive double, choosing between plain and exponent notation as Redis does.

    The notation follows `emit_digits` in Redis's fpconv. The digits come from Python's `repr`, which always
    finds the shortest ones. Redis's algorithm, Grisu2, gives other digits for about one in 200 random
    doubles, but both texts parse to the same double.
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
