"""MONITOR compared with a real Redis: the same lines in the same order."""

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from tests.state.commands.oracle import Oracle
from tests.support.beside_redis import Beside
from tests.support.virtual_cluster import Maker, clusters

SCRIPT = (
    "redis.call('set',KEYS[1],ARGV[1]);redis.pcall('get');redis.call('select',1);"
    "return{redis.pcall('incr',KEYS[1])}"
)
READS = "return{redis.call('get',KEYS[1])}"
"""Scripts without spaces, because `Beside` splits lines at them."""
LIBRARY = "#!lua name=lib\nredis.register_function('f', function(keys) return redis.call('get', keys[1]) end)"


@pytest.fixture(scope="module")
def make(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Maker]:
    yield from clusters(Path(tmp_path_factory.mktemp("nodes")))


def plain(told: dict[str, Any]) -> dict[str, Any]:
    """Return the lines without their times and client addresses, and without PINGs.

    `Beside` sends these PINGs to let Redis settle.
    """
    cut = re.compile(r"^[0-9.]+ \[(\d+) (?:(lua)|\S+)\] ")
    shown = {name: [cut.sub(r"[\1 \2] ", _text(each)) for each in replies] for name, replies in told.items()}
    return {name: [line for line in lines if not line.endswith('"PING"')] for name, lines in shown.items()}


def _text(reply: Any) -> str:
    return reply.decode() if isinstance(reply, bytes) else str(reply)


STORIES = {
    "commands": [
        ("p", ["SET a 1", "GET a", "NOPE", "GET", "ECHO x", "SELECT 2", "GET a", "CONFIG RESETSTAT"])
    ],
    "scripts": [
        ("p", [f"EVAL {SCRIPT} 1 a 5"]),
        ("p", ["SELECT 3", f"EVAL_RO {READS} 1 a"]),
        ("p", ["FCALL f 1 a"]),
        ("p", ["FCALL nope 0", "FCALL_RO f 0"]),
        ("p", ["EVAL return(1 0", f"EVALSHA {'0' * 40} 0"]),
    ],
    "a transaction": [("p", ["MULTI", "SET a 1", "EXEC"]), ("p", ["MULTI", "NOPE", "EXEC"])],
    "its own RESET": [("p", ["ECHO x"]), ("m", ["ECHO x", "RESET"]), ("p", ["ECHO x"])],
    "the RESET of another": [("o", ["MONITOR"]), ("m", ["RESET"]), ("p", ["ECHO x"])],
    "who waits": [("q", ["BLPOP l 0"]), ("p", ["LPUSH l 1"]), ("p", ["LPUSH l 2"])],
}


@pytest.mark.sweep
@pytest.mark.parametrize("story", STORIES)
def test_monitor_shows_the_same_lines_as_redis(oracle: Oracle, make: Maker, story: str) -> None:
    leader = make(1).boot().elect()
    library = ["FUNCTION", "LOAD", "REPLACE", LIBRARY]
    leader.client().raw(encode(library))
    leader.cluster.settle()
    oracle.ask([word.encode() for word in library])
    with contextlib.closing(Beside(leader, oracle)) as beside:
        for name, lines in [("m", ["MONITOR"]), *STORIES[story]]:
            ours, theirs = beside.step(name, *lines)
            assert plain(ours) == plain(theirs), (name, lines)
    leader.cluster.crash(leader.id)
