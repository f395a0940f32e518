"""The operations of the clients, and the check that their replies are linearizable.

Each key is checked separately: a history is linearizable if the histories of all its keys are (Herlihy & Wing
1990, theorem 1). The search is that of Wing & Gong in the form of Lowe, "Testing for linearizability" (2017).
It walks through the times at which operations began and ended. At each time it keeps every order in which the
pending operations may have taken effect.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from tests.sim.checks import must

UNKNOWN: Final = object()
"""Reply of an operation that got none. It may have taken effect at any time since, or never."""
WRONG: Final = object()
WAYS_MAX: Final = 20_000
"""Maximum possible states in the check of a key. Above it, the key counts as undecided."""


@dataclass(eq=False)
class Op:
    """One operation on one key. Times are those of the simulation, not of a node's clock."""

    kind: str
    key: bytes
    value: bytes
    began: float
    ended: float = inf
    reply: Any = UNKNOWN
    number: int = 0
    expected: Any = None
    """Value that the key must have for a "swap" or a write "if equal", or the items of "contains"."""

    def __str__(self) -> str:
        reply = "?" if self.reply is UNKNOWN else repr(self.reply)
        return f"{self.began:9.2f} … {self.ended:9.2f}  {self.kind} {self.key!r} {self.value!r} → {reply}"


