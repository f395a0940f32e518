"""Replies as plain Python values, and their encoding in RESP2 and RESP3.

    value            RESP2                  RESP3 (where it differs)
    bytes            bulk string
    int              integer
    None             null bulk              null `_`
    NULL_ARRAY       null array             null `_`
    Status           simple string
    ReplyError       error
    list, tuple      array
    Popped           array
    dict             flat array             map `%`
    Members          array                  set `~`
    Pairs            flat array             array of arrays
    Keyed            array of arrays        map `%`
    float            bulk string            double `,`
    Digits           bulk string            double `,`
    bool             integer 1 / 0          boolean `#`
    Verbatim         bulk string            verbatim string `=`
    BigNumber        bulk string            big number `(`
    Push             array                  push `>`
    Attributed       the value              attributes `|`, then the value
    ByProtocol       its first value        its second value
    PreEncoded       the value

Specification: https://redis.io/docs/latest/develop/reference/protocol-spec/
"""

from collections.abc import Callable, Sequence
from itertools import chain
from operator import itemgetter
from typing import Any, Final

from ironkv.errors import ReplyError
from ironkv.resp.doubles import format_float, format_floats

type Reply = Any
"""One of the types in the table above.

The alias is `Any`, because a recursive union costs more than it catches.
"""


class Status:
    """A simple string such as `OK`, encoded once."""

    __slots__ = ("text", "wire")

    def __init__(self, text: bytes) -> None:
        self.text = text
        self.wire = b"+%b\r\n" % text

    def __repr__(self) -> str:
        return f"Status({self.text!r})"


class Members(list[Any]):
    """Elements without an order: a set in RESP3."""


class Pairs(list[Any]):
    """Ordered pairs: an array of arrays in RESP3."""


class Keyed(list[Any]):
    """(key, value) pairs for XREAD: a map in RESP3 only. A key may occur twice."""


type PopOrigin = tuple[int, int, bytes]
"""The number of a blocking pop, the index of its database, and the command that puts its elements back."""


class Popped(list[Any]):
    """Reply of a blocking pop whose elements can return: the key, and then what was taken from it."""

    __slots__ = ("origin",)
    origin: PopOrigin


class Push(list[Any]):
    """Out-of-band data: a push in RESP3."""


class Pushes(list[Push]):
    """Several pushes in place of one reply, such as those of SUBSCRIBE. CLIENT REPLY cannot silence them."""


class Digits(float):
    """A number as text, which may have more digits than a double."""

    __slots__ = ("text",)
    text: bytes

    def __new__(cls, digits: bytes) -> Digits:
        new = super().__new__(cls, digits)
        new.text = digits
        return new


class Verbatim:
    """Text for people, such as INFO: a verbatim string in RESP3. `kind` has three letters."""

    __slots__ = ("kind", "text")

    def __init__(self, text: bytes, kind: bytes = b"txt") -> None:
        self.text = text
        self.kind = kind


class BigNumber:
    """The digits of an integer of any size. Only scripts return such replies."""

    __slots__ = ("text",)

    def __init__(self, text: bytes) -> None:
        self.text = text


class Attributed:
    """A reply with attributes, which RESP2 leaves out. Only DEBUG PROTOCOL sends any, as in Redis."""

    __slots__ = ("attributes", "value")

    def __init__(self, value: Reply, attributes: dict[Reply, Reply]) -> None:
        self.value = value
        self.attributes = attributes


class ByProtocol:
    """A reply whose contents differ between RESP2 and RESP3, as some replies of Redis's modules do.

    A command's handler does not know which protocol the client uses. So it returns both values, and the
    encoder picks one. Either value may be an error.
    """

    __slots__ = ("resp2", "resp3")

    def __init__(self, resp2: Reply, resp3: Reply) -> None:
        self.resp2 = resp2
        self.resp3 = resp3

    def __repr__(self) -> str:
        return f"ByProtocol({self.resp2!r}, {self.resp3!r})"

    def value_for(self, proto: int) -> Reply:
        return self.resp2 if proto == 2 else self.resp3


