"""Random commands for the source of a migration."""

from hypothesis import strategies as st

from tests.state.commands.compare import written_out
from tests.state.commands.strategies import (
    GROUPS,
    SOUND,
    companions,
    geo,
    hash_fields,
    hashes,
    hyperloglog,
    newer,
    sorting,
    streams,
    strings,
)
from tests.state.commands.strategies.common import (
    Args,
    call,
    keys,
    option,
    options,
    several,
    spoiled,
    unix_milliseconds,
)

VIA_SCRIPT = b"return redis.pcall(unpack(ARGV))"

_names = st.sampled_from([b"one", b"two"])
_libraries = st.builds(
    lambda library, function, number: (
        b"#!lua name=%b\nredis.register_function('%b', function() return %d end)"
        % (library, function, number)
    ),
    _names,
    _names,
    st.integers(0, 9),
)
_sides = st.sampled_from([b"LEFT", b"RIGHT"])
_conditions = options(*map(option, ("NX", "XX", "GT", "LT")), maximum=2)
_ways_to_expire = options(*strings.expiries * 2, *map(option, ("KEEPTTL", "PERSIST", "NX", "XX")), maximum=2)

FUNCTIONS = [
    call("FUNCTION", option("LOAD"), options(option("REPLACE"), maximum=1), _libraries),
    call("FUNCTION", option("LOAD"), _libraries),
    call("FUNCTION", option("DELETE", _names)),
    call("FUNCTION", option("FLUSH")),
]
REWRITTEN = [
    call("RPUSH", keys, several(keys)),
    call("ZADD", keys, several(st.just(b"1"), keys)),
    call("BLPOP", keys, keys, st.just(b"0")),
    call("BRPOPLPUSH", keys, keys, st.just(b"0")),
    call("BLMOVE", keys, keys, _sides, _sides, st.just(b"0")),
    call("BLMPOP", st.just([b"0", b"2"]), keys, keys, _sides, st.just([b"COUNT", b"2"])),
    call("BZPOPMAX", keys, keys, st.just(b"0")),
    call("BZMPOP", st.just([b"0", b"2"]), keys, keys, st.just([b"MIN", b"COUNT", b"2"])),
    call("MSETEX", st.just(b"2"), keys, keys, keys, keys, _ways_to_expire),
    call("INCREX", keys, options(st.just([b"BYFLOAT", b"0.1"]), maximum=1), _ways_to_expire),
    call("SET", keys, keys, st.just([b"PX", b"1"])),
    call("PUBLISH", keys, keys),
    call("SPUBLISH", keys, keys),
]
"""Commands that the other strategies lack, and that a replica gets in another form."""
FIELDS = [
    *hash_fields.COMMANDS,
    call("HSETEX", hashes.few_keys, _ways_to_expire, hash_fields.pairs),
    call("HGETEX", hashes.few_keys, _ways_to_expire, hash_fields.some),
    call("HPEXPIREAT", hashes.few_keys, unix_milliseconds, _conditions, hash_fields.some),
    call("HSETEX", hashes.few_keys, hash_fields.pairs, _ways_to_expire),
    call("HPEXPIREAT", hashes.few_keys, unix_milliseconds, hash_fields.some, _conditions),
    call("HINCRBYFLOAT", hashes.few_keys, hash_fields.names, st.just(b"0.5")),
]
COUNTS = [
    *hyperloglog.COMMANDS,
    call("PFDEBUG", st.sampled_from([b"GETREG", b"TODENSE"]), hyperloglog.few_keys),
]
_a_stream = [*streams.ADDITIONS, *streams.DELIVERIES]
_newer_on_a = [
    each.map(lambda words: [b"a" if word == b"s" else word for word in words]) for each in newer.COMMANDS
]

KINDS: dict[str, list[st.SearchStrategy[Args]]] = {
    **GROUPS,
    "all": [SOUND],
    "consumers": [*streams.COMMANDS, *_a_stream * 3],
    "newer": newer.COMMANDS,
    "newer for streams": [*_newer_on_a[-5:] * 2, *_a_stream, *streams.COMMANDS[4:12]],
    "fields": [*FIELDS * 2, *hashes.COMMANDS],
    "geo": geo.COMMANDS,
    "sorting": sorting.COMMANDS,
    "counts": COUNTS,
    "rewritten": REWRITTEN,
    "functions": FUNCTIONS,
}
"""Commands that work on the same keys, by subject."""
LENGTH = 60


def writes(kind: str) -> st.SearchStrategy[list[list[bytes]]]:
    """Generate commands of a kind as they are sent: in a pipeline, in transactions or from scripts."""
    sound = st.sampled_from(KINDS[kind]).flatmap(lambda each: each)
    mixed = st.sampled_from([*[sound] * 14, st.one_of(companions.COMMANDS), spoiled(sound)])
    sequences = st.lists(mixed.flatmap(lambda each: each), min_size=LENGTH, max_size=LENGTH)
    return st.builds(_sent, sequences, st.sampled_from(["transaction", "pipeline", "pipeline", "script"]))


def _sent(sequence: list[Args], way: str) -> list[list[bytes]]:
    """Return the commands as they are sent. Those that may block are within a transaction."""
    commands = [written_out(words, place) for place, words in enumerate(sequence)]
    if way == "transaction":  # an unknown command would abort it, so they are many
        groups = [commands[at : at + 3] for at in range(0, len(commands), 3)]
        return [each for group in groups for each in ([b"MULTI"], *group, [b"EXEC"])]
    if way == "script":
        return [[b"EVAL", VIA_SCRIPT, b"0", *each] for each in commands]
    return [
        sent for each in commands for sent in ([[b"MULTI"], each, [b"EXEC"]] if _blocks(each) else [each])
    ]


def _blocks(command: list[bytes]) -> bool:
    return command[0].upper().startswith((b"BL", b"BR", b"BZ", b"XREAD"))
