"""Vectors: all types and metrics, and results that do not depend on where a row is stored."""

import numpy as np
import pytest

from ironkv.errors import CommandError
from ironkv.modules.search.state import vectors
from tests.modules.search.state.small_index import SmallIndex, floats

METRICS = ("L2", "IP", "COSINE")
TYPES = {"FLOAT32": "f4", "FLOAT64": "f8", "FLOAT16": "f2", "BFLOAT16": "f4", "INT8": "i1", "UINT8": "u1"}


def blob(numbers: np.ndarray, data_type: str) -> bytes:
    elements = numbers.astype(TYPES[data_type])
    if data_type == "BFLOAT16":
        elements = (elements.view("u4") >> 16).astype("u2")
    return elements.tobytes()


def field(data_type: str, dimensions: int, metric: str) -> str:
    return f"VECTOR HNSW 6 TYPE {data_type} DIM {dimensions} DISTANCE_METRIC {metric}"


def nearest(index: SmallIndex, count: int, query: bytes) -> list[tuple[str, float]]:
    reply = index.search(f"*=>[KNN {count} @v $q AS d]", "SORTBY d RETURN 1 d LIMIT 0 999 PARAMS 2 q", query)
    return [(key, float(fields[1])) for key, fields in zip(reply[1::2], reply[2::2], strict=True)]


@pytest.mark.parametrize("metric", METRICS)
@pytest.mark.parametrize("data_type", TYPES)
def test_distances(data_type: str, metric: str) -> None:
    query, *rows = np.random.default_rng(1).integers(0, 120, (31, 5)).astype(float)
    expected = {
        "L2": [((row - query) ** 2).sum() for row in rows],
        "IP": [1 - row @ query for row in rows],
        "COSINE": [1 - row @ query / np.linalg.norm(row) / np.linalg.norm(query) for row in rows],
    }[metric]
    hashes = SmallIndex(f"SCHEMA v {field(data_type, 5, metric)}")
    documents = SmallIndex(f"ON JSON SCHEMA $.v AS v {field(data_type, 5, metric)}")
    for number, row in enumerate(rows):
        hashes.put(str(number), {"v": blob(row, data_type)})
        documents.put(str(number), {"v": row.tolist()})
    found = nearest(hashes, 5, blob(query, data_type))
    assert found == [
        (str(number), pytest.approx(expected[number], abs=1e-6)) for number in np.argsort(expected)[:5]
    ]
    assert found == nearest(documents, 5, blob(query, data_type))


@pytest.mark.parametrize("metric", METRICS)
@pytest.mark.parametrize("scale", [1e-24, 1, 1e19])
def test_the_fast_pass_loses_no_neighbor(metric: str, scale: float, monkeypatch: pytest.MonkeyPatch) -> None:
    """The vectors differ by less than the error of a product in single precision, which may even overflow."""
    monkeypatch.setattr(vectors, "BLOCK_BYTES", 7 * 4 * 99)
    chance = np.random.default_rng(2)
    center = chance.normal(size=99)
    query, *rows = [blob((center + chance.normal(size=99) * 1e-6) * scale, "FLOAT32") for _ in range(81)]
    results = []
    for order in (range(80), chance.permutation(80)):
        index = SmallIndex(f"SCHEMA v {field('FLOAT32', 99, metric)}")
        for number in order:
            index.put(f"key{number}", {"v": rows[number]})
        everything = nearest(index, 80, query)  # this needs no fast pass
        assert nearest(index, 5, query) == everything[:5]
        radius = max(everything[40][1], 0)
        inside = " ".join(sorted(key for key, distance in everything if distance <= radius))
        assert index.found(f"@v:[VECTOR_RANGE {radius!r} $q]", "PARAMS 2 q", query) == inside
        results.append(everything)
    assert results[0] == results[1]


def test_a_vector_of_zeros_has_the_cosine_distance_1() -> None:
    index = SmallIndex(
        f"SCHEMA v {field('FLOAT32', 2, 'COSINE')}",
        zero={"v": floats(0, 0)},
        same={"v": floats(0.1, 0.7)},
        opposite={"v": floats(-0.1, -0.7)},
    )
    assert nearest(index, 2, floats(0.1, 0.7)) == [("same", 0), ("zero", 1)]
    assert nearest(index, 2, floats(0, 0)) == [("opposite", 1), ("same", 1)]
    with pytest.raises(CommandError, match="not finite"):
        nearest(index, 2, floats(0, float("inf")))
