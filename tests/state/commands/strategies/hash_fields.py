"""Random commands for deadlines of hash fields. Their short times do not suit `GROUPS`."""

from hypothesis import strategies as st

from tests.state.commands.strategies.common import Args, call, option
from tests.state.commands.strategies.hashes import few_keys, values

names = st.sampled_from([b"f", b"g", b"h", b"1", b"L" * 65])
soon = st.sampled_from([b"0", b"1", b"2", b"600", b"1500", b"5000", b"900000"])
conditions = st.sampled_from([[], [], [], [b"NX"], [b"XX"], [b"gt"], [b"LT"]])


def _counted(parts: list[tuple[bytes, ...]]) -> Args:
    return [b"FIELDS", b"%d" % len(parts), *(word for part in parts for word in part)]


some = st.lists(st.tuples(names), min_size=1, max_size=4).map(_counted)
pairs = st.lists(st.tuples(names, values), min_size=1, max_size=4).map(_counted)
lasting = st.one_of(st.just([]), option("PX", soon), option("EX", soon))

COMMANDS = [
    call("HPEXPIRE", few_keys, soon, conditions, some),
    call("HPEXPIRE", few_keys, soon, some),
    call("HEXPIRE", few_keys, soon, conditions, some),
    call("HPERSIST", few_keys, some),
    call("HPTTL", few_keys, some),
    call("HPEXPIRETIME", few_keys, some),
    call(
        "HSETEX",
        few_keys,
        st.one_of(lasting, option("KEEPTTL"), option("FNX"), option("FXX"), option("XX")),
        pairs,
    ),
    call("HGETEX", few_keys, st.one_of(lasting, option("PERSIST")), some),
    call("HGETDEL", few_keys, some),
]
