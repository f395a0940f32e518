"""A stopping node leaves its keys to the operating system. To free them takes a second for each million."""

import sys
from pathlib import Path

import pytest

from ironkv.testing import Server

pytestmark = pytest.mark.system

NODE = """
import atexit, gc, sys
from ironkv.__main__ import main

def count_keys():
    return sum(len(each) for each in gc.get_objects() if type(each).__name__ == "Database")

@atexit.register
def report():
    visited = count_keys()
    gc.unfreeze()
    print(f"the collector visits {visited} of {count_keys()} keys", file=sys.stderr)

main()
"""
"""Node that reports what the interpreter's last collections will find."""


def test_a_stopping_node_neither_frees_nor_visits_its_keys(tmp_path: Path) -> None:
    with Server(parent=tmp_path) as server:
        server.stop()
        server.command = (sys.executable, "-c", NODE)
        server.start()
        with server.connect() as client:
            client.call("SET", "key", "value")
        server.stop()
        assert "the collector visits 0 of 1 keys" in server.log_tail(5)
