"""What the kernel, TLS and a relay really show of a client that leaves (`request_rules.pop_delivery`)."""

import contextlib
import os
import signal
import socket
import ssl
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from itertools import product
from pathlib import Path
from typing import NamedTuple

import pytest

from ironkv.admin.client.connection import Client
from ironkv.admin.local.proxy import accepts_connections
from ironkv.proxy.program.process import DRAIN_S
from ironkv.request_rules.pop_delivery import LONG_REPLY_BYTES
from ironkv.testing import Cluster, free_ports, wait_for
from tests.programs import HAPROXY
from tests.support.certificates import Authority
from tests.support.proxy_process import running_proxy, started_proxy

pytestmark = [pytest.mark.system, pytest.mark.slow]

REPLY = b"*2\r\n$4\r\njobs\r\n$1\r\na\r\n"
HAPROXY_CONFIG = """
defaults
    mode tcp
    option nolinger
    timeout connect 10s
    timeout client 60s
    timeout server 60s
listen ironkv
    bind 127.0.0.1:{port}
    server proxy 127.0.0.1:{proxy_port}
"""
WORKER = """
import select, socket, sys, redis
metrics = socket.create_server(("127.0.0.1", 0))
url, then = sys.argv[1:]
connection = redis.from_url(url).connection_pool.get_connection()
if then != "wait for the first":
    connection.send_command("BLPOP", "first", 0)
    connection.read_response()
print("ready", flush=True)
while sys.stdin.readline():
    connection.send_command("BLPOP", "jobs", 0)
    connection.read_response() if then == "read" else select.select([connection._sock], [], [])
    print("arrived", flush=True)
"""


class Ways(NamedTuple):
    """A cluster, and the URL of each way to it."""

    cluster: Cluster
    urls: dict[str, str]
    connect: dict[str, Callable[[], socket.socket]]

    def call(self, *words: str) -> object:
        with Client("127.0.0.1", self.cluster.wait_for_leader().port, 60) as client:
            return client.call(*words)

    def jobs(self) -> object:
        return self.call("LRANGE", "jobs", "0", "-1")

    def returned_later(self) -> object:
        """Return the jobs once another worker's pop has returned, which takes longer than any earlier one."""
        self.call("RPUSH", "other", "x")
        with self.followers_paused(), self.connect["proxy"]() as other:
            other.sendall(b"BLPOP other 0\r\n")
            time.sleep(0.05)
        wait_for(lambda: self.call("LLEN", "other") == 1, "the other job is back")
        time.sleep(0.2)
        self.call("DEL", "other")
        return self.jobs()

    @contextlib.contextmanager
    def followers_paused(self) -> Iterator[None]:
        """Keep the writes of the block from being committed."""
        followers = self.cluster.followers()
        for node in followers:
            node.pause()
        try:
            yield
        finally:
            for node in followers:
                node.resume()


@pytest.fixture(scope="module")
def shared_ways(tmp_path_factory) -> Iterator[Ways]:
    directory = tmp_path_factory.mktemp("ways")
    authority = Authority(directory / "authority")
    files = authority.files("localhost")
    tls_port, relay_port = free_ports(2)
    path = str(directory / "socket")
    options = ["--unixsocket", path, "--tls-port", str(tls_port), "--tls-auth-clients", "no"]
    options += ["--tls-cert-file", str(files.certificate), "--tls-key-file", str(files.key)]
    settings = {"raft": {"election_timeout_ms": 3_000}}
    with (
        Cluster(parent=directory, settings=settings) as cluster,
        running_proxy(cluster.addresses, directory / "proxy.log", *options) as port,
        relay(directory, relay_port, port),
    ):
        ports = {"proxy": port, "relay": relay_port, "leader": cluster.wait_for_leader().port}
        ports["follower"] = cluster.followers()[0].port
        context = ssl.create_default_context(cafile=authority.file)

        def over_tcp(port: int) -> Callable[[], socket.socket]:
            return lambda: socket.create_connection(("127.0.0.1", port), 60)

        def over_unix_socket() -> socket.socket:
            made = socket.socket(socket.AF_UNIX)
            made.connect(path)
            return made

        connect = {way: over_tcp(each) for way, each in ports.items()} | {
            "unix": over_unix_socket,
            "tls": lambda: context.wrap_socket(over_tcp(tls_port)(), server_hostname="localhost"),
        }
        urls = {way: f"redis://127.0.0.1:{each}" for way, each in ports.items()} | {
            "unix": f"unix://{path}",
            "tls": f"rediss://localhost:{tls_port}?ssl_ca_certs={authority.file}",
        }
        yield Ways(cluster, urls, connect)


