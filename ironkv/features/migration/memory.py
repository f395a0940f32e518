"""Memory of a part of the stream. Its size does not bound it: `SETRANGE k 500000000 x` has 40 bytes."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing

from ironkv.state.commands.admin import source_commands
from ironkv.state.commands.costs.model import UNKNOWN, Cost, Growths, Sizes, cost_of_request, cost_of_state
from ironkv.state.commands.table import TABLE, Args, Command
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Keyspace


class PartWrites:
    """The writes among the items of a part, which begins in `database`."""

    def __init__(self, items: Sequence[Args | int], database: int) -> None:
        self._items = items
        self._database = database
        self.depend_on_state = False
        memory = scratch = 0
        for row, args, _ in self._each():
            cost = cost_of_request(row, args)
            memory = memory + cost.memory
            scratch = scratch + cost.scratch
            self.depend_on_state |= _has_estimate(row, args)
        self._of_requests = Cost(0, memory, scratch)

    def _each(self) -> Iterator[tuple[Command, Args, int]]:
        """Yield each write to keys with its row and its database."""
        database = self._database
        for item in self._items:
            if isinstance(item, int):
                database = item
            elif (row := TABLE.get(item[0])) is not None and not row.subcommands:
                yield row, item, database

    def upper_bound(self, keyspace: Keyspace) -> Cost:
        """Return an upper bound of their cost. If they `depend_on_state`, earlier parts must be applied."""
        total = self._of_requests
        growths = Growths()
        for row, args, index in self._each() if self.depend_on_state else ():
            if _has_estimate(row, args):
                cost = cost_of_state(row, Sizes(keyspace.database(index), UNKNOWN - 1, [growths]), args)
                if cost.work >= UNKNOWN and row.grows is not None:  # the estimate may have given up
                    return Cost(0, UNKNOWN)
                total += cost
            growths.add(row, args)
        return total

    def trial(self, keyspace: Keyspace, take: Callable[[Cost], bool]) -> bool:
        """Run them on a draft, where the sizes are exact. Return False once `take` refuses a write's cost."""
        with closing(Draft(keyspace, keyspace.now_ms, keyspace.applied_index + 1)) as draft:
            return self._run(draft, take)

    def _run(self, draft: Draft, take: Callable[[Cost], bool]) -> bool:
        for row, args, index in self._each():
            db = draft.database(index)
            cost = cost_of_request(row, args)
            if _has_estimate(row, args):
                cost += cost_of_state(row, Sizes(db, UNKNOWN), args)
            if not take(cost):
                return False
            draft.applying = True
            try:
                source_commands.apply(db, [*args], draft.now_ms)
            except MemoryError:
                return False
            except Exception:  # the migration stops there, and reports it, when the part is applied
                break
            draft.applying = False
            if draft.packing_due:
                draft.pack_oldest()
        return True


def _has_estimate(row: Command, args: Args) -> bool:
    return row.cost is not None and not row.deletes and row.has_estimate(args)
