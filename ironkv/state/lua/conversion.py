"""Converts Redis replies to Lua values, and the result of a script back to a reply.

For safety, only plain data crosses the boundary. Lua receives strings, numbers, booleans and tables of these,
but never a Python object. Python receives only strings and numbers. In particular, the sandbox encodes a
script's result as MessagePack, because reading a Lua table from Python could run the script's metamethods.
"""

from collections.abc import Callable, Sequence
from itertools import chain
from typing import Any, Final

from ironkv.errors import CommandError, ReplyError
from ironkv.message_pack import unpack
from ironkv.resp.doubles import format_float
from ironkv.resp.replies import (
    BigNumber,
    ByProtocol,
    Digits,
    Keyed,
    Members,
    Pairs,
    Reply,
    Status,
    Verbatim,
)

EXACT: Final = 2**53
"""Largest integer that Lua's numbers, which are doubles, hold exactly. lupa rejects more than 64 bits."""

VALUE_BYTES: Final = 64
"""Bytes that a value takes in Lua besides a string's own: header, slot in a table, the table's growth."""
_TEXTS_AND_NULL: Final = {bytes, type(None)}
# Elements of an array, and bytes of each.
_FEW = 64
_SHORT = 8 << 10


class ToLua:
    """Converter from replies to Lua values, as Redis's scripts see them in RESP2 or RESP3."""

    def __init__(self, make_table: Callable[[Any], Any], make_keyed: Callable[[int, Any, Any], Any]) -> None:
        self._table = make_table
        """Creates a Lua table from a list or a dict."""
        self._keyed = make_keyed
        """Creates a Lua table from a number of pairs, their keys and their values."""

    def value(self, reply: Reply, proto: int) -> Any:
        """Return the Lua value of a reply. None is nil."""
        kind = type(reply)
        if kind is bytes:
            return reply
        if reply is None:
            return False if proto == 2 else None
        if kind is int:
            return reply if -EXACT <= reply <= EXACT else float(reply)
        if kind is list or kind is tuple:
            return self._array(reply, proto)
        if kind is Status:
            return self._table({b"ok": reply.text})
        if kind is ByProtocol:
            return self.value(reply.value_for(proto), proto)
        if isinstance(reply, ReplyError):
            return self._table({b"err": str(reply).encode("utf-8", "surrogateescape")})
        return self._as_resp2(reply) if proto == 2 else self._as_resp3(reply)

    def _array(self, row: Sequence[Reply], proto: int) -> Any:
        if {*map(type, row)} != {bytes}:
            row = [x if type(x) is bytes else self.value(x, proto) for x in row]
            if None in row:
                return self._table({place: item for place, item in enumerate(row, 1) if item is not None})
        return self._table(row)

    def _as_resp2(self, reply: Reply) -> Any:
        if isinstance(reply, bool):
            return int(reply)
        if isinstance(reply, Digits | Verbatim | BigNumber):
            return reply.text
        if isinstance(reply, float):
            return format_float(reply)
        if isinstance(reply, dict):
            reply = Pairs(reply.items())
        if isinstance(reply, Pairs):
            return self._array(list(chain.from_iterable(reply)), 2)
        return self._array(reply, 2) if isinstance(reply, list) else False  # a null value or a null array

    def _as_resp3(self, reply: Reply) -> Any:
        if isinstance(reply, bool):
            return reply
        if isinstance(reply, float):
            return self._table({b"double": reply})
        if isinstance(reply, dict | Keyed):
            pairs = list(reply.items()) if isinstance(reply, dict) else reply
            keys = self._array([key for key, _ in pairs], 3)
            values = self._array([value for _, value in pairs], 3)
            return self._table({b"map": self._keyed(len(pairs), keys, values)})
        if isinstance(reply, Members):
            members = self._keyed(len(reply), self._array(reply, 3), self._table([True] * len(reply)))
            return self._table({b"set": members})
        if isinstance(reply, list):
            return self._array(reply, 3)
        if isinstance(reply, Verbatim):
            return self._table(
                {b"verbatim_string": self._table({b"string": reply.text, b"format": reply.kind})}
            )
        if isinstance(reply, BigNumber):
            return self._table({b"big_number": reply.text})
        return None


def short_array(reply: Reply) -> list[Any] | None:
    """Return the RESP2 values of an array of a few short strings and nulls. Return None for other replies."""
    if type(reply) is dict and len(reply) <= _FEW:
        reply = list(chain.from_iterable(reply.items()))
    if type(reply) is not list or len(reply) > _FEW:
        return None
    row: list[Any] = []
    for value in reply:
        if type(value) is bytes and len(value) <= _SHORT:
            row.append(value)
        elif value is None:
            row.append(False)
        else:
            return None
    return row


def as_returned(reply: Reply) -> Reply:
    """Return what a script in RESP2 would make of `reply` by returning it, without a detour through Lua.

    Raises TypeError if `reply` has anything but collections, strings, nulls, scores and exact integers.
    """
    if reply is None or type(reply) is bytes or (type(reply) is int and -EXACT <= reply <= EXACT):
        return reply
    if type(reply) is float:
        return format_float(reply)
    if type(reply) is ByProtocol:
        return as_returned(reply.value_for(2))
    if isinstance(reply, dict):
        reply = Pairs(reply.items())
    if isinstance(reply, Pairs):
        reply = list(chain.from_iterable(reply))
    if not (isinstance(reply, list) or type(reply) is tuple):
        raise TypeError(type(reply))
    return [*reply] if {*map(type, reply)} <= _TEXTS_AND_NULL else [*map(as_returned, reply)]


def room_for(reply: Reply) -> int:
    """Estimate how many bytes of Lua's memory a reply will take. The estimate is rather too high."""
    if type(reply) is bytes:
        return VALUE_BYTES + len(reply)
    if type(reply) is ByProtocol:
        return max(room_for(reply.resp2), room_for(reply.resp3))
    if isinstance(reply, dict):
        reply = [*reply, *reply.values()]
    if isinstance(reply, list | tuple):
        texts = {*map(type, reply)} <= _TEXTS_AND_NULL
        sizes = map(len, filter(None, reply)) if texts else map(room_for, reply)
        return VALUE_BYTES * (2 + len(reply)) + sum(sizes)
    return 4 * VALUE_BYTES


def error_of(text: bytes) -> CommandError:
    """Return an error reply with this text."""
    return CommandError(text.decode("utf-8", "surrogateescape"))


def read_written(text: bytes) -> Reply:
    """Decode a reply that the sandbox has encoded."""
    return unpack(text, raw=True, ext_hook=lambda kind, data: _SPECIAL[kind](data))


def _map(data: bytes) -> dict[Reply, Reply]:
    items = read_written(data)
    return dict(zip(items[::2], items[1::2], strict=True))


_SPECIAL: Final[Sequence[Callable[[bytes], Reply]]] = (
    Status,
    error_of,
    BigNumber,
    lambda data: Verbatim(data[3:], data[:3]),
    _map,
    lambda data: Members(read_written(data)),
)
"""Constructors of replies that MessagePack has no type for, in the order of their numbers in replies.lua."""
