"""Thousands of short sequences of commands, which Redis receives in pipelines.

The other tests draw every command of a sequence anew, send commands one by one, and compare some replies by
their meaning. Here hypothesis draws a few dozen commands at a time. A random generator makes hundreds of
sequences of them, whose replies are compared byte for byte. So several times as many sequences run in a
fraction of the time. The other tests cover HyperLogLogs, and commands with an entry in `compare.MEANINGS`.

`IRONKV_EXAMPLES=1000 pytest tests/state/commands/test_bulk.py` runs more sequences.
"""

import os
import random

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.state.commands.compare import MEANINGS, agree, written_out
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle
from tests.state.commands.strategies import (
    bitmaps,
    expiration,
    geo,
    hashes,
    keys,
    lists,
    sets,
    sorting,
    strings,
    zsets,
)
from tests.state.commands.strategies.common import KEYS, Args, spoiled

POOLS = int(os.environ.get("IRONKV_EXAMPLES", "75"))
SEQUENCES = 240
"""Number of sequences from each pool of commands."""
LONGEST = 12
BEGIN = [[b"SELECT", b"0"], [b"DEL", *KEYS]]

SLOW = frozenset((b"FLUSHALL", b"FLUSHDB", b"SWAPDB"))
"""Commands that take thousands of times as long as others, because a database has 16,384 slots."""

GROUPS = (bitmaps, expiration, geo, hashes, keys, lists, sets, sorting, strings, zsets)
sound = st.one_of([st.one_of(group.COMMANDS) for group in GROUPS])
pools = st.lists(st.one_of(sound, sound, sound, sound, spoiled(sound)), min_size=20, max_size=40)


def is_plain(words: Args) -> bool:
    """Return whether replies to the command can be compared byte for byte."""
    name = words[0]
    return isinstance(name, bytes) and name.upper() not in MEANINGS and name.upper() not in SLOW


@settings(
    max_examples=POOLS,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large, HealthCheck.filter_too_much],
)
@given(pool=pools, proto=st.sampled_from([2, 3]), seed=st.integers(0, 2**32))
def test_random_commands_reply_as_in_redis(oracle: Oracle, pool: list[Args], proto: int, seed: int) -> None:
    rng = random.Random(seed)
    plain = [words for words in pool if is_plain(words)]
    if not plain:
        return
    local = Local()
    oracle.ask([b"FLUSHALL"], proto)
    for _ in range(SEQUENCES):
        drawn = [rng.choice(plain) for _ in range(rng.randrange(2, LONGEST))]
        sequence = BEGIN + [written_out(words, place) for place, words in enumerate(drawn)]
        theirs = oracle.ask_all(sequence, proto)
        for args, expected in zip(sequence, theirs, strict=True):
            ours = local.ask(list(args), proto)
            assert ours == expected or agree(args, ours, expected), (
                f"{args} in {sequence}\n  Redis   {expected!r}\n  IronKV  {ours!r}"
            )