class PreEncoded:
    """A reply that is encoded on creation, so that the time for encoding counts as part of the command."""

    __slots__ = ("pieces", "proto", "size", "value")

    def __init__(self, value: Reply, proto: int) -> None:
        self.value = value
        self.proto = proto
        self.pieces: list[bytes] = []
        append(self.pieces, value, proto)
        self.size = sum(map(len, self.pieces))
        """Bytes of the encoding."""


class _NullArray:
    __slots__ = ()

    def __repr__(self) -> str:
        return "NULL_ARRAY"


OK: Final = Status(b"OK")
PONG: Final = Status(b"PONG")
NULL_ARRAY: Final = _NullArray()

CRLF: Final = b"\r\n"
SHORT: Final = 1024
LARGE: Final = 16 * 1024
"""Maximum bytes of a value for which GETs in a pipeline are answered in bulk.

The client must be able to receive larger values one by one.
"""
BULK_HEADS: Final = [b"$%d\r\n" % n for n in range(SHORT)]
"""Headers of short bulk strings. A list lookup takes half the time of formatting."""
SMALL_INTS: Final = [b":%d\r\n" % n for n in range(SHORT)]
_BEHIND_ANOTHER: Final = [CRLF + head for head in BULK_HEADS]
_FORMATS: Final = [head + b"%b\r\n" for head in BULK_HEADS]
"""Formats of short bulk strings, by length. They are joined, so that one `%` encodes many strings."""
MANY: Final = 4
"""Minimum number of values for which it pays to check if all have one type."""
_PIECE: Final = 256
"""Strings that are joined at once, because a large reply is sent piece by piece."""
_ONLY_LISTS: Final = {list}
_ONLY_FLOATS: Final = {float}
_ONLY_BYTES: Final = {bytes}
_ONLY_INTS: Final = {int}
_ARRAY_HEADS: Final = [b"*%d\r\n" % n for n in range(SHORT)]


def _bulk(out: list[bytes], value: bytes, _proto: int) -> None:
    size = len(value)
    out += (BULK_HEADS[size] if size < SHORT else b"$%d\r\n" % size), value, CRLF


def _integer(out: list[bytes], value: int, _proto: int) -> None:
    out.append(SMALL_INTS[value] if 0 <= value < SHORT else b":%d\r\n" % value)


def _wire(out: list[bytes], value: Status, _proto: int) -> None:
    out.append(value.wire)


def _null(out: list[bytes], _value: None, proto: int) -> None:
    out.append(b"$-1\r\n" if proto == 2 else b"_\r\n")


def _null_array(out: list[bytes], _value: object, proto: int) -> None:
    out.append(b"*-1\r\n" if proto == 2 else b"_\r\n")


LONG: Final = 256
"""Average bytes of strings above which copying them costs more than separate entries in the output."""


def append_repeated(out: list[bytes], items: Sequence[Reply]) -> bool:
    """Encode a list of integers, or a list of short strings, in bulk, and append the bytes to `out`.

    Return False, and append nothing, if the list has any other contents. No array header is written. The
    encoding is the same in RESP2 and RESP3. This takes a third of the time of encoding the values one by one.
    """
    if len(items) > _PIECE:
        return _append_in_pieces(out, items)
    first = items[0]
    if type(first) is int:
        if {*map(type, items)} != _ONLY_INTS:
            return False
        out.append(b":%d\r\n" * len(items) % (*items,))
        return True
    if type(first) is not bytes:
        return False
    try:  # `len` or `%b` fails for every other type of reply
        size = len(first)
        if len(items[-1]) == size and [*map(len, items)].count(size) == len(items):
            out.append(BULK_HEADS[size] + _BEHIND_ANOTHER[size].join(items) + CRLF)
        else:
            out.append(b"".join(itemgetter(*map(len, items))(_FORMATS)) % (*items,))
    except TypeError, IndexError:
        return False
    return True


def _append_in_pieces(out: list[bytes], items: Sequence[Reply]) -> bool:
    kinds = {*map(type, items)}
    if kinds != _ONLY_INTS and (kinds != _ONLY_BYTES or sum(map(len, items)) > LONG * len(items)):
        return False  # long strings are not copied
    for at in range(0, len(items), _PIECE):
        _items(out, items[at : at + _PIECE], 2)
    return True


