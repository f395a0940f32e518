"""Request parser: any split of the bytes gives the same requests, and hostile input is refused."""

import itertools
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ironkv.resp.parser import GETS, SINGLE, Exact, Parser, ProtocolError, Request
from tests.support.call_counts import calls_in


def wire(*args: bytes) -> bytes:
    return b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%b\r\n" % (len(arg), arg) for arg in args)


def parse(*chunks: bytes, **limits: int) -> tuple[list[Request], str | None]:
    parser = Parser(**limits)
    requests: list[Request] = []
    for chunk in chunks:
        if chunk and parser.error is None:
            single = parser.single(chunk)
            requests += parser.feed(chunk) if single is None else [single]
    return requests, str(parser.error) if parser.error else None


STREAMS = {
    "one": wire(b"GET", b"k"),
    "pipeline": wire(b"SET", b"k", b"v") + wire(b"GET", b"k") * 3,
    "empty arguments": wire(b"SET", b"", b"") + wire(b"GET", b""),
    "binary": wire(b"SET", b"\r\n*5\r\n$3\r\n", bytes(range(256))) + wire(b"PING"),
    "inline": b"PING\r\nSET k 'a b'\nGET \"\\x41\\n\"\r\n\r\n  \r\nECHO hi\r\n",
    "mixed": wire(b"PING") + b"PING\r\n" + wire(b"ECHO", b"x") + b"ECHO y\n" + wire(b"PING"),
    "empty arrays": b"*0\r\n" + wire(b"PING") + b"*-1\r\n*0\r\n" + wire(b"ECHO", b"x"),
    "looks long": wire(b"SET", b"k", b"*99999\r\n") + wire(b"GET", b"k"),
    "sloppy lengths": b"*1\r\n$4\r\nPINGxx*1\r\n$4\r\nPING\r\n",
    "many arguments": wire(b"DEL", *[b"k%d" % n for n in range(110)]),
    "then broken": wire(b"PING") + wire(b"ECHO", b"x") + b"*1\r\n:5\r\n",
    "bad length": wire(b"PING") + b"*1\r\n$04\r\nPING\r\n",
}


@pytest.mark.parametrize("name", STREAMS)
def test_any_split_gives_the_same_requests(name: str) -> None:
    stream = STREAMS[name]
    whole = parse(*(bytes([byte]) for byte in stream))
    assert whole[0]
    for cut in range(len(stream) + 1):
        assert parse(stream[:cut], stream[cut:]) == whole, cut


def test_requests_are_parsed_correctly() -> None:
    assert parse(STREAMS["mixed"])[0] == [[b"PING"], [b"PING"], [b"ECHO", b"x"], [b"ECHO", b"y"], [b"PING"]]
    assert parse(STREAMS["inline"])[0] == [
        [b"PING"],
        [b"SET", b"k", b"a b"],
        [b"GET", b"A\n"],
        [b"ECHO", b"hi"],
    ]


@given(
    st.lists(st.lists(st.binary(max_size=40), min_size=1, max_size=5), min_size=1, max_size=8),
    st.lists(st.integers(0, 400), max_size=6),
)
def test_random_requests_in_random_pieces(requests: list[Request], cuts: list[int]) -> None:
    stream = b"".join(wire(*request) for request in requests)
    places = sorted({min(cut, len(stream)) for cut in cuts} | {0, len(stream)})
    chunks = [stream[a:b] for a, b in itertools.pairwise(places)]
    assert parse(*chunks) == (requests, None)


@given(st.lists(st.binary(min_size=1, max_size=60), max_size=6))
def test_random_bytes_never_raise(chunks: list[bytes]) -> None:
    parse(*chunks)


@given(
    st.lists(st.sampled_from([b"*", b"$", b"1", b"2", b"\r\n", b"-", b"9999", b"x", b":", b"%"]), max_size=14)
)
def test_almost_valid_input_gives_the_same_result_for_any_split(tokens: list[bytes]) -> None:
    assert parse(*tokens) == parse(b"".join(tokens)) == parse(*(bytes([b]) for b in b"".join(tokens)))


