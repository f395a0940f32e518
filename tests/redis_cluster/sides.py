"""The two clusters, behind one interface."""

import re
import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from ironkv.admin.client.connection import encode
from ironkv.state.commands.table import Args
from ironkv.state.slots import SLOTS, slot_of
from ironkv.testing import ShardedCluster, free_ports, wait_for
from tests.modules.migration.source_server import PASSWORD, SourceServer, running_source
from tests.state.commands.wire import ErrorReply, meaning, read_reply

SHARDS: Final = (0, 1)
HALF: Final = SLOTS // 2


def shard_of(key: bytes) -> int:
    return slot_of(key) // HALF


class Target(NamedTuple):
    """A node, and the state of the connection to it."""

    shard: int
    is_replica: bool = False
    readonly: bool = False
    proto: int = 2


class Side:
    """One of the two clusters. `ports` has the ports of the primary and the replica of each shard."""

    def __init__(self, ports: Sequence[tuple[int, int]]) -> None:
        self.ports = ports
        self._names = {
            b"%d" % port: b"%b%d" % (role, shard)
            for shard, pair in enumerate(ports)
            for role, port in zip((b"primary", b"replica"), pair, strict=True)
        }

    def ask(self, target: Target, requests: Sequence[Args]) -> list[bytes]:
        """Send requests on a new connection, and return the replies. MOVED names a node by its role."""
        first = [[b"HELLO", b"%d" % target.proto, b"AUTH", b"default", PASSWORD.encode()]]
        if target.readonly:
            first.append([b"READONLY"])
        address = "127.0.0.1", self.ports[target.shard][target.is_replica]
        with socket.create_connection(address, timeout=30) as sock, sock.makefile("rb") as stream:
            sock.sendall(b"".join(map(encode, [*first, *requests])))
            replies = [read_reply(stream)[0] for _ in range(len(first) + len(requests))]
        return [self._with_roles(reply) for reply in replies[len(first) :]]

    def _with_roles(self, reply: bytes) -> bytes:
        return re.sub(rb"(?m)^(-MOVED \d+ )127\.0\.0\.1:(\d+)", lambda at: at[1] + self._names[at[2]], reply)

    def change(self, shard: int, requests: Sequence[Args]) -> None:
        """Send requests to a primary, which must accept them."""
        for reply in map(meaning, self.ask(Target(shard), requests)):
            assert not isinstance(reply, ErrorReply), reply

    def wait_for_replica(self, shard: int) -> None:
        """Wait until the replica has applied all writes so far."""
        raise NotImplementedError


class _Redis(Side):
    def wait_for_replica(self, shard: int) -> None:
        # WAIT covers only what was replicated before the end of this connection's last command.
        assert self.ask(Target(shard), [[b"PING"], [b"WAIT", b"1", b"20000"]])[1] == b":1\r\n"


class _IronKV(Side):
    def wait_for_replica(self, shard: int) -> None:
        (reply,) = self.ask(Target(shard, is_replica=True), [[b"DBSIZE"]])  # a linearizable read
        assert reply.startswith(b":"), reply


def _call(server: SourceServer, *words: Any) -> Any:
    with server.connect() as client:
        return client.call(*words)


@contextmanager
def running_redis(path: Path) -> Iterator[Side]:
    """Run a Redis Cluster 8.8, or skip the test if Redis is not installed."""
    with ExitStack() as stack:
        buses = free_ports(4)
        options = "--cluster-enabled", "yes", "--masterauth", PASSWORD, "--hz", "100", "--appendonly", "yes"
        servers = [
            stack.enter_context(running_source(path / str(bus), *options, "--cluster-port", str(bus)))
            for bus in buses
        ]
        pairs = [(servers[2 * shard], servers[2 * shard + 1]) for shard in SHARDS]
        for shard, (primary, _) in enumerate(pairs):
            _call(primary, "CLUSTER", "ADDSLOTSRANGE", shard * HALF, (shard + 1) * HALF - 1)
        for epoch, server in enumerate(servers, 1):
            _call(server, "CLUSTER", "SET-CONFIG-EPOCH", epoch)
        for server in servers:
            for other, bus in zip(servers, buses, strict=True):
                _call(server, "CLUSTER", "MEET", "127.0.0.1", other.port, bus)
        for primary, replica in pairs:
            _replicate(primary, replica)

        def is_formed(server: SourceServer) -> bool:
            has_replica = "master_link_status:down" not in str(_call(server, "INFO", "replication"))
            return has_replica and "cluster_state:ok" in str(_call(server, "CLUSTER", "INFO"))

        wait_for(lambda: all(map(is_formed, servers)), "the Redis Cluster has formed")
        yield _Redis([(primary.port, replica.port) for primary, replica in pairs])


def _replicate(primary: SourceServer, replica: SourceServer) -> None:
    name = _call(primary, "CLUSTER", "MYID")
    wait_for(lambda: name in _call(replica, "CLUSTER", "NODES"), "the nodes have met")
    _call(replica, "CLUSTER", "REPLICATE", name)


@contextmanager
def running_shards() -> Iterator[Side]:
    """Run two shards of two nodes. The long election timeout keeps their leaders on a busy machine."""
    settings = {"server": {"requirepass": PASSWORD}, "raft": {"election_timeout_ms": 3_000}}
    with ShardedCluster(len(SHARDS), size=2, settings=settings) as cluster:
        ports = []
        for shard in cluster.shards.values():
            with shard.follow_leader() as leader:
                leader.call("DBSIZE")
                port = leader.access.port
            ports.append((port, next(node.port for node in shard.nodes if node.port != port)))
        yield _IronKV(ports)
