"""`ironkv proxy` as a process, in front of a real node: its ports, TLS and signals."""

import asyncio
import signal
import socket
import ssl
import sys
import time
from pathlib import Path

import pytest
import redis
import uvloop

from ironkv import exit_status
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import encode
from ironkv.cli.__main__ import main
from ironkv.modules.shards import client as shards
from ironkv.proxy.client.client_socket import INPUT_MAX
from ironkv.proxy.cluster.link import LinkOwner, NodeAddress, NodeLink
from ironkv.proxy.cluster.link_queue import URGENT_MAX, LinkQueues, Urgency
from ironkv.proxy.program.process import _SocketNetwork
from ironkv.server.client import QUEUE_BYTES
from ironkv.system import tls
from ironkv.testing import TIMEOUT, Cluster, Sections, Server, free_ports, wait_for
from tests.support.certificates import Authority, node
from tests.support.name_server import NameServer
from tests.support.proxy_ports import get, proxy


@pytest.mark.system
@pytest.mark.slow
def test_tls_on_both_sides_a_unix_socket_and_a_stop(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "authority")
    [port] = free_ports(1)
    mine = authority.files("localhost")
    path = tmp_path / "socket"
    with (
        node(tmp_path, authority.files("127.0.0.1")) as (_, _, node_port),
        proxy(
            "--port", 0, "--unixsocket", path, "--tls-port", port, "--tls-auth-clients", "no",
            "--tls-cert-file", mine.certificate, "--tls-key-file", mine.key, "--failover-timeout", TIMEOUT,
            "--tls", "--cacert", authority.file, "--cert", mine.certificate, "--key", mine.key,
            f"127.0.0.1:{node_port}",
        ) as (child, http),
        redis.Redis("localhost", port, ssl=True, ssl_ca_certs=authority.file, socket_timeout=60) as client,
        socket.socket(socket.AF_UNIX) as blocked,
    ):  # fmt: skip
        wait_for(lambda: get(f"{http}/readyz"), "the proxy is ready")
        large = bytes(3 << 20)
        assert client.set("k", large)
        assert client.get("k") == large
        blocked.connect(str(path))
        blocked.sendall(b"BLPOP list 0\r\n")
        wait_for(lambda: client.info("clients")["blocked_clients"], "the client is blocked")  # type: ignore[index]
        assert "ironkv_proxy_connected_clients 2.0" in get(f"{http}/metrics")
        child.send_signal(signal.SIGHUP)
        child.terminate()
        assert blocked.recv(100) == b""
        assert child.wait(TIMEOUT) == 0
        assert not path.exists()
        assert child.stderr is not None
        assert "Traceback" not in child.stderr.read()


def ports_in_time_wait(remote_port: int) -> set[str]:
    """Return the local addresses of the connections to this port that are in TIME_WAIT."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return {row[1] for row in rows if row[2].endswith(f":{remote_port:04X}") and row[3] == "06"}


@pytest.mark.system
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc/net/tcp")
def test_short_connections_leave_no_port_behind_and_their_last_writes_arrive() -> None:
    [port] = free_ports(1)
    with (
        Server() as server,
        proxy("--port", port, f"127.0.0.1:{server.port}") as (_, http),
        redis.Redis("127.0.0.1", server.port, socket_timeout=TIMEOUT) as direct,
    ):
        wait_for(lambda: get(f"{http}/readyz"), "the proxy is ready")
        before = ports_in_time_wait(server.port)
        for requests in [b"", b"GET n\r\nINCR n\r\n", b"INCR n\r\nSUBSCRIBE news\r\n"] * 10:
            with socket.create_connection(("127.0.0.1", port)) as client:
                client.sendall(requests)
        wait_for(lambda: direct.get("n") == b"20", "all writes have arrived")
        wait_for(lambda: "ironkv_proxy_connected_clients 0.0" in get(f"{http}/metrics"), "all have left")
        assert ports_in_time_wait(server.port) <= before


@pytest.mark.system
def test_a_crowd_of_clients_takes_turns_with_its_tls_handshakes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If they all began at once, they would all end late, and time out together."""
    monkeypatch.setattr("ironkv.proxy.program.process.CONNECT_S", TIMEOUT)
    authority = Authority(tmp_path / "authority")
    made = 0
    accepted = 0
    most_at_once = 0

    class Owner(LinkOwner):
        def on_connected(self) -> None:
            nonlocal made
            made += 1

    def accept() -> asyncio.Protocol:
        nonlocal accepted, most_at_once
        accepted += 1
        most_at_once = max(most_at_once, accepted - made)
        return asyncio.Protocol()

    async def connect_all() -> None:
        files = authority.files("127.0.0.1")
        loop = asyncio.get_running_loop()
        server = await loop.create_server(accept, "127.0.0.1", ssl=tls.server_context(files))
        address = NodeAddress(*server.sockets[0].getsockname())
        network = _SocketNetwork(tls.client_context(files), "")
        queues = LinkQueues(network, network.now)
        links = [queues.open(address, Owner(), Urgency.REQUEST) for _ in range(4 * URGENT_MAX)]
        for link in reversed(links[: 2 * URGENT_MAX]):  # half of these have a slot already
            link.abort()
        while network._tasks:
            await asyncio.wait(network._tasks)
        for link in links:
            link.abort()
        server.close()
        await server.wait_closed()

    uvloop.run(connect_all())
    assert most_at_once <= URGENT_MAX
    assert accepted == made == 2 * URGENT_MAX


