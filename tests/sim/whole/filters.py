"""A client of Bloom filters, which accepts no false negative.

Each item whose write was acknowledged must be in the filter: on any node, after any fault, and in each copy
that the client makes with DUMP and RESTORE. At the end, the filter's count must agree with the replies. So a
request that one of `knobs.LIMITS` has refused has added no item.
"""

from copy import deepcopy
from dataclasses import dataclass, field
from itertools import count
from typing import TYPE_CHECKING, Any, Final

from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.slots import slot_of
from tests.sim.checks import must
from tests.sim.whole.callers import Request
from tests.sim.whole.clients import SCRIPT
from tests.sim.whole.inspection import database_of
from tests.sim.whole.sole_writer import SoleWriter, is_error
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster

CAPACITIES: Final = (1, 4, 30, 2_000)
"""Capacities of new filters. The small ones grow often, and the largest has two pages."""
BEYOND_A_LIMIT: Final = ("No item was added", "Insufficient memory to create filter")
ASKED_MAX: Final = 20


@dataclass
class Known:
    """What the replies have told about one filter."""

    items: list[bytes] = field(default_factory=list)
    """Items whose writes were acknowledged."""
    new: int = 0
    """Number of these that the filter took as new. The others were false positives."""
    uncertain: int = 0
    """Number of items whose writes got no certain reply."""


class FilterRequest(Request):
    def __init__(self, commands: list[list[bytes]], args: list[bytes], items: list[bytes]) -> None:
        """`commands` are `args` alone, in a transaction or in a script."""
        super().__init__(commands, None)
        self.name, self.key = args[:2]
        self.items = items


class FilterClient(SoleWriter):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, "filter client")
        self._numbers = count()
        self._known: dict[bytes, Known] = {}
        """Filters by key. The last one is in use."""
        self._restoring: dict[bytes, Known] = {}
        """By key: the filter that a RESTORE is to create."""
        self._dumped: tuple[bytes, Known] | None = None
        self._known[self._new_key()] = Known()

    def _new_key(self) -> bytes:
        return b"filter %d" % next(self._numbers)

    def _request(self) -> FilterRequest:
        chance = self._chance
        args, items = self._command()
        way = chance.random()
        if way < 0.2:
            return FilterRequest([[b"MULTI"], args, [b"EXEC"]], args, items)
        return FilterRequest([[b"EVAL", SCRIPT, b"0", *args] if way < 0.4 else args], args, items)

    def _command(self) -> tuple[list[bytes], list[bytes]]:
        """Return a command, and the items that it adds or asks for."""
        chance = self._chance
        if self._dumped is not None:
            key = self._new_key()
            payload, self._restoring[key] = self._dumped
            self._dumped = None
            return [b"RESTORE", key, b"0", payload], []
        if chance.random() < 0.03:
            self._known[self._new_key()] = Known()
        key, known = next(reversed(self._known.items()))
        kind = chance.random()
        if kind < 0.1:
            return [b"DUMP", key], []
        if kind < 0.5 and known.items:
            items = known.items[-3:] + chance.choices(known.items, k=ASKED_MAX - 3)
            return [b"BF.MEXISTS", key, *items], items
        items = [b"%d" % next(self._numbers) for _ in range(chance.choice((1, 2, 6)))]
        if kind < 0.6:
            return [b"BF.MADD", key, *items], items
        return [b"BF.INSERT", key, b"CAPACITY", b"%d" % chance.choice(CAPACITIES), b"ITEMS", *items], items

    def take(self, request: Request) -> None:
        assert isinstance(request, FilterRequest)
        reply = request.replies[-1]
        if len(request.commands) > 1 and type(reply) is list:
            (reply,) = reply
        if isinstance(reply, Error):
            if str(reply).startswith("UNKNOWN"):
                self._note_uncertain(request)
            else:
                must(self._is_refusal(reply), f"{self.name} is told {reply}")
        elif request.name == b"RESTORE":
            self._known[request.key] = self._restoring.pop(request.key)
        elif request.name == b"DUMP":
            known = self._known[request.key]
            must(reply is not None or not known.items, f"{request.key!r} is gone")
            self._dumped = None if reply is None else (reply, deepcopy(known))
        elif request.name == b"BF.MEXISTS":
            must(reply == [1] * len(request.items), f"{request.key!r} answers {reply} for {request.items}")
        else:
            self._known[request.key].items += request.items
            self._known[request.key].new += sum(reply)

    def _is_refusal(self, reply: Any) -> bool:
        is_limited = self.cluster.knobs.concern("modules.bloom.")
        return super()._is_refusal(reply) or (is_limited and is_error(reply, *BEYOND_A_LIMIT))

    def forget(self) -> None:
        for request in self.waiting:
            assert isinstance(request, FilterRequest)
            self._note_uncertain(request)
        super().forget()

    def _note_uncertain(self, request: FilterRequest) -> None:
        if request.name in (b"BF.MADD", b"BF.INSERT"):
            self._known[request.key].uncertain += len(request.items)

    def check_filters(self, keyspace: Keyspace) -> None:
        """Check the final state of all filters."""
        self.hang_up()
        for key, known in self._known.items():
            stored: Any = database_of(keyspace, 0).values[slot_of(key)].get(key)
            lost = [item for item in known.items if stored is None or item not in stored]
            must(not lost, f"{key!r} has lost the items {lost}")
            counted = 0 if stored is None else stored.layout.items
            must(0 <= counted - known.new <= known.uncertain, f"{key!r} counts {counted} items, but {known}")
