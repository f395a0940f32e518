"""Reads the values in a pickle as inert data. RQ and arq store their jobs in that format.

Unpickling would import and call whatever the job names. This file only lists the opcodes, with `pickletools`,
and builds lists, tuples and the two classes below. Nothing is hashed or copied, so a pickle that refers to
one value a million times takes no more time than its length.
"""

import pickletools
from dataclasses import dataclass, field
from itertools import batched, islice
from typing import Any, Final

OPCODES_MAX: Final = 5_000

_CONSTANTS: Final = {"NONE": None, "NEWTRUE": True, "NEWFALSE": False, "EMPTY_TUPLE": ()}
_OMITTED: Final = ...
_GETS: Final = ("GET", "BINGET", "LONG_BINGET")
_PUTS: Final = ("PUT", "BINPUT", "LONG_BINPUT")


@dataclass(slots=True, eq=False)
class PickledDict:
    pairs: list[tuple[Any, ...]] = field(default_factory=list)

    def with_text_keys(self) -> dict[str, Any]:
        return {key: value for key, value in self.pairs if type(key) is str}


@dataclass(slots=True, eq=False)
class PickledObject:
    """What unpickling would have imported or called."""

    name: str
    """Name of the class or function, without its module."""
    args: Any = None
    """Arguments of the call; None for the class or function itself."""
    state: Any = None
    """Attributes or elements that would have been added afterwards."""


class UnfinishedPickle(Exception):
    """The pickle is too long, cut off or invalid."""

    def __init__(self, first: list[Any]) -> None:
        self.first = first
        """The values that were read, as far as they were not yet put into a container."""


def read_pickle(data: bytes) -> Any:
    """Return the value of a pickle. Raises UnfinishedPickle."""
    return _read(data, _PickleStack())


def last_items(data: bytes, key: bytes) -> Any:
    """Return the items of a long pickled dict from this short key on. Raises UnfinishedPickle."""
    _, found, rest = data.rpartition(b"\x8c%c%b" % (len(key), key))  # SHORT_BINUNICODE
    return _read(b"}(" + found + rest if found else b"", _PickleStack(has_memo=False))  # EMPTY_DICT, MARK


def _read(data: bytes, machine: _PickleStack) -> Any:
    try:
        for opcode, argument, _ in islice(pickletools.genops(data), OPCODES_MAX):
            if opcode.name == "STOP":
                return machine.stack.pop()
            machine.apply(opcode, argument)
    except ValueError, LookupError, OverflowError, DeprecationWarning:
        pass
    raise UnfinishedPickle(machine.stack)


class _PickleStack:
    def __init__(self, *, has_memo: bool = True) -> None:
        """Without the beginning of a pickle, its references to earlier values cannot be followed."""
        self._has_memo = has_memo
        self.stack: list[Any] = []
        self._marks: list[int] = []
        self._memo: dict[int, Any] = {}
        self._reused: set[int] = set()
        """Ids of the values that were fetched from the memo. Nothing is added to these any more.

        That would close a reference cycle, which a node may never collect.
        """

    def _take(self, count: int | None) -> list[Any]:
        """Remove and return this many values, or with None those since the last mark."""
        start = self._marks.pop() if count is None else len(self.stack) - count
        if start < 0:
            raise IndexError
        taken = self.stack[start:]
        del self.stack[start:]
        return taken

    def apply(self, opcode: pickletools.OpcodeInfo, argument: Any) -> None:
        stack = self.stack
        match opcode.name:
            case "PROTO" | "FRAME":
                pass
            case "MARK":
                self._marks.append(len(stack))
            case "POP" | "POP_MARK" as name:
                self._take(1 if name == "POP" else None)
            case "MEMOIZE":
                self._memo[len(self._memo)] = stack[-1]
            case name if name in _PUTS:
                self._memo[argument] = stack[-1]
            case "APPEND" | "APPENDS" | "ADDITEMS" as name:
                self._add(self._take(1 if name == "APPEND" else None), list)
            case "SETITEM" | "SETITEMS" as name:
                items = self._take(2 if name == "SETITEM" else None)
                self._add([*batched(items, 2, strict=True)], PickledDict)
            case "BUILD":
                state = stack.pop()
                if type(stack[-1]) is PickledObject:
                    stack[-1].state = [_OMITTED] if id(stack[-1]) in self._reused else state
            case _:
                stack.append(self._value(opcode, argument))

    def _add(self, items: list[Any], kind: type) -> None:
        target = self.stack[-1]
        if not self._reused.isdisjoint((id(target), id(getattr(target, "state", None) or target))):
            items = [(_OMITTED, _OMITTED) if kind is PickledDict else _OMITTED]
        if type(target) is PickledObject:  # a subclass, such as OrderedDict
            target.state = target = target.state or kind()
        if type(target) is not kind:
            raise ValueError
        elements: Any = target.pairs if isinstance(target, PickledDict) else target
        elements.extend(items)

    def _value(self, opcode: pickletools.OpcodeInfo, argument: Any) -> Any:
        match opcode.name:
            case name if name in _CONSTANTS:
                return _CONSTANTS[name]
            case name if name in _GETS and not self._has_memo:
                return _OMITTED
            case name if name in _GETS:
                self._reused.add(id(self._memo[argument]))
                return self._memo[argument]
            case "EMPTY_LIST" | "EMPTY_SET":
                return []
            case "EMPTY_DICT":
                return PickledDict()
            case "TUPLE" | "FROZENSET":
                return tuple(self._take(None))
            case "TUPLE1" | "TUPLE2" | "TUPLE3" as name:
                return tuple(self._take(int(name[-1])))
            case "GLOBAL":
                return PickledObject(argument.rpartition(" ")[2])
            case "STACK_GLOBAL":
                _, name = self._take(2)
                return PickledObject(name if type(name) is str else "?")
            case "REDUCE" | "NEWOBJ" | "NEWOBJ_EX" as name:
                called, args, *_ = self._take(3 if name == "NEWOBJ_EX" else 2)
                return PickledObject(called.name if type(called) is PickledObject else "?", args)
        if opcode.arg is None or opcode.stack_before or opcode.stack_after == [pickletools.anyobject]:
            raise ValueError  # persistent ids, buffers, and the containers of protocols 0 and 1
        return argument
