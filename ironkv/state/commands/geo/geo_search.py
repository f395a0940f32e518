"""Searches for nearby places: GEOSEARCH, and its predecessor GEORADIUS."""

import math
from collections.abc import Callable, Iterable, Iterator
from operator import itemgetter
from typing import Final

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import Reply
from ironkv.state.commands import fills
from ironkv.state.commands.arguments import integer, real
from ironkv.state.commands.geo.geo import point, shown, unit
from ironkv.state.commands.sorted_sets.ranges import store
from ironkv.state.commands.sorted_sets.sorted_sets import zset_at
from ironkv.state.commands.table import ONE_KEY, Args, Route, command, read_when
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types import portable_math
from ironkv.state.types.geohash import Box, Circle, GeoPoint, Place, Shape, covering, places_of, point_of
from ironkv.state.types.zsets import Scored, SortedSet

SHOWING: Final = (b"WITHCOORD", b"WITHDIST", b"WITHHASH")
PORTION: Final = 256
"""Maximum places that are examined together."""


class GeoSearch:
    """The area of a search, and what to do with the result."""

    def __init__(self) -> None:
        self.center: GeoPoint | bytes = b""
        """Coordinates, or a member that gives them."""
        self.shape: Shape | None = None
        self.unit_m = 1.0
        self.order = b""
        """ASC, DESC or empty."""
        self.count = 0
        """Maximum number of places; 0 for all."""
        self.any = False
        """True to stop after `count` places, even if others are nearer."""
        self.showing: set[bytes] = set()
        self.destination: bytes | None = None
        self.stores_distance = False

    def parse_options(self, words: list[bytes], special: Callable[[bytes, list[bytes]], int]) -> None:
        """Parse [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]. Raises CommandError.

        Any other option, such as BYRADIUS or STORE, is passed to the callback `special`, together with up to
        three following arguments. The callback returns how many of those arguments it has consumed.
        """
        at = 0
        while at < len(words):
            option = words[at].upper()
            rest = words[at + 1 : at + 4]
            at += 1
            if option in SHOWING:
                self.showing.add(option)
            elif option == b"ANY":
                self.any = True
            elif option in (b"ASC", b"DESC"):
                self.order = option
            elif option == b"COUNT" and rest:
                self.count = integer(rest[0])
                if self.count <= 0:
                    raise CommandError("ERR COUNT must be > 0")
                at += 1
            else:
                at += special(option, rest)

    def check_destination(self, kind: str) -> None:
        """Reject WITH… options for a search that stores its result. Raises CommandError."""
        if self.destination is not None and self.showing:
            raise CommandError(f"ERR {kind} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")

    def check_any(self) -> None:
        """Reject ANY without COUNT. Raises CommandError."""
        if self.any and not self.count:
            raise CommandError("ERR the ANY argument requires COUNT argument")


def _circle(radius: bytes, unit_name: bytes) -> tuple[Circle, float]:
    """Return a circle and its unit in metres."""
    size = real(radius, "ERR need numeric radius")
    if size < 0:
        raise CommandError("ERR radius cannot be negative")
    unit_m = unit(unit_name)
    return Circle(size * unit_m), unit_m


def _box(width_text: bytes, height_text: bytes, unit_name: bytes) -> tuple[Box, float]:
    """Return a box and its unit in metres."""
    width = real(width_text, "ERR need numeric width")
    height = real(height_text, "ERR need numeric height")
    if height < 0 or width < 0:
        raise CommandError("ERR height or width cannot be negative")
    unit_m = unit(unit_name)
    return Box(width * unit_m / 2, height * unit_m / 2), unit_m


# -- parsing


def parse_geosearch(args: Args) -> GeoSearch:
    """Parse GEOSEARCH key ... -> search."""
    return _parse_search(args, None)


def parse_geosearchstore(args: Args) -> GeoSearch:
    """Parse GEOSEARCHSTORE destination source ... -> search."""
    return _parse_search(args, args[1])


