"""A query can end at any point, soon after the signal, and has changed nothing then."""

import signal
import time
from collections.abc import Callable
from random import Random
from types import FrameType

import numpy as np
import pytest

from ironkv.interruption import interrupt, interruptible, runs_reads
from ironkv.modules.search.state.aggregation.aggregate import aggregate
from ironkv.modules.search.state.aggregation.request import parse_aggregate
from ironkv.modules.search.state.extraction import INDEXED_BYTES_MAX, TERMS_MAX
from ironkv.modules.search.state.search import parse_search, search
from ironkv.modules.search.state.view import IndexView
from tests.modules.search.state import model
from tests.modules.search.state.small_index import SmallIndex, as_bytes, as_received, hash_of
from tests.server.long_reads import at_each_step
from tests.support.interruptions import Ended, Wait

QUERY = (
    "(w'*' | %cut% | \"cat dog\" | @tag:{ro*}) @n:[-9 9] ~running "
    "(@place:[0 0 9999 km] | @v:[VECTOR_RANGE 5 $origin]=>{$yield_distance_as: range})"
)
REQUESTS = [
    (QUERY, "WITHSCORES LIMIT 0 9999"),
    (QUERY, "SCORER TFIDF SORTBY range"),
    (QUERY + "=>[KNN 99 @v $origin]", "SORTBY tag DESC"),
    (QUERY, "LOAD * APPLY matched_terms() AS t GROUPBY 1 @t REDUCE TOLIST 1 @tag REDUCE QUANTILE 2 @n 0.5"),
    ("*", "ADDSCORES FILTER exists(@n) APPLY timefmt(@n) AS t SORTBY 3 @t DESC @tag MAX 9999"),
]


def filled(count: int) -> SmallIndex:
    chance = Random(1)
    index = SmallIndex(model.JSON_INDEX)
    for number in range(count):
        index.put(f"key{number}", model.as_json(model.random_document(chance, 2)))
    index.put("key0", {"tag": ["rose"]}, on_draft=True)
    return index


def reader(index: SmallIndex, query: str, options: str) -> Callable[[], object]:
    words = "FT.SEARCH", "index", query, *options.split(), "DIALECT", 2, "PARAMS", 2, "origin", model.ORIGIN
    args = [*map(as_bytes, words)]

    @interruptible
    def handler() -> object:
        view = IndexView(index.contents, index.values.get, index.changed)
        if "APPLY" in options:
            return aggregate(view, parse_aggregate(index.definition, args))
        return search(view, parse_search(index.definition, args))

    @runs_reads
    def read() -> object:
        return handler()

    return read


@pytest.mark.slow
def test_no_loop_over_the_documents_delays_an_interruption() -> None:
    count = 800
    index = filled(count)
    for request in (REQUESTS[0], *REQUESTS[2:]):
        read = reader(index, *request)
        read()  # numpy imports some modules at their first use
        wait = Wait()
        with at_each_step(wait.step):
            read()
        assert wait.longest[0] < count, wait.longest


@pytest.mark.slow
@pytest.mark.parametrize("request_", REQUESTS)
def test_an_interrupted_query_changes_nothing(request_: tuple[str, str]) -> None:
    index = filled(8)
    read = reader(index, *request_)
    reply = as_received(read())
    described = index.contents.described()
    steps_left = 0

    def step(frame: FrameType, event: str) -> None:
        nonlocal steps_left
        if event != "line":
            return  # closing a generator is a call, too, but no signal handler runs there
        steps_left -= 1
        if steps_left == 0:
            interrupt(frame, Ended)

    errors = []
    for steps in range(100, 5000, 160):
        steps_left = steps
        try:
            with np.errstate(), at_each_step(step):
                read()
        except Ended as error:
            errors.append(error)  # its traceback keeps the arrays of the query alive
    assert len(errors) > 15
    assert index.contents.described() == described
    assert as_received(read()) == reply
    for number in range(40):  # each store can still grow
        index.put(f"new{number}", model.as_json(model.random_document(Random(number), 2)))


def longest_pause_s(work: Callable[[], object]) -> float:
    """Return the longest processor time during `work` in which Python has run no signal handler."""
    times = [time.process_time()]
    before = signal.signal(signal.SIGPROF, lambda *_: times.append(time.process_time()))
    signal.setitimer(signal.ITIMER_PROF, 0.005, 0.005)
    try:
        work()
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, before)
    return float(np.diff([*times, time.process_time()]).max())


@pytest.mark.nightly
def test_no_call_into_a_library_takes_long() -> None:
    index = SmallIndex(model.HASH_INDEX)
    for number in range(200_000):
        fields = {"title": f"cat w{number}", "tag": number, "n": 1, "place": "1,1", "v": model.ORIGIN}
        index.put(f"key{number * 7919 % 200_000}", fields)
    for request in (
        ("w'*' @place:[0 0 999 km] @n>0", "NOCONTENT"),
        ("*=>[KNN 1000000000 @v $origin AS d]", "SORTBY d NOCONTENT LIMIT 199990 10"),
        ("@v:[VECTOR_RANGE 0 $origin]", "SORTBY title DESC NOCONTENT LIMIT 199990 10"),
        ("*", "APPLY @n AS m SORTBY 2 @title DESC LIMIT 199990 10"),
    ):
        assert longest_pause_s(reader(index, *request)) < 0.2, request


@pytest.mark.nightly
@pytest.mark.parametrize(
    "text",
    [
        pytest.param(b"%dings " * (TERMS_MAX - 1) % (*range(TERMS_MAX - 1),), id="different words"),
        pytest.param(b"x " * (INDEXED_BYTES_MAX // 2), id="short words"),
        pytest.param(b"\\. " * (INDEXED_BYTES_MAX // 3), id="escapes"),
    ],
)
def test_the_largest_document_is_indexed_in_a_short_step(text: bytes) -> None:
    contents = SmallIndex("SCHEMA t TEXT").contents
    began = time.process_time()
    contents.put(b"key", hash_of({"t": text}))
    assert b"key" in contents
    assert time.process_time() - began < 2.5
