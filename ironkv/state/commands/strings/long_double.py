"""Emulates the 80-bit `long double` of x86-64 with integers, for INCRBYFLOAT and HINCRBYFLOAT.

Redis adds these numbers with a mantissa of 64 bits, and prints the sum with `%.17Lf`, without trailing zeros.
Clients expect the same digits from IronKV, and all replicas must agree on the last digit. No Python type has
this precision on every platform. So a number is a pair of integers (mantissa, exponent), and results are
rounded to nearest, ties to even, as the x87 unit and glibc do.

Even a short request such as `1e4900` can produce a number with 5,000 digits. Python converts between int and
text in quadratic time, which would take half a millisecond here. So a long input is parsed only as far as the
rounding requires, and a long result is formatted with `decimal`, which takes linear time.
"""

import re
from decimal import Context, Decimal
from functools import cache
from typing import Final

from ironkv.errors import CommandError
from ironkv.state.commands.arguments import FLOAT_TEXT_MAX

INFINITE = sentinel("INFINITE")
"""Positive or negative infinity. A client may send it, but no sum may be infinite."""

type LongDouble = tuple[int, int] | INFINITE
"""(mantissa, exponent): mantissa * 2**exponent, with at most 64 bits of mantissa."""

ZERO: Final = (0, 0)

MANTISSA_BITS: Final = 64
LARGEST_BIT: Final = 16_384
"""Exponent limit: every number below 2**16384 is representable."""
SMALLEST_EXPONENT: Final = -16_445
"""Exponent of the last bit of the smallest (subnormal) number."""
DECIMALS: Final = 17
_SCALE: Final = int(10**DECIMALS)

_LEADING_DIGITS: Final = 40
"""Digits of a text that decide how it is rounded, unless it is almost halfway between two numbers."""
_STEP: Final = 128
"""Distance between the exponents of the powers that are cached."""
_EXACT: Final = Context(prec=20_000, Emin=-99_999, Emax=99_999)
"""Decimal arithmetic that rounds no `long double`: the smallest one has 11,500 digits."""

_decimal = re.compile(rb"([+-]?)([0-9]*+)(?:\.([0-9]*+))?(?:[eE]([+-]?[0-9]++))?\Z").match
_hexadecimal = re.compile(rb"([+-]?)0[xX]([0-9a-fA-F]*+)(?:\.([0-9a-fA-F]*+))?(?:[pP]([+-]?\d++))?\Z").match
_infinity = re.compile(rb"[+-]?inf(?:inity)?\Z", re.I).match


def parse(text: bytes, error_text: str = "ERR value is not a valid float") -> LongDouble:
    """Parse a number as strtold does. Raises CommandError if `text` is not a number or out of range."""
    if len(text) <= FLOAT_TEXT_MAX:
        if _infinity(text):
            return INFINITE
        match = _decimal(text)
        base = 10
        if match is None:
            match = _hexadecimal(text)
            base = 16
        if match is not None and (match[2] or match[3]):
            value = _from_parts(match[1], match[2], match[3] or b"", match[4] or b"0", base)
            if value is not None:
                return value
    raise CommandError(error_text)


def _from_parts(sign: bytes, whole: bytes, part: bytes, power: bytes, base: int) -> LongDouble | None:
    """Return [sign] whole.part * 10**power (base 16: * 2**power), or None if it is out of range."""
    digits = (whole + part).lstrip(b"0")
    if not digits:
        return ZERO
    exponent = _bounded(power)
    if base == 10:
        exponent -= len(part)
        # Far outside the range: reject it before numbers with a million digits are computed.
        if not -6_000 < exponent + len(digits) < 6_000:
            return None
        if len(digits) <= _LEADING_DIGITS:
            value = _scaled(int(digits), exponent)
        else:
            value = _from_many_digits(digits, exponent)
    else:
        exponent -= 4 * len(part)
        if not -40_000 < exponent + 4 * len(digits) < 40_000:
            return None
        number = int(digits, 16)
        value = _rounded(number << exponent, 1) if exponent >= 0 else _rounded(number, 1 << -exponent)
    if value is None or not value[0]:
        return None
    return (-value[0], value[1]) if sign == b"-" else value


def _scaled(number: int, exponent: int) -> tuple[int, int] | None:
    """Return number * 10**exponent, rounded to nearest, or None if it is too large."""
    steps, rest = divmod(abs(exponent), _STEP)
    power = 10**rest
    if steps:
        power *= _power_of_ten(steps)
    return _rounded(number * power, 1) if exponent >= 0 else _rounded(number, power)


