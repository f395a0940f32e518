"""What only real nodes show: TLS ports, a process that loads its state, and the scan of valkey-glide."""

import asyncio
import ssl
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.testing import TIMEOUT, Cluster, ShardedCluster, free_ports, wait_for
from tests.support.certificates import Authority

pytestmark = pytest.mark.system

KEYS = 3_000


@pytest.mark.slow
def test_a_restarted_node_names_the_leader_with_the_port_of_each_client(tmp_path: Path) -> None:
    files = Authority(tmp_path / "authority").files("127.0.0.1")
    settings = {
        "server": {"on_follower_write": "redirect"},
        "raft": {"election_timeout_ms": 3_000},
        "tls": {"port": 1, "cert_file": files.certificate, "key_file": files.key, "auth_clients": "no"},
    }
    cluster = Cluster(3, settings=settings)
    tls_ports = dict(zip(cluster.nodes, free_ports(3), strict=True))
    for node, port in tls_ports.items():
        path = node.settings.config
        path.write_text(path.read_text().replace("port = 1\n", f"port = {port}\n"))
    context = ssl.create_default_context(cafile=files.authority)
    with cluster:
        leader = cluster.wait_for_leader()
        follower = cluster.followers(leader)[0]
        # The node is asked as soon as it listens, and will usually still be replaying this.
        with leader.connect(TIMEOUT) as client:  # `write` would repeat a script that takes some seconds
            client.call("EVAL", "for i = 1, 30000 do redis.call('LPUSH', i, i) end", 0)
        follower.kill()
        follower.start()

        def connected() -> Client | None:
            try:
                return Client("127.0.0.1", tls_ports[follower], 20.0, context=context)
            except OSError:
                return None

        def redirection(client: Client) -> str | None:
            with pytest.raises(ErrorReply) as raised:
                client.call("SET", "a", "1")
            return str(raised.value) if raised.value.code == "MOVED" else None

        with wait_for(connected, "the node listens") as client:
            slots: Any = client.call("CLUSTER", "SLOTS")
            assert slots[0][:2] == [0, 16383]
            expected = f"MOVED 15495 127.0.0.1:{tls_ports[leader]}"
            wait_for(lambda: redirection(client) == expected, "a client with TLS is sent to the TLS port")
        with follower.connect() as client:
            assert redirection(client) == f"MOVED 15495 {leader.address}"


def test_the_cluster_scan_of_glide_misses_no_key_while_slots_move() -> None:
    glide = pytest.importorskip("glide")

    async def scan(cluster: ShardedCluster) -> set[bytes]:
        addresses = [glide.NodeAddress(*address) for address in cluster.addresses]
        configuration = glide.GlideClusterClientConfiguration(addresses, request_timeout=30_000)
        client = await glide.GlideClusterClient.create(configuration)
        cursor = glide.ClusterScanCursor()
        found: set[bytes] = set()
        has_moved = False
        while not cursor.is_finished():
            cursor, keys = await client.scan(cursor, count=100)
            found.update(keys)
            if len(found) > KEYS // 4 and not has_moved:  # into the shard that is being scanned
                cluster.move("0-499", "shard1")
                cluster.move("15884-16383", "shard1")
                has_moved = True
        await client.close()
        return found

    with ShardedCluster(1, size=1) as cluster:
        cluster.first.write("EVAL", f"for i = 1, {KEYS} do redis.call('SET', 'key:' .. i, i) end", 0)
        name = cluster.add_shard()
        cluster.move("1-499,15884-16383", name)
        assert len(asyncio.run(scan(cluster))) == KEYS
