"""Literals that documents, queries and options have in common: numbers, ranges and places."""

from math import inf, isfinite, nan, nextafter
from typing import Final

from ironkv.errors import CommandError
from ironkv.resp.quoting import c_text
from ironkv.state.types.geohash import LATITUDE_MAX, LONGITUDE_MAX, Place

SHOWN_BYTES: Final = 128
"""Maximum bytes of a client's text that an error repeats."""

_NUMBER_BYTES_MAX: Final = 1024
_UNDERSCORE: Final = ord("_")
_COUNT_DIGITS_MAX: Final = 19
_METERS: Final = {b"m": 1.0, b"km": 1000.0, b"mi": 1609.34, b"ft": 0.3048}


def shown(text: bytes) -> str:
    """Return a client's text as an error message repeats it."""
    return c_text(text[:SHOWN_BYTES])


def parse_number(text: bytes) -> float | None:
    """Return the value of a decimal number or of `inf`, or None for any other text."""
    # Python's `float` also accepts underscores, surrounding blanks and `nan`.
    if len(text) > _NUMBER_BYTES_MAX or _UNDERSCORE in text or text.strip() != text:
        return None
    try:
        number = float(text)
    except ValueError:
        return None
    return number if number == number else None


def parse_count(text: bytes) -> int | None:
    """Return the value of a non-negative integer, or None for any other text."""
    if text.isdigit() and len(text) <= _COUNT_DIGITS_MAX:
        return int(text)
    return None


def format_number(number: float) -> bytes:
    """Format a computed number as Redis does: a whole number in full, and any other with 12 digits."""
    if abs(number) < 2**63 and number == int(number):
        return b"%d" % number
    return b"%.12g" % number


def just_above(number: float) -> float:
    """Return the next larger float, which turns an exclusive lower bound such as `(5` into an inclusive one.

    No number is above infinity, so for infinity the result is NaN, with which a range matches nothing.
    """
    return nan if number == inf else nextafter(number, inf)


def just_below(number: float) -> float:
    """Return the inclusive maximum for an exclusive one."""
    return -just_above(-number)


def is_on_earth(place: Place) -> bool:
    """Return whether a place is within the range of Redis's geohashes."""
    longitude, latitude = place
    return abs(longitude) <= LONGITUDE_MAX and abs(latitude) <= LATITUDE_MAX


def circle_radius_m(center: Place, radius: float, unit: bytes) -> float:
    """Check the circle of a query, and return its radius in meters. Raises CommandError."""
    meters = _METERS.get(unit.lower())
    if meters is None:
        raise CommandError("Invalid GeoFilter unit")
    if not is_on_earth(center):
        raise CommandError("Invalid GeoFilter lat/lon")
    if radius <= 0 or not isfinite(radius):
        raise CommandError("Invalid GeoFilter radius")
    return radius * meters
