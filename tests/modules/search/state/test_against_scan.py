"""Random documents and queries: the engine answers as a scan does, whatever the history of the index is."""

import os
from random import Random

import pytest

from ironkv.modules.search.state import evaluation, matching, scoring, vectors
from ironkv.modules.search.state.search import tag_values
from tests.modules.search.state import model
from tests.modules.search.state.small_index import SmallIndex, as_received

SEEDS = int(os.environ.get("IRONKV_EXAMPLES", "120")) // 6
KEYS = [f"key{number}" for number in range(24)]


@pytest.mark.sweep
@pytest.mark.parametrize("seed", range(SEEDS))
def test_random_queries(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    chance = Random(seed)
    if seed % 4 < 2:  # small limits let a few documents take the ways of many
        monkeypatch.setattr(vectors, "BLOCK_BYTES", chance.choice((8, 24, 64)))
        monkeypatch.setattr(matching, "SORTED_AT_ONCE", chance.choice((1, 3, 18)))
        monkeypatch.setattr(matching, "_HITS_AT_ONCE", 2)
        monkeypatch.setattr(scoring, "_OCCURRENCES_AT_ONCE", 3)
        monkeypatch.setattr(evaluation, "EXPANSIONS_KEPT_MAX", chance.choice((0, 30)))
    is_json = seed % 2
    schema = model.JSON_INDEX if is_json else model.HASH_INDEX
    stored = model.as_json if is_json else model.as_hash
    documents: model.Corpus = {}

    def change(index: SmallIndex, *, on_draft: bool) -> None:
        key = chance.choice(KEYS)
        documents[key] = model.random_document(chance, 3 if is_json else 1)
        if chance.random() < 0.25:
            del documents[key]
        index.put(key, stored(documents[key]) if key in documents else None, on_draft=on_draft)

    def new_index() -> SmallIndex:
        return SmallIndex(schema, **{key: stored(documents[key]) for key in sorted(documents)})

    used = SmallIndex(schema)
    for _ in range(100):
        change(used, on_draft=False)
    described = used.contents.described()
    assert described == new_index().contents.described()
    for _ in range(chance.choice((0, 3, 15))):
        change(used, on_draft=True)
    new = new_index()

    assert as_received(tag_values(used.view(), b"tag")) == as_received(tag_values(new.view(), b"tag"))
    for _ in range(30):
        request = model.random_search(chance)
        whole = used.search(request.query, "", *request.options(0, 99))
        model.check(documents, request, whole)
        offset = chance.randrange(4)
        count = chance.choice((1, 2, 5))
        page = [whole[0], *whole[1 + 2 * offset : 1 + 2 * (offset + count)]]
        for index in (used, new):
            assert index.search(request.query, "", *request.options(offset, count)) == page, request.query
        by_tfidf = request.query, "SCORER TFIDF", *request.options(0, 99)
        assert used.search(*by_tfidf) == new.search(*by_tfidf), request.query
    assert used.contents.described() == described, "a query has changed the contents"
