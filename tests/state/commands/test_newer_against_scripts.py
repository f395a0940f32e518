"""Commands that Redis 8.8 lacks reply as scripts do that call only its commands."""

from hypothesis import HealthCheck, given, note, settings
from hypothesis import strategies as st

from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from tests.state.commands.compare import agree, answer, written_out
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle
from tests.state.commands.strategies import newer
from tests.state.commands.strategies.common import Args, call, several
from tests.support.example_counts import EXAMPLES

keys = newer.keys
OLDER = [
    call("SET", keys, newer.few_values),
    call("GET", keys),
    call("DEL", keys),
    call("RPUSH", keys, several(newer.few_values)),
    call("LRANGE", keys, st.just([b"0", b"-1"])),
]
"""Commands that fill the keys, and show what the newer ones have done."""
each = st.one_of(
    *(st.tuples(commands, st.just(script)) for commands, script in newer.WITH_SCRIPTS),
    *(st.tuples(commands, st.none()) for commands in OLDER),
)


@settings(
    max_examples=EXAMPLES // 5,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
@given(sequence=st.lists(each, min_size=1, max_size=40))
def test_newer_commands_reply_as_scripts(oracle: Oracle, sequence: list[tuple[Args, str | None]]) -> None:
    local = Local()
    oracle.ask([b"FLUSHALL"])
    for place, (words, script) in enumerate(sequence):
        args = written_out(words, place)
        asked = args if script is None else [b"EVAL", script.encode(), b"0", *args[1:]]
        theirs = answer(oracle.ask, asked)
        ours = answer(local.ask, args)
        note(f"{args} -> {theirs!r}")
        assert agree(args, ours, theirs), f"{args}\n  script  {theirs!r}\n  IronKV  {ours!r}"
