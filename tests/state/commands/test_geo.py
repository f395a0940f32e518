"""Geo commands, compared with a real Redis, and searches, compared with a check of every place."""

import os
from itertools import pairwise
from random import Random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ironkv.state.commands.geo import geo_search
from ironkv.state.types.geohash import (
    LATITUDE_MAX,
    STEPS,
    Box,
    Cell,
    Circle,
    GeoPoint,
    Place,
    cell_of,
    covering,
    distance,
    places_of,
    point_of,
)
from tests.state.commands.differential import answers_agree
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle
from tests.state.commands.strategies import geo
from tests.state.commands.strategies.common import Args
from tests.state.commands.strategies.companions import sequences

EXAMPLES = int(os.environ.get("IRONKV_EXAMPLES", "250"))


@settings(
    max_examples=EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
@given(sequence=sequences(geo.COMMANDS), proto=st.sampled_from([2, 3]))
def test_random_commands_reply_as_in_redis(oracle: Oracle, sequence: list[Args], proto: int) -> None:
    answers_agree(oracle, sequence, proto)


def _anywhere(rng: Random) -> GeoPoint:
    return GeoPoint(rng.uniform(-180, 180), rng.uniform(-85, 85))


@pytest.mark.parametrize("seed", range(5))
def test_searches_find_every_place_within_the_radius(seed: int) -> None:
    rng = Random(seed)
    local = Local()
    places = [point_of(cell_of(_anywhere(rng)).bits) for _ in range(300)]
    for number, place in enumerate(places):
        local.do(f"GEOADD a {place.longitude!r} {place.latitude!r} {number}")
    for _ in range(40):
        center = GeoPoint(rng.uniform(-150, 150), rng.uniform(-60, 60))
        metres = 10 ** rng.uniform(4, 6)
        found = local.do(
            f"GEOSEARCH a FROMLONLAT {center.longitude!r} {center.latitude!r} BYRADIUS {metres!r} M"
        )
        near = {number for number, place in enumerate(places) if distance(center, place) <= metres}
        assert {int(member) for member in found} == near
        assert len(found) == len(near)


def test_cells_continue_across_the_180th_meridian() -> None:
    east = cell_of(GeoPoint(179.9, 10.0), 5)
    west = cell_of(GeoPoint(-179.9, 10.0), 5)
    assert east.neighbour(1, 0) == west
    assert west.neighbour(-1, 0) == east
    assert west.neighbour(-1, 0).neighbour(0, 1) == east.neighbour(0, 1)


@pytest.mark.parametrize("shape", [Circle(float("inf")), Circle(1e300), Box(float("inf"), float("inf"))])
def test_infinite_areas_cover_the_whole_world(shape: Circle | Box) -> None:
    ranges = sorted(cell.scores() for cell in covering(shape, GeoPoint(0.0, 0.0)))
    assert ranges[0][0] == 0
    assert ranges[-1][1] == 1 << 52
    assert all(before[1] == after[0] for before, after in pairwise(ranges))


def test_count_any_reads_few_more_places_than_it_returns(monkeypatch: pytest.MonkeyPatch) -> None:
    local = Local()
    for n in range(2_000):
        local.do(f"GEOADD places {n / 1000} 0 m{n}")
    seen: list[float] = []

    def watched(scores: list[float]) -> list[Place]:
        seen.extend(scores)
        return places_of(scores)

    monkeypatch.setattr(geo_search, "places_of", watched)
    found = local.do("GEOSEARCH places FROMLONLAT 1 0 BYRADIUS 5000 km COUNT 3 ANY")
    assert isinstance(found, list)
    assert len(found) == 3
    assert len(seen) <= 6


def test_a_stored_search_may_replace_its_source() -> None:
    local = Local()
    local.do("GEOADD a 13.361389 38.115556 Palermo 15.087269 37.502669 Catania 2.35 48.85 Paris")
    assert local.do("GEOSEARCHSTORE a a FROMMEMBER Palermo BYRADIUS 200 km STOREDIST") == 2
    assert local.do("ZRANGE a 0 -1") == [b"Palermo", b"Catania"]
    assert local.do("GEORADIUS a 0 0 1 m STORE a") == 0
    assert local.do("EXISTS a") == 0


def test_distances_and_coordinates_have_the_digits_of_redis(oracle: Oracle) -> None:
    rng = Random(3)
    local = Local()
    for number in range(300):
        place = _anywhere(rng)
        add = f"GEOADD digits {place.longitude!r} {place.latitude!r} {number}".encode().split()
        assert local.ask(add) == oracle.ask(add)
    for number in range(299):
        for text in (f"GEODIST digits {number} {number + 1} mi", f"GEOPOS digits {number}"):
            for proto in (2, 3):
                assert local.ask(text.encode().split(), proto) == oracle.ask(text.encode().split(), proto)


def test_places_of_many_scores_are_exactly_the_centers_of_their_cells() -> None:
    rng = Random(1)
    scores = [float(rng.getrandbits(rng.choice((8, 52, 54)))) for _ in range(500)] + [0.0, 2.0**52 - 1, 7.5]
    areas = [Cell(int(score), STEPS).area() for score in scores]
    assert places_of(scores) == [
        (min((west + east) / 2, 180), min((south + north) / 2, LATITUDE_MAX))
        for west, south, east, north in areas
    ]
