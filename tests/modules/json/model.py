"""A plain model of the JSON commands on one key, and random commands for it.

The model changes Python objects in place, and shares no code with IronKV: it gets each path as a list of
steps, and never parses one. It knows paths with `$` only, and replies in RESP2 as hiredis returns them.
"""

import json
from collections.abc import Callable, Iterator
from copy import deepcopy
from random import Random
from typing import Any, Final, NamedTuple

NAMES: Final = ("a", "b", "c", "d", "e", "f\ng", "é", "h", "i", "j", "k")
ALL: Final = "*"
DESCENT: Final = ".."
ABOVE_TWO: Final = "?(@>2)"
FAILS: Final = "an error of the command"

Step = str | int | slice
Place = tuple[Any, Any, int]
"""(container, name or index, depth)."""


class Call(NamedTuple):
    """A command, without its key."""

    name: str
    steps: tuple[Step, ...]
    values: tuple[Any, ...] = ()

    def words(self, key: bytes) -> list[bytes]:
        path = "$" + "".join(map(_written, self.steps))
        values = [json.dumps(value).encode() for value in self.values]
        return [f"JSON.{self.name}".encode(), key, path.encode(), *values]


def _written(step: Step) -> str:
    if isinstance(step, slice):
        return f"[{step.start}:{step.stop}]"
    if step == DESCENT:
        return step
    return f'["{step}"]' if step in NAMES else f"[{step}]"


