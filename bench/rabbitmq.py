"""Starts a cluster of three RabbitMQ nodes on the loopback interface."""

import os
import secrets
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from bench.machine import ROOT
from ironkv.testing import free_ports, wait_for

HOME: Final = ROOT / "build" / "rabbitmq"
INSTALL: Final = "micromamba create --yes --prefix build/rabbitmq -c conda-forge rabbitmq-server"
NODES: Final = 3
START_S: Final = 240


class RabbitCluster(NamedTuple):
    url: str
    """Addresses of all nodes, as Celery takes them."""
    processes: list[int]


def is_installed() -> bool:
    return (HOME / "bin" / "rabbitmq-server").exists()


def version() -> str:
    """Return the version of the installed RabbitMQ."""
    return next((HOME / "conda-meta").glob("rabbitmq-server-*.json")).name.split("-")[2]


@contextmanager
def in_own_session(
    command: Sequence[object], environment: Mapping[str, str], log: Path
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program with pipes for its input and output, and kill it with its children afterwards."""
    with (
        log.open("ab") as errors,
        subprocess.Popen(
            [*map(str, command)],
            env={**os.environ, **environment},
            cwd=log.parent,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
            start_new_session=True,
        ) as process,
    ):
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@contextmanager
def cluster(parent: Path) -> Iterator[RabbitCluster]:
    """Run three nodes with RabbitMQ's default settings and without plugins."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="rabbitmq-", dir=parent)))
        cookie = directory / ".erlang.cookie"
        cookie.touch(0o600)
        cookie.write_text(secrets.token_hex())
        (directory / "plugins").write_text("[].")
        name_port, *ports = free_ports(1 + 2 * NODES)
        environment = {
            "PATH": f"{HOME / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "HOME": str(directory),
            "LANG": "C.UTF-8",
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(name_port),
        }
        stack.enter_context(in_own_session([HOME / "bin" / "epmd"], environment, directory / "epmd.log"))
        sessions = []
        for number in range(NODES):  # one after the other, so that they form one cluster
            own = _configure(directory, number, ports[number], ports[NODES + number])
            program = HOME / "lib" / "rabbitmq" / "sbin" / "rabbitmq-server"
            node = stack.enter_context(in_own_session([program], environment | own, directory / "errors.log"))
            sessions.append(node.pid)
            log = directory / f"{_name(number)}.log"
            wait_for(partial(_has_started, log), f"RabbitMQ has started (see {log})", START_S, 0.2)
        url = ";".join(f"amqp://guest:guest@127.0.0.1:{port}//" for port in ports[:NODES])
        yield RabbitCluster(url, _processes_in(sessions))


def _name(number: int) -> str:
    return f"node{number}@localhost"


def _configure(directory: Path, number: int, port: int, cluster_port: int) -> dict[str, str]:
    """Write the settings of one node, and return its environment variables."""
    file = directory / f"node{number}.conf"
    lines = [
        f"listeners.tcp.1 = 127.0.0.1:{port}",
        "distribution.listener.interface = 127.0.0.1",
        "cluster_formation.peer_discovery_backend = classic_config",
        *(f"cluster_formation.classic_config.nodes.{n + 1} = {_name(n)}" for n in range(NODES)),
    ]
    file.write_text("\n".join(lines) + "\n")
    return {
        "RABBITMQ_NODENAME": _name(number),
        "RABBITMQ_DIST_PORT": str(cluster_port),
        "RABBITMQ_CONFIG_FILE": str(file),
        "RABBITMQ_MNESIA_BASE": str(directory),
        "RABBITMQ_LOG_BASE": str(directory),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(directory / "plugins"),
    }


def _has_started(log: Path) -> bool:
    return log.exists() and "Server startup complete" in log.read_text()


def _processes_in(sessions: Sequence[int]) -> list[int]:
    """Return the processes of these sessions. RabbitMQ's start script runs the node as its child."""
    found = []
    for entry in Path("/proc").glob("[0-9]*"):
        with suppress(ProcessLookupError):
            if os.getsid(int(entry.name)) in sessions:
                found.append(int(entry.name))
    return found