@contextlib.contextmanager
def relay(directory: Path, port: int, proxy_port: int) -> Iterator[None]:
    """Run an HAProxy that closes each of its connections with a reset."""
    (directory / "haproxy.cfg").write_text(HAPROXY_CONFIG.format(port=port, proxy_port=proxy_port))
    with subprocess.Popen([HAPROXY.require(), "-q", "-db", "-f", directory / "haproxy.cfg"]) as haproxy:
        try:
            wait_for(lambda: accepts_connections(port), "haproxy listens")
            yield
        finally:
            haproxy.kill()


@pytest.fixture
def ways(shared_ways) -> Ways:
    shared_ways.call("DEL", "jobs")
    shared_ways.call("RPUSH", "jobs", "a")
    return shared_ways


def greeted(ways: Ways, way: str) -> socket.socket:
    """Return a connection that claims to be one of redis-py, and whose proxy or follower has its session."""
    made = ways.connect[way]()
    for request in b"CLIENT SETINFO lib-name redis-py\r\n", b"SET started yes\r\n":
        made.sendall(request)
        assert made.recv(100) == b"+OK\r\n"
    return made


def pop_in_flight(ways: Ways, worker: socket.socket, leave: Callable[[], None]) -> None:
    with ways.followers_paused():
        worker.sendall(b"BLPOP jobs 0\r\n")
        time.sleep(0.1)
        leave()
        time.sleep(0.05)


def reset(worker: socket.socket) -> None:
    worker.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    worker.close()


def read_reply(worker: socket.socket) -> bytes:
    received = b""
    while len(received) < len(REPLY) and (data := worker.recv(100)):
        received += data
    return received


@pytest.mark.parametrize("way", ["proxy", "leader", "tls", "unix", "relay"])
@pytest.mark.parametrize("leave", [socket.socket.close, reset])
def test_job_returns_if_the_worker_leaves_before_the_commit(ways, way, leave):
    with greeted(ways, way) as worker:
        pop_in_flight(ways, worker, lambda: leave(worker))
    ways.call("SET", "committed", "yes")
    wait_for(lambda: ways.jobs() == [b"a"], "the job is back")
    assert ways.returned_later() == [b"a"]


@pytest.mark.parametrize("way", ["proxy", "leader", "unix"])
def test_worker_that_half_closes_reads_its_job_and_resets_keeps_it(ways, way):
    with greeted(ways, way) as worker:
        pop_in_flight(ways, worker, lambda: worker.shutdown(socket.SHUT_WR))
        assert read_reply(worker) == REPLY
        reset(worker)
    assert ways.returned_later() == []


def test_worker_that_half_closes_behind_a_relay_gets_its_job_or_leaves_it(ways):
    with greeted(ways, "relay") as worker:
        pop_in_flight(ways, worker, lambda: worker.shutdown(socket.SHUT_WR))
        received = b""
        with contextlib.suppress(ConnectionResetError):
            received = read_reply(worker)
        reset(worker)
    assert ways.returned_later() == ([] if received == REPLY else [b"a"])


@pytest.mark.parametrize("way", ["proxy", "follower", "leader", "tls", "unix", "relay"])
def test_worker_that_reads_its_job_and_resets_keeps_it(ways, way):
    with ways.connect[way]() as worker:
        worker.sendall(b"BLPOP jobs 0\r\n")
        assert read_reply(worker) == REPLY
        reset(worker)
    assert ways.returned_later() == []


@pytest.mark.parametrize(
    ("way", "megabytes"),
    # The TLS layer closes the socket before it reports a reset, so nobody can ask what the socket still held.
    [*product(["proxy", "follower", "leader", "unix"], [1, 8]), ("tls", 8)],
)
def test_large_job_returns_if_its_worker_dies_before_the_end_has_left(ways, way, megabytes):
    ways.call("LSET", "jobs", "0", "j" * (megabytes << 20))
    with ways.connect[way]() as worker:
        worker.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
        worker.sendall(b"BLPOP jobs 0\r\n")
        assert worker.recv(100)
        time.sleep(0.5)
    wait_for(lambda: ways.call("LLEN", "jobs") == 1, "the job is back", 20)


@contextlib.contextmanager
def worker_of_redis_py(ways: Ways, way: str, then: str) -> Iterator[Callable[[], None]]:
    """Start a worker. Yield a function that lets a job arrive there, and kills it."""
    ways.call("RPUSH", "first", "x")
    words = [sys.executable, "-c", WORKER, ways.urls[way], then]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as worker:

        def kill_after_pop() -> None:
            worker.stdin.write(b"\n")
            assert worker.stdout.readline() == b"arrived\n"
            worker.kill()

        try:
            assert worker.stdout.readline() == b"ready\n"
            yield kill_after_pop
        finally:
            worker.kill()


