"""LangGraph, unmodified. Its package for Redis builds on redisvl, so it runs in the same environment."""

from pathlib import Path

import pytest

from ironkv.testing import Server
from tests.clients.conftest import programs
from tests.clients.crew import run
from tests.programs import REDISVL


@pytest.mark.system
def test_a_long_conversation_meets_the_limit_and_continues_once_it_is_raised(tmp_path: Path) -> None:
    python = REDISVL.require()
    with Server(parent=tmp_path) as server:
        program = programs("python") / "langgraph_conversation.py"
        run([python, "-E", str(program), f"redis://127.0.0.1:{server.port}"], tmp_path)