def text_of(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()


def _members(value: Any) -> list[Any]:
    if isinstance(value, dict):
        return list(value)
    return list(range(len(value))) if isinstance(value, list) else []


def _is_number(value: Any) -> bool:
    return type(value) in (int, float)


def _remove(container: Any, member: Any) -> None:
    """Remove a member. That of an object is replaced by the last one."""
    if isinstance(container, list):
        del container[member]
        return
    items = list(container.items())
    items[list(container).index(member)] = items[-1]
    container.clear()
    container.update(items[:-1])


def _merged(value: Any, patch: Any) -> Any:
    if not isinstance(patch, dict):
        return deepcopy(patch)
    value = value if isinstance(value, dict) else {}
    for name, member in patch.items():
        if member is not None:
            value[name] = _merged(value.get(name), member)
        elif name in value:
            _remove(value, name)
    return value


class Model:
    """The document of one key."""

    def __init__(self) -> None:
        self._holder: list[Any] = []
        """The root, or nothing while the key is missing."""

    def text(self) -> bytes | None:
        return text_of(self._holder[0]) if self._holder else None

    def _find(self, place: Place, steps: tuple[Step, ...]) -> Iterator[Place]:
        if not steps:
            yield place
            return
        step = steps[0]
        value = place[0][place[1]]
        members = _members(value)
        if step == DESCENT:
            yield from self._find(place, steps[1:])
            for member in members:
                yield from self._find((value, member, place[2] + 1), steps)
            return
        if step == ABOVE_TWO:
            members = [each for each in members if _is_number(value[each]) and value[each] > 2]
        elif step in NAMES:
            members = [each for each in members if each == step]
        elif step != ALL and not isinstance(value, list):
            members = []
        elif isinstance(step, slice):
            members = members[step]
        elif isinstance(step, int):
            members = members[step:][:1]
        for member in members:
            yield from self._find((value, member, place[2] + 1), steps[1:])

    def run(self, call: Call) -> Any:
        """Run a command and return its reply, or FAILS. A command that fails changes nothing."""
        sets_root = call.name == "SET" or (call.name == "MERGE" and not self._holder)
        if sets_root and not call.steps:
            self._holder = [deepcopy(call.values[0])]
            return b"OK"
        if not self._holder:
            return {"GET": None, "TYPE": None, "DEL": 0}.get(call.name, FAILS)
        places = list(self._find((self._holder, 0, 0), call.steps))
        found = [container[member] for container, member, _ in places]
        if call.name == "GET":
            return text_of(found)
        if call.name == "DEL":
            return self._delete(places)
        if call.name in ("SET", "MERGE"):
            return self._set(call, places)
        lengths = [len(each) for each in found if type(each) is list]
        if call.name == "ARRINSERT" and any(abs(call.values[0]) > length for length in lengths):
            return FAILS
        kinds, change = _FOR_EACH[call.name]
        replies = [None] * len(places)
        for number in sorted(range(len(places)), key=lambda number: -places[number][2]):
            container, member, _ = places[number]
            if type(found[number]) in kinds:
                container[member], replies[number] = change(found[number], *deepcopy(call.values))
        return text_of(replies) if call.name == "NUMINCRBY" else replies

    def _set(self, call: Call, places: list[Place]) -> Any:
        (value,) = call.values
        for container, member, _ in places:
            container[member] = _merged(container[member], value) if call.name == "MERGE" else deepcopy(value)
        if places:
            return b"OK"
        if call.steps[-1] not in NAMES or not all(type(step) is int or step in NAMES for step in call.steps):
            return FAILS
        for container, member, _ in self._find((self._holder, 0, 0), call.steps[:-1]):
            if isinstance(container[member], dict):
                container[member][call.steps[-1]] = deepcopy(value)
                return b"OK"
        return None

    def _delete(self, places: list[Place]) -> int:
        inner = {
            id(each)
            for container, member, _ in places
            for each in _containers_in(container[member])
        }  # fmt: skip
        outer = [(container, member) for container, member, _ in places if id(container) not in inner]
        for container, member in sorted(outer, key=lambda each: _order_of_removal(each[1])):
            _remove(container, member)
        if outer and self._holder in ([[]], [{}]):
            self._holder = []
        return len(outer)

    def draw(self, chance: Random) -> Call:
        """Return a random command, whose path mostly has a match."""
        if not self._holder or chance.random() < 0.03:
            return Call("SET", (), ({name: _draw_value(chance, 3) for name in chance.sample(NAMES, 6)},))
        steps: list[Step] = []
        value = self._holder[0]
        while (members := _members(value)) and chance.random() < (0.6 if steps else 0.95):
            member = chance.choice(members)
            steps.append(member - len(members) if type(member) is int and chance.random() < 0.3 else member)
            value = value[member]
        names = [name for name, (kinds, _) in _FOR_EACH.items() if type(value) in kinds]
        name = chance.choice([*names, *names, "GET", "GET", "SET", "MERGE", "DEL"])
        if name in ("SET", "MERGE") and chance.random() < 0.5:
            steps.append(chance.choice(NAMES))
        if steps and chance.random() < 0.35:
            at = chance.randrange(len(steps))
            steps[at] = chance.choice((ALL, ALL, ABOVE_TWO, slice(1, -1), slice(-3, 99)))
        if steps and name != "MERGE" and chance.random() < 0.15:
            steps[: chance.randrange(len(steps))] = [DESCENT]
        values = {
            "SET": (_draw_value(chance, 2),),
            "MERGE": (_draw_value(chance, 2),),
            "ARRAPPEND": tuple(_draw_value(chance, 1) for _ in range(chance.choice((1, 2, 9)))),
            "ARRINSERT": (chance.randint(-3, 4), _draw_value(chance, 1)),
            "ARRPOP": (chance.randint(-3, 9),),
            "ARRTRIM": (chance.randint(0, 2), chance.randint(2, 20)),
            "NUMINCRBY": (chance.choice((1, -2, 0.5)),),
            "STRAPPEND": (chance.choice(("x", '"é', "a longer text")),),
        }
        return Call(name, tuple(steps), values.get(name, ()))


def _order_of_removal(member: str | int) -> tuple[int, str]:
    return (-member, "") if isinstance(member, int) else (1, member)


def _containers_in(value: Any) -> Iterator[Any]:
    if isinstance(value, dict | list):
        yield value
    for member in _members(value):
        yield from _containers_in(value[member])


def _draw_value(chance: Random, depth: int) -> Any:
    kind = chance.random() if depth else 1
    count = chance.choice((0, 1, 2, 3, 3, 10 if depth < 3 else 4))
    if kind < 0.3:
        return [_draw_value(chance, depth - 1) for _ in range(count)]
    if kind < 0.6:
        return {name: _draw_value(chance, depth - 1) for name in chance.sample(NAMES, count)}
    return chance.choice((None, None, True, False, 1, 3, 70, 2.5, "", "],[", '\\"{', "é" * 20))


def _pop(array: list[Any], index: int) -> tuple[Any, Any]:
    if not array:
        return array, None
    return array, text_of(array.pop(max(-len(array), min(index, len(array) - 1))))


def _with_length(value: Any) -> tuple[Any, int]:
    return value, len(value.encode() if isinstance(value, str) else value)


_FOR_EACH: Final[dict[str, tuple[tuple[type, ...], Callable[..., tuple[Any, Any]]]]] = {
    "ARRAPPEND": ((list,), lambda array, *new: _with_length([*array, *new])),
    "ARRINSERT": ((list,), lambda array, index, new: _with_length([*array[:index], new, *array[index:]])),
    "ARRPOP": ((list,), _pop),
    "ARRTRIM": ((list,), lambda array, start, stop: _with_length(array[start : stop + 1])),
    "ARRLEN": ((list,), _with_length),
    "OBJLEN": ((dict,), _with_length),
    "OBJKEYS": ((dict,), lambda members: (members, [name.encode() for name in members])),
    "NUMINCRBY": ((int, float), lambda number, added: (number + added, number + added)),
    "STRAPPEND": ((str,), lambda text, added: _with_length(text + added)),
    "STRLEN": ((str,), _with_length),
    "TOGGLE": ((bool,), lambda flag: (not flag, int(not flag))),
}
"""Commands with a reply for each match: their types, and (value, *arguments) -> (value, reply)."""