@pytest.mark.parametrize("then", ["wait", "wait for the first"])
@pytest.mark.parametrize("way", ["proxy", "follower", "leader", "tls", "unix"])
def test_job_returns_if_redis_py_is_killed_with_the_reply_unread(ways, way, then):
    with worker_of_redis_py(ways, way, then) as kill_after_pop:
        kill_after_pop()
    wait_for(lambda: ways.jobs() == [b"a"], "the job is back")


@pytest.mark.parametrize("way", ["proxy", "leader", "tls", "unix", "relay"])
def test_job_stays_taken_if_redis_py_is_killed_after_reading_it(ways, way):
    with worker_of_redis_py(ways, way, "read") as kill_after_pop:
        kill_after_pop()
    assert ways.returned_later() == []


def test_long_job_returns_however_long_it_was_unread_in_a_unix_socket(ways):
    ways.call("LSET", "jobs", "0", "j" * 2 * LONG_REPLY_BYTES)
    with ways.connect["unix"]() as worker:
        worker.sendall(b"BLPOP jobs 0\r\n")
        wait_for(lambda: ways.call("LLEN", "jobs") == 0, "the job is taken")
        time.sleep(12)
    wait_for(lambda: ways.call("LLEN", "jobs") == 1, "the job is back", 20)


def test_stopped_proxy_leaves_the_whole_job_in_the_unix_socket_of_a_busy_worker(tmp_path):
    path = str(tmp_path / "socket")
    with (
        Cluster(parent=tmp_path, settings={"raft": {"election_timeout_ms": 3_000}}) as cluster,
        started_proxy(cluster.addresses, tmp_path / "proxy.log", "--unixsocket", path) as (_, pid),
        socket.socket(socket.AF_UNIX) as worker,
    ):
        worker.connect(path)
        worker.sendall(b"RPUSH jobs a\r\n")
        assert worker.recv(100) == b":1\r\n"
        with Ways(cluster, {}, {}).followers_paused():
            worker.sendall(b"BLPOP jobs 0\r\n")
            time.sleep(0.1)
            os.kill(pid, signal.SIGTERM)
            time.sleep(1)
        wait_for(lambda: os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT), "the proxy exits")
        assert read_reply(worker) == REPLY


def test_stopped_proxy_stays_until_it_has_returned_the_job(tmp_path):
    with (
        Cluster(parent=tmp_path) as cluster,
        started_proxy(cluster.addresses, tmp_path / "proxy.log") as (port, pid),
        socket.create_connection(("127.0.0.1", port), 60) as worker,
    ):
        ways = Ways(cluster, {}, {})
        worker.sendall(b"RPUSH jobs a\r\n")
        assert worker.recv(100) == b":1\r\n"
        with ways.followers_paused():
            worker.sendall(b"BLPOP jobs 0\r\n")
            time.sleep(0.1)
            worker.close()
            os.kill(pid, signal.SIGTERM)
            wait_for(lambda: "staying until" in (tmp_path / "proxy.log").read_text(), "the proxy stays")
            time.sleep(DRAIN_S)
        wait_for(lambda: os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT), "the proxy exits")
        assert ways.jobs() == [b"a"]


def test_stopped_proxy_stays_while_jobs_keep_going_back(tmp_path):
    """The leader runs only now and then, so that the returns take longer than `DRAIN_S` without an outage."""
    path = str(tmp_path / "socket")
    jobs = 400
    with (
        Cluster(parent=tmp_path, settings={"raft": {"election_timeout_ms": 3_000}}) as cluster,
        started_proxy(cluster.addresses, tmp_path / "proxy.log", "--unixsocket", path) as (_, pid),
    ):
        ways = Ways(cluster, {}, {})
        leader = cluster.wait_for_leader()
        ways.call("RPUSH", "jobs", *map(str, range(jobs)))
        with contextlib.ExitStack() as workers:
            for _ in range(jobs):
                worker = workers.enter_context(socket.socket(socket.AF_UNIX))
                worker.connect(path)
                worker.sendall(b"BLPOP jobs 0\r\n")
                worker.recv(1, socket.MSG_PEEK)
            leader.pause()
        os.kill(pid, signal.SIGTERM)
        for _ in range(round((DRAIN_S + 2) / 0.5)):
            time.sleep(0.5)
            leader.resume()
            time.sleep(0.03)
            leader.pause()
        leader.resume()
        wait_for(
            lambda: os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT), "the proxy exits", 120
        )
        assert ways.call("LLEN", "jobs") == jobs
