"""Reads the fields of a JSON object from which the middle is missing.

The libraries put a job's name, id, queue and error before and behind its arguments. So the fields are read
from both ends, up to the one that is cut.
"""

import json
import re
from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

FIELDS_MAX: Final = 200
"""Maximum fields that are tried at each end, including those of nested objects."""

_FIELD: Final = re.compile(r'[{,] ?"(\w{1,40})": ?')
_value_at: Final = json.JSONDecoder().raw_decode


@dataclass(slots=True, frozen=True)
class CutValue:
    """The value that is not whole."""

    beginning: str
    """Its first characters, in JSON."""


def outer_fields(text: str, characters: int) -> dict[str, Any]:
    """Return the fields at both ends of an object. The one that is cut keeps this many `characters`."""
    fields: dict[str, Any] = {}
    at = 0
    for _ in range(FIELDS_MAX):
        if (field := _FIELD.match(text, at)) is None:
            break
        try:
            fields[field[1]], at = _value_at(text, field.end())
        except ValueError, RecursionError:
            fields[field[1]] = CutValue(text[field.end() : field.end() + characters])
            break
    end = len(text) - 1
    for field in reversed(deque(_FIELD.finditer(text, at), FIELDS_MAX)):
        with suppress(ValueError, RecursionError):
            value, stop = _value_at(text, field.end())
            if stop == end and field[0][0] == ",":  # a field of a nested object ends earlier
                fields.setdefault(field[1], value)
                end = field.start()
    return fields
