"""Results of `ironkv.state.types.portable_math`, compared with the C library and with exact values."""

import math
from collections.abc import Callable
from random import Random

import pytest

from ironkv.state.types import portable_math

Function = Callable[..., float]


def _angles(chance: Random) -> float:
    return chance.choice(
        (chance.uniform(-7, 7), math.ldexp(chance.uniform(-1, 1), chance.randrange(-40, 1_020)))
    )


def _shares(chance: Random) -> float:
    return chance.choice((chance.uniform(-1, 1), 1 - chance.random() * 1e-9, chance.random() * 1e-9))


@pytest.mark.parametrize(("name", "drawn"), [("sin", _angles), ("cos", _angles), ("asin", _shares)])
def test_results_are_within_3_ulp_of_the_c_library(name: str, drawn: Callable[[Random], float]) -> None:
    chance = Random(name)
    ours: Function = getattr(portable_math, name)
    theirs: Function = getattr(math, name)
    for _ in range(1_000):
        x = drawn(chance)
        assert abs(ours(x) - theirs(x)) <= 3 * math.ulp(theirs(x)), x


def test_the_arcsine_is_exact_at_the_limits_of_its_range() -> None:
    assert portable_math.asin(1.0) == -portable_math.asin(-1.0) == math.pi / 2
