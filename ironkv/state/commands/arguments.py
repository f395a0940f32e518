"""Argument parsing: integers, floats and expiry times, with Redis's strictness and error texts."""

import re
from collections.abc import Iterator
from math import isinf
from typing import Final

from msgspec import Struct

from ironkv.errors import CommandError, CommandSyntaxError, LimitExceeded, NotInteger
from ironkv.state.keyspace.keyspace import DATABASES

INT64_MIN: Final = -(2**63)
INT64_MAX: Final = 2**63 - 1
INT32_MIN: Final = -(2**31)
INT32_MAX: Final = 2**31 - 1
UINT64_MAX: Final = 2**64 - 1

STRING_MAX: Final = 512 * 1024 * 1024
"""Maximum bytes of a string (Redis's proto-max-bulk-len)."""

RANDOM_MAX: Final = 1_000_000
"""Maximum elements that one SRANDMEMBER, HRANDFIELD or ZRANDMEMBER returns with repetition."""

FLOAT_TEXT_MAX: Final = 5 * 1024 - 1
"""Maximum bytes of a float. Redis copies the text to a buffer (MAX_LONG_DOUBLE_CHARS)."""

PLAIN_INTEGER_MAX: Final = 18
"""Maximum digits that always fit into 64 bits."""
PLAIN_FLOAT_MAX: Final = 300
"""Maximum bytes of a float without sign and exponent that can neither overflow nor underflow."""
SMALL_INTEGERS: Final = {b"%d" % number: number for number in range(-1, 33)}
"""Most counts, increments and indexes, by their text."""
# The quantifiers are possessive. Otherwise a long run of digits with a wrong end takes most of a second.
_is_decimal = re.compile(rb"[+-]?(?:[0-9]++\.?+[0-9]*+|\.[0-9]++)(?:[eE][+-]?[0-9]++)?\Z").match
_is_hexadecimal = re.compile(
    rb"[+-]?0[xX](?:[0-9a-fA-F]++\.?+[0-9a-fA-F]*+|\.[0-9a-fA-F]++)(?:[pP][+-]?\d++)?\Z"
).match
_is_infinity = re.compile(rb"[+-]?inf(?:inity)?\Z", re.I).match
_has_digit_but_zero = re.compile(rb"[+-]?(?:0[xX][0.]*+[1-9a-fA-F]|[0.]*+[1-9])").match
_is_cursor = re.compile(rb"\s*+([+-]?)(?=[0-9])0*+([0-9]{0,20})\Z").match
FOREIGN_CURSORS: Final = range((1 << 53) - (1 << 39), 1 << 53)
"""Cursors that the proxy has handed out for scans of the source Redis during a migration."""


def integer(text: bytes, error_text: str = "") -> int:
    """Parse a signed 64-bit integer in the only form that Redis accepts (string2ll).

    Blanks, `+` and leading zeros are not accepted. Raises NotInteger, with `error_text` if that is given.
    """
    size = len(text)
    if size <= 2 and text in SMALL_INTEGERS:
        return SMALL_INTEGERS[text]
    if size <= PLAIN_INTEGER_MAX and text.isdigit() and text[0] != 0x30:
        return int(text)
    if size > PLAIN_INTEGER_MAX + 2:  # INCR must not examine a long string
        raise NotInteger(error_text)
    digits = text if text.isdigit() else text[1:] if text[:1] == b"-" else b""
    if digits.isdigit() and (digits[0] != 0x30 or text == b"0"):
        if len(digits) <= PLAIN_INTEGER_MAX:
            return int(text)
        if len(digits) == PLAIN_INTEGER_MAX + 1 and INT64_MIN <= (value := int(text)) <= INT64_MAX:
            return value
    raise NotInteger(error_text)


def integer_between(text: bytes, minimum: int, maximum: int, error_text: str = "") -> int:
    """Parse an integer within bounds (getRangeLongFromObjectOrReply). Raises CommandError.

    `error_text` replaces both error texts: out of range, and not an integer.
    """
    value = integer(text, error_text)
    if minimum <= value <= maximum:
        return value
    raise CommandError(error_text or f"ERR value is out of range, value must between {minimum} and {maximum}")


def int32(text: bytes, error_text: str = "") -> int:
    """Parse an integer that fits C's `int` (getIntFromObjectOrReply). Raises CommandError."""
    return integer_between(text, INT32_MIN, INT32_MAX, error_text)