def _parse_search(args: Args, destination: bytes | None) -> GeoSearch:
    search = GeoSearch()
    search.destination = destination
    chosen: set[bytes] = set()

    def special(option: bytes, rest: list[bytes]) -> int:
        chosen.add(option)
        if option == b"FROMMEMBER" and rest and b"FROMLONLAT" not in chosen:
            search.center = rest[0]
            return 1
        if option == b"FROMLONLAT" and len(rest) > 1 and b"FROMMEMBER" not in chosen:
            search.center = point(rest[0], rest[1])
            return 2
        if option == b"BYRADIUS" and len(rest) > 1 and b"BYBOX" not in chosen:
            search.shape, search.unit_m = _circle(rest[0], rest[1])
            return 2
        if option == b"BYBOX" and len(rest) > 2 and b"BYRADIUS" not in chosen:
            search.shape, search.unit_m = _box(rest[0], rest[1], rest[2])
            return 3
        if option == b"STOREDIST" and destination is not None:
            search.stores_distance = True
            return 0
        raise CommandSyntaxError

    search.parse_options(args[2 if destination is None else 3 :], special)
    search.check_destination("GEOSEARCHSTORE")
    name = decode_text(args[0])
    if not chosen & {b"FROMMEMBER", b"FROMLONLAT"}:
        raise CommandError(f"ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}")
    if search.shape is None:
        raise CommandError(f"ERR exactly one of BYRADIUS and BYBOX can be specified for {name}")
    search.check_any()
    return search


def parse_georadius(args: Args) -> GeoSearch:
    """Parse GEORADIUS key longitude latitude radius unit ... -> search."""
    return _parse_radius(args, point(args[2], args[3]), 4)


def parse_georadiusbymember(args: Args) -> GeoSearch:
    """Parse GEORADIUSBYMEMBER key member radius unit ... -> search."""
    return _parse_radius(args, args[2], 3)


def _parse_radius(args: Args, center: GeoPoint | bytes, at: int) -> GeoSearch:
    search = GeoSearch()
    search.center = center
    search.shape, search.unit_m = _circle(args[at], args[at + 1])
    stores = not args[0].upper().endswith(b"_RO")

    def special(option: bytes, rest: list[bytes]) -> int:
        if option in (b"STORE", b"STOREDIST") and rest and stores:
            search.destination = rest[0]
            search.stores_distance = option == b"STOREDIST"
            return 1
        raise CommandSyntaxError

    search.parse_options(args[at + 2 :], special)
    search.check_destination("STORE option in GEORADIUS")
    search.check_any()
    return search


def radius_keys(args: Args) -> list[bytes]:
    """Return the source key and the key of the last STORE or STOREDIST."""
    stored: list[bytes] = []
    at = 5
    while at < len(args) - 1:
        if args[at].upper() in (b"STORE", b"STOREDIST"):
            at += 1  # the key may itself be named like one of these options
            stored = [args[at]]
        at += 1
    return args[1:2] + stored


# -- searching


type Found = tuple[float, bytes, float, Place]
"""A place within the area: (distance from the center in metres, member, score, coordinates)."""


def _run(db: Database, zset: SortedSet | None, search: GeoSearch, event: bytes) -> Reply:
    """Search, and return or store the result."""
    sure = search.destination is not None
    found = [] if zset is None else _found(zset, search, sure=sure)
    if search.destination is None:
        return [_described(each, search) for each in found] if search.showing else [each[1] for each in found]
    scored = [
        (member, metres / search.unit_m if search.stores_distance else score)
        for metres, member, score, _ in found
    ]
    return store(db, search.destination, scored, event)


def _found(zset: SortedSet, search: GeoSearch, *, sure: bool) -> list[Found]:
    """Return the members of `zset` that lie in the search area, sorted and limited as `search` asks.

    Set `sure` if the result will be stored. Distances are then computed with `portable_math` instead of the C
    library, whose rounding differs between machines, so that all replicas store the same result.
    """
    center = search.center
    if isinstance(center, bytes):
        score = zset.score(center)
        if score is None:
            raise CommandError("ERR could not decode requested zset member")
        center = point_of(score)
    assert search.shape is not None
    found: list[Found] = []
    portion = min(2 * search.count, PORTION) if search.any else PORTION
    for scored in _candidates(zset, search.shape, center, portion):
        scored, places, inside = _within(scored, search.shape, center, sure=sure)
        chosen: Iterable[int] = inside
        if search.count and not search.any:  # no further ones of this portion can be in the result
            chosen = sorted(inside, key=inside.__getitem__, reverse=search.order == b"DESC")[: search.count]
        found += [(inside[at], scored[at][0], scored[at][1], places[at]) for at in chosen]
        if search.any and len(found) >= search.count:
            del found[search.count :]
            break
    order = search.order or (b"ASC" if search.count and not search.any else b"")
    if order:
        found.sort(key=itemgetter(0), reverse=order == b"DESC")
    return found[: search.count] if search.count else found


def _candidates(zset: SortedSet, shape: Shape, center: GeoPoint, portion: int) -> Iterator[list[Scored]]:
    """Yield the members of the cells that cover the area, at most `portion` at a time."""
    for cell in covering(shape, center):
        low, high = map(zset.below_score, cell.scores())
        for start in range(low, high, portion):
            yield zset.scored(start, min(start + portion, high))


