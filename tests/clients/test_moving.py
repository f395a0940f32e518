"""The library that gets `MOVING` returns to its URL afterwards, so it outlives the node that was named."""

import contextlib
import socketserver
import threading

import pytest
import redis

from ironkv.features.announcements import RETURNS_TO_ITS_URL
from ironkv.resp.parser import Parser
from ironkv.resp.replies import OK, Push, encode
from ironkv.testing import free_ports, wait_for

pytestmark = pytest.mark.system


class Node(socketserver.BaseRequestHandler):
    """Stand-in for a node, whose `MOVING` is valid for 2 s instead of 30. GET returns the node's host."""

    def handle(self):
        parser = Parser()
        while data := self.request.recv(1 << 16):
            for args in parser.feed(data):
                self.request.sendall(self.answer(args))

    def answer(self, args):
        host, port = self.server.server_address
        match args:
            case [b"HELLO", *_]:
                return b"%1\r\n+proto\r\n:3\r\n"
            case [b"CLIENT", b"SETINFO", b"LIB-NAME", name] if not name.startswith(RETURNS_TO_ITS_URL):
                raise AssertionError(name)
            case [b"GET", _]:
                return encode(host.encode(), 3)
            case [b"FAILOVER"]:
                return encode(Push([b"MOVING", 1, 2, b"127.0.0.2:%d" % port]), 3) + OK.wire
        return OK.wire


@contextlib.contextmanager
def running(host, port):
    with socketserver.ThreadingTCPServer((host, port), Node) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever).start()
        try:
            yield
        finally:
            server.shutdown()


def test_redis_py_follows_and_returns():
    (port,) = free_ports(1)
    with (
        running("127.0.0.1", port),
        running("127.0.0.2", port),
        redis.Redis("127.0.0.1", port, protocol=3) as client,
    ):
        client.execute_command("FAILOVER")
        wait_for(lambda: client.get("host") == b"127.0.0.2", "the client follows")

        def host_after_a_break():
            client.connection_pool.disconnect()
            return client.get("host")

        wait_for(lambda: host_after_a_break() == b"127.0.0.1", "the client returns")