def _append_entries(out: list[bytes], items: Sequence[Reply]) -> bool:
    """Encode in bulk a list whose items have the form [string, [string, ...]], such as stream entries.

    Return False, and append nothing, if an item has another form or a string is long. This takes a third of
    the time of encoding the items one by one.
    """
    if {*map(type, items)} != _ONLY_LISTS:
        return False
    format_of = _FORMATS.__getitem__
    try:
        names, lists = zip(*items, strict=True)
        if {*map(type, lists)} != _ONLY_LISTS:
            return False
        if len(items) > _PIECE and sum(map(len, chain.from_iterable(lists))) > SHORT * len(items):
            return False  # too much data to copy
        out += [
            b"".join(
                [b"*2\r\n", format_of(len(name)), _ARRAY_HEADS[len(words)], *map(format_of, map(len, words))]
            )
            % (name, *words)
            for name, words in zip(names, lists, strict=True)
        ]
    except TypeError, IndexError, ValueError:
        return False
    return True


def _items(out: list[bytes], items: Sequence[Reply], proto: int) -> None:
    if len(items) >= MANY and (_append_entries if type(items[0]) is list else append_repeated)(out, items):
        return
    for item in items:
        kind = type(item)
        if kind is bytes and len(item) < SHORT:
            out += BULK_HEADS[len(item)], item, CRLF
        elif kind is int:
            out.append(b":%d\r\n" % item)
        else:
            ENCODERS.get(kind, append)(out, item, proto)


def _array(out: list[bytes], value: Sequence[Reply], proto: int) -> None:
    size = len(value)
    out.append(_ARRAY_HEADS[size] if size < SHORT else b"*%d\r\n" % size)
    _items(out, value, proto)


def _popped(out: list[bytes], value: Popped, proto: int) -> None:
    if type(element := value[-1]) is bytes:  # the reply of BLPOP, which every replica encodes
        out += b"*2\r\n$%d\r\n%b\r\n$%d\r\n" % (len(value[0]), value[0], len(element)), element, CRLF
    else:
        _array(out, value, proto)


def _members(out: list[bytes], value: Members, proto: int) -> None:
    out.append((b"*%d\r\n" if proto == 2 else b"~%d\r\n") % len(value))
    _items(out, value, proto)


def _pairs(out: list[bytes], value: Pairs, proto: int) -> None:
    flat = [*chain.from_iterable(value)]
    has_scores = {*map(type, flat[1::2])} == _ONLY_FLOATS
    if has_scores:
        flat[1::2] = format_floats(flat[1::2])
    if proto == 2:
        _array(out, flat, proto)
    elif has_scores and {*map(type, flat[::2])} == _ONLY_BYTES and max(map(len, flat)) <= LONG:
        out.append(b"*%d\r\n" % len(value))
        for at in range(0, len(flat), 2 * _PIECE):
            piece = flat[at : at + 2 * _PIECE]
            formats = b",%b\r\n*2\r\n".join([_FORMATS[len(member)] for member in piece[::2]])
            out.append((b"*2\r\n" + formats + b",%b\r\n") % (*piece,))
    else:
        _array(out, value, proto)


def _keyed(out: list[bytes], value: Keyed, proto: int) -> None:
    if proto == 2:
        _array(out, value, proto)
    else:
        out.append(b"%%%d\r\n" % len(value))
        _items(out, list(chain.from_iterable(value)), proto)


def _push(out: list[bytes], value: Push, proto: int) -> None:
    out.append((b"*%d\r\n" if proto == 2 else b">%d\r\n") % len(value))
    _items(out, value, proto)


def _map(out: list[bytes], value: dict[Reply, Reply], proto: int) -> None:
    out.append(b"*%d\r\n" % (2 * len(value)) if proto == 2 else b"%%%d\r\n" % len(value))
    flat: list[Reply] = [None] * (2 * len(value))
    flat[::2], flat[1::2] = value, value.values()
    _items(out, flat, proto)


def _float(out: list[bytes], value: float, proto: int) -> None:
    text = format_float(value)
    if proto == 2:
        _bulk(out, text, proto)
    else:
        out.append(b",%b\r\n" % text)


