"""Comparison: runs cases on both clusters, from the same keys, and collects the unexplained differences."""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.table import LOCAL, READ, Args, Command, every
from tests.redis_cluster.cases import LIBRARY, Case, Cases, creation
from tests.redis_cluster.differences import FOLLOWERS_READ, Replies, explanation
from tests.redis_cluster.sides import SHARDS, Side, Target, shard_of
from tests.rows.data import SMALL, Data
from tests.state.commands.wire import ErrorReply, meaning

TIPS = 7
"""Position of the tips in the reply of COMMAND INFO."""


class Mismatch(NamedTuple):
    case: Case
    ours: list[bytes]
    theirs: list[bytes]

    def __str__(self) -> str:
        return f"{self.case}\n  IronKV: {str(self.ours)[:300]}\n  Redis:  {str(self.theirs)[:300]}"


class Comparison:
    """The state that both clusters have, and the results so far."""

    def __init__(self, ours: Side, theirs: Side) -> None:
        self._ours = ours
        self._theirs = theirs
        self._data = Data(SMALL)
        self._intact: set[bytes] = set()
        """Keys that have their first value."""
        self._changed: set[bytes] = set()
        self._lagging: set[int] = set()
        """Shards whose replica may lack a write."""
        self._tips: dict[str, list[bytes]] = {}
        """Redis's tips for each row that it has, too."""
        self.counts = Counter[str]()
        """Number of cases that were equal, and of those that each intended difference explains."""
        rows = [
            row for row in every() if not row.subcommands and row.name != "PFSELFTEST"
        ]  # it takes seconds
        (described,) = theirs.ask(Target(0), [[b"COMMAND", b"INFO", *(row.name.encode() for row in rows)]])
        for row, info in zip(rows, meaning(described), strict=True):
            if info is not None:
                self._tips[row.name] = info[TIPS]
        self.rows = [row for row in rows if row.name in self._tips]
        """Rows that Redis has, too."""
        self._load_library()

    def mismatches(self, rows: Iterable[Command], seed: int, per_row: int) -> Iterator[Mismatch]:
        for row in rows:
            for case in Cases(row, self._data, seed).drawn(per_row):
                if (mismatch := self._run(case)) is not None:
                    yield mismatch

    def _run(self, case: Case) -> Mismatch | None:
        self._prepare(case)
        ours = self._ours.ask(case.target, case.requests)
        theirs = self._theirs.ask(case.target, case.requests)
        verdict = self._verdict(case, ours, theirs)
        if verdict is None and case.target.is_replica and not case.target.readonly:
            # What a follower serves without READONLY must be what a replica serves with it.
            with_readonly = self._theirs.ask(case.target._replace(readonly=True), case.requests)
            if self._verdict(case, ours, with_readonly, besides=theirs) is not None:
                verdict = FOLLOWERS_READ
        self._note_changes(case)
        if verdict is None:
            return Mismatch(case, ours, theirs)
        self.counts[verdict] += 1
        return None

    def _verdict(
        self, case: Case, ours: list[bytes], theirs: list[bytes], besides: list[bytes] | None = None
    ) -> str | None:
        """Return `equal`, or the intended difference that explains the first replies that differ, or None.

        A reply that equals the one in `besides` does not count as different.
        """
        for position, request in enumerate(case.requests):
            one = self._comparable(case, ours[position])
            if all(one != self._comparable(case, each[position]) for each in (theirs, besides or theirs)):
                return explanation(Replies(case, request, meaning(ours[position]), meaning(theirs[position])))
        return "equal"

    def _comparable(self, case: Case, reply: bytes) -> Any:
        """Return as much of a reply as two servers have in common."""
        tips = self._tips[case.row.name]
        leaves = [*_leaves(meaning(reply))]
        describes_node = case.row.route is LOCAL or case.row.name.endswith("|HELP")
        if describes_node or b"nondeterministic_output" in tips or case.row.name in VARYING:
            return [leaf for leaf in leaves if isinstance(leaf, ErrorReply)]
        if b"nondeterministic_output_order" in tips:
            return reply[:1], sorted(map(repr, leaves))
        return reply

    # -- the same state on both sides

    def _prepare(self, case: Case) -> None:
        missing = [key for key in dict.fromkeys(case.keys) if key not in self._intact]
        writes = [[b"DEL", key] for key in sorted(self._changed)]
        writes += [args for key in missing for args in creation(key)]
        for shard in SHARDS:
            self._change(shard, [args for args in writes if shard_of(_key_of(args)) == shard])
        self._changed.clear()
        self._intact.update(missing)
        if case.target.is_replica and case.target.shard in self._lagging:
            self._lagging.remove(case.target.shard)
            self._ours.wait_for_replica(case.target.shard)
            self._theirs.wait_for_replica(case.target.shard)

    def _change(self, shard: int, writes: list[Args]) -> None:
        if writes:
            self._ours.change(shard, writes)
            self._theirs.change(shard, writes)
            self._lagging.add(shard)

    def _note_changes(self, case: Case) -> None:
        row = case.row
        if row.route in (LOCAL, READ):
            return
        if row.name.startswith("FUNCTION|"):
            self._load_library()
        elif not case.target.is_replica:
            keys = {*self._intact} if row.name.startswith("FLUSH") else {*case.keys}
            self._changed |= keys
            self._intact -= keys
            self._lagging.add(case.target.shard)

    def _load_library(self) -> None:
        for shard in SHARDS:
            self._change(shard, [[b"FUNCTION", b"FLUSH"], [b"FUNCTION", b"LOAD", LIBRARY]])


VARYING = frozenset({"MEMORY|USAGE", "OBJECT|ENCODING", "OBJECT|REFCOUNT", "FUNCTION|DUMP"})
"""Rows whose values depend on how a server stores its data, although their tips do not say so."""


def _key_of(write: Args) -> bytes:
    return next(word for word in write if word.startswith(b"{"))


def _leaves(value: Any) -> Iterator[Any]:
    if isinstance(value, dict):
        value = [*map(list, value.items())]
    if isinstance(value, list):
        for each in value:
            yield from _leaves(each)
    else:
        yield value
