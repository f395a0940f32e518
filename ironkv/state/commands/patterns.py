r"""Glob-style patterns as Redis matches them, for KEYS, SCAN MATCH, PSUBSCRIBE and ACL rules.

A pattern can contain these special elements:

    *     any bytes, or none      [abc]    one of these bytes
    ?     any one byte            [^abc]   one byte that is not among these
    \x    the byte x itself       [a-z]    one byte of a range, whose ends may be in either order

The behaviour equals that of `stringmatchlen` in Redis's util.c, even for odd patterns. An unclosed `[`
extends to the end of the pattern. In `[a-]`, the `]` is the end of a range. Ranges compare bytes as signed
chars, as on x86.

A pattern is translated into a regular expression, which is far faster than a loop in Python. Each piece
between two stars matches a fixed number of bytes, so its leftmost match is always good enough. The expression
uses atomic groups to rule out backtracking, so a pattern such as `*a*a*a*a*b` cannot take exponential time.
"""

import re
from collections.abc import Callable
from typing import Final

from ironkv.state.types.recent import recent

STARS_MAX: Final = 1_000
"""Maximum stars of a pattern. In Redis, a pattern that nests deeper matches nothing."""

MATCHES_NOTHING: Final = b"(?!)"
CACHED_BYTES: Final = 512
"""Bytes of a pattern up to which it stays compiled among many others."""
COMPILED_BYTES: Final = 20
"""Memory of a compiled pattern for each of its bytes."""


def matcher(pattern: bytes) -> Callable[[bytes], object]:
    """Return a function whose result is true for bytes that match the pattern."""
    return _long_matcher(pattern) if len(pattern) > CACHED_BYTES else _short_matcher(pattern)


@recent(256)
def _short_matcher(pattern: bytes) -> Callable[[bytes], object]:
    return re.compile(_regex(pattern), re.DOTALL).match


@recent(1)  # one request may need it twice
def _long_matcher(pattern: bytes) -> Callable[[bytes], object]:
    compiled = re.compile(_regex(pattern), re.DOTALL)
    re.purge()  # the module would keep 512 of them
    return compiled.match


def compile_ns(pattern: bytes) -> int:
    """Estimate the nanoseconds that `matcher` takes."""
    return 50_000 * bool(pattern) + 3_000 * len(pattern) + 60_000 * pattern.count(b"[")


def beginning(pattern: bytes) -> bytes | None:
    """Return the prefix of a pattern that is a fixed prefix and one star (`user:*`), else None."""
    fixed = pattern[:-1]
    if not fixed or pattern[-1:] != b"*" or _special(fixed):
        return None
    return fixed


def literal_prefix(pattern: bytes) -> bytes:
    """Return the bytes in front of the first special character. Every match begins with them."""
    special = _special(pattern)
    return pattern if special is None else pattern[: special.start()]


_SIGN: Final = 0x80
"""Bit that, if flipped, orders bytes as signed chars."""
_special: Final = re.compile(rb"[*?\[\\]").search


def _regex(pattern: bytes) -> bytes:
    pieces = _pieces(pattern)
    head = pieces[0]
    tail = pieces[-1]
    if len(pieces) == 1:
        return head + rb"\Z"
    if pieces == [b"", b""]:
        return b"."  # `*` does not match the empty string, only the empty pattern does. KEYS checks for `*`.
    if len(pieces) - (1 if tail else 2) > STARS_MAX:
        return MATCHES_NOTHING
    middle = b"".join(b"(?>.*?%b)" % piece for piece in pieces[1:-1])
    return head + middle + b".*" + (tail + rb"\Z" if tail else b"")


def _pieces(pattern: bytes) -> list[bytes]:
    """Return regular expressions for the pieces between the stars. A run of stars counts as one."""
    pieces: list[list[bytes]] = [[]]
    index = 0
    end = len(pattern)
    while index < end:
        char = pattern[index : index + 1]
        index += 1
        if char == b"*":
            if pieces[-1] or len(pieces) == 1:
                pieces.append([])
        elif char == b"?":
            pieces[-1].append(b".")
        elif char == b"[":
            one_byte, index = _class(pattern, index)
            pieces[-1].append(one_byte)
        else:
            if char == b"\\" and index < end:
                char = pattern[index : index + 1]
                index += 1
            pieces[-1].append(re.escape(char))
    return [b"".join(piece) for piece in pieces]


def _class(pattern: bytes, index: int) -> tuple[bytes, int]:
    """Return the regular expression of the class that begins after `[`, and the index after the class."""
    end = len(pattern)
    negated = pattern[index : index + 1] == b"^"
    if negated:
        index += 1
    wanted = bytearray(256)
    while index < end and pattern[index] != ord("]"):
        if pattern[index] == ord("\\") and end - index >= 2:
            wanted[pattern[index + 1] ^ _SIGN] = 1
            index += 2
        elif end - index >= 3 and pattern[index + 1] == ord("-"):
            first, last = sorted((pattern[index] ^ _SIGN, pattern[index + 2] ^ _SIGN))
            wanted[first : last + 1] = b"\1" * (last + 1 - first)
            index += 3
        else:
            wanted[pattern[index] ^ _SIGN] = 1
            index += 1
    # Ranges compile ten times as fast as their single bytes.
    runs = re.finditer(b"\0+" if negated else b"\1+", wanted[_SIGN:] + wanted[:_SIGN])
    members = b"".join(b"\\x%02x-\\x%02x" % (run.start(), run.end() - 1) for run in runs)
    return (b"[%b]" % members if members else MATCHES_NOTHING), index + 1
