"""Three servers on three hosts: Redis with a Sentinel beside each server, or IronKV behind its proxy."""

import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from bench.faults.outcomes import Setup
from bench.servers import server_program
from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.admin.client.founding import found
from ironkv.testing import surroundings, wait_for
from tests.chaos.network import Network
from tests.support.proxy_process import running_proxy

HOSTS: Final = 3
PORT: Final = 6379
SENTINEL_PORT: Final = 26379
SERVICE: Final = "bench"
PATIENCE_S: Final = 120.0
REDIS_SETTINGS: Final = ("appendonly yes", "appendfsync always", 'save ""', "repl-diskless-sync-delay 0")


class Server:
    """A process that can be killed, and started again in the same directory."""

    def __init__(self, command: Sequence[str], directory: Path) -> None:
        self._command = command
        self._directory = directory
        self.start()

    def start(self) -> None:
        with (self._directory / "output.log").open("ab") as log:
            self._process = subprocess.Popen(
                self._command, cwd=self._directory, env=surroundings(),
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip

    def send(self, number: signal.Signals) -> None:
        self._process.send_signal(number)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()


class Deployment:
    """The processes of one setup, ready for a failover. They end with the stack `running`.

    The calling thread must have entered the network. Raises NeverHappened.
    """

    def __init__(self, setup: Setup, network: Network, directory: Path, running: ExitStack) -> None:
        self.network = network
        self._directory = directory
        self._running = running
        self._options: dict[str, Any] = {
            "socket_timeout": setup.timeout_s,
            "socket_connect_timeout": setup.timeout_s,
            "retry": Retry(NoBackoff(), 0),  # the writers repeat a write themselves, and count that
        }
        self.servers: list[Server]
        """The server of each host."""
        self._processes: list[list[Server]] = [[] for _ in range(HOSTS)]
        self.proxy_port = 0
        """The port of IronKV's proxy on the clients' loopback interface. 0 for Redis."""
        # A Sentinel that is cut off together with the primary goes on naming that primary. So the clients ask
        # that Sentinel last, which is the best case for Redis.
        self.sentinels = [(address, SENTINEL_PORT) for address in reversed(network.addresses)]
        if setup.is_ironkv:
            self._start_ironkv()
        else:
            self._start_redis(setup)

    def connect(self, db: int = 0) -> redis.Redis:
        """Return a new client of the primary."""
        if self.proxy_port:
            return redis.Redis("127.0.0.1", self.proxy_port, db, **self._options)
        # Without `sentinel_kwargs`, redis-py would retry a Sentinel whose machine is dead for many seconds.
        options = {"sentinel_kwargs": self._options, **self._options}
        client: redis.Redis = redis.Sentinel(self.sentinels, **options).master_for(SERVICE, db=db)
        return client

    def cut_off(self, host: int) -> None:
        """Drop all packets between a host and the other two, until `network.heal`. Clients still reach it."""
        for other in set(range(HOSTS)) - {host}:
            self.network.cut(host, other)
            self.network.cut(other, host)

    def destroy(self, host: int) -> None:
        """Remove a host for good, with its server and its Sentinel."""
        # The host falls silent first, so that no other host learns that the connections have closed.
        self.network.unplug(host)
        for process in self._processes[host]:
            process.kill()

    def wait_for_primary(self) -> int:
        """Wait until one server is the primary and both others follow it, and return the primary's host."""

        def primaries() -> list[int]:
            with suppress(OSError, ErrorReply):
                states = [_replication(address) for address in self.network.addresses]
                if sum(each.get("master_link_status") == "up" for each in states) == HOSTS - 1:
                    return [host for host, each in enumerate(states) if each["role"] == "master"]
            return []

        return wait_for(primaries, "a primary with two replicas", PATIENCE_S, pause=0.05)[0]

    def _start(self, name: str, host: int, command: Sequence[str], file: str, lines: Sequence[str]) -> Server:
        """Write the lines into a configuration file, and run the command with that file on a host."""
        directory = self._directory / f"{name}{host}"
        directory.mkdir()
        (directory / file).write_text("\n".join(lines) + "\n")
        server = Server([*self.network.inside(host), *command, str(directory / file)], directory)
        self._running.callback(server.kill)
        self._processes[host].append(server)
        return server

    def _start_ironkv(self) -> None:
        addresses = self.network.addresses
        members = [
            f'[[cluster.nodes]]\nid = "node{host}"\nhost = "{address}"\nport = {PORT}\ncluster_port = 6380'
            for host, address in enumerate(addresses)
        ]
        self.servers = []
        for host, address in enumerate(addresses):
            lines = [
                f'[node]\nid = "node{host}"\ndata_dir = "data"',
                f'[server]\nbind = "{address}"\nport = {PORT}\nprotected_mode = false',
                '[cluster]\nenabled = true\nport = 6380\nsecret = "as long as it must be"',
                *members,
            ]
            command = [sys.executable, "-m", "ironkv", "--config"]
            self.servers.append(self._start("node", host, command, "node.toml", lines))
        found(Access(addresses[0], PORT), 60)
        self.wait_for_primary()
        nodes = [(address, PORT) for address in addresses]
        self.proxy_port = self._running.enter_context(running_proxy(nodes, self._directory / "proxy.log"))

    def _start_redis(self, setup: Setup) -> None:
        addresses = self.network.addresses
        self.servers = []
        for host in range(HOSTS):
            lines = [f"port {PORT}", "protected-mode no", *REDIS_SETTINGS, *setup.redis_settings]
            if host > 0:
                lines.append(f"replicaof {addresses[0]} {PORT}")
            self.servers.append(self._start("redis", host, [server_program()], "redis.conf", lines))
        self.wait_for_primary()
        lines = [
            f"port {SENTINEL_PORT}",
            f"sentinel monitor {SERVICE} {addresses[0]} {PORT} 2",
            f"sentinel down-after-milliseconds {SERVICE} {setup.down_after_ms}",
            # With the default, a failover is only tried again 6 minutes after a split vote.
            f"sentinel failover-timeout {SERVICE} {3 * setup.down_after_ms}",
        ]
        command = [str(Path(server_program()).with_name("redis-sentinel"))]
        for host in range(HOSTS):
            self._start("sentinel", host, command, "sentinel.conf", lines)
        wait_for(lambda: all(map(_knows_all_hosts, addresses)), "the Sentinels have met", PATIENCE_S)


def _replication(address: str) -> dict[str, str]:
    with Client(address, PORT, timeout=2) as client:
        return info(client.call("INFO", "replication"))


def _knows_all_hosts(address: str) -> bool:
    with suppress(OSError), Client(address, SENTINEL_PORT, timeout=2) as client:
        return f"slaves={HOSTS - 1},sentinels={HOSTS}" in info(client.call("INFO", "sentinel"))["master0"]
    return False
