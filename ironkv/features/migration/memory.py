"""Estimates of the memory that a part of the replication stream needs.

The size of the part is no bound: `SETRANGE k 500000000 x` takes about 40 bytes, and allocates 500 MB.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing

from ironkv.state.commands.admin import source_commands
from ironkv.state.commands.costs.model import UNKNOWN, Cost, Growths, Sizes, cost_of_request, cost_of_state
from ironkv.state.commands.table import TABLE, Args, Command
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Keyspace


class PartWrites:
    """The writes among the items of a part.

    `database` is the one that is selected at the start of the part.
    """

    def __init__(self, items: Sequence[Args | int], database: int) -> None:
        self._items = items
        self._database = database
        self.depend_on_state = False
        """Whether the cost of a write depends on existing values, as that of COPY does."""
        memory = 0
        scratch = 0
        for row, args, _ in self._each():
            cost = cost_of_request(row, args)
            memory += cost.memory
            scratch += cost.scratch
            self.depend_on_state |= _has_estimate(row, args)
        self._of_requests = Cost(0, memory, scratch)

    def _each(self) -> Iterator[tuple[Command, Args, int]]:
        """Yield (row of the command table, arguments, database index) for each write to keys."""
        database = self._database
        for item in self._items:
            if isinstance(item, int):
                database = item
            elif (row := TABLE.get(item[0])) is not None and not row.subcommands:
                yield row, item, database

    def upper_bound(self, keyspace: Keyspace) -> Cost:
        """Return an upper bound of the cost of all writes, without running them.

        If `depend_on_state` is set, all earlier parts must have been applied to `keyspace`.
        """
        total = self._of_requests
        if not self.depend_on_state:
            return total
        growths = Growths()  # what earlier writes of this part may add to the values that later ones use
        for row, args, index in self._each():
            if _has_estimate(row, args):
                cost = cost_of_state(row, Sizes(keyspace.database(index), UNKNOWN - 1, [growths]), args)
                if cost.work >= UNKNOWN and row.grows is not None:  # the estimate may have given up
                    return Cost(0, UNKNOWN)
                total += cost
            growths.add(row, args)
        return total

    def trial(self, keyspace: Keyspace, take: Callable[[Cost], bool]) -> bool:
        """Run the writes on a draft, where each one sees the exact sizes that the earlier ones have left.

        `take` is called with the cost of each write before the write runs. Return False as soon as `take`
        does, or if the memory runs out.
        """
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
            try:
                with draft.writing():
                    source_commands.apply(db, [*args], draft.now_ms)
            except MemoryError:
                return False
            except Exception:
                # This write will fail again when the part is applied, and stop the migration with a proper
                # message. The writes behind it will never run, so they need no memory.
                break
            if draft.packing_due:
                draft.pack_oldest()
        return True


def _has_estimate(row: Command, args: Args) -> bool:
    return row.cost is not None and not row.deletes and row.has_estimate(args)
