"""Module part: what one module runs in a node. The node knows its modules only through this class."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, TypeVar

from ironkv.node.features import Features
from ironkv.server.server import Server
from ironkv.server.states import Gate


class ModulePart:
    """Base of the class that `Module.parts` names. Every member is optional.

    The constructor builds the module's features, which register themselves as those of the core do
    (`server.feature`):

        class CountersPart(ModulePart):
            gates = {CounterGate: Guard}

            def __init__(self, server: Server, features: Features, earlier: ModuleParts) -> None:
                self.counters = Counters(server, features.authorizer)

            def stats(self) -> dict[str, Any]:
                return {"counters": self.counters.total}
    """

    gates: ClassVar[Mapping[type[Gate], type[Gate]]] = {}
    """Each gate of the module, with the one in `node.features.GATES` that it follows.

    Gates that follow the same one keep the order of the modules, and within a module that of this mapping.
    """
    wrappers: ClassVar[Mapping[type, type]] = {}
    """Each feature that wraps executors, with the one in `node.features.WRAPPERS` that it follows."""

    def __init__(self, server: Server, features: Features, earlier: ModuleParts) -> None:
        """Build the part after all `features` of the core. `earlier` has those of the needed modules."""

    # -- for the HTTP port. Both methods run on the event loop at each request, so they must be quick.

    def stats(self) -> dict[str, Any]:
        """Return further entries of the node's stats, for /status and for `Module.metrics`."""
        return {}

    def console_data(self) -> dict[str, Any]:
        """Return entries that only the console gets, because they show data, such as prefixes of keys."""
        return {}

    # -- the life of a real process. The node stops its parts in the reverse order of their start.

    def start(self) -> None:
        """Begin, before the node opens its ports. Raises FatalError to keep the node from starting."""

    def begin_stop(self) -> None:
        """Learn that the node is about to hand over leadership, in order to stop."""

    async def finish(self) -> None:
        """Complete the last work of an orderly stop. No client can write any more."""

    async def close(self) -> None:
        """Free threads, processes and connections. This also runs after a fatal error or a failed start."""


P = TypeVar("P", bound=ModulePart)


class ModuleParts:
    """The parts of one node, in the order of the modules."""

    def __init__(self, classes: Sequence[type[ModulePart]], server: Server, features: Features) -> None:
        self.all: list[ModulePart] = []
        for part_class in classes:
            self.all.append(part_class(server, features, self))

    def get(self, part_class: type[P]) -> P:
        """Return the part of this class."""
        return next(part for part in self.all if isinstance(part, part_class))


T = TypeVar("T")


def merged(order: Sequence[T], places: Sequence[Mapping[T, T]]) -> tuple[T, ...]:
    """Return an order of the core with the gates or the wrappers of the modules in their places."""
    followers: dict[T, list[T]] = {each: [] for each in order}
    for of_module in places:
        for own, leading in of_module.items():
            followers[leading].append(own)
    return tuple(each for leading in order for each in (leading, *followers[leading]))
