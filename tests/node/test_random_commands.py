"""Random commands in any combination: no internal errors, no ERROR log lines, and equal replicas.

Clients may be blocked, in a transaction or without replies. Nodes crash and transfer leadership. Other tests
check each reply. This one finds combinations that no test lists: a slow command of a blocked client once
stopped the leader.
"""

import logging
import os
from random import Random
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.state.commands.table import Command
from ironkv.state.keyspace import slot_codec
from tests.state.commands.syntax import FILL, KEYS, request, syntaxes
from tests.support.memory_limits import KEY_BYTES
from tests.support.virtual_cluster import Client, Cluster, Maker

SEEDS = int(os.environ.get("IRONKV_EXAMPLES", "15"))
STEPS = 200
LEFT_OUT = (
    "SHUTDOWN", "DEBUG", "RAFT|REMOVE", "RAFT|ADD", "CONFIG|SET", "CONFIG|REWRITE", "CLIENT|PAUSE",
    "IRONKV|FOLLOW", "PFSELFTEST",
)  # fmt: skip
"""Commands that stop a node on purpose, need a missing environment, or keep other commands from running."""

FEW_KEYS = 8 * KEY_BYTES
LIMITS: list[dict[str, Any]] = [
    {},
    {"maxmemory": 1 << 20},
    {"maxmemory": FEW_KEYS, "maxmemory_policy": "allkeys-lru"},
    {"maxmemory": FEW_KEYS, "maxmemory_policy_by_db": "0 allkeys-lfu 1 volatile-ttl"},
]
"""Memory limits: none, one that refuses all writes, and two that evict half of the keys."""


def is_left_out(row: Command) -> bool:
    return row.name.startswith(LEFT_OUT)


COMMANDS = syntaxes(is_left_out)
TELLING = [
    "CONFIG SET slowlog-log-slower-than 0", "CONFIG SET latency-monitor-threshold 1",
    "CONFIG SET notify-keyspace-events KEA",
]  # fmt: skip
"""Settings that report each command: slow log, latency monitor and keyspace events."""


@pytest.mark.extended
@pytest.mark.sweep
@pytest.mark.parametrize("seed", range(SEEDS))
def test_random_commands_do_not_stop_a_node(
    seed: int, make_cluster: Maker, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.ERROR)
    chance = Random(seed)
    cluster = make_cluster(
        chance.choice((1, 3)),
        on_follower_write=chance.choice(("forward", "reject", "readonly", "redirect")),
        **chance.choice(LIMITS),
    ).boot()
    crowd = Crowd(cluster, chance)
    for step in range(STEPS):
        if step % 25 == 0:
            crowd.settle_in()
        crowd.speak()
        crowd.meddle()
        assert not [record.getMessage() for record in caplog.records], crowd.said[-5:]
    cluster.automatic_disk = True
    cluster.elect()
    cluster.advance(3_000)
    digests = {slot_codec.digest_of_keyspace(node.keyspace) for node in cluster.nodes.values()}
    assert len(digests) == 1


class Crowd:
    """Random clients, of which one sends at a time, and random faults of their nodes."""

    def __init__(self, cluster: Cluster, chance: Random) -> None:
        self._cluster = cluster
        self._chance = chance
        self._clients: list[Client] = []
        self.said: list[list[list[bytes]]] = []

    def settle_in(self) -> None:
        """Fill every key, and turn on all reports of every node."""
        self._cluster.automatic_disk = True
        leader = self._cluster.elect()
        for node in self._cluster.nodes.values():
            node.client().ask(*TELLING)
        leader.client().ask(*FILL)

    def speak(self) -> None:
        chance = self._chance
        while len(self._clients) < 6:
            self._clients.append(chance.choice([*self._cluster.nodes.values()]).client())
        client = chance.choice(self._clients)
        requests = [request(chance, COMMANDS) for _ in range(chance.choice((1, 1, 1, 2, 5)))]
        if chance.random() < 0.12:
            watch = chance.choice(([], [[b"WATCH", chance.choice(KEYS)]]))
            requests = [*watch, [b"MULTI"], *requests[chance.randrange(2) :], [b"EXEC"]]
        self.said.append(requests)
        client.raw(b"".join(map(encode, requests)))
        if chance.random() < 0.8:
            self._cluster.settle()
        for reply in client.take():
            assert "internal error" not in str(reply), requests
        if client.transport.closed or client.transport.aborted or chance.random() < 0.01:
            client.vanish()
            self._clients.remove(client)

    def meddle(self) -> None:
        """Let time pass, delay the disks, transfer leadership, or crash and restart a node."""
        cluster = self._cluster
        chance = self._chance
        dice = self._chance.random()
        if dice < 0.1:
            cluster.advance(chance.choice((5, 60, 400, 1_500)))
        elif dice < 0.15:
            cluster.automatic_disk = not cluster.automatic_disk
        elif dice < 0.17:
            chance.choice([*cluster.nodes.values()]).client().send("RAFT TRANSFER")
            cluster.advance(300)
        elif dice < 0.18:
            name = chance.choice([*cluster.nodes])
            self._clients = [client for client in self._clients if client.node.id != name]
            cluster.crash(name)
            cluster.boot(name)
