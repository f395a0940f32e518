"""Random SORT commands, and writes of the data that they use."""

from hypothesis import strategies as st

from tests.state.commands.strategies.common import (
    FLOATS,
    ODD_FLOATS,
    Args,
    any_integers,
    call,
    option,
    options,
    several,
)

# Without numbers that are out of range for C's strtod. Redis does not reset errno before it checks it, so the
# next SORT would fail on any data.
few_keys = st.sampled_from([b"a", b"b", b"c"])
numbers = st.one_of(
    st.integers(-5, 15).map(lambda n: b"%d" % n),
    st.sampled_from([*FLOATS[:12], b" 4", b"0x10", b"-7.5", b"inf"]),
)
elements = st.one_of(numbers, numbers, numbers, st.sampled_from([b"x", b"Y", b"\xff", b"", *ODD_FLOATS[:6]]))
sound = st.integers(-9, 30).map(lambda n: b"%d" % n)
weights = st.one_of(numbers, numbers, st.sampled_from([b"w", b"", b"1x", b" ", b"nan"]))
patterns = st.sampled_from(
    [
        b"w_*",
        b"w_*",
        b"h_*->f",
        b"h_*->g",
        b"h_*->",
        b"*",
        b"#",
        b"nosort",
        b"a->f",
        b"w_*_x",
        b"*->f",
        b"w_**",
        b"h_*->f->g",
    ]
)
windows = st.one_of(
    st.tuples(
        st.just(b"LIMIT"),
        st.integers(-2, 8).map(lambda n: b"%d" % n),
        st.integers(-2, 8).map(lambda n: b"%d" % n),
    ),
    st.tuples(st.just(b"LIMIT"), any_integers, any_integers),
).map(list)
usual = options(
    option("DESC"),
    option("ASC"),
    option("ALPHA"),
    windows,
    option("GET", patterns),
    option("GET", st.just(b"#")),
    maximum=4,
)
by = options(option("BY", patterns), maximum=1)
store = options(option("STORE", few_keys), maximum=1)

COMMANDS: list[st.SearchStrategy[Args]] = [
    call("RPUSH", few_keys, several(sound, maximum=8)),
    call("RPUSH", few_keys, several(elements, maximum=8)),
    call("SADD", few_keys, several(sound, maximum=8)),
    call("SADD", few_keys, several(elements, maximum=8)),
    call("ZADD", few_keys, several(sound, sound, maximum=8)),
    call("SET", sound.map(lambda n: b"w_" + n), weights),
    call("HSET", sound.map(lambda n: b"h_" + n), several(st.sampled_from([b"f", b"g"]), weights)),
    call("MSET", several(sound.map(lambda n: b"w_" + n), weights, maximum=9)),
    call("SORT", few_keys, by, usual, store),
    call("SORT", few_keys, by, usual),
    call("SORT_RO", few_keys, by, usual),
    call("SORT_RO", few_keys, usual),
    call("LRANGE", few_keys, st.just([b"0", b"-1"])),
]
