"""Cycles: finds objects of the nodes that only Python's cycle collector could free.

A node never searches its old objects for cycles (`ironkv.features.memory.cycles`). So a closed connection or
a replaced keyspace that is part of a cycle stays in memory for good. Cycles through the frames of an
exception are allowed, because they are young when they become garbage. So are those of the proxy, which
runs full collections.
"""

import contextlib
import gc
from collections import defaultdict
from collections.abc import Callable, Iterator
from types import FrameType, FunctionType

from tests.sim.checks import Violation

OTHERS = ("tests.", "unittest.", "ironkv.proxy.")
"""Prefixes of the modules whose objects may form cycles."""


class Cycles:
    """The check of one run. It does nothing outside of `watching`."""

    def __init__(self, is_excused: Callable[[], bool] = lambda: False) -> None:
        """`is_excused` returns whether a node waits for a restart after an exception, and so may leak."""
        self._is_excused = is_excused
        self._is_watching = False
        self._found: set[str] = set()

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Raise Violation if the block leaves objects in cycles. Python collects no garbage meanwhile."""
        was_enabled = gc.isenabled()
        gc.disable()
        gc.freeze()  # hides the garbage of earlier runs
        self._is_watching = True
        try:
            yield
            self.search()
        finally:
            self._is_watching = False
            gc.unfreeze()
            if was_enabled:
                gc.enable()
        if self._found:
            names = ", ".join(sorted(self._found))
            raise Violation(f"unused objects form a cycle, and would never be freed: {names}")

    def search(self) -> None:
        """Record the cycles so far, and exclude all present objects from later searches.

        Call this before a process ends. Its objects become garbage then, and are no leak.
        """
        if self._is_watching:
            garbage = _garbage()
            names = map(_name, [] if self._is_excused() else _in_cycles(garbage))
            self._found.update(name for name in names if name.startswith("ironkv."))
            gc.freeze()


def _garbage() -> dict[int, object]:
    """Return the unreachable objects by their `id`, without frames and without those of `OTHERS`."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    found = {
        id(each): each
        for each in gc.garbage
        if type(each) is not FrameType and not _name(each).startswith(OTHERS)
    }
    gc.garbage.clear()
    return found


def _name(of: object) -> str:
    named = of if type(of) is FunctionType else type(of)
    return f"{named.__module__}.{named.__qualname__}"


def _in_cycles(objects: dict[int, object]) -> list[object]:
    """Return the objects that lie on a cycle, or between two cycles."""
    targets: dict[int, set[int]] = {}
    sources = defaultdict[int, set[int]](set)
    for number, each in objects.items():
        targets[number] = {*map(id, gc.get_referents(each))} & objects.keys()
        for target in targets[number]:
            sources[target].add(number)
    doubtful = [*objects]
    while doubtful:
        number = doubtful.pop()
        if number in targets and not (targets[number] and sources[number]):
            for target in targets.pop(number):
                sources[target].discard(number)
                doubtful.append(target)
            for source in sources.pop(number, ()):
                targets[source].discard(number)
                doubtful.append(source)
    return [objects[number] for number in targets]
