"""What a request may cost, and how an excess is confirmed on a slow or busy machine.

All times are processor times of the thread, so waiting for a processor does not count. Other processes still
slow a thread down through the caches. So the fastest of several runs counts, and reference work between these
runs tells how much slower the machine is than the one for which the estimates are made.
"""

from __future__ import annotations

import gc
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import thread_time_ns
from typing import Final, NamedTuple

from ironkv.modules.json.state.path_parser import _compile_cached
from ironkv.state.commands.costs.model import (
    BYTE_NS,
    FREE,
    WORD_BYTES,
    Cost,
    Sizes,
    cost_of_request,
    cost_of_state,
)
from ironkv.state.commands.patterns import _long_matcher, _short_matcher
from ironkv.state.commands.table import SHORT_REQUEST, WRITE, Args, Command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.packing import shared_copy
from tests.rows.requests import shown

FACTOR: Final = 4
SLACK_NS: Final = 50_000
SLACK_BYTES: Final = 1_000
"""A request may take `FACTOR` times its estimate, plus this time and this memory."""
RUN_MAX_NS: Final = 30_000_000
"""Estimate above which a request is not run. Smaller requests show the same cost for each element."""
REFERENCE_NS: Final = 130_000
COPYING_NS: Final = 1_000_000
"""Times of `_interpret` and `_copy` on the machine for which the estimates are made."""
ROUNDS: Final = 12
"""Maximum runs of a request that seems too slow."""


class Excess(NamedTuple):
    """What a request has used of what it may use. A `ratio` above 1 is a failure."""

    ratio: float
    what: str
    args: Args

    def __str__(self) -> str:
        return f"{self.ratio:7.2f}  {self.what}: {shown(self.args)}"


NO_EXCESS: Final = Excess(0.0, "nothing", [])


def estimate(row: Command, db: Database, args: Args) -> Cost:
    """Return what admission assumes for a request.

    A short read, or a write that takes no memory, is not charged. Its size bounds its cost at the same rates.
    """
    if row.route is WRITE and row.takes_memory:
        return cost_of_request(row, args)
    is_estimated = row.route is not WRITE and row.has_estimate(args)
    cost = cost_of_state(row, Sizes(db, RUN_MAX_NS), args) if is_estimated else FREE
    size = sum(map(len, args))
    work = 0 if is_estimated and len(args) > SHORT_REQUEST else BYTE_NS * size + row.word_ns * len(args)
    return Cost(cost.work + work, cost.memory + size + WORD_BYTES * len(args), cost.scratch + 3 * size)


def allowed_ns(estimate_ns: int) -> int:
    return FACTOR * estimate_ns + SLACK_NS


def confirmed(run: Callable[[], tuple[int, int]], what: str, args: Args, above: float) -> Excess:
    """Return the excess in time of a request. `run` returns the nanoseconds that it took and may take.

    The request is repeated until a run stays below the ratio `above`.
    """
    took_ns, limit_ns = run()
    slowness: list[float] = []
    factor = 1.0
    while took_ns > above * factor * limit_ns and len(slowness) < ROUNDS:
        if took_ns > 100 * limit_ns and len(slowness) >= 2:  # no machine is that erratic
            break
        slowness.append(machine_slowness())
        factor = sorted(slowness)[len(slowness) // 2]
        took_ns, limit_ns = min((took_ns, limit_ns), run(), key=lambda pair: pair[0] / pair[1])
    text = f"{what} took {took_ns / 1000:,.0f} µs of {factor * limit_ns / 1000:,.0f}"
    return Excess(took_ns / (factor * limit_ns), text, args)


def machine_slowness() -> float:
    """Return how many times slower than the reference this machine is now, at least 1."""
    return max(1.0, _timed(_interpret) / REFERENCE_NS, _timed(_copy) / COPYING_NS)


def _timed(work: Callable[[], object]) -> int:
    began = thread_time_ns()
    work()
    return thread_time_ns() - began


def _interpret() -> object:
    table = {b"%d" % number: number for number in range(400)}
    return sorted(word.upper() for word in table if table[word] % 3)


def _copy() -> object:
    return bytes(bytearray(b"x") * 1_000_000)


def forget_caches() -> None:
    """Empty the caches that make a repeated request cheaper than a new one."""
    re.purge()
    _short_matcher.cache_clear()  # type: ignore[attr-defined]
    _long_matcher.cache_clear()  # type: ignore[attr-defined]
    shared_copy.cache_clear()
    _compile_cached.cache_clear()  # type: ignore[attr-defined]


@contextmanager
def without_collections() -> Iterator[None]:
    """Keep the garbage collector from running within a measurement."""
    gc.disable()
    try:
        yield
    finally:
        gc.enable()
