"""Definitions of search indexes, and a document that breaks one."""

from collections.abc import Callable
from typing import Any

import pytest

from ironkv.modules.search.state.extraction import Extractor
from ironkv.modules.search.state.loading import LoadedDocument

POISON = "HSET d:bad t poison n 1"
EVERY_OPTION = (
    b"FT.CREATE books ON HASH PREFIX 2 a: b: LANGUAGE german SCORE 0.5 NOHL STOPWORDS 2 der die SCHEMA "
    b"title AS t TEXT WEIGHT 2.5 NOSTEM SORTABLE UNF WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING "
    b"tags TAG SEPARATOR ; CASESENSITIVE year NUMERIC SORTABLE NOINDEX place GEO "
    b"v VECTOR HNSW 8 TYPE FLOAT16 DIM 3 DISTANCE_METRIC IP M 4 INDEXMISSING "
    b"w VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2"
).split()


def plant(monkeypatch: pytest.MonkeyPatch, fault: Callable[[], None]) -> None:
    """Call `fault` within the extraction of the tag `poison` for the index `i`."""
    extract = Extractor.extract

    def faulty(extractor: Extractor, document: LoadedDocument) -> Any:
        if document.select(b"t") == [b"poison"] and document.get(b"n") and len(extractor._fields) == 2:
            fault()
        return extract(extractor, document)

    monkeypatch.setattr(Extractor, "extract", faulty)
