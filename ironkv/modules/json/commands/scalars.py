"""Commands for numbers, strings and booleans, such as JSON.NUMINCRBY, STRAPPEND, STRLEN and TOGGLE."""

import math
import operator
from collections.abc import Callable
from decimal import Context
from typing import Any, Final

from ironkv.errors import CommandError
from ironkv.modules.json.commands.access import (
    NO_KEY,
    NO_PATH,
    all_or_last,
    change_matches,
    check_maximum,
    check_texts,
    find_document,
    json_read,
    json_write,
    no_path_or,
    optional_path,
    parse_values,
    read_matches,
    reply_for_each,
    wrong_kind,
)
from ironkv.modules.json.state.nodes import BOOLEANS, NUMBERS, STRING, Node, kind_of
from ironkv.modules.json.state.path_parser import compile_path
from ironkv.modules.json.state.text import canonical, check_syntax, decode, encode
from ironkv.resp.replies import ByProtocol, Reply
from ironkv.state.commands.arguments import INT64_MAX, INT64_MIN
from ironkv.state.commands.table import Args
from ironkv.state.keyspace.keyspace import Database

NUMBER_BYTES_MAX: Final = 1_000
"""Maximum bytes of a number in a request."""
POWER_DIGITS: Final = 40
"""Digits with which a power is computed, before it is rounded to the 17 of a float."""
_WRAP: Final = 1 << 64

# -- numbers


def _parse_number(args: Args) -> int | float:
    """Check a request `NAME key path number`, and return its number. Raises CommandError."""
    compile_path(args[2])
    text = args[3]
    if len(text) <= NUMBER_BYTES_MAX:
        check_syntax(text)
    if len(text) > NUMBER_BYTES_MAX or text.lstrip()[0] not in NUMBERS:
        raise CommandError("bad input number")
    if text == b"-0":  # no integer has this sign, so Redis takes it for a float
        return -0.0
    try:
        number: int | float = decode(canonical(text))
    except CommandError:
        raise CommandError(f"ERR number out of range at line 1 column {len(text)}") from None
    return number


def _calculate(db: Database, args: Args, operation: Callable[[Any, Any], int | float], event: bytes) -> Reply:
    """Implement JSON.NUMINCRBY and its relatives: replace each matching number n by `operation(n, operand)`.

    As in Redis, if both numbers are signed 64-bit integers, so is the result, and it wraps around on
    overflow. Otherwise the calculation uses floats. A RESP2 client gets the results as JSON text. A RESP3
    client always gets an array, even for a legacy path (one without `$`).
    """
    operand = _parse_number(args)
    path = compile_path(args[2])

    def calculate(node: Node) -> tuple[Node, Reply]:
        number = decode(node)
        if all(type(each) is int and each <= INT64_MAX for each in (number, operand)):
            result = operation(number, operand)
        else:
            result = operation(float(number), float(operand))
        if isinstance(result, int):
            result = (result - INT64_MIN) % _WRAP + INT64_MIN
        elif not math.isfinite(result):
            raise CommandError("result is not a number")
        return encode(result), result

    results, suitable = change_matches(db, args[1], path, NUMBERS, calculate, event)
    if not path.is_legacy:
        return ByProtocol(encode(results), results)
    if not suitable:
        return ByProtocol(no_path_or("does not contains a number"), results)
    return ByProtocol(encode(results[max(suitable)]), results)


def _power(base: int | float, exponent: int | float) -> int | float:
    """Return `base ** exponent`, the same on every machine. The C library's `pow` may round differently."""
    if isinstance(base, int) and isinstance(exponent, int):
        return pow(base, exponent % (1 << 32), _WRAP)  # Redis cuts the exponent to 32 bits without a sign
    if exponent == 0:
        return 1.0
    context = Context(prec=POWER_DIGITS, Emin=-999, Emax=999, traps=[])
    return float(context.power(context.create_decimal(base), context.create_decimal(exponent)))


@json_write("JSON.NUMINCRBY", 4, _parse_number, "+accumulates")
def json_numincrby(db: Database, args: Args, now_ms: int) -> Reply:
    """JSON.NUMINCRBY key path number."""
    return _calculate(db, args, operator.add, b"json.numincrby")


@json_write("JSON.NUMMULTBY", 4, _parse_number, "+accumulates")
def json_nummultby(db: Database, args: Args, now_ms: int) -> Reply:
    """JSON.NUMMULTBY key path number."""
    return _calculate(db, args, operator.mul, b"json.nummultby")


@json_write("JSON.NUMPOWBY", 4, _parse_number, "+accumulates")
def json_numpowby(db: Database, args: Args, now_ms: int) -> Reply:
    """JSON.NUMPOWBY key path number."""
    return _calculate(db, args, _power, b"json.numpowby")


# -- strings


def _check_strappend(args: Args) -> None:
    check_maximum(args, 4)
    check_texts(args[2:-1], args[-1:])


@json_write("JSON.STRAPPEND", -3, _check_strappend, "denyoom")
def json_strappend(db: Database, args: Args, now_ms: int) -> Reply:
    """Append a JSON string to strings, and return their bytes: JSON.STRAPPEND key [path] string."""
    path = optional_path(args[:-1])
    (suffix,) = parse_values(db, args[1], args[-1])

    def append(node: Node) -> tuple[Node, Reply]:
        if suffix[0] != STRING:
            raise wrong_kind("string")
        joined = node[:-1] + suffix[1:]
        return joined, _string_length(joined)

    changed = change_matches(db, args[1], path, b'"', append, b"json.strappend", suffix=suffix)
    return all_or_last(path, changed, "not a string")


def _string_length(node: Node) -> int:
    """Return the bytes of a string in UTF-8, without quotes and escapes."""
    return len(decode(node).encode()) if b"\\" in node else len(node) - 2


@json_read("JSON.STRLEN", -2)
def json_strlen(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the bytes of strings: JSON.STRLEN key [path]."""
    path = optional_path(args)
    document = find_document(db, args[1])
    if document is None:
        if path.is_legacy:
            return None
        raise CommandError(NO_KEY)
    nodes = read_matches(document, path)
    if not path.is_legacy:
        return reply_for_each(nodes, STRING, _string_length)
    if not nodes:
        raise CommandError(NO_PATH)
    if kind_of(nodes[0]) != STRING:
        raise wrong_kind("string")
    return _string_length(nodes[0])


# -- booleans


@json_write("JSON.TOGGLE", 3, optional_path, "denyoom +accumulates")
def json_toggle(db: Database, args: Args, now_ms: int) -> Reply:
    """Negate booleans: JSON.TOGGLE key path. The new value is 0 or 1, and text for a legacy path."""
    path = compile_path(args[2])

    def toggle(node: Node) -> tuple[Node, Reply]:
        is_true = node == b"false"
        text = b"true" if is_true else b"false"
        return text, text if path.is_legacy else int(is_true)

    changed = change_matches(db, args[1], path, BOOLEANS, toggle, b"json.toggle")
    return all_or_last(path, changed, "not a bool")