def timeout_in_ms(text: bytes) -> int:
    """Parse a timeout that the client gives in milliseconds, as for WAIT. Raises CommandError."""
    timeout_ms = integer(text, "ERR timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError("ERR timeout is negative")
    return timeout_ms


def signed_count(text: bytes) -> int:
    """Parse a number of elements whose sign has a meaning of its own. Raises CommandError."""
    return integer_between(text, -INT64_MAX, INT64_MAX)  # the absolute value must fit into 64 bits


def check_random_count(count: int) -> None:
    """Raise LimitExceeded if the negative count of SRANDMEMBER or a similar command is too large.

    A negative count allows repeated elements, so the size of the collection does not limit the reply. IronKV
    limits it to `RANDOM_MAX` elements. Redis has no such limit.
    """
    if count < -RANDOM_MAX:
        raise LimitExceeded(
            f"ERR value is out of range: a negative count may ask for at most {RANDOM_MAX} elements"
        )


def database_index(text: bytes) -> int:
    """Parse the index of an existing database. Raises CommandError."""
    index = int32(text)
    if not 0 <= index < DATABASES:
        raise CommandError("ERR DB index is out of range")
    return index


def real(text: bytes, error_text: str = "ERR value is not a valid float") -> float:
    """Parse a finite or infinite double as strtod does. Raises CommandError.

    NaN and numbers that overflow or underflow are rejected.
    """
    if len(text) <= PLAIN_FLOAT_MAX and text.replace(b".", b"", 1).isdigit():
        return float(text)
    value = None
    if len(text) <= FLOAT_TEXT_MAX:
        if _is_decimal(text) or _is_infinity(text):
            value = float(text)
        elif _is_hexadecimal(text):
            try:
                value = float.fromhex(text.decode())
            except OverflowError:
                pass
    if value is None or _was_out_of_range(text, value):
        raise CommandError(error_text)
    return value


def _was_out_of_range(text: bytes, value: float) -> bool:
    """Return whether strtod would report ERANGE: the value is infinite or zero, but the text is not."""
    if isinf(value):
        return not _is_infinity(text)
    return value == 0 and _has_digit_but_zero(text) is not None


def cursor(text: bytes) -> int:
    """Parse a SCAN cursor as an unsigned 64-bit number, as Redis's string2ull does. Raises CommandError.

    Like Redis, this function rejects `-1`, but accepts variants such as `-01`, which wrap around as in C's
    strtoull. During a migration from Redis, a client may still hold a cursor from a scan of the old Redis
    server. Such a cursor lies in the range `FOREIGN_CURSORS`, and is returned as 0, so that the scan starts
    again.
    """
    text = text.partition(b"\0")[0]
    match = _is_cursor(text)
    number = int(match[2] or b"0") if match else -1
    if match is None or number > UINT64_MAX or (0 < number <= -INT64_MIN and text == b"-%d" % number):
        raise CommandError("ERR invalid cursor")
    if number in FOREIGN_CURSORS:
        return 0
    return -number & UINT64_MAX if match[1] == b"-" else number


def next_word(words: Iterator[bytes]) -> bytes:
    """Return the argument of an option. Raises CommandSyntaxError if it is missing."""
    word = next(words, None)
    if word is None:
        raise CommandSyntaxError
    return word


def check_string_size(size: int) -> None:
    """Reject a string that is longer than `STRING_MAX`. Raises CommandError."""
    if size > STRING_MAX:
        raise CommandError("ERR string exceeds maximum allowed size (proto-max-bulk-len)")


class Expiry(Struct, frozen=True, gc=False):
    """An expiry time as the client sent it, in milliseconds."""

    amount_ms: int
    relative: bool
    command: str

    def at(self, now_ms: int) -> int:
        """Return the deadline of a command that is applied at `now_ms`. Raises CommandError."""
        deadline_ms = self.amount_ms + now_ms if self.relative else self.amount_ms
        if deadline_ms > INT64_MAX:
            raise invalid_expire_time(self.command)
        return deadline_ms


def invalid_expire_time(command: str) -> CommandError:
    return CommandError(f"ERR invalid expire time in '{command}' command")


EXPIRY_UNITS: Final = {b"EX": (1000, True), b"PX": (1, True), b"EXAT": (1000, False), b"PXAT": (1, False)}
"""Option -> (milliseconds per unit, relative)."""


def positive_expiry(option: bytes, text: bytes, command: str) -> Expiry:
    """Parse the number `text` that follows the option EX, PX, EXAT or PXAT.

    `option` must be in upper case. `command` is the name for error messages. Raises CommandError unless the
    number is a positive integer that fits into 64 bits as milliseconds.
    """
    unit_ms, relative = EXPIRY_UNITS[option]
    amount_ms = integer(text) * unit_ms
    if not 0 < amount_ms <= INT64_MAX:
        raise invalid_expire_time(command)
    return Expiry(amount_ms, relative, command)
