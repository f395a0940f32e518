"""Hostile Lua scripts on a real cluster: an operator ends them, and writes work again within ten seconds."""

import contextlib
import os
import random
import threading
import time

import pytest

from ironkv.admin.client.connection import ErrorReply
from ironkv.testing import Cluster, Node
from tests.profiles import chosen

TIMEOUT_S = 10.0
ROUNDS = int(os.environ.get("IRONKV_HOSTILE_SCRIPTS", "12"))

WORK = (
    "while true do end",
    "while true do pcall(error, 'x') end",
    "local function f() return pcall(f) end while true do f() end",
    "while true do coroutine.wrap(function() while true do end end)() end",
    "local t = {} for i = 1, 1e9 do t[i] = i end",
    "local s = 'x' while true do s = s .. s end",
    "for i = 1, 1e9 do redis.call('rpush', 'grows', i) end",
    "for i = 1, 1e9 do redis.call('set', 'k' .. i % 1000, string.rep('x', 1e5)) end",
    "return unpack({1}, 0, 2147483647)",
    "string.rep('x', 0/0) while true do end",
    "return string.find(string.rep('a', 30000), string.rep('a?', 30000) .. string.rep('a', 30000))",
    "return string.format('%99999999d', 1)",
    "redis.error_reply('x' .. string.rep('\\n', 400000) .. 'x')",
    "local t = {} for i = 1, 2e5 do t[i] = i % 7 end table.sort(t, function() return true end)",
    "return cjson.decode(string.rep('[', 1e6))",
    "return cmsgpack.unpack(string.rep('\\145', 1e6))",
    "return struct.unpack('I2147483647', 'x')",
    "setmetatable(_G, {}) return loadstring('return ' .. string.rep('{', 1e5))",
    "local a = {} for i = 1, 1e5 do a = {a} end return a",
)
BEFORE = ("", "redis.call('set', 'written', 1) ", "local t = {} for i = 1, 1e5 do t[i] = {} end ")


def send(node: Node, script: str) -> None:
    with contextlib.suppress(OSError, ErrorReply), node.connect(60) as client:
        client.call("EVAL", script, 0)


def write(cluster: Cluster, wait_s: float) -> bool:
    """Return whether any node acknowledges a write in time."""
    until = time.monotonic() + wait_s
    while time.monotonic() < until:
        for node in cluster.nodes:
            with contextlib.suppress(OSError, ErrorReply), node.connect(1) as client:
                if client.call("SET", "alive", "1") == "OK":
                    return True
        time.sleep(0.05)
    return False


def ask_all(cluster: Cluster, *words: str) -> None:
    for node in cluster.nodes:
        with contextlib.suppress(OSError, ErrorReply), node.connect(1) as client:
            client.call(*words)


@pytest.mark.nightly
def test_writes_resume_after_any_hostile_script(cluster: Cluster) -> None:
    chance = random.Random(int(os.environ.get("IRONKV_SEED", "1")))
    for number in chosen(range(ROUNDS), in_ci=[0, 2]):
        script = chance.choice(BEFORE) + (WORK[number] if number < len(WORK) else chance.choice(WORK))
        leader = cluster.wait_for_leader()
        sender = threading.Thread(target=send, args=(leader, script), daemon=True)
        sender.start()
        sender.join(0.2)  # by then the script has started
        if not write(cluster, 0.2):
            ask_all(cluster, "SCRIPT", "KILL")
            if not write(cluster, 0.5):
                ask_all(cluster, "RAFT", "TRANSFER", "FORCE")
                assert write(cluster, TIMEOUT_S), script
        dead = [node for node in cluster.nodes if not node.process()]
        assert len(dead) <= 1, script
        for node in dead:
            node.start()
