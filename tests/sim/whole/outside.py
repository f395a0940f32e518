"""What a process learns from outside, replaced in every module of a node: clocks and random numbers.

The modules are searched for these names, so a new use of a clock cannot make a seed unrepeatable.
"""

from __future__ import annotations

import contextlib
import random
import secrets
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from types import SimpleNamespace
from typing import Final
from unittest import mock

NOT_IN_A_NODE: Final = ("cli", "client", "http", "local", "testing")
"""Packages below `ironkv` that keep the real clocks."""


class Stopwatch:
    """Clock for durations within one turn of the event loop. Each reading advances it, some by much."""

    def __init__(self, chance: random.Random) -> None:
        self._chance = chance
        self._ns = 0

    def ns(self) -> int:
        self._ns += 20_000_000 if self._chance.random() < 0.01 else 5_000
        return self._ns

    def s(self) -> float:
        return self.ns() / 1e9


def replacements(
    seed: int, steady_ms: Callable[[], float], wall_ms: Callable[[], float]
) -> Mapping[object, object]:
    """Return the replacement for each module and function that depends on more than the seed."""
    stopwatch = Stopwatch(random.Random(f"{seed} stopwatch"))
    chance = random.Random(seed)
    clocks = {
        "time": lambda: wall_ms() / 1000.0,
        "time_ns": lambda: int(wall_ms() * 1e6),
        "monotonic": lambda: steady_ms() / 1000.0,
        "perf_counter": stopwatch.s,
        "perf_counter_ns": stopwatch.ns,
        "thread_time": stopwatch.s,
    }
    numbers = {
        "randbits": chance.getrandbits,
        "token_bytes": chance.randbytes,
        "token_hex": lambda size: chance.randbytes(size).hex(),
    }
    draws = {name: getattr(chance, name) for name in dir(chance) if name in random.__all__}
    generators = SimpleNamespace(
        Random=lambda *given: random.Random(*(given or (chance.getrandbits(64),))),
        SystemRandom=lambda: chance,
        **draws,
    )
    found: dict[object, object] = {random: generators}
    for module, functions in ((time, clocks), (secrets, numbers)):
        found[module] = SimpleNamespace(**{**vars(module), **functions})
    for module, named in ((time, clocks), (secrets, numbers), (random, draws)):
        found |= {getattr(module, name): function for name, function in named.items()}
    return found


@contextlib.contextmanager
def replaced(by: Mapping[object, object]) -> Iterator[None]:
    """Replace the objects during the block, under whatever name a module has imported them."""
    by_identity = {id(real): other for real, other in by.items()}
    with contextlib.ExitStack() as stack:
        for title, module in [*sys.modules.items()]:
            if title.startswith("ironkv.") and title.split(".")[1] not in NOT_IN_A_NODE:
                for name, value in [*vars(module).items()]:
                    if id(value) in by_identity:
                        stack.enter_context(mock.patch.object(module, name, by_identity[id(value)]))
        yield
