"""CONFIG SET on a running node: new values take effect without a restart."""

import socket
from collections.abc import Iterator
from contextlib import closing
from typing import cast

import pytest

from ironkv.admin.client.connection import Client, ErrorReply, Reply
from ironkv.testing import Cluster, wait_for

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(1, parent=tmp_path_factory.mktemp("lone")) as running:
        running.wait_for_leader()
        yield running


@pytest.fixture
def client(node: Cluster) -> Iterator[Client]:
    with node.nodes[0].connect() as client:
        yield client


def _connect(node: Cluster) -> socket.socket:
    return socket.create_connection(("127.0.0.1", node.nodes[0].port), timeout=30)


def _ask(node: Cluster, *words: str) -> Reply:
    """Send a command over a new connection, because the tested setting may have closed the others."""
    with node.nodes[0].connect() as client:
        return client.call(*words)


def _is_listed(node: Cluster, client: socket.socket) -> bool:
    host, port = client.getsockname()
    return f"addr={host}:{port} ".encode() in cast(bytes, _ask(node, "CLIENT", "LIST"))


def test_idle_clients_are_closed(node: Cluster) -> None:
    with closing(_connect(node)) as idle:
        idle.sendall(b"PING\r\n")
        assert idle.recv(100) == b"+PONG\r\n"
        assert _ask(node, "CONFIG", "SET", "timeout", "1") == "OK"
        try:
            assert idle.recv(100) == b"", "the node closes it"
        finally:
            _ask(node, "CONFIG", "SET", "timeout", "0")


def test_clients_beyond_maxclients_are_rejected(node: Cluster, client: Client) -> None:
    assert client.call("CONFIG", "SET", "maxclients", "1") == "OK"
    try:
        with closing(_connect(node)) as one_more:
            assert one_more.recv(100) == b"-ERR max number of clients reached\r\n"
            assert one_more.recv(100) == b""
    finally:
        client.call("CONFIG", "SET", "maxclients", "100")
    with node.nodes[0].connect() as another:
        assert another.call("PING") == "PONG"


def test_open_connections_use_a_raised_proto_max_bulk_len(node: Cluster, client: Client) -> None:
    assert client.call("CONFIG", "SET", "proto-max-bulk-len", "1mb") == "OK"
    try:
        with node.nodes[0].connect() as other:
            # Only the length is sent. Sending the value would fail if the node closed the connection first.
            other.send_raw(b"*2\r\n$4\r\nECHO\r\n$%d\r\n" % (1 << 20 | 1))
            assert "invalid bulk length" in str(other.read())
        client.call("CONFIG", "SET", "proto-max-bulk-len", "2mb")
        assert client.call("ECHO", b"x" * (1 << 20 | 1)) == b"x" * (1 << 20 | 1)
    finally:
        client.call("CONFIG", "SET", "proto-max-bulk-len", "512mb")


def test_config_set_applies_all_values_or_none(client: Client) -> None:
    with pytest.raises(ErrorReply, match=r"related to argument 'databases'\) - can't set immutable config"):
        client.call("CONFIG", "SET", "maxclients", "77", "databases", "3")
    assert client.call("CONFIG", "GET", "maxclients") != [b"maxclients", b"77"]


def test_clients_that_do_not_read_are_closed(node: Cluster) -> None:
    assert _ask(node, "CONFIG", "SET", "client-output-buffer-limit", "normal 1mb 0 0") == "OK"
    try:
        with closing(_connect(node)) as deaf:
            word = b"x" * (16 << 20)
            deaf.sendall(b"*2\r\n$4\r\nECHO\r\n$%d\r\n%b\r\n" % (len(word), word))
            wait_for(lambda: not _is_listed(node, deaf), "the client that does not read is gone")
    finally:
        _ask(node, "CONFIG", "SET", "client-output-buffer-limit", "normal 0 0 0")


def test_the_log_level_changes(node: Cluster) -> None:
    def says_so() -> bool:
        return " DEBUG " in node.nodes[0].log_path.read_text()

    assert not says_so()
    _ask(node, "CONFIG", "SET", "loglevel", "debug", "timeout", "1")
    try:
        with closing(_connect(node)):  # closing this idle client writes a debug message
            wait_for(says_so, "something is said at this level")
    finally:
        _ask(node, "CONFIG", "SET", "loglevel", "notice", "timeout", "0")
    assert _ask(node, "CONFIG", "GET", "loglevel") == [b"loglevel", b"notice"]
