"""Geohashes: positions on earth as 52-bit numbers, so that a sorted set can be searched by distance.

The ranges of longitude and latitude are halved 26 times each, alternately. Each halving gives one bit of the
number, starting with the highest, and the number is the member's score in the sorted set. A *cell* is the
rectangle that is left after `step` halvings in both directions. All positions in a cell share their first 2 *
`step` bits, so a cell is one range of scores.

The formulas follow those of Redis operation by operation, so that scores, the order of results and printed
digits are identical.
"""

import math
import sys
from array import array
from collections.abc import Sequence
from math import isfinite, nan, pi, sqrt
from types import ModuleType
from typing import Final, NamedTuple

from ironkv.state.types import portable_math
from ironkv.state.types.recent import recent

STEPS: Final = 26
EARTH_RADIUS_M: Final = 6372797.560856
MERCATOR_MAX_M: Final = 20037726.37
LONGITUDE_MAX: Final = 180.0
LATITUDE_MAX: Final = 85.05112878
"""Latitude at which the projection of web maps ends."""

_RADIAN: Final = pi / 180.0
_DIAMETER_M: Final = 2.0 * EARTH_RADIUS_M
_MASK64: Final = 2**64 - 1
_LONGITUDES: Final = 0xAAAAAAAAAAAAAAAA
_LATITUDES: Final = 0x5555555555555555
_LETTERS: Final = b"0123456789bcdefghjkmnpqrstuvwxyz" * 8
"""Letter for the lowest five bits of each byte."""
_LOWEST_BYTE: Final = 0 if sys.byteorder == "little" else 7
_SPREADING: Final = (
    (16, 0x0000FFFF0000FFFF),
    (8, 0x00FF00FF00FF00FF),
    (4, 0x0F0F0F0F0F0F0F0F),
    (2, 0x3333333333333333),
    (1, 0x5555555555555555),
)
_GATHERING: Final = (*((width // 2, mask) for width, mask in _SPREADING[::-1]), (16, 0x00000000FFFFFFFF))


class GeoPoint(NamedTuple):
    """A position in degrees."""

    longitude: float
    latitude: float


type Place = tuple[float, float]
"""A `GeoPoint`, or a plain pair of its numbers, which takes less time to make."""


class Area(NamedTuple):
    """A rectangle in degrees."""

    west: float
    south: float
    east: float
    north: float


class Cell(NamedTuple):
    """All positions with numbers that begin with the same bits."""

    bits: int
    step: int

    def scores(self) -> tuple[int, int]:
        """Return the lowest score in the cell, and the lowest score above it."""
        shift = 2 * (STEPS - self.step)
        return self.bits << shift, self.bits + 1 << shift

    def area(self) -> Area:
        size = 1 << self.step
        latitude = _gathered(self.bits)
        longitude = _gathered(self.bits >> 1)
        return Area(
            _between(longitude * 1.0 / size, LONGITUDE_MAX),
            _between(latitude * 1.0 / size, LATITUDE_MAX),
            _between((longitude + 1) * 1.0 / size, LONGITUDE_MAX),
            _between((latitude + 1) * 1.0 / size, LATITUDE_MAX),
        )

    def neighbour(self, east: int, north: int) -> Cell:
        """Return the adjacent cell; `east` and `north` are 1, 0 or -1. The grid wraps around at its edges."""
        longitudes = self._moved(_LONGITUDES, _LATITUDES, east)
        return Cell(longitudes | self._moved(_LATITUDES, _LONGITUDES, north), self.step)

    def _moved(self, mask: int, gaps: int, by: int) -> int:
        unused = 64 - 2 * self.step
        bits = self.bits & mask
        if by > 0:
            bits += (gaps >> unused) + 1
        elif by < 0:
            bits = (bits | gaps >> unused) - ((gaps >> unused) + 1)
        return bits & mask >> unused if by else bits


def _between(part: float, maximum: float) -> float:
    return -maximum + part * (maximum - -maximum)


def _spread(number: int) -> int:
    """Return the lower 32 bits with a 0 bit before each."""
    number &= 0xFFFFFFFF
    for shift, mask in _SPREADING:
        number = (number | number << shift) & mask
    return number


def _gathered(number: int) -> int:
    """Return every second bit, starting with the lowest."""
    for shift, mask in _GATHERING:
        number = (number | number >> shift) & mask
    return number


def cell_of(point: Place, step: int = STEPS) -> Cell:
    """Return the cell that contains a point."""
    latitude = (point[1] - -LATITUDE_MAX) / (LATITUDE_MAX - -LATITUDE_MAX) * (1 << step)
    longitude = (point[0] - -LONGITUDE_MAX) / (LONGITUDE_MAX - -LONGITUDE_MAX) * (1 << step)
    return Cell(_spread(int(latitude)) | _spread(int(longitude)) << 1, step)


def point_of(score: float) -> GeoPoint:
    """Return the center of a score's cell. Any score is valid, because other sorted sets may hold any."""
    return GeoPoint(*places_of([unsigned(score)])[0])


def places_of(scores: Sequence[float]) -> list[Place]:
    """Decode geohash scores into (longitude, latitude) pairs, each the center of its cell.

    Each score must fit into 64 unsigned bits. For speed, all scores are concatenated into one long integer,
    and their bits are de-interleaved together.
    """
    bits = int.from_bytes(array("Q", map(int, scores)), sys.byteorder)
    latitudes = bits
    longitudes = bits >> 1
    for shift, mask in _repeated_masks(_GATHERING, len(scores)):
        latitudes = (latitudes | latitudes >> shift) & mask
        longitudes = (longitudes | longitudes >> shift) & mask
    return [
        *zip(
            _centers(longitudes, len(scores), LONGITUDE_MAX),
            _centers(latitudes, len(scores), LATITUDE_MAX),
            strict=True,
        )
    ]


@recent(64)
def _repeated_masks(steps: tuple[tuple[int, int], ...], count: int) -> list[tuple[int, int]]:
    return [(shift, int.from_bytes(mask.to_bytes(8) * count)) for shift, mask in steps]


def _centers(numbers: int, count: int, maximum: float) -> list[float]:
    """Return the degrees in the middle of `count` finest cells, whose numbers have 64 bits each."""
    step = (maximum - -maximum) / (
        1 << STEPS
    )  # the division is exact, so the results are those of `Cell.area`
    centers = [
        ((number * step - maximum) + ((number + 1.0) * step - maximum)) * 0.5
        for number in map(float, array("Q", numbers.to_bytes(8 * count, sys.byteorder)))
    ]
    return centers if max(centers, default=0) <= maximum else [min(each, maximum) for each in centers]


def unsigned(score: float) -> int:
    """Convert a double to 64 bits, as x86 CPUs do."""
    if -(2.0**63) <= score < 2.0**64:
        return int(score) & _MASK64
    return 1 << 63 if score < 0 else 0


def _interleaved(places: Sequence[Place], latitude_max: float) -> int:
    """Return the bits of `cell_of` for all places in one long integer, 64 for each."""
    cells = float(1 << STEPS)
    width = 2 * LONGITUDE_MAX
    height = 2 * latitude_max
    east = array("Q", [int((longitude + LONGITUDE_MAX) / width * cells) for longitude, _ in places])
    north = array("Q", [int((latitude + latitude_max) / height * cells) for _, latitude in places])
    longitudes = int.from_bytes(east, sys.byteorder)
    latitudes = int.from_bytes(north, sys.byteorder)
    for shift, mask in _repeated_masks(_SPREADING, len(places)):
        longitudes = (longitudes | longitudes << shift) & mask
        latitudes = (latitudes | latitudes << shift) & mask
    return latitudes | longitudes << 1


def scores_of(places: Sequence[Place]) -> Sequence[int]:
    """Return the score of each place, which must be within the range of geohashes."""
    return array("Q", _interleaved(places, LATITUDE_MAX).to_bytes(8 * len(places), sys.byteorder))


def texts_of(places: Sequence[Place]) -> list[bytes]:
    """Return the standard geohash of each place: 11 letters, with latitudes up to the poles."""
    count = len(places)
    bits = _interleaved(places, 90.0)
    letters = bytearray(b"00000000000 " * count)
    for letter in range(10):  # 52 bits make ten letters and two bits
        lowest = (bits >> 47 - 5 * letter).to_bytes(8 * count, sys.byteorder)[_LOWEST_BYTE::8]
        letters[letter::12] = lowest.translate(_LETTERS)
    return bytes(letters).split()


# -- distances, in metres
#
# By default with the C library's sine and related functions. Their results may differ between machines.
# Results that go into the state use `portable_math`, which takes ten times as long.


def distance(one: Place, other: Place, by: ModuleType = math) -> float:
    """Return the distance along the surface of a sphere, in metres."""
    return distances(one, [other], by)[0]


def distances(center: Place, places: Sequence[Place], by: ModuleType = math) -> list[float]:
    """Return the distance of each place from the center (haversine)."""
    sin = by.sin
    cos = by.cos
    asin = by.asin
    west = center[0] * _RADIAN
    south = center[1] * _RADIAN
    parallel = cos(south)
    found = []
    for longitude, latitude in places:
        north = latitude * _RADIAN
        v = sin((longitude * _RADIAN - west) * 0.5)
        if v == 0.0:
            found.append(EARTH_RADIUS_M * abs(north - south))
        else:
            u = sin((north - south) * 0.5)
            chord = sqrt(u * u + parallel * cos(north) * v * v)
            found.append(_DIAMETER_M * asin(chord if chord < 1.0 else 1.0))
    return found


def _wider(metres: float) -> float:
    return metres * 1.000001 + 1.0


class Circle(NamedTuple):
    """All points at most `radius` metres away."""

    radius: float

    @property
    def half_width(self) -> float:
        return self.radius

    @property
    def half_height(self) -> float:
        return self.radius

    @property
    def reach(self) -> float:
        """Distance of the furthest point in metres."""
        return self.radius

    @property
    def wider(self) -> Circle:
        """The circle enlarged by more than any error of a distance."""
        return Circle(_wider(self.radius))

    def within(self, center: GeoPoint, places: Sequence[Place], by: ModuleType = math) -> dict[int, float]:
        """Return the distances in metres of the places that are inside, by their index."""
        radius = self.radius
        return {at: metres for at, metres in enumerate(distances(center, places, by)) if metres <= radius}


class Box(NamedTuple):
    """A rectangle along the meridians, sizes in metres."""

    half_width: float
    half_height: float

    @property
    def reach(self) -> float:
        """Distance of the corners in metres."""
        return sqrt(self.half_width * self.half_width + self.half_height * self.half_height)

    @property
    def wider(self) -> Box:
        """The box enlarged by more than any error of a distance."""
        return Box(_wider(self.half_width), _wider(self.half_height))

    def within(self, center: GeoPoint, places: Sequence[Place], by: ModuleType = math) -> dict[int, float]:
        """Return the distances in metres of the places that are inside, by their index."""
        half_width, half_height = self
        west = center[0] * _RADIAN
        south = center[1] * _RADIAN
        inside = []
        for at, (longitude, latitude) in enumerate(places):
            north = latitude * _RADIAN
            if EARTH_RADIUS_M * abs(south - north) <= half_height:
                # This is the haversine to the center's meridian, at the latitude of the place.
                parallel = by.cos(north)
                v = by.sin((west - longitude * _RADIAN) * 0.5)
                if _DIAMETER_M * by.asin(min(1.0, sqrt(parallel * parallel * v * v))) <= half_width:
                    inside.append(at)
        return dict(zip(inside, distances(center, [places[at] for at in inside], by), strict=True))


Shape = Circle | Box

_AROUND: Final = ((0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1))
"""Directions of the neighbours, in search order."""


@recent(16)  # clients often repeat a search
def covering(shape: Shape, center: GeoPoint) -> Sequence[Cell]:
    """Return cells that together cover a shape: the center's own cell first, each cell once."""
    bounds = _bounds(shape, center)
    step = _step_for(shape.reach, center.latitude)
    cell = cell_of(center, step)
    if step > 1 and not _reaches(cell, bounds):
        cell = cell_of(center, step - 1)
    area = cell.area()
    needless: set[tuple[int, int]] = set()
    if cell.step >= 2:
        if area.south < bounds.south:
            needless |= {(east, -1) for east in (-1, 0, 1)}
        if area.north > bounds.north:
            needless |= {(east, 1) for east in (-1, 0, 1)}
        if area.west < bounds.west:
            needless |= {(-1, north) for north in (-1, 0, 1)}
        if area.east > bounds.east:
            needless |= {(1, north) for north in (-1, 0, 1)}
    cells = [cell]
    for direction in _AROUND:
        beside = cell.neighbour(*direction)
        if direction not in needless and (len(cells) == 1 or beside != cells[-1]):
            cells.append(beside)
    return cells


def _bounds(shape: Shape, center: GeoPoint) -> Area:
    """Return the area that contains a shape. Its width is that of the side nearer to the pole."""
    height = shape.half_height / EARTH_RADIUS_M / _RADIAN
    edge = center.latitude - height if center.latitude < 0 else center.latitude + height
    parallel = portable_math.cos(edge * _RADIAN) if isfinite(edge) else nan
    width = shape.half_width / EARTH_RADIUS_M / parallel / _RADIAN
    return Area(
        center.longitude - width, center.latitude - height, center.longitude + width, center.latitude + height
    )


def _reaches(cell: Cell, bounds: Area) -> bool:
    """Return whether a cell and its neighbours cover an area."""
    return not (
        cell.neighbour(0, 1).area().north < bounds.north
        or cell.neighbour(0, -1).area().south > bounds.south
        or cell.neighbour(1, 0).area().east < bounds.east
        or cell.neighbour(-1, 0).area().west > bounds.west
    )


def _step_for(reach: float, latitude: float) -> int:
    """Return the finest step at which nine cells cover `reach` metres around a point."""
    if reach == 0:
        return STEPS
    step = 1
    while reach < MERCATOR_MAX_M:
        reach *= 2
        step += 1
    step -= 2
    if abs(latitude) > 66:
        step -= 1
    if abs(latitude) > 80:
        step -= 1
    return min(max(step, 1), STEPS)
