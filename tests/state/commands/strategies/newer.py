"""Random commands that are newer than Redis 7.2, and scripts for those that Redis 8.8 lacks.

A script gets the arguments of its command as ARGV.
"""

from hypothesis import strategies as st

from tests.state.commands.strategies.common import Args, call, option, options, several
from tests.state.commands.strategies.streams import few_keys, groups, known_ids, next_ids, trims

keys = st.sampled_from([b"a", b"a", b"b", b"c"])
streams = st.sampled_from([b"s", b"s", b"s", b"a"])
few_values = st.sampled_from([b"1", b"2", b"", b"x", b"\xf0\x0f\xff"])
numbers = st.integers(-9, 9).map(lambda n: b"%d" % n)
fields = st.sampled_from([b"f", b"g", b"h"])


def _counted(items: list[tuple[bytes, ...]]) -> Args:
    return [b"%d" % len(items), *(word for item in items for word in item)]


def _some(*parts: st.SearchStrategy[bytes]) -> st.SearchStrategy[Args]:
    """Generate a count, and as many groups of words."""
    return st.lists(st.tuples(*parts), min_size=1, max_size=3).map(_counted)


DELIFEQ = """
local old = redis.pcall('GET', ARGV[1])
if type(old) == 'table' then return old end
return old == ARGV[2] and redis.call('DEL', ARGV[1]) or 0
"""
LMOVEM = """
local moved = {}
local length = redis.pcall('LLEN', ARGV[1])
if type(length) == 'table' then return length end
for i = 1, math.min(length, ARGV[6]) do
  local element = redis.pcall('LMOVE', unpack(ARGV, 1, 4))
  if type(element) == 'table' then return element end
  table.insert(moved, ARGV[4] == 'LEFT' and 1 or i, element)  -- in the order of the destination
end
return moved
"""

ends = st.sampled_from([b"LEFT", b"RIGHT"])
condition = st.sampled_from([b"IFEQ", b"IFNE"])
references = st.sampled_from([[b"KEEPREF"], [b"DELREF"], [b"ACKED"], [b"ACKED"]])


def _plain(name: str, *parts: st.SearchStrategy[bytes] | st.SearchStrategy[Args]) -> st.SearchStrategy[Args]:
    """Build a command whose words keep their case, as its script expects."""
    return call(name, *parts).map(lambda args: [name.encode(), *args[1:]])


WITH_SCRIPTS = [
    (_plain("DELIFEQ", keys, few_values), DELIFEQ),
    (
        _plain(
            "LMOVEM",
            st.sampled_from([[b"a", b"b"], [b"b", b"a"], [b"b", b"c"]]),
            ends,
            ends,
            st.just(b"COUNT"),
            st.sampled_from([b"1", b"2"]),
            st.just(b"OBO"),
        ),
        LMOVEM,
    ),
]


def _on_streams(key: st.SearchStrategy[bytes]) -> list[st.SearchStrategy[Args]]:
    ids = st.just(b"IDS"), _some(known_ids)
    return [
        call("XDELEX", key, options(references, maximum=1), *ids),
        call("XACKDEL", key, groups, options(references, maximum=1), *ids),
        call("XADD", key, references, trims, next_ids, st.just([b"f", b"v"])),
        call("XTRIM", key, trims, references),
    ]


STREAMS = _on_streams(few_keys)
"""Newer commands for the keys of `strategies.streams`. Their replies do not depend on the time."""

COMMANDS = [
    *(commands for commands, _ in WITH_SCRIPTS),
    call("SET", keys, few_values, condition, few_values, options(option("GET"), maximum=1)),
    call("DELEX", keys, condition, few_values),
    call("MSETEX", _some(keys, few_values), options(option("NX"), option("XX"), maximum=1)),
    call("INCREX", keys, option("BYINT", numbers), option("UBOUND", numbers), options(option("SATURATE"))),
    call("BITOP", st.sampled_from([b"DIFF", b"DIFF1", b"ANDOR", b"ONE"]), keys, keys, several(keys)),
    call("HGETDEL", keys, st.just(b"FIELDS"), _some(fields)),
    call("HSETEX", keys, st.sampled_from([b"FNX", b"FXX"]), st.just(b"FIELDS"), _some(fields, few_values)),
    *_on_streams(streams),
    call(
        "XREADGROUP",
        option("GROUP", groups, fields),
        option("CLAIM", numbers),
        st.just([b"STREAMS", b"s", b">"]),
    ),
]
"""All newer commands that write, without those for deadlines of hash fields."""