def _within(
    scored: list[Scored], shape: Shape, center: GeoPoint, *, sure: bool
) -> tuple[list[Scored], list[Place], dict[int, float]]:
    """Return members, their places, and by index the distances of those that are within the area."""
    places = places_of([score for _, score in scored])
    if sure:
        near = shape.wider.within(center, places)
        scored = [scored[at] for at in near]
        places = [places[at] for at in near]
    return scored, places, shape.within(center, places, portable_math if sure else math)


def _described(found: Found, search: GeoSearch) -> Reply:
    metres, member, score, place = found
    described: list[Reply] = [member]
    if b"WITHDIST" in search.showing:
        described.append(shown(metres, search.unit_m))
    if b"WITHHASH" in search.showing:
        described.append(int(score))
    if b"WITHCOORD" in search.showing:
        described.append([*place])
    return described


# -- commands


@command("GEOSEARCH", -7, Route.READ, "readonly @geo", keys=ONE_KEY)
def geosearch(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the places within an area.

    GEOSEARCH key (FROMMEMBER member | FROMLONLAT longitude latitude)
    (BYRADIUS radius (M | KM | FT | MI) | BYBOX width height (M | KM | FT | MI))
    [ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]
    """
    return _run(db, zset_at(db, args[1]), parse_geosearch(args), b"")


@command(
    "GEOSEARCHSTORE",
    -8,
    Route.WRITE,
    "write denyoom @geo +heavy",
    keys=(1, 2, 1),
    key_specs="1 range 0 1 0: OW update; 2 range 0 1 0: RO access",
    check=parse_geosearchstore,
    fills=fills.first_key,
)
def geosearchstore(db: Database, args: Args, now_ms: int) -> Reply:
    """Store the places within an area and return their number.

    GEOSEARCHSTORE destination source (FROMMEMBER member | FROMLONLAT longitude latitude)
    (BYRADIUS radius (M | KM | FT | MI) | BYBOX width height (M | KM | FT | MI))
    [ASC | DESC] [COUNT count [ANY]] [STOREDIST]
    """
    return _run(db, zset_at(db, args[2]), parse_geosearchstore(args), b"geosearchstore")


@command(
    "GEORADIUS",
    -6,
    Route.WRITE,
    "write denyoom movablekeys @geo +heavy",
    keys=ONE_KEY,
    key_specs="1 range 0 1 0: RO access; STORE@6 range 0 1 0: OW update; STOREDIST@6 range 0 1 0: OW update",
    check=parse_georadius,
    find_keys=radius_keys,
    fills=fills.stored,
)
def georadius(db: Database, args: Args, now_ms: int) -> Reply:
    """Return or store the places within a radius.

    GEORADIUS key longitude latitude radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH]
    [COUNT count [ANY]] [ASC | DESC] [STORE key] [STOREDIST key]
    """
    return _run(db, zset_at(db, args[1]), parse_georadius(args), b"georadiusstore")


read_when("GEORADIUS", lambda args: parse_georadius(args).destination is None)


@command("GEORADIUS_RO", -6, Route.READ, "readonly @geo", keys=ONE_KEY)
def georadius_ro(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the places within a radius.

    GEORADIUS_RO key longitude latitude radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH]
    [COUNT count [ANY]] [ASC | DESC]
    """
    return _run(db, zset_at(db, args[1]), parse_georadius(args), b"")


@command(
    "GEORADIUSBYMEMBER",
    -5,
    Route.WRITE,
    "write denyoom movablekeys @geo +heavy",
    keys=ONE_KEY,
    key_specs="1 range 0 1 0: RO access; STORE@5 range 0 1 0: OW update; STOREDIST@5 range 0 1 0: OW update",
    check=parse_georadiusbymember,
    find_keys=radius_keys,
    fills=fills.stored,
)
def georadiusbymember(db: Database, args: Args, now_ms: int) -> Reply:
    """Return or store the places within a radius around a member.

    GEORADIUSBYMEMBER key member radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH]
    [COUNT count [ANY]] [ASC | DESC] [STORE key] [STOREDIST key]
    """
    return _run(db, zset_at(db, args[1]), parse_georadiusbymember(args), b"georadiusstore")


read_when("GEORADIUSBYMEMBER", lambda args: parse_georadiusbymember(args).destination is None)


@command("GEORADIUSBYMEMBER_RO", -5, Route.READ, "readonly @geo", keys=ONE_KEY)
def georadiusbymember_ro(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the places within a radius around a member.

    GEORADIUSBYMEMBER_RO key member radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH]
    [COUNT count [ANY]] [ASC | DESC]
    """
    return _run(db, zset_at(db, args[1]), parse_georadiusbymember(args), b"")
