"""Converts between Unix times and text, for the functions `timefmt` and `parsetime` of FT.AGGREGATE.

Times are in seconds and in UTC, and formats are those of C's `strftime`. This file has its own parser,
because Python's `strptime` does not support `%F`, `%T` and `%s`. `strptime` also holds a lock while it
compiles regular expressions. If a slow query were aborted at that point, the lock might never be released.
"""

import re
import time
from datetime import date
from typing import Final

DAY_S: Final = 86_400
TEXT_BYTES_MAX: Final = 1_023
"""Maximum bytes of a format, and of a formatted time. Longer ones give null."""

_EPOCH: Final = date(1970, 1, 1)
_MONTHS: Final = b"january february march april may june july august september october november december"
_WEEKDAYS: Final = b"monday tuesday wednesday thursday friday saturday sunday"
_MONTH_NUMBERS: Final = {name[:3]: number for number, name in enumerate(_MONTHS.split(), 1)}
_PIECE: Final = re.compile(rb"%.?|.", re.DOTALL)
_ABBREVIATIONS: Final = {
    b"%F": b"%Y-%m-%d",
    b"%T": b"%H:%M:%S",
    b"%D": b"%m/%d/%y",
    b"%R": b"%H:%M",
    b"%e": b"%d",
    b"%B": b"%b",
    b"%h": b"%b",
    b"%A": b"%a",
    b"%n": b" ",
    b"%t": b" ",
}
_RANGES: Final = {
    b"%Y": range(1, 10_000),
    b"%y": range(100),
    b"%m": range(1, 13),
    b"%d": range(1, 32),
    b"%j": range(1, 367),
    b"%H": range(24),
    b"%I": range(1, 13),
    b"%M": range(60),
    b"%S": range(62),
    b"%s": range(10**12),
}
"""Values of the conversions that read a number."""


def _names(names: bytes) -> re.Pattern[bytes]:
    return re.compile(b"|".join(name + b"|" + name[:3] for name in names.split()), re.IGNORECASE)


_PATTERNS: Final = {
    **{piece: re.compile(rb" *+\d{1,%d}" % len(str(values[-1]))) for piece, values in _RANGES.items()},
    b"%b": _names(_MONTHS),
    b"%a": _names(_WEEKDAYS),
    b"%p": re.compile(rb"[ap]m", re.IGNORECASE),
    b"%z": re.compile(rb"Z|[-+]\d\d(:?[0-5]\d)?"),
    b"%Z": re.compile(rb"UTC|GMT"),
    b"%%": re.compile(rb"%"),
    b" ": re.compile(rb"\s*+"),
}


def parts_of(seconds: float) -> time.struct_time | None:
    """Return the date and the time of day, or None if the number is out of range."""
    try:
        return time.gmtime(int(seconds))
    except ValueError, OverflowError, OSError:
        return None


def format_time(seconds: float, template: bytes) -> bytes | None:
    """Return a time as text, or None if the time or the format is not valid."""
    parts = parts_of(seconds)
    if parts is None or len(template) > TEXT_BYTES_MAX:
        return None
    # C's `%s` would take the parts for a local time.
    template = b"%%".join(each.replace(b"%s", b"%d" % seconds) for each in template.split(b"%%"))
    try:
        text = time.strftime(template.decode(), parts).encode()
    except ValueError, OverflowError:
        return None
    return text if 0 < len(text) <= TEXT_BYTES_MAX else None


def parse_time(text: bytes, template: bytes) -> float | None:
    """Return the time with which a text begins, or None if the text does not fit the format."""
    if len(template) > TEXT_BYTES_MAX:
        return None
    text = text[:TEXT_BYTES_MAX]
    found: dict[bytes, bytes] = {}
    at = 0
    for piece in _PIECE.findall(_PIECE.sub(lambda each: _ABBREVIATIONS.get(each[0], each[0]), template)):
        pattern = _PATTERNS.get(b" " if piece.isspace() else piece)
        if pattern is None:
            if piece.startswith(b"%") or not text.startswith(piece, at):
                return None
            at += 1
            continue
        match = pattern.match(text, at)
        if match is None or (piece in _RANGES and int(match[0]) not in _RANGES[piece]):
            return None
        found[piece] = match[0]
        at = match.end()
    if b"%s" in found:
        return float(found[b"%s"])
    return float(DAY_S * _days_since_epoch(found) + _seconds_of_day(found))


def _days_since_epoch(found: dict[bytes, bytes]) -> int:
    year = int(found.get(b"%Y", 1900))
    if b"%y" in found:  # POSIX: from 1969 to 2068
        year = 1969 + (int(found[b"%y"]) - 69) % 100
    month = int(found.get(b"%m", 1))
    if b"%b" in found:
        month = _MONTH_NUMBERS[found[b"%b"][:3].lower()]
    day = int(found.get(b"%d", 1))
    if b"%j" in found:
        month = 1
        day = int(found[b"%j"])
    return (date(year, month, 1) - _EPOCH).days + day - 1


def _seconds_of_day(found: dict[bytes, bytes]) -> int:
    hour = int(found.get(b"%H", 0))
    if b"%I" in found:
        hour = int(found[b"%I"]) % 12 + 12 * (found.get(b"%p", b"").lower() == b"pm")
    minutes = 60 * hour + int(found.get(b"%M", 0))
    zone = found.get(b"%z", b"Z").replace(b":", b"")
    if zone != b"Z":
        offset = 60 * int(zone[1:3]) + int(zone[3:] or 0)
        minutes += offset if zone.startswith(b"-") else -offset
    return 60 * minutes + int(found.get(b"%S", 0))
