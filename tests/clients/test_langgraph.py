"""LangGraph, unmodified. This test needs `pip install langgraph langgraph-checkpoint-redis`."""

import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from ironkv.testing import Server
from tests.clients.conftest import programs
from tests.clients.crew import run


@pytest.mark.system
@pytest.mark.skipif(find_spec("langgraph") is None, reason="LangGraph is not installed")
def test_a_long_conversation_meets_the_limit_and_continues_once_it_is_raised(tmp_path: Path) -> None:
    with Server(parent=tmp_path) as server:
        program = programs("python") / "langgraph_conversation.py"
        run([sys.executable, str(program), f"redis://127.0.0.1:{server.port}"], tmp_path)
