"""Real clusters and proxies that move between the previous version and this one."""

import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from ironkv.admin.client.connection import Client
from ironkv.testing import TIMEOUT, Cluster, Node, free_ports, surroundings, wait_for
from tests.cluster.conftest import CALM
from tests.upgrade import PREVIOUS_COMMIT, PREVIOUS_VERSION

Environment = Mapping[str, str]
HOLD: Final = {"IRONKV_CLUSTER_HOLD_FEATURE_LEVEL": "true"}
PREVIOUS = f"{PREVIOUS_VERSION}+{PREVIOUS_COMMIT[:7]}"
SETTINGS = {**CALM, "server": {"enable_debug_command": "local"}}


class ReplaceableProxy:
    """A proxy on a free port, which `install` replaces with another version."""

    def __init__(self, stack: ExitStack, cluster: Cluster, name: str, version: Environment) -> None:
        [self.port] = free_ports(1)
        self.connect = partial(Client, "127.0.0.1", self.port, TIMEOUT)
        self.log_path = cluster.directory / f"{name}.log"
        self._stack = stack
        self._cluster = cluster
        self._child = self._start(version)
        wait_for(self._serves, f"the proxy {name} serves")

    def _start(self, version: Environment, *options: str) -> subprocess.Popen[bytes]:
        words = [sys.executable, "-m", "ironkv.cli", "proxy", "--port", str(self.port), *options]
        words += ["--failover-timeout", str(TIMEOUT), *(node.address for node in self._cluster.nodes)]
        return self._stack.enter_context(running(words, version, self.log_path))

    def _serves(self) -> bool:
        with suppress(OSError), self.connect() as client:
            return client.call("PING") == "PONG"
        return False

    def install(self, version: Environment) -> None:
        old = self._child
        self._child = self._start(version, "--replace")
        assert old.wait(2 * TIMEOUT) == 0, self.log_path.read_text()


@contextmanager
def running(words: list[str], environment: Environment, log_path: Path) -> Iterator[subprocess.Popen[bytes]]:
    with (
        log_path.open("ab") as log,
        subprocess.Popen(
            words, cwd=log_path.parent, env=environment, stdin=subprocess.PIPE, stdout=log, stderr=log
        ) as child,
    ):
        try:
            yield child
        finally:
            child.kill()


def install(cluster: Cluster, node: Node, version: Environment) -> None:
    node.stop()
    node.environment = version
    cluster.start()


def field_of_all(cluster: Cluster, name: str) -> list[str]:
    """Return a field of INFO from each node, or an empty string from a node that does not answer."""
    return [facts.all[name] if facts else "" for facts in cluster.facts().values()]


def versions(cluster: Cluster) -> list[str]:
    return field_of_all(cluster, "ironkv_version")


def levels(cluster: Cluster) -> set[str]:
    return set(field_of_all(cluster, "raft_feature_level"))


def upgrade(cluster: Cluster, node: Node) -> None:
    assert node.stop()
    node.environment = surroundings()
    cluster.start()


def make_leader(cluster: Cluster, node: Node) -> None:
    if cluster.wait_for_leader() is not node:
        cluster.write("RAFT", "TRANSFER", node.id)
    wait_for(lambda: cluster.leader() is node, f"{node.id} leads")


def has_one_digest(cluster: Cluster) -> bool:
    digests = set()
    for node in cluster.nodes:
        with node.connect() as client:
            digests.add(client.call("DEBUG", "DIGEST"))
    return len(digests) == 1
