"""Places: members of a sorted set with geohashes as scores (see `state.types.geohash`)."""

import math
from typing import Final

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.resp.replies import NULL_ARRAY, Reply
from ironkv.state.commands import fills
from ironkv.state.commands.arguments import real
from ironkv.state.commands.sorted_sets.sorted_sets import zadd, zset_at
from ironkv.state.commands.table import ONE_KEY, Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.geohash import (
    LATITUDE_MAX,
    LONGITUDE_MAX,
    GeoPoint,
    Place,
    distance,
    places_of,
    scores_of,
    texts_of,
    unsigned,
)

UNITS_M: Final = {b"M": 1.0, b"KM": 1000.0, b"FT": 0.3048, b"MI": 1609.34}


def unit(word: bytes) -> float:
    """Return a unit of length in metres. Raises CommandError."""
    metres = UNITS_M.get(word.upper())
    if metres is None:
        raise CommandError("ERR unsupported unit provided. please use M, KM, FT, MI")
    return metres


def point(longitude: bytes, latitude: bytes) -> GeoPoint:
    """Parse a place within the range of geohashes. Raises CommandError."""
    place = GeoPoint(real(longitude), real(latitude))
    if abs(place.longitude) > LONGITUDE_MAX or abs(place.latitude) > LATITUDE_MAX:
        raise CommandError(f"ERR invalid longitude,latitude pair {place.longitude:f},{place.latitude:f}")
    return place


def shown(metres: float, unit_m: float) -> bytes:
    """Format a distance in the given unit, with four decimals."""
    digits = b"%05d" % round(metres / unit_m * 10_000)
    return digits[:-4] + b"." + digits[-4:]


ADD_OPTIONS: Final = (b"NX", b"XX", b"CH")


def as_zadd(args: Args) -> Args:
    """Convert GEOADD key [NX | XX] [CH] longitude latitude member [...] to the equivalent ZADD."""
    start = 2
    while start < len(args) and args[start].upper() in ADD_OPTIONS:
        start += 1
    options = args[2:start]
    if len(args) == start or (len(args) - start) % 3 or {b"NX", b"XX"} <= {word.upper() for word in options}:
        raise CommandSyntaxError
    scores = scores_of([*map(point, args[start::3], args[start + 1 :: 3])])
    scored = [b""] * (2 * len(scores))
    scored[::2], scored[1::2] = [b"%d" % score for score in scores], args[start + 2 :: 3]
    return [b"ZADD", args[1], *options, *scored]


@command(
    "GEOADD",
    -5,
    Route.WRITE,
    "write denyoom @geo +plain",
    keys=ONE_KEY,
    key_flags="RW update",
    check=as_zadd,
    fills=fills.first_key,
)
def geoadd(db: Database, args: Args, now_ms: int) -> Reply:
    """Add places.

    GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member ...]
    """
    return zadd(db, as_zadd(args), now_ms)


@command("GEODIST", -4, Route.READ, "readonly @geo", keys=ONE_KEY)
def geodist(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the distance between two places: GEODIST key member1 member2 [M | KM | FT | MI]."""
    if len(args) > 5:
        raise CommandSyntaxError
    unit_m = unit(args[4]) if len(args) == 5 else 1.0
    one, other = _points(db, args[1], args[2:4])
    if one is None or other is None:
        return None
    return shown(distance(one, other, math), unit_m)


def _points(db: Database, key: bytes, members: list[bytes]) -> list[Place | None]:
    """Return each member's place; None for a missing member."""
    zset = zset_at(db, key)
    scores = [None if zset is None else zset.score(member) for member in members]
    places = iter(places_of([unsigned(score) for score in scores if score is not None]))
    return [None if score is None else next(places) for score in scores]


@command("GEOHASH", -2, Route.READ, "readonly @geo", keys=ONE_KEY)
def geohash(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the geohashes of places as text: GEOHASH key [member [member ...]]."""
    places = _points(db, args[1], args[2:])
    texts = iter(texts_of([place for place in places if place is not None]))
    return [None if place is None else next(texts) for place in places]


@command("GEOPOS", -2, Route.READ, "readonly @geo", keys=ONE_KEY)
def geopos(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the coordinates of places: GEOPOS key [member [member ...]]."""
    places = _points(db, args[1], args[2:])
    return [NULL_ARRAY if place is None else [*place] for place in places]
