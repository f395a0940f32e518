"""Validates JSON from clients, and converts it to the *canonical* text that IronKV stores.

Canonical text has no whitespace, no duplicate member names, as few escapes as possible, and the shortest form
of each number. It is the same text that Redis's JSON.GET returns. Replicas compare checksums of the stored
text, so all nodes must produce identical bytes. The library msgspec does the encoding, and `check_library`
verifies at startup that the installed version produces the expected bytes.

Error messages never quote msgspec, whose wording may change between versions. The replies of writes are
stored in the replicated state, so they too must be identical on all nodes.
"""

import re
from itertools import accumulate
from math import isinf
from typing import Any, Final

import msgspec

from ironkv.errors import CommandError, FatalError

type Decoded = Any
"""A JSON value as Python objects: a dict with str keys, a list, a str, an int, a float, a bool or None."""

DEPTH_MAX: Final = 127
"""Maximum arrays and objects that enclose each other, as in Redis."""
INTEGER_MIN: Final = -(1 << 63)
INTEGER_MAX: Final = (1 << 64) - 1
"""Range of integers. As in Redis, an integer beyond it becomes a float."""

TOO_DEEP: Final = f"ERR recursion limit exceeded: a JSON document may have {DEPTH_MAX} levels"
_MALFORMED: Final = "ERR expected value: the JSON text is malformed, or a number in it is out of range"

_decode: Final = msgspec.json.Decoder().decode
encode: Final = msgspec.json.Encoder().encode
"""Returns the canonical text of a `Decoded` value."""
_skip: Final = msgspec.json.Decoder(msgspec.Raw).decode


def _translation(replacements: dict[bytes, bytes]) -> bytes:
    """Return a table for `bytes.translate` that replaces each byte of a key, and all others by a blank."""
    table = bytearray(b" " * 256)
    for originals, replacement in replacements.items():
        for original in originals:
            table[original] = replacement[0]
    return bytes(table)


def _all_but(kept: bytes) -> bytes:
    return bytes(byte for byte in range(256) if byte not in kept)


_AS_LEVELS: Final = _translation({b"[{": b"\x01", b"]}": b"\xff", b'"': b'"'})
"""Turns each bracket into the change of the depth, as a signed byte."""
_NO_LEVELS: Final = _all_but(b'[{]}"')
_NO_OPENING: Final = _all_but(b"[{")
_NO_SEPARATORS: Final = _all_but(b"[{,:")
_AS_DIGITS: Final = _translation({b"0123456789": b"0", b".": b"."})
_LONG_INTEGER: Final = b"0" * 19
"""The digits of the shortest integer that may be out of range, after `_AS_DIGITS`."""
_AS_EXPONENTS: Final = _translation({b"0123456789": b"0", b"eE": b"e", b",]} \t\r\n": b","})
_find_large_exponent: Final = re.compile(rb"e000+,").search
"""Finds an exponent of three or more digits, after `_AS_EXPONENTS`. A comma stands for the number's end."""
_remove_strings: Final = re.compile(rb'"[^"]*+"?').sub
_find_offset: Final = re.compile(r"\(byte (\d+)\)").search


def decode(text: bytes) -> Decoded:
    """Decode canonical JSON text to Python objects. Text from a client must go through `canonical` first.

    msgspec needs 25 microseconds for a number with a large exponent, such as `1e308`, which is a hundred
    times as long as usual. So if the text has such a number, Python's `float` parses the floats instead. Both
    round correctly, so the result is the same.
    """
    if _has_large_exponent(text):
        return _decode_with_python_floats(text)
    return _decode(text)


def _has_large_exponent(text: bytes) -> bool:
    marks = text.translate(_AS_EXPONENTS, b"+-")
    first = marks.find(b"0e000")  # this is much faster than the regular expression
    return first >= 0 and _find_large_exponent(marks, first) is not None


def _finite_float(text: str) -> float:
    number = float(text)
    if isinf(number):
        raise ValueError("the number is out of range")
    return number


_decode_with_python_floats: Final = msgspec.json.Decoder(float_hook=_finite_float).decode


def count_values(text: bytes) -> int:
    """Return an upper bound of the values and names in a text. This takes about a nanosecond a byte."""
    return 1 + len(text.translate(None, _NO_SEPARATORS))