def _from_many_digits(digits: bytes, exponent: int) -> tuple[int, int] | None:
    """Return `digits` * 10**exponent like `_scaled`, for more than `_LEADING_DIGITS` digits."""
    leading = int(digits[:_LEADING_DIGITS])
    scale = exponent + len(digits) - _LEADING_DIGITS
    below = _scaled(leading, scale)
    above = _scaled(leading + 1, scale)
    if below is None or below == above:
        return below
    halfway = 2 * below[0] + 1, below[1] - 1
    order = _EXACT.compare(Decimal(f"{digits.decode()}e{exponent}"), _as_decimal(*halfway))
    if not order:
        return _rounded_sum(*halfway)
    return below if order.is_signed() else above


def _as_decimal(mantissa: int, exponent: int) -> Decimal:
    """Return mantissa * 2**exponent, exactly."""
    steps, rest = divmod(exponent, _STEP)
    return _EXACT.multiply(mantissa << rest, _power_of_two(steps))


@cache
def _power_of_ten(steps: int) -> int:
    return int(10 ** (steps * _STEP))


@cache
def _power_of_two(steps: int) -> Decimal:
    if steps >= 0:
        return _EXACT.power(2, steps * _STEP)
    return _EXACT.scaleb(_EXACT.power(5, -steps * _STEP), steps * _STEP)


def _bounded(power: bytes) -> int:
    """Return the exponent as written, limited to ±10**9."""
    digits = power.lstrip(b"+-0") or b"0"
    size = int(digits) if len(digits) < 9 else 10**9
    return -size if power[:1] == b"-" else size


BEYOND: Final = (1, LARGEST_BIT)
"""The lowest number above all representable ones. It stands for infinity in comparisons."""
LARGEST: Final = ((1 << MANTISSA_BITS) - 1, LARGEST_BIT - MANTISSA_BITS)


def negative(value: tuple[int, int]) -> tuple[int, int]:
    return -value[0], value[1]


def is_less(one: tuple[int, int], other: tuple[int, int]) -> bool:
    """Return whether `one` is less than `other`."""
    exponent = min(one[1], other[1])
    return one[0] << (one[1] - exponent) < other[0] << (other[1] - exponent)


def add(one: LongDouble, other: LongDouble) -> tuple[int, int]:
    """Return the sum. Raises CommandError if it is infinite or not a number."""
    total: tuple[int, int] | None = None
    if one is not INFINITE and other is not INFINITE:
        exponent = min(one[1], other[1])
        exact = (one[0] << (one[1] - exponent)) + (other[0] << (other[1] - exponent))
        total = _rounded_sum(exact, exponent)
    if total is None:
        raise CommandError("ERR increment would produce NaN or Infinity")
    return total


def _rounded_sum(exact: int, exponent: int) -> tuple[int, int] | None:
    size = abs(exact)
    value = _rounded(size << exponent, 1) if exponent >= 0 else _rounded(size, 1 << -exponent)
    return (-value[0], value[1]) if value is not None and exact < 0 else value


def _rounded(number: int, divisor: int) -> tuple[int, int] | None:
    """Return `number / divisor` as the nearest (mantissa, exponent), or None if it overflows.

    `number` must not be negative, and `divisor` must be positive.
    """
    shift = MANTISSA_BITS - number.bit_length() + divisor.bit_length()
    # After the shift, number / divisor has 64 or 65 bits. The mantissa needs 64, a subnormal fewer.
    if _shifted(number, shift) >= divisor << MANTISSA_BITS:
        shift -= 1
    shift = min(shift, -SMALLEST_EXPONENT)
    if shift >= 0:
        number <<= shift
    else:
        divisor <<= -shift
    mantissa = _divide_half_even(number, divisor)
    return None if mantissa.bit_length() - shift > LARGEST_BIT else (mantissa, -shift)


def _shifted(number: int, shift: int) -> int:
    return number << shift if shift >= 0 else number >> -shift


def _divide_half_even(number: int, divisor: int) -> int:
    quotient: int
    quotient, rest = divmod(number, divisor)
    if 2 * rest > divisor or (2 * rest == divisor and quotient & 1):
        quotient += 1
    return quotient


def human(value: tuple[int, int]) -> bytes:
    """Format as Redis does for people: `%.17Lf` without trailing zeros."""
    mantissa, exponent = value
    size = abs(mantissa)
    if exponent >= 0:
        text = str(_as_decimal(size, exponent)).encode()
    else:
        scaled = b"%0*d" % (DECIMALS + 1, _divide_half_even(size * _SCALE, 1 << -exponent))
        text = (scaled[:-DECIMALS] + b"." + scaled[-DECIMALS:]).rstrip(b"0").rstrip(b".")
    return b"-" + text if mantissa < 0 and text != b"0" else text
