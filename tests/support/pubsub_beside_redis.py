"""The same subscribers at a virtual cluster and at a real Redis."""

import io

from ironkv.admin.client.connection import encode
from tests.state.commands.oracle import Oracle
from tests.state.commands.wire import read_reply
from tests.support.beside_redis import RedisClient
from tests.support.virtual_cluster import Client, Cluster

CLIENTS = 4


class Theirs:
    """Connections to a redis-server."""

    def __init__(self, oracle: Oracle) -> None:
        self._oracle = oracle
        self._clients = [RedisClient(oracle) for _ in range(CLIENTS)]
        oracle.ask([b"PING"])  # by its reply, Redis has accepted the connections

    def step(self, who: int, words: list[bytes]) -> list[bytes]:
        """Send a command and return what each connection receives."""
        self._clients[who].raw(encode(words))
        for _ in range(2):  # messages may be written after the first reply, but before the second
            self._oracle.ask([b"PING"])
        return [client.received() for client in self._clients]

    def close(self) -> None:
        for client in self._clients:
            client.close()


class Ours:
    """Clients of an IronKV node."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._clients = [cluster.leader().client() for _ in range(CLIENTS)]

    def step(self, who: int, words: list[bytes]) -> list[bytes]:
        before = [len(client.transport.sent) for client in self._clients]
        self._clients[who].raw(encode(words))
        self._cluster.settle()
        return [self._since(client, n) for client, n in zip(self._clients, before, strict=True)]

    def _since(self, client: Client, place: int) -> bytes:
        return bytes(client.transport.sent[place:])


def _replies(data: bytes) -> list[bytes]:
    stream = io.BytesIO(data)
    found = []
    while stream.tell() < len(data):
        found.append(read_reply(stream)[0])
    return found
