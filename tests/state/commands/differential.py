"""Comparison of IronKV and Redis over one sequence of commands."""

from hypothesis import note

from tests.state.commands.compare import agree, answer, written_out
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle
from tests.state.commands.strategies.common import Args


def answers_agree(oracle: Oracle, sequence: list[Args], proto: int) -> None:
    """Assert that IronKV replies to every command as Redis does."""
    local = Local()
    local.keyspace.unpacked_budget = 0  # so that commands also meet compressed values

    def ask_redis(args: list[bytes]) -> bytes:
        return oracle.ask(args, proto)

    def ask_ironkv(args: list[bytes]) -> bytes:
        return local.ask(args, proto)

    ask_redis([b"FLUSHALL"])
    ask_redis([b"SELECT", b"0"])
    for place, words in enumerate(sequence):
        args = written_out(words, place)
        theirs = answer(ask_redis, args)
        ours = answer(ask_ironkv, args)
        note(f"{args} -> {theirs!r}")
        assert agree(args, ours, theirs), f"{args}\n  Redis   {theirs!r}\n  IronKV  {ours!r}"
