"""Search for the request of a row that exceeds its estimate most."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from ironkv.state.commands.table import Args, Command
from tests.rows.direct import has_arity, naming
from tests.rows.limits import NO_EXCESS, Excess, without_collections
from tests.rows.requests import Requests

Measure = Callable[[Args, float], Excess]
"""(request, ratio above which an excess must be confirmed) -> its excess."""


def worst_of(row: Command, requests: Iterable[Args], measure: Measure) -> Excess:
    """Return the worst excess of these requests."""
    worst = NO_EXCESS
    seen: set[tuple[bytes, ...]] = set()
    for args in requests:
        if has_arity(row, args) and tuple(args) not in seen:
            seen.add(tuple(args))
            worst = max(worst, _measured(measure, args, max(1.0, worst.ratio)))
    return worst


def worst_confirmed(row: Command, requests: list[Args], measure: Measure) -> Excess:
    """Return the worst excess of these requests, if a second measurement of that request repeats it."""
    while (worst := worst_of(row, requests, measure)).ratio > 1:
        if (again := _measured(measure, worst.args, 1.0)).ratio > 1:
            return again
        requests = [args for args in requests if args != worst.args]
    return worst


def climb(requests: Requests, measure: Measure, count: int, worst: Excess) -> Excess:
    """Return a worse request than `worst`, if `count` new requests and variations of the worst have one."""
    for step in range(count):
        args = requests.varied(worst.args) if step % 2 and worst.args else requests.draw()
        if has_arity(requests.row, args):
            worst = max(worst, _measured(measure, args, worst.ratio))
    return worst


def _measured(measure: Measure, args: Args, above: float) -> Excess:
    with naming(args), without_collections():
        return measure(args, above)