@pytest.mark.system
def test_a_lookup_may_take_longer_than_a_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    dns = NameServer(monkeypatch, node=["127.0.0.1"])
    dns.delay_s = 0.3
    monkeypatch.setattr("ironkv.proxy.program.process.CONNECT_S", 0.2)

    async def connect(address: NodeAddress) -> NodeLink:
        network = _SocketNetwork(None, "")
        link = NodeLink(network, address, LinkOwner())
        await asyncio.gather(*network._tasks)
        assert not link.is_aborted
        link.abort()
        return link

    with socket.create_server(("127.0.0.1", 0)) as server:
        address = NodeAddress("node.test", server.getsockname()[1])
        ip = uvloop.run(connect(address)).ip
        uvloop.run(connect(address._replace(ip=ip)))
    assert dns.lookups == 1, "a client connects to the address that the tracker has found"


@pytest.mark.nightly
def test_a_certificate_for_another_name_is_refused(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "authority")
    [port] = free_ports(1)
    with (
        node(tmp_path, authority.files("other.example", clients="no")) as (_, _, node_port),
        proxy(
            "--port", port, "--failover-timeout", 3, "--tls", "--cacert", authority.file,
            f"127.0.0.1:{node_port}",
        ) as (child, http),
    ):  # fmt: skip
        with socket.create_connection(("127.0.0.1", port), TIMEOUT) as client:
            assert client.recv(100).startswith(b"-LOADING")
        assert not get(f"{http}/readyz")
        child.terminate()
        assert "the certificate is not for 127.0.0.1" in child.communicate()[1]


@pytest.mark.system
@pytest.mark.slow
def test_a_long_pipeline_runs_to_its_end_although_its_tls_client_leaves(tmp_path: Path) -> None:
    """Back-pressure pauses the node or the proxy while the last bytes and the end of the stream arrive."""
    authority = Authority(tmp_path / "authority")
    files = authority.files("127.0.0.1", clients="no")
    [proxy_port] = free_ports(1)
    options = "--tls-auth-clients", "no", "--tls-cert-file", files.certificate, "--tls-key-file", files.key
    context = ssl.create_default_context(cafile=authority.file)
    request = encode([b"RPUSH", b"list", bytes(30_000)])
    with (
        node(tmp_path, files) as (_, plain, node_port),
        proxy("--port", 0, "--tls-port", proxy_port, *options, f"127.0.0.1:{plain}"),
        redis.Redis(port=plain) as reader,
    ):
        for port, paused_at in (node_port, QUEUE_BYTES), (proxy_port, INPUT_MAX):
            count = (paused_at + 130_000) // len(request)
            raw = socket.create_connection(("127.0.0.1", port), TIMEOUT)
            with context.wrap_socket(raw, server_hostname="127.0.0.1") as sock:
                sock.sendall(b"PING\r\n")
                assert sock.recv(100) == b"+PONG\r\n"
                reader.client_pause(1_000, all=False)
                sock.sendall(b"CLIENT REPLY OFF\r\n")
                for _ in range(count):  # one by one, so that some of them arrive behind the pause
                    sock.sendall(request)
                    time.sleep(0.01)
            wait_for(lambda: reader.llen("list") == count, "all writes have run")  # noqa: B023
            reader.delete("list")


@pytest.mark.nightly
def test_a_changed_certificate_is_used(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "authority")
    [port] = free_ports(1)
    mine = authority.files("localhost")
    options = "--tls-auth-clients", "no", "--tls-cert-file", mine.certificate, "--tls-key-file", mine.key
    with Server() as server, proxy("--port", 0, "--tls-port", port, *options, server.address):
        first = ssl.get_server_certificate(("127.0.0.1", port))
        authority.files("localhost")
        wait_for(
            lambda: ssl.get_server_certificate(("127.0.0.1", port)) != first, "it is reloaded", pause=0.2
        )


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        ("", "HOST:PORT"),
        ("a:b", "must have the form HOST[:PORT]"),
        ("--port 0 a", "needs --port"),
        ("--maxmemory-clients 1kb a", "at least 32mb"),
    ],
)
def test_wrong_usage(words: str, complaint: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["proxy", *words.split()]) == exit_status.USAGE
    assert complaint in capsys.readouterr().err


@pytest.mark.smoke
def test_a_proxy_keeps_its_clients_when_its_cluster_gets_shards() -> None:
    [port] = free_ports(1)
    settings: Sections = {"server": {"on_follower_write": "redirect"}, "cluster": {"enabled": True}}
    with (
        Cluster(1, settings=settings) as cluster,
        ClusterClient(cluster.nodes[0].access) as leader,
        proxy("--port", port, cluster.nodes[0].address) as (_, http),
        redis.Redis(port=port) as client,
    ):
        wait_for(lambda: get(f"{http}/readyz"), "the proxy is ready")
        identity = client.client_id()
        shards.found(leader)
        assert client.mset({"a": 1, "b": 2})
        assert (client.dbsize(), client.client_id()) == (2, identity)


@pytest.mark.system
@pytest.mark.slow
def test_the_fail_fast_port_has_the_tls_of_the_first_port(tmp_path: Path) -> None:
    authority = Authority(tmp_path / "authority")
    mine = authority.files("localhost")
    port, fail_fast_port = free_ports(2)
    with (
        Server() as server,
        proxy(
            "--port", 0, "--tls-port", port, "--fail-fast-port", fail_fast_port, "--tls-auth-clients", "no",
            "--tls-cert-file", mine.certificate, "--tls-key-file", mine.key, f"127.0.0.1:{server.port}",
        ),
        redis.Redis("localhost", fail_fast_port, ssl=True, ssl_ca_certs=mine.authority, retry=None) as site,
    ):  # fmt: skip
        assert site.incr("n") == 1
        server.kill()
        with pytest.raises(redis.exceptions.ClusterDownError, match="the proxy finds no leader"):
            site.get("n")
