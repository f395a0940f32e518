"""More connections than a node may open files: peers, probes and the disk still get theirs."""

import contextlib
import selectors
import socket
import urllib.request
from pathlib import Path

import pytest

from ironkv.admin.client.connection import ErrorReply
from ironkv.testing import Cluster, wait_for
from tests.cluster.conftest import VERY_CALM

CLIENTS = 124
"""Number of clients that 300 open files allow."""


@pytest.mark.nightly
def test_clients_leave_files_for_raft_and_the_disk(tmp_path: Path) -> None:
    cluster = Cluster(parent=tmp_path, settings={**VERY_CALM, "http": {"enabled": True}})
    for node in cluster.nodes:
        node.command = ("sh", "-c", 'ulimit -n 300; exec "$@"', "sh", *node.command)
    with cluster, contextlib.ExitStack() as stack:
        leader = cluster.wait_for_leader()
        follower = cluster.followers(leader)[0]
        client = stack.enter_context(leader.connect())
        assert client.call("CONFIG", "GET", "maxclients") == [b"maxclients", b"%d" % CLIENTS]
        assert f"maxclients has been reduced to {CLIENTS}" in leader.log_path.read_text()
        with pytest.raises(ErrorReply, match=f"try with {CLIENTS}"):
            client.call("CONFIG", "SET", "maxclients", CLIENTS + 1)

        def connect(port: int | None, count: int) -> list[socket.socket]:
            address = ("127.0.0.1", port or 0)
            return [stack.enter_context(socket.create_connection(address, 30)) for _ in range(count)]

        wait_for(lambda: len(client.call("CLIENT", "LIST").splitlines()) == 1, "earlier clients have left")
        follower.kill()
        # Only the number of admitted clients is certain, not which ones they are.
        silent = set(connect(leader.port, 320))
        selector = stack.enter_context(selectors.DefaultSelector())
        for sock in silent:
            selector.register(sock, selectors.EVENT_READ, sock)
        while len(silent) >= CLIENTS:
            rejected = [key.data for key, _ in selector.select(30)]
            assert rejected, f"{len(silent)} further clients were admitted"
            for sock in rejected:
                assert sock.recv(100) == b"-ERR max number of clients reached\r\n"
                selector.unregister(sock)
                silent.remove(sock)
        assert len(silent) == CLIENTS - 1
        for admitted in silent:
            admitted.sendall(b"PING\r\n")
        assert {admitted.recv(100) for admitted in silent} == {b"+PONG\r\n"}
        connect(leader.settings.http_port, 100)
        connect(leader.settings.cluster_port, 130)
        client.call("SET", "a", 1)
        assert client.call("SAVE") == "OK"
        follower.start()

        def reads() -> bool:
            with contextlib.suppress(OSError, ErrorReply), follower.connect() as other:
                return other.call("GET", "a") == b"1"
            return False

        wait_for(reads, "the follower is back")
        with urllib.request.urlopen(
            f"http://127.0.0.1:{leader.settings.http_port}/livez", timeout=30
        ) as reply:
            assert reply.status == 200
