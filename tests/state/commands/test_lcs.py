"""LCS with rows of bits, compared with the algorithm of Redis, which fills a table of lengths."""

from hypothesis import given, settings
from hypothesis import strategies as st

from ironkv.state.commands.strings.lcs import length_of, walk
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle

texts = st.one_of(
    st.text(alphabet="ab", max_size=14).map(str.encode),
    st.text(alphabet="abcde", max_size=14).map(str.encode),
)


def redis_walk(one: bytes, other: bytes) -> list[tuple[int, int]]:
    """Return the matches as lcsCommand in Redis's t_string.c finds them."""
    table = [[0] * (len(other) + 1) for _ in range(len(one) + 1)]
    for i, a in enumerate(one, 1):
        for j, b in enumerate(other, 1):
            table[i][j] = table[i - 1][j - 1] + 1 if a == b else max(table[i - 1][j], table[i][j - 1])
    i = len(one)
    j = len(other)
    matches = []
    while i and j:
        if one[i - 1] == other[j - 1]:
            matches.append((i - 1, j - 1))
            i = i - 1
            j = j - 1
        elif table[i - 1][j] > table[i][j - 1]:
            i -= 1
        else:
            j -= 1
    return matches


@settings(max_examples=1_000)
@given(texts, texts)
def test_matches_are_those_of_the_redis_algorithm(one: bytes, other: bytes) -> None:
    expected = redis_walk(one, other)
    assert list(walk(one, other)) == expected
    assert length_of(one, other) == len(expected)


@settings(max_examples=200, deadline=None)
@given(texts, texts, st.integers(0, 3))
def test_lcs_replies_are_those_of_redis(oracle: Oracle, one: bytes, other: bytes, minimum: int) -> None:
    local = Local()
    command = [b"LCS", b"a", b"b", b"IDX", b"MINMATCHLEN", b"%d" % minimum, b"WITHMATCHLEN"]
    for args in ([b"MSET", b"a", one, b"b", other], command, command[:3], [*command[:3], b"LEN"]):
        for proto in (2, 3):
            assert local.ask(args, proto) == oracle.ask(args, proto)


def test_too_large_strings_are_rejected_as_in_redis(oracle: Oracle) -> None:
    local = Local()
    for args in ([b"SETRANGE", b"a", b"11585", b"x"], [b"COPY", b"a", b"b"], [b"LCS", b"a", b"b", b"LEN"]):
        oracle.ask([b"DEL", args[1]]) if args[0] == b"SETRANGE" else None
        oracle.ask([b"DEL", b"b"]) if args[0] == b"COPY" else None
        reply = local.ask(args)
        assert reply == oracle.ask(args)
    assert reply.startswith(b"-ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len")
