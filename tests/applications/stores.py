"""The two stores of the table: three IronKV nodes behind a proxy, and one Redis that syncs each write."""

import contextlib
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.admin.local.background import BackgroundProgram
from ironkv.system.cgroups import safe_maxmemory
from ironkv.testing import Cluster, free_ports, surroundings, wait_for, watchdog
from tests.applications.shared_machine import SharedMachine
from tests.chaos.hosts import build_weather, write_weather
from tests.chaos.network import Network
from tests.long_run.containers import control_group
from tests.programs import REDIS
from tests.support.small_disk import small_disk

FAIL_FAST_OPTION: Final = "--fail-fast-port"
HANGING_MS: Final = 3_600_000


class Limits(NamedTuple):
    """What makes a store small. Each applies to every node, and 0 means the default."""

    maxmemory_mb: int = 0
    disk_mb: int = 0
    container_mb: int = 0
    """Limit of a control group, from which IronKV derives its default `maxmemory`."""
    quota_mb: int = 0
    shared_disk_mb: int = 0
    """Size of one disk for all nodes."""
    machine_mb: int = 0
    """Memory of one machine for all nodes."""

    @property
    def apply_to_redis(self) -> bool:
        return not (self.quota_mb or self.shared_disk_mb or self.machine_mb)


NO_LIMITS: Final = Limits()


class Program(BackgroundProgram):
    """A proxy or a Redis server, which is killed at the latest when this process exits."""

    def __init__(self, name: str, words: Sequence[str], directory: Path) -> None:
        environment = surroundings() | {"PYTHONPATH": ""}
        super().__init__(name, directory, environment, watchdog.guard(str(directory)))
        self._words = words

    def _command_line(self) -> list[str]:
        return [*self._words]


class Store(contextlib.ExitStack):
    """What the applications connect to. The store's logs are copied to `logs` when it is closed.

    `network` is the namespace that the store runs in, if its fault needs one.
    """

    def __init__(self, logs: Path, network: Network | None, limits: Limits = NO_LIMITS) -> None:
        super().__init__()
        self._limits = limits
        self.logs = logs
        self.network = network
        (self.port,) = free_ports(1)
        self.fail_fast_port = self.port
        """The port for web processes. It is the same port for Redis, and for a proxy without a second one."""
        self._directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="ironkv-")))

    def start(self) -> None:
        """Start the store, and wait until it takes writes. Raises NotAllowed without a compiler."""
        build_weather(self._directory)
        self._launch()
        self.wait_until_writable()

    def _launch(self) -> None:
        raise NotImplementedError

    def restart_with(self, maxmemory_mb: int) -> None:
        """Stop all servers, and start them with another `maxmemory`."""
        raise NotImplementedError

    def crashes(self) -> int:
        """Return the number of servers that have exited by themselves, or were OOM-killed."""
        raise NotImplementedError

    def _run(self, program: BackgroundProgram) -> None:
        program.start()
        self.callback(shutil.copy, program.log_path, self.logs)
        self.callback(program.kill)

    def _with_disk(self, name: str) -> tuple[str, ...]:
        """Return the prefix of a command whose disk `hang_disk(name)` controls."""
        self.repair_disk(name)
        return "env", f"LD_PRELOAD={self._directory}/weather.so", f"CHAOS_WEATHER={self._directory / name}"

    def _shrink_disk(self, directory: Path) -> None:
        """Mount a small file system at a data directory that does not exist yet, if the limits say so."""
        if self._limits.disk_mb:
            directory.parent.mkdir(exist_ok=True)
            self.enter_context(small_disk(directory, self._limits.disk_mb << 10))

    def hang_disk(self, name: str) -> None:
        write_weather(self._directory / name, sync_ms=HANGING_MS)

    def repair_disk(self, name: str) -> None:
        write_weather(self._directory / name)

    def wait_until_writable(self) -> None:
        def is_writable() -> bool:
            with contextlib.suppress(OSError, ErrorReply), Client("127.0.0.1", self.port, 180) as client:
                client.call("SET", "writable", "yes")
                return True
            return False

        wait_for(is_writable, "the store takes writes", 180)