def _digits(out: list[bytes], value: Digits, proto: int) -> None:
    if proto == 2:
        _bulk(out, value.text, proto)
    else:
        out.append(b",%b\r\n" % value.text)


def _bool(out: list[bytes], value: bool, proto: int) -> None:
    if proto == 2:
        out.append(SMALL_INTS[value])
    else:
        out.append(b"#t\r\n" if value else b"#f\r\n")


def _verbatim(out: list[bytes], value: Verbatim, proto: int) -> None:
    if proto == 2:
        _bulk(out, value.text, proto)
    else:
        out.append(b"=%d\r\n%b:%b\r\n" % (len(value.text) + 4, value.kind, value.text))


def _big_number(out: list[bytes], value: BigNumber, proto: int) -> None:
    if proto == 2:
        _bulk(out, value.text, proto)
    else:
        out.append(b"(%b\r\n" % value.text)


def _attributed(out: list[bytes], value: Attributed, proto: int) -> None:
    if proto == 3:
        out.append(b"|%d\r\n" % len(value.attributes))
        _items(out, list(chain.from_iterable(value.attributes.items())), proto)
    append(out, value.value, proto)


def _by_protocol(out: list[bytes], reply: ByProtocol, proto: int) -> None:
    append(out, reply.value_for(proto), proto)


def _pre_encoded(out: list[bytes], reply: PreEncoded, proto: int) -> None:
    if proto == reply.proto:
        out += reply.pieces
    else:  # a later command of the same transaction has changed the protocol
        append(out, reply.value, proto)


ENCODERS: Final[dict[type, Callable[[list[bytes], Any, int], None]]] = {
    bytes: _bulk,
    int: _integer,
    type(None): _null,
    Status: _wire,
    list: _array,
    tuple: _array,
    Popped: _popped,
    dict: _map,
    Members: _members,
    Pairs: _pairs,
    Keyed: _keyed,
    Push: _push,
    Pushes: _items,
    float: _float,
    Digits: _digits,
    bool: _bool,
    Verbatim: _verbatim,
    BigNumber: _big_number,
    Attributed: _attributed,
    ByProtocol: _by_protocol,
    PreEncoded: _pre_encoded,
    _NullArray: _null_array,
}

COLLECTIONS: Final = frozenset((list, dict, Popped, Members, Pairs, Keyed, PreEncoded))
"""Types of replies that may be large without being one string."""
COMPOSITES: Final = COLLECTIONS | {tuple, ByProtocol, Verbatim, BigNumber}
"""`COLLECTIONS`, plus the types that may wrap one or hold a long text. These count toward output limits."""


def append(out: list[bytes], reply: Reply, proto: int) -> None:
    """Append the encoding of `reply` to `out` in pieces, which the caller joins once. `proto` is 2 or 3."""
    encoder = ENCODERS.get(type(reply))
    if encoder is not None:
        encoder(out, reply, proto)
    elif isinstance(reply, ReplyError):
        out.append(reply.wire)
    else:
        raise TypeError(f"no RESP encoding for {type(reply).__name__}")


def size_of(reply: Reply) -> int:
    """Return the approximate bytes of a reply: those of its strings, and 8 for each element."""
    if type(reply) is bytes:
        return len(reply)
    if type(reply) is Popped and type(reply[-1]) is bytes:
        return 16 + len(reply[0]) + len(reply[1])
    size = 0
    left = [reply]
    while left:
        each = left.pop()
        if type(each) is bytes:
            size += len(each)
        elif isinstance(each, (list, tuple)):
            size += 8 * len(each)
            if {*map(type, each)} == _ONLY_BYTES:
                size += sum(map(len, each))
            else:
                left += each
        elif isinstance(each, dict):
            left += [*each], [*each.values()]
        elif isinstance(each, (Status, Verbatim, BigNumber)):
            size += len(each.text)
        elif isinstance(each, ByProtocol):
            size += max(size_of(each.resp2), size_of(each.resp3))
        elif isinstance(each, PreEncoded):
            size += each.size
        elif isinstance(each, ReplyError):
            size += len(str(each))
    return size


def encode(reply: Reply, proto: int = 2) -> bytes:
    """Return the encoding of one reply."""
    out: list[bytes] = []
    append(out, reply, proto)
    return b"".join(out)