class History:
    def __init__(self) -> None:
        self._ops: dict[bytes, list[Op]] = {}
        self.early_by = 0.0
        """Maximum ms by which a key may expire too early, given the clocks' error; inf for no limit."""
        self.late_by = 0.0
        """Maximum ms by which a key may expire too late while there is a leader.

        Without one, no key expires.
        """
        self.led_since = inf
        """Time since which there has always been a leader."""
        self.judged = self.undecided = 0

    def keys(self) -> list[bytes]:
        return list(self._ops)

    def began(self, op: Op) -> Op:
        ops = self._ops.setdefault(op.key, [])
        op.number = len(ops)
        ops.append(op)
        return op

    def did_not_happen(self, op: Op) -> None:
        """Remove an operation whose reply says that it did not happen."""
        self._ops[op.key].remove(op)

    def open_of(self, key: bytes) -> int:
        """Return the number of operations on the key without a reply."""
        return sum(1 for op in self._ops.get(key, ()) if op.reply is UNKNOWN)

    def size_of(self, key: bytes) -> int:
        return len(self._ops.get(key, ()))

    def values_of(self, key: bytes, kind: str) -> list[bytes]:
        return [op.value for op in self._ops.get(key, ()) if op.kind == kind]

    def last_value(self, key: bytes) -> bytes:
        """Return the value that was last read or set, or an empty one. The key may have changed since."""
        for op in reversed(self._ops.get(key, ())):
            if op.kind == "get" and isinstance(op.reply, bytes):
                return op.reply
            if op.kind == "set":
                return op.value
        return b""

    def __len__(self) -> int:
        return sum(map(len, self._ops.values()))

    def check(self) -> None:
        for key, ops in self._ops.items():
            verdict = self._explained(ops)
            self.judged += 1
            if verdict is None:
                self.undecided += 1
            shown = "\n".join(map(str, sorted(ops, key=lambda op: op.began)))
            must(verdict is not False, f"no single copy could have answered so for {key!r}:\n{shown}")

    def _explained(self, ops: list[Op]) -> bool | None:
        moments: list[tuple[float, int, Op]] = [(op.began, 0, op) for op in ops]
        moments += [(op.ended, 1, op) for op in ops if op.ended < inf]
        moments.sort(key=lambda moment: moment[:2])
        # A way is the set of pending operations that have taken effect, and the resulting state.
        ways: set[tuple[frozenset[Op], Any]] = {(frozenset(), None)}
        pending: set[Op] = set()
        for _, ends, op in moments:
            if not ends:
                pending.add(op)
                continue
            ways = self._with(op, ways, pending)
            if len(ways) > WAYS_MAX:
                return None
            if not ways:
                return False
            pending.discard(op)
            ways = {(done - {op}, state) for done, state in ways}
        return True

    def _with(
        self, op: Op, ways: set[tuple[frozenset[Op], Any]], pending: set[Op]
    ) -> set[tuple[frozenset[Op], Any]]:
        """Return all ways in which `op` has taken effect by now, perhaps after other pending operations."""
        found = {way for way in ways if op in way[0]}
        todo = [way for way in ways if op not in way[0]]
        seen = set(todo)
        while todo and len(seen) <= WAYS_MAX:
            done, state = todo.pop()
            for each in pending - done:
                for after in self._steps(state, each, op.ended):
                    way = (done | {each}, after)
                    if each is op:
                        found.add(way)
                    elif way not in seen:
                        seen.add(way)
                        todo.append(way)
        return found if len(seen) <= WAYS_MAX else found | seen

    # -- the types: the states that may follow `op`; none if its reply does not fit

    def _steps(self, state: Any, op: Op, now: float) -> Iterable[Any]:
        if op.key.startswith(b"cached") and state is not None:  # the key may have been evicted before
            return {after for each in (state, None) if (after := self._step(each, op, now)) is not WRONG}
        if op.kind == "take" and op.reply is UNKNOWN:
            return [state - {member} or None for member in state or ()] or [state]
        after = self._step(state, op, now)
        return () if after is WRONG else (after,)

    def _step(self, state: Any, op: Op, now: float) -> Any:
        reply = op.reply
        match op.kind:
            case "set":
                return op.value
            case "swap":
                return op.value if state == op.expected else state if reply is UNKNOWN else WRONG
            case "get" | "setnx" | "getset" | "getdel":
                return self._old_value(state, op)
            case "append":
                after = (state or b"") + op.value
                return after if reply is UNKNOWN or reply == len(after) else WRONG
            case "append and get":
                after = (state or b"") + op.value
                return after if reply is UNKNOWN or reply == [len(after), after] else WRONG
            case "del":
                return None if reply is UNKNOWN or reply == int(state is not None) else WRONG
            case "set if equal" | "delete if equal":
                after = op.value if op.kind.startswith("set") else None
                is_equal = state == op.expected
                return (
                    (after if is_equal else state) if reply is UNKNOWN or bool(reply) is is_equal else WRONG
                )
            case "incr to limit":
                number = int(state or 0)
                after = min(number + 1, max(number, LIMIT))
                if reply is not UNKNOWN and reply != [after, after - number]:
                    return WRONG
                return b"%d" % after if after > number else state
            case "incr":
                number = int(state or 0) + 1
                return b"%d" % number if reply is UNKNOWN or reply == number else WRONG
            case "push":
                pushed = (*(state or ()), op.value)
                return pushed if reply is UNKNOWN or reply == len(pushed) else WRONG
            case "put back":
                return (op.value, *(state or ()))
            case "pop":
                first = state[0] if state else None
                return (
                    (state[1:] or None)
                    if state and reply in (UNKNOWN, first)
                    else (None if not state and reply in (UNKNOWN, None) else WRONG)
                )
            case "add":
                added = (state or frozenset()) | {op.value}
                return added if reply in (UNKNOWN, 1) else WRONG
            case "take":
                if not state or reply not in state:
                    return WRONG if state or reply is not None else None
                return state - {reply} or None
            case "members":
                return state if reply is UNKNOWN or frozenset(reply) == (state or frozenset()) else WRONG
            case "insert":  # into a Bloom filter, whose reply may be a false positive
                return (state or frozenset()) | {op.value}
            case "contains":
                if reply is UNKNOWN:
                    return state
                denied = {item for item, is_found in zip(op.expected, reply, strict=True) if not is_found}
                return state if denied.isdisjoint(state or ()) else WRONG
            case "list":
                return state if reply is UNKNOWN or reply == list(state or ()) else WRONG
            case "lock" | "holder" | "lock field" | "field":
                return self._lock(state, op, now)
        raise AssertionError(op.kind)

    @staticmethod
    def _old_value(state: Any, op: Op) -> Any:
        reply = op.reply
        if op.kind == "setnx":
            if reply is UNKNOWN:
                return state if state is not None else op.value
            return WRONG if (reply == b"OK") is not (state is None) else state or op.value
        if reply is not UNKNOWN and reply != state:
            return WRONG
        return {"get": state, "getset": op.value, "getdel": None}[op.kind]

    def _lock(self, state: Any, op: Op, now: float) -> Any:
        """Return the next state of a lock: its value, and the earliest and latest time of its expiry."""
        reply = op.reply
        taken = (op.value, op.began + LOCK_MS - self.early_by, now + LOCK_MS + self.late_by)
        may_be_gone = state is None or now >= state[1]
        must_be_gone = state is None or op.began > max(state[2], self.led_since + self.late_by)
        if op.kind.startswith("lock"):
            if reply is UNKNOWN:
                return taken if may_be_gone else state
            if reply == b"OK":
                return taken if may_be_gone else WRONG
            return WRONG if must_be_gone else state
        if reply is UNKNOWN:
            return state
        if reply is None:
            return None if may_be_gone else WRONG
        return WRONG if must_be_gone or reply != state[0] else state


LIMIT: Final = 8
"""Value above which "incr to limit" does not increment."""
LOCK_MS: Final = 400
"""Time in ms after which the clients' locks expire."""