class IronKV(Store):
    """A cluster and its proxy, with default settings. `python` has the version of IronKV that they run."""

    def __init__(
        self, logs: Path, network: Network | None, python: str = sys.executable, limits: Limits = NO_LIMITS
    ) -> None:
        super().__init__(logs, network, limits)
        self._python = python
        self._machine: SharedMachine | None = None
        self._killed = 0

    def _launch(self) -> None:
        limits = self._limits
        settings = {"limits": {"maxmemory": f"{limits.maxmemory_mb}mb"}} if limits.maxmemory_mb else {}
        if limits.quota_mb:
            settings["disk"] = {"quota": f"{limits.quota_mb}mb"}
        self.cluster = Cluster(settings=settings, environment={"PYTHONPATH": ""})
        self.callback(self.cluster.close)
        if limits.shared_disk_mb:
            self.enter_context(small_disk(self.cluster.nodes[0].data_dir.parent, limits.shared_disk_mb << 10))
        if limits.machine_mb:
            self._machine = SharedMachine(self._directory / "meminfo", limits.machine_mb, self.cluster.nodes)
            self.callback(self._machine.close)
        for node in self.cluster.nodes:
            self._shrink_disk(node.data_dir)
            inside = self._machine.inside if self._machine else ()
            if limits.container_mb:
                inside = self.enter_context(control_group(f"{self.port}-{node.id}", limits.container_mb))
            node.command = (*inside, *self._with_disk(node.id), self._python, "-m", "ironkv")
            self._run(node)
        self.cluster.start()
        words = [self._python, "-m", "ironkv.cli", "proxy"]
        usage = subprocess.check_output([*words, "--help"], cwd=self._directory, text=True)
        if FAIL_FAST_OPTION in usage:
            (self.fail_fast_port,) = free_ports(1)
            words += [FAIL_FAST_OPTION, str(self.fail_fast_port)]
        words += ["--port", str(self.port), *(node.address for node in self.cluster.nodes)]
        self.proxy = Program("proxy", words, self._directory)
        self._run(self.proxy)
        self._proxy_words = words
        self._replacements = 0

    def restart_with(self, maxmemory_mb: int) -> None:
        self.cluster.stop()
        for node in self.cluster.nodes:
            file = node.settings.config
            file.write_text(
                file.read_text().replace(f'"{self._limits.maxmemory_mb}mb"', f'"{maxmemory_mb}mb"')
            )
        self._limits = self._limits._replace(maxmemory_mb=maxmemory_mb)
        self.cluster.start()

    def kill_leader(self) -> None:
        """Kill the leader for good. `crashes` does not count it."""
        self.cluster.kill_leader()
        self._killed += 1

    def crashes(self) -> int:
        exited = sum(node.process() is None for node in self.cluster.nodes) - self._killed
        return exited + bool(self._machine and self._machine.was_exhausted)

    def replace_proxy(self) -> None:
        """Start a proxy with `--replace`, and wait until the old one has exited."""
        old = self.proxy
        self._replacements += 1
        self.proxy = Program(
            f"proxy-{self._replacements}", [*self._proxy_words, "--replace"], self._directory
        )
        self._run(self.proxy)
        wait_for(lambda: old.process() is None, "the old proxy exits", 120)


class Redis(Store):
    """One Redis server with `appendfsync always`, or with `everysec` if it is not `is_durable`."""

    def __init__(
        self, logs: Path, network: Network | None, limits: Limits = NO_LIMITS, *, is_durable: bool = True
    ) -> None:
        super().__init__(logs, network, limits)
        # With `always`, Redis exits at the first write that finds its disk full.
        self._fsync = "always" if is_durable and not limits.disk_mb else "everysec"

    def _launch(self) -> None:
        words = [*self._with_disk("redis"), REDIS.require().program("server")]
        words += ["--bind", "127.0.0.1", "--port", str(self.port), "--save", ""]
        limits = self._limits
        words += ["--appendonly", "yes", "--appendfsync", self._fsync]
        if limits.disk_mb:
            self._shrink_disk(self._directory / "data")
            words += ["--dir", str(self._directory / "data")]
        # Redis has no default limit, so in a container it gets the one that IronKV chooses there.
        maxmemory = (
            safe_maxmemory(limits.container_mb << 20) if limits.container_mb else limits.maxmemory_mb << 20
        )
        words += ["--maxmemory", str(maxmemory)]
        self._words = words
        self.server = Program("redis", words, self._directory)
        self._run(self.server)

    def restart_with(self, maxmemory_mb: int) -> None:
        self.server.stop()
        words = [*self._words, "--maxmemory", f"{maxmemory_mb}mb"]  # the last value counts
        self.server = Program("redis", words, self._directory)
        self._run(self.server)

        def has_loaded() -> bool:
            with contextlib.suppress(OSError, ErrorReply), Client("127.0.0.1", self.port, 60) as client:
                return bool(client.call("DBSIZE"))
            return False

        wait_for(has_loaded, "Redis has loaded its data", 60)

    def crashes(self) -> int:
        return int(self.server.process() is None)
