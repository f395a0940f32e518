"""LOCAL commands: a feature serves each row of `commands.local`, and those of memory and scripts reply."""

import pytest

from ironkv.server.feature import Feature
from ironkv.state.commands.command_info import documentation
from ironkv.state.commands.local import unserved
from ironkv.state.commands.table import every
from tests.features.session import Session
from tests.state.commands.oracle import Oracle
from tests.support.virtual_cluster import VirtualNode


def test_each_declared_command_has_a_handler_that_gives_its_syntax(node: VirtualNode) -> None:
    for command in every():
        if command.handler is unserved and not command.subcommands:
            handler = node.server.loop.handlers[command.name]
            if handler is unserved:  # a feature has given it a step of its own instead
                assert isinstance(node.server.loop.executors[command.name].__self__, Feature), command.name
                continue
            if len(vars(handler)["serves"]) > 1:
                continue
            arguments = documentation()[command.name].get("syntax", "")
            assert arguments in " ".join((handler.__doc__ or "").split()), command.name


@pytest.mark.slow
def test_memory_reports_the_state_of_the_server(session: Session) -> None:
    assert session.do("PFSELFTEST") == b"OK"
    assert [module[1] for module in session.do("MODULE LIST")] == [b"bf", b"search", b"ReJSON"]
    assert "Nothing stands out" in str(session.do("MEMORY DOCTOR"))
    assert session.do("MEMORY PURGE") == b"OK"
    stats = session.do("MEMORY STATS")
    assert b"used_memory:%d\r\n" % stats[stats.index(b"total.allocated") + 1] in session.do("INFO memory")


def test_function_kill_and_help_reply_as_in_redis(session: Session, oracle: Oracle) -> None:
    oracle.ask([b"FUNCTION", b"FLUSH"])
    for args in (
        [b"FUNCTION", b"KILL"],
        [b"FUNCTION", b"KILL", b"x"],
        [b"FUNCTION", b"STATS"],
        [b"FUNCTION", b"HELP"],
    ):
        assert session.ask(args) == oracle.ask(args)


def test_script_kill_debug_and_help_reply_as_in_redis(session: Session, oracle: Oracle) -> None:
    for line in ("SCRIPT KILL", "SCRIPT DEBUG NO", "SCRIPT DEBUG perhaps"):
        args = line.encode().split()
        assert session.ask(args) == oracle.ask(args)
    assert b"not supported" in session.ask([b"SCRIPT", b"DEBUG", b"YES"])
    ours = session.ask([b"SCRIPT", b"HELP"])
    theirs = oracle.ask([b"SCRIPT", b"HELP"])
    assert ours == theirs.replace(b"Prints this help", b"Print this help")
