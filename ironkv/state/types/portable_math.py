"""Sine, cosine and arcsine for the GEO commands, with bit-identical results on every machine.

The rounding of the C library depends on its version, and even on the CPU: with and without FMA instructions,
one sine in two thousand differs. If a command such as GEOSEARCHSTORE stored those results, replicas would
diverge. So this module calculates with fixed-point integers that have about a hundred spare bits, and rounds
only once. The result nearly always equals that of the C library, and so that of Redis.

A fixed-point number is the real value multiplied by `ONE`. The arcsine starts from an approximation by the C
library, but corrects it until the remaining error is too small to affect the rounded result.
"""

import math
from typing import Final

BITS: Final = 160
ONE: Final = 1 << BITS
SMALL: Final = 2.0**-27
"""Limit below which sin(x) and similar functions are x: the rest is less than half of the last bit."""
_PI_BITS: Final = 1_024 + 2 * BITS
"""Bits of pi, enough to subtract whole turns from the largest float."""


def _arctan_of_part(part: int, one: int) -> int:
    """Return arctan(1 / part), multiplied by `one`."""
    power = one // part
    total = 0
    number = 1
    sign = 1
    while power:
        total += sign * (power // number)
        power //= part * part
        number = number + 2
        sign = -sign
    return total


def _half_pi() -> int:
    one = 1 << _PI_BITS + 32
    return 2 * (4 * _arctan_of_part(5, one) - _arctan_of_part(239, one)) >> 32


_HALF_PI: Final = _half_pi()
_SINE: Final = [ONE // math.factorial(2 * term + 1) for term in range(18, -1, -1)]
_COSINE: Final = [ONE // math.factorial(2 * term) for term in range(18, -1, -1)]
"""Coefficients of the two series, the last first, for angles up to an eighth of a turn."""


def _scaled(x: float) -> int:
    above, below = x.as_integer_ratio()
    return (above << BITS) // below


# -- angles


def _wave(x: float, ahead: int) -> int:
    """Return the sine of any finite angle plus `ahead` quarter turns."""
    turned = max(0, math.frexp(x)[1])
    above, below = x.as_integer_ratio()
    quarter = _HALF_PI >> _PI_BITS - BITS - turned
    quarters, rest = divmod((above << BITS + turned) // below + (quarter >> 1), quarter)
    angle = rest - (quarter >> 1) >> turned
    quarters += ahead
    value = 0
    square = angle * angle >> BITS
    for factor in _COSINE if quarters & 1 else _SINE:
        value = factor - (value * square >> BITS)
    if not quarters & 1:
        value = value * angle >> BITS
    return -value if quarters & 2 else value


def sin(x: float) -> float:
    return x if abs(x) < SMALL else _wave(x, 0) / ONE


def cos(x: float) -> float:
    return _wave(x, 1) / ONE


def _angle_of(sine: int, cosine: int) -> int:
    """Return the angle of the point (cosine, sine), at any distance."""
    near = math.atan2(sine / ONE, cosine / ONE)
    near_sine = _wave(near, 0)
    near_cosine = _wave(near, 1)
    across = sine * near_cosine - cosine * near_sine
    along = cosine * near_cosine + sine * near_sine
    return _scaled(near) + (across << BITS) // along


def asin(x: float) -> float:
    if abs(x) < SMALL:
        return x
    sine = _scaled(x)
    return _angle_of(sine, math.isqrt(ONE * ONE - sine * sine)) / ONE
