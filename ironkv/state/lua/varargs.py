"""Rewrites the Lua functions that have more than three parameters in front of `...`.

Lua 5.1 reserves no stack space for these parameters, so a call that omits them writes beyond the stack
(CVE-2014-5461). Up to three still fit. So a function with more of them is split into nested functions:

    function f(a, b, c, d, ...) BODY end
    function f(a, b, c,...) return (function( d, ...) BODY end)(...) end

The body sees the same names and the same `...`, and no line number changes.
"""

import re
from collections.abc import Callable
from typing import Final

PARAMETERS_MAX: Final = 3
"""Maximum number of parameters in front of `...` that is safe, including the `self` of a method."""
LOCALS_MAX: Final = 200
"""Maximum number of parameters that Lua's compiler accepts."""
TOKENS_PER_POLL: Final = 2_000
"""Tokens of a source text that are scanned between two polls."""

_OPENING: Final = b"...) return (function("
_CLOSING: Final = b")(...) end"
_tokens = re.compile(
    rb"""--\[(=*)\[.*?(?:\]\1\]|\Z)|--[^\r\n]*|\[(=*)\[.*?(?:\]\2\]|\Z)|"[^"]*+"?|'[^']*+'?"""
    rb"|(?P<code>[\w\x80-\xff]+|\.\.\.|[:(,)])",
    re.DOTALL,
).finditer
"""Finds comments, strings, words and the punctuation of parameters, in a text without escaped quotes."""


def split_parameters(text: bytes, must_end: Callable[[], bool] = lambda: False) -> bytes | None:
    """Return the source text with at most `PARAMETERS_MAX` parameters in front of each `...`.

    The scan takes linear time for any text. It calls `must_end` regularly, and stops with the result None if
    that returns True.
    """
    unescaped = text
    for escape in (b"\\\\", b'\\"', b"\\'"):
        unescaped = unescaped.replace(escape, b"__")
    result = bytearray()
    copied = 0
    blocks: list[int] = []  # for each block that waits for its `end`, the number of functions added to it
    starts: list[int] | None = None  # in the head of a function, the offset at which each parameter begins

    def insert(at: int, addition: bytes) -> None:
        nonlocal copied
        result.extend(text[copied:at] + addition)
        copied = at

    for count, token in enumerate(_tokens(unescaped), 1):
        if count % TOKENS_PER_POLL == 0 and must_end():
            return None
        code = token["code"]
        if code in (b"function", b"if", b"do"):
            blocks.append(0)
            starts = [] if code == b"function" else None
        elif code == b"end":
            if blocks and (added := blocks.pop()):
                insert(token.end(), _CLOSING * added)
            starts = None
        elif starts is None:
            continue
        elif code == b")" or len(starts) > LOCALS_MAX + 1:
            starts = None
        elif code in (b":", b"(", b","):  # the colon of a method stands for its parameter `self`
            starts.append(token.end())
        elif code == b"...":
            for start in starts[PARAMETERS_MAX:-1:PARAMETERS_MAX]:
                insert(start, _OPENING)
                blocks[-1] += 1
            starts = None
    return bytes(result) + text[copied:]
