"""Strings that Redis stores as integers. Encodings of values and Redis's binary formats depend on them."""

import re
from typing import Final

_INT64_MAX: Final = 2**63 - 1

_looks_like_int = re.compile(rb"(?:0|-?[1-9][0-9]{0,18})\Z").match


def is_int64(text: bytes) -> bool:
    """Return whether the text is a signed 64-bit integer, written exactly as Redis would print it.

    `007` and `+7` are not, because storing them as numbers would change the text.
    """
    return _looks_like_int(text) is not None and -_INT64_MAX - 1 <= int(text) <= _INT64_MAX