@pytest.mark.parametrize(
    ("stream", "error"),
    [
        (b"*2147483647\r\n", "invalid multibulk length"),
        (b"*99999999999999999999\r\n", "invalid multibulk length"),
        (b"*abc\r\n", "invalid multibulk length"),
        (b"*+1\r\n", "invalid multibulk length"),
        (b"*1\r\n$999999999999\r\n", "invalid bulk length"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$x\r\n", "invalid bulk length"),
        (b"*1\r\n*1\r\n$4\r\nPING\r\n", "expected '$', got '*'"),
        (b"*1\r\n" * 1000, "expected '$', got '*'"),
        (b"*1\r\n:5\r\n", "expected '$', got ':'"),
        (b"*2\r\n$3\r\nGET\r\n%1\r\n", "expected '$', got '%'"),
        (b"x" * (64 * 1024 + 1), "too big inline request"),
        (b"*" + b"1" * (64 * 1024 + 1), "too big mbulk count string"),
        (b"*1\r\n$" + b"1" * (64 * 1024 + 1), "too big bulk count string"),
        (b"GET 'k\r\n", "unbalanced quotes in request"),
        (b'GET "k"x\r\n', "unbalanced quotes in request"),
    ],
)
def test_hostile_input_gets_the_error_messages_of_redis(stream: bytes, error: str) -> None:
    wanted = [[b"PING"]], f"ERR Protocol error: {error}"
    assert parse(wire(b"PING") + stream) == wanted
    assert parse(wire(b"PING"), stream) == wanted


@pytest.mark.parametrize("cut", [1, 7, 100])
def test_http_requests_are_refused(cut: int) -> None:
    """A web page can make a browser send commands to the node in the body of a request."""
    head = b"Host: localhost:6379\r\nAccept: */*\r\n\r\nFLUSHALL\r\n"
    refused = "ERR Protocol error: this is HTTP"
    for first, before in (b"POST / HTTP/1.1", []), (b"GET / HTTP/1.1", [[b"GET", b"/", b"HTTP/1.1"]]):
        stream = first + b"\r\n" + head
        pieces = [stream[at : at + cut] for at in range(0, len(stream), cut)]
        assert parse(*pieces) == (before, refused)


WORDS = st.sampled_from([b"", b"k", b"\r\n", b"a\r\n$1\r\nb", b"\r", b"$3", b"x" * 700]) | st.binary(
    max_size=4
)
DAMAGE = st.sampled_from([b"", b"0", b"+", b"\n", b"\r\n", b"-"])


@given(
    st.lists(st.tuples(WORDS, st.integers(1, 30)), min_size=1, max_size=8),
    st.lists(st.integers(0, 3_000), max_size=4),
    st.tuples(st.integers(0, 1_000), DAMAGE),
    st.sampled_from([{}, {"bulk_max": 500}, {"request_max": 2_000}]),
)
def test_many_arguments_are_read_as_one_by_one(runs, cuts, damage, limits):
    stream = wire(b"RPUSH", *(word for word, count in runs for _ in range(count))) * 2
    stream = stream[: damage[0]] + damage[1] + stream[damage[0] :]

    def read(edges):
        exact = Exact(**{"bulk_max": 1 << 20, "request_max": 1 << 20} | limits)
        results = []
        try:
            for start, end in itertools.pairwise(edges):
                exact.feed(stream[start:end])
                results += iter(exact.next, None)
        except ProtocolError as error:
            return results, str(error)
        return results, exact.unparsed(), exact.buffered_bytes

    assert read([0, *sorted(cuts), 1 << 20]) == read(range(len(stream) + 1))


def test_a_request_that_spans_chunks_needs_no_call_for_each_argument():
    words = [b"key:%d" % number for number in range(5_000)]
    stream = wire(b"DEL", *words)
    chunks = [stream[at : at + 14_480] for at in range(0, len(stream), 14_480)]
    assert parse(*chunks) == ([[b"DEL", *words]], None)
    assert calls_in(lambda: parse(*chunks)) < 200


def test_a_million_keys_may_be_deleted_at_once() -> None:
    assert parse(b"*1100001\r\n$3\r\nDEL\r\n") == ([], None)
    assert parse(b"*4194305\r\n") == ([], "ERR Protocol error: invalid multibulk length")


def test_limits_are_configurable() -> None:
    pieces = (bytes([byte]) for byte in wire(b"SET", b"k", b"v" * 11))
    assert parse(*pieces, bulk_max=10) == (
        [],
        "ERR Protocol error: invalid bulk length",
    )
    refused = parse(wire(b"SET", b"k" * 9, b"v" * 9)[:34], b"..", bulk_max=10, request_max=20)
    assert refused == ([], "ERR Protocol error: too big request")


@pytest.mark.parametrize(
    "stream",
    [
        b"*9999\r\n" * 5_000,
        b"*1048576\r\n",
        b"*9999\r\n",
        b"*1\r\n$536870912\r\n",
        b"*2147483647\r\n",
        b"*1\r\n>9999999\r\n",
        b"*1\r\n>9999999\r\n" + b"x" * 300,
        b"*1\r\n" + b">9999\r\n" * 9,
        b"*1\r\n~9999999\r\n",
        b"*1\r\n|9999999\r\n",
        b"*1\r\n$4\r\nPING\r\n~9999999\r\n",
        b"*2\r\n$1\r\nxxx~9999999\r\n",  # hiredis does not check the two bytes behind a string
    ],
)
def test_announced_lengths_allocate_no_memory(stream: bytes) -> None:
    tracemalloc.start()
    parsers = [Parser() for _ in range(20)]
    before = tracemalloc.get_traced_memory()[0]
    for parser in parsers:
        if len(stream) < SINGLE:
            assert parser.single(stream) is None
        parser.feed(stream)
    after, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert after - before < 100_000
    assert peak - before < 300_000


def test_a_big_value_in_small_pieces() -> None:
    value = bytes(range(256)) * 4096
    stream = wire(b"SET", b"k", value) + wire(b"GET", b"k")
    chunks = [stream[at : at + 1000] for at in range(0, len(stream), 1000)]
    assert parse(*chunks) == ([[b"SET", b"k", value], [b"GET", b"k"]], None)


def test_only_the_last_request_of_a_chunk_takes_the_slow_path(monkeypatch: pytest.MonkeyPatch) -> None:
    fed: list[bytes] = []
    feed = Exact.feed
    monkeypatch.setattr(Exact, "feed", lambda self, data: (fed.append(data), feed(self, data)))
    last = wire(b"SET", b"key", b"x" * 30)
    for cut in {*range(1, len(last))} - {last.index(b"$30")}:  # there, the number replaces the last argument
        requests, error = parse(wire(b"SET", b"k", b"v") * 20 + last[:cut])
        assert (len(requests), error) == (20, None)
        assert fed.pop() == last[:cut]


@pytest.mark.parametrize(
    "other",
    [b"%1\r\n$4\r\nPING\r\n$1\r\nx\r\n", b">1\r\n$4\r\nPING\r\n", b"$4\r\nPING\r\n"],
)
def test_other_resp_types_are_not_requests(other: bytes) -> None:
    """Redis treats input that does not start with `*` as an inline command."""
    stream = wire(b"PING") + other
    whole = parse(*(bytes([byte]) for byte in stream))
    assert parse(stream) == whole
    assert parse(wire(b"PING") * 20 + other)[0][-len(whole[0]) :] == whole[0]
    assert all(type(request) is list for request in parse(stream)[0])


GET_PARTS = (
    b"",
    b"k",
    b"a longer key",
    b"\r\n",
    b"5\r\n",
    b"\r\n*2\r\n$3\r\nGET\r\n$1\r\nk",
    b"*2\r\n$3\r\nGET\r\n$",
)


@given(
    st.sampled_from([b"GET", b"get", b"Get"]),
    st.lists(st.sampled_from(GET_PARTS), min_size=1, max_size=6),
    st.lists(st.tuples(st.integers(0, 300), st.sampled_from(b"0159*$\r\n-+ ")), max_size=2),
    st.integers(0, 40),
)
def test_keys_of_gets_are_those_of_the_parser(
    name: bytes, keys: list[bytes], changes: list[tuple[int, int]], missing: int
) -> None:
    """Whatever the keys contain, and wherever the chunk is damaged or cut off."""
    stream = bytearray(b"".join(b"*2\r\n$3\r\n%b\r\n$%d\r\n%b\r\n" % (name, len(key), key) for key in keys))
    for place, byte in changes:
        stream[place % len(stream)] = byte
    data = bytes(stream[: max(12, len(stream) - missing)])
    if data[8:11] not in GETS:
        return
    found = Parser().keys_of_gets(data)
    parser = Parser()
    if found is not None:
        assert parser.feed(data) == [[data[8:11], key] for key in found]
        assert parser.idle
    elif not changes and not missing:
        assert not {*GET_PARTS[3:]}.isdisjoint(keys)