def depth_of(text: bytes) -> int:
    """Return the number of arrays and objects that enclose each other. The text may be malformed."""
    if b"\\" in text:
        text = text.replace(b"\\\\", b"").replace(b'\\"', b"")
    # Most strings contain no bracket. Removing them first leaves little for the slower regular expression.
    levels = text.translate(_AS_LEVELS, _NO_LEVELS).replace(b'""', b"")
    return max(accumulate(memoryview(_remove_strings(b"", levels)).cast("b"), initial=0))


def check_depth(text: bytes, enclosing: int = 0) -> None:
    """Raise CommandError if a JSON value would be nested more than `DEPTH_MAX` levels deep.

    `enclosing` is the number of arrays and objects around the place where the value will be stored.

    Call this before decoding. Otherwise msgspec may raise RecursionError, at a depth that depends on the
    caller's stack and so differs between nodes. A node that gets that error while it applies a log entry must
    exit.
    """
    allowed = DEPTH_MAX - enclosing
    if len(text.translate(None, _NO_OPENING)) > allowed and depth_of(text) > allowed:
        raise CommandError(TOO_DEEP)


def check_syntax(text: bytes) -> None:
    """Raise CommandError, with the line and column, if a client's JSON text has a syntax error.

    This is a cheap check that builds no Python objects. It does not detect invalid UTF-8 or numbers that are
    out of range, which `canonical` rejects later.
    """
    check_depth(text)
    try:
        _skip(text)
    except msgspec.DecodeError as error:
        found = _find_offset(str(error))
        offset = len(text) if found is None else int(found[1])
        line = 1 + text.count(b"\n", 0, offset)
        column = offset - text.rfind(b"\n", 0, offset)
        raise CommandError(f"ERR expected value at line {line} column {column}") from None


def canonical(text: bytes) -> bytes:
    """Return the canonical form of a client's text. Raises CommandError."""
    check_depth(text)
    try:
        value = decode(text)
        digits = text.translate(_AS_DIGITS)
        if b" " + _LONG_INTEGER in digits or digits.startswith(_LONG_INTEGER):
            value = _with_integers_in_range(value)
    except ValueError, OverflowError, msgspec.DecodeError:
        raise CommandError(_MALFORMED) from None
    return trimmed(encode(value))


def trimmed(encoded: bytes) -> bytes:
    """Return a tight copy of msgspec's output for storing. The output's buffer is up to 50 % too large."""
    return bytes(memoryview(encoded))


def _with_integers_in_range(value: Decoded) -> Decoded:
    """Return a value with floats in place of its integers that are out of range. Raises OverflowError."""
    kind = type(value)
    if kind is int and not INTEGER_MIN <= value <= INTEGER_MAX:
        return float(value)
    if kind is list:
        return [_with_integers_in_range(element) for element in value]
    if kind is dict:
        return {name: _with_integers_in_range(member) for name, member in value.items()}
    return value


_SAMPLE: Final = (
    rb'{"b": 0, "a": [1E21, 1e16, 1e15, 1e-5, 1e-6, 2.50, -0.0, -0, 0.1, 5e-324, 1.7976931348623157e308,'
    rb' 9007199254740993.0, 18446744073709551615, 18446744073709551616], "b": "\u00e9\/\u0008\u001F\n\u007f"}'
)
_SAMPLE_AS_STORED: Final = (
    b'{"b":"\xc3\xa9/\\b\\u001f\\n\x7f","a":[1e21,1e16,1000000000000000.0,0.00001,1e-6,2.5,-0.0,0,0.1,5e-324,'
    b"1.7976931348623157e308,9007199254740992.0,18446744073709551615,1.8446744073709552e19]}"
)


def check_library() -> None:
    """Raise FatalError if the installed msgspec formats JSON differently from the tested versions.

    The node must not start in that case, because it would store different bytes than the other replicas.
    """
    written = canonical(_SAMPLE)
    if written == _SAMPLE_AS_STORED:
        written = encode(_decode(written))  # the first time, Python has read the floats
    if written != _SAMPLE_AS_STORED:
        raise FatalError(
            f"msgspec {msgspec.__version__} writes JSON in another form than IronKV stores it ({written!r}): "
            "install the version of msgspec that the other nodes have"
        )
