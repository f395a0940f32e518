"""A real Redis with two replicas and three Sentinels, as the source of a migration."""

import contextlib
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import ErrorReply, info, mapped, maps
from ironkv.modules.migration.client.sentinels import ask_for_primary
from ironkv.testing import free_ports, wait_for
from tests.programs import REDIS, Installation

MASTER = "orders"
PASSWORD = "password-of-the-data"
CALM_MS = 600_000
"""`down-after-milliseconds` while no test wants a failover. A busy machine must not cause one."""
FAILOVER_S = 60.0


class RedisProcess:
    """A server or a Sentinel that keeps all its settings in its file, and so has them after a restart."""

    def __init__(
        self, installation: Installation, directory: Path, access: Access, lines: Sequence[str]
    ) -> None:
        self.access = access
        self.port = access.port
        self.address = f"127.0.0.1:{access.port}"
        directory.mkdir(parents=True)
        file = directory / "redis.conf"
        port = f"port {self.port}" if access.context is None else f"port 0\ntls-port {self.port}"
        file.write_text("\n".join([port, "bind 127.0.0.1", f"dir {directory}", "logfile log", *lines, ""]))
        self._words = [installation.program("server"), str(file)]
        if any(line.startswith("sentinel") for line in lines):
            self._words.append("--sentinel")
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        self.process = subprocess.Popen(self._words, stdin=subprocess.DEVNULL)
        wait_for(self._answers, "Redis answers", 20)

    def _answers(self) -> bool:
        with contextlib.suppress(OSError, ErrorReply):
            return bool(self.call("PING"))
        return False

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def call(self, *words: Any) -> Any:
        with self.access.connect() as client:
            return client.call(*words)

    def info(self, section: str = "replication") -> dict[str, str]:
        return info(self.call("INFO", section))


class WatchedSource:
    """The servers and their Sentinels."""

    def __init__(self, servers: list[RedisProcess], sentinels: list[RedisProcess]) -> None:
        self.servers = servers
        self.sentinels = sentinels
        scheme = "redis" if servers[0].access.context is None else "rediss"
        self.url = f"{scheme}+sentinel://{','.join(each.address for each in sentinels)}/{MASTER}"

    def tell_sentinels(self, *words: Any) -> list[Any]:
        """Send a subcommand of SENTINEL to each Sentinel that runs."""
        return [each.call("SENTINEL", *words) for each in self.sentinels if each.process is not None]

    def primary(self) -> RedisProcess | None:
        """Return the primary that all running Sentinels name; None while they differ or fail over."""
        views = []
        for each in self.sentinels:
            if each.process is not None:
                with each.access.connect() as client:
                    views.append(ask_for_primary(client, MASTER))
        if any(view.is_failing_over or view.port != views[0].port for view in views):
            return None
        return next(each for each in self.servers if each.port == views[0].port)

    def wait_until_ready(self) -> RedisProcess:
        """Wait until a failover could promote each running replica, and return the primary."""
        primary = wait_for(self.primary, "the Sentinels agree", FAILOVER_S)
        running = {str(each.port) for each in self.servers if each.process and each is not primary}

        def is_ready() -> bool:
            for reply in self.tell_sentinels("REPLICAS", MASTER):
                linked = {
                    each["port"]
                    for each in maps(reply)
                    if (each["flags"], each["master-link-status"]) == ("slave", "ok")
                    and each["master-port"] == str(primary.port)
                }
                if not running <= linked:
                    return False
            return all(
                mapped(each)["num-other-sentinels"] == "2" for each in self.tell_sentinels("MASTER", MASTER)
            )

        wait_for(is_ready, "the Sentinels know the replicas and each other", FAILOVER_S)
        return primary

    def notice_failures(self) -> None:
        """Let the Sentinels begin to fail over a primary that does not answer."""
        self.tell_sentinels("SET", MASTER, "down-after-milliseconds", 1_000)

    def wait_for_successor(self, former: RedisProcess) -> RedisProcess:
        """Wait until the Sentinels have replaced a primary, and return the new one."""
        self.notice_failures()

        def successor() -> RedisProcess | None:
            primary = self.primary()
            return None if primary is former else primary

        primary = wait_for(successor, "the source has failed over", FAILOVER_S)
        self.tell_sentinels("SET", MASTER, "down-after-milliseconds", CALM_MS)
        return primary


@contextlib.contextmanager
def watched_source(
    path: Path, sentinel_password: str | None = None, tls: tuple[Mapping[str, str], Any] | None = None
) -> Iterator[WatchedSource]:
    """Run the source during the block. `tls` has directives for all its processes, and a client's context."""
    installation = REDIS.require()
    directives, context = tls or ({}, None)
    common = [f"{name} {value}" for name, value in directives.items()]
    ports = free_ports(6)
    servers = []
    for port in ports[:3]:
        lines = [
            *common, 'save ""', f"requirepass {PASSWORD}", f"masterauth {PASSWORD}", "repl-backlog-size 64mb",
            "repl-diskless-sync-delay 0",
        ]  # fmt: skip
        if port != ports[0]:
            lines.append(f"replicaof 127.0.0.1 {ports[0]}")
        access = Access(port=port, password=PASSWORD, context=context)
        servers.append(RedisProcess(installation, path / str(port), access, lines))
    sentinels = []
    for port in ports[3:]:
        lines = [
            *common, f"sentinel monitor {MASTER} 127.0.0.1 {ports[0]} 2",
            f"sentinel auth-pass {MASTER} {PASSWORD}", f"sentinel down-after-milliseconds {MASTER} {CALM_MS}",
            f"sentinel failover-timeout {MASTER} 4000",
        ]  # fmt: skip
        if sentinel_password is not None:
            lines.append(f"requirepass {sentinel_password}")
        access = Access(port=port, password=sentinel_password, context=context)
        sentinels.append(RedisProcess(installation, path / str(port), access, lines))
    source = WatchedSource(servers, sentinels)
    try:
        for each in (*servers, *sentinels):
            each.start()
        # Sentinel looks at the servers every 10 s, and rests for 30 s if the machine has stalled it.
        source.tell_sentinels("DEBUG", "INFO-PERIOD", 300, "PUBLISH-PERIOD", 200, "TILT-TRIGGER", CALM_MS)
        source.wait_until_ready()
        yield source
    finally:
        for each in (*sentinels, *servers):
            each.kill()
