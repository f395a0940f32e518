"""Module parts: how an optional module, such as search or shards, runs inside a node.

A module's *part* is the object that holds the module's features in one node. The node builds, starts and
stops the parts through the base class `ModulePart`, and knows nothing else about the modules.
"""

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

from ironkv.node.features import Features
from ironkv.server.server import Server
from ironkv.server.states import Gate


class ModulePart:
    """Base class of a module's part. A subclass overrides only the attributes and methods that it needs.

    The module names its subclass in `Module.parts`. The constructor builds the module's features, which
    register their own commands and INFO fields (`server.feature`). In this example, `gates` adds a check on
    requests that runs after the ACL check, `Guard`:

        class CountersPart(ModulePart):
            gates = frozendict({CounterGate: Guard})

            def __init__(self, server: Server, features: Features, earlier: ModuleParts) -> None:
                self.counters = Counters(server, features.authorizer)

            def stats(self) -> dict[str, Any]:
                return {"counters": self.counters.total}
    """

    gates: ClassVar[Mapping[type[Gate], type[Gate]]] = frozendict()
    """The module's gates (checks on requests), each mapped to its predecessor in `node.features.GATES`.

    If several gates follow the same gate of the core, they run in the order of the modules, and within one
    module in the order of this mapping.
    """
    wrappers: ClassVar[Mapping[type, type]] = frozendict()
    """The module's wrappers of commands, each mapped to its predecessor in `node.features.WRAPPERS`."""

    def __init__(self, server: Server, features: Features, earlier: ModuleParts) -> None:
        """Build the module's features.

        `features` has the features of the core, and `earlier` has the parts of the modules that this one
        needs.
        """

    # -- for the HTTP port. These methods run on the event loop at each request, so they must be quick.

    def stats(self) -> dict[str, Any]:
        """Return further entries of the node's stats, for /status and for `Module.metrics`."""
        return {}

    def stats_with_names(self) -> dict[str, Any]:
        """Return stats for `Module.metrics` that name keys. Only a user who may run INFO gets them."""
        return {}

    def console_data(self) -> dict[str, Any]:
        """Return entries for the console only. Unlike `stats`, they may reveal data, such as key prefixes."""
        return {}

    # -- the life of a real process. The node stops its parts in the reverse order of their start.

    def start(self) -> None:
        """Start the module, before the node opens its ports. Raise FatalError to abort the start."""

    def begin_stop(self) -> None:
        """Prepare for a graceful stop. The node calls this before it transfers leadership."""

    async def finish(self) -> None:
        """Complete the last work of a graceful stop. All clients are disconnected, so no writes arrive."""

    async def close(self) -> None:
        """Free threads, processes and connections. This also runs after a fatal error or a failed start."""


class ModuleParts:
    """The parts of one node, in the order of the modules."""

    def __init__(self, classes: Sequence[type[ModulePart]], server: Server, features: Features) -> None:
        self.all: list[ModulePart] = []
        for part_class in classes:
            self.all.append(part_class(server, features, self))

    def get[P: ModulePart](self, part_class: type[P]) -> P:
        """Return the part of this class."""
        return next(part for part in self.all if isinstance(part, part_class))


def merged[T](order: Sequence[T], places: Sequence[Mapping[T, T]]) -> tuple[T, ...]:
    """Insert the modules' items into the core's `order`, and return the result.

    The items are gates, which check a request, or wrappers, which surround its execution. `places` has one
    mapping for each module, such as `ModulePart.gates`, from each new item to the item that it must follow.
    For example, the order (A, B) and the mapping {X: A} give (A, X, B).
    """
    followers: dict[T, list[T]] = {each: [] for each in order}
    for of_module in places:
        for own, leading in of_module.items():
            followers[leading].append(own)
    return tuple(each for leading in order for each in (leading, *followers[leading]))
