"""Liveness mode: a fault stays, a healthy majority remains, and new clients must be served within a bound.

The other campaigns heal each fault after some seconds, and their clients keep their connections. That hides a
cluster that only works for as long as nobody has to reconnect. TigerBeetle's simulator has such a mode, too.

Each fault of `lasting_faults` gets a new `Site`: three nodes that know each other by name, and a proxy.
Clients record their requests through that proxy all the time, and their history must be linearizable.
"""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, Final
from unittest import mock

import trustme

from ironkv.admin.client.connection import Client, ErrorReply, InvalidReply, Reply, maps
from ironkv.admin.client.founding import found
from ironkv.admin.local.background import BackgroundProgram
from ironkv.admin.local.nodes import Node, NodeFileSettings
from ironkv.testing import wait_for
from tests.chaos.clients import Load
from tests.chaos.hosts import FIRST, ROOT
from tests.chaos.name_servers import ADDRESSES, NameServers, resolv_conf
from tests.chaos.network import Network, needed
from tests.programs import SETPRIV, UNSHARE
from tests.sim.checks import Violation
from tests.support.small_disk import small_disk

HOSTS: Final = FIRST + 2
"""Number of hosts: the nodes, the proxy of all runs, and a second proxy for the faults of a proxy."""
BOUND_S: Final = 15.0
"""Seconds after a fault or a failover within which new clients must be served."""
PROMPT_S: Final = 2.0
"""Maximum seconds for a new client's first write. That is well below the 5 s of one slow lookup."""
IN_A_ROW: Final = 10
"""Number of new clients that must be served promptly, one after the other."""
PATIENCE_S: Final = 60.0
"""Maximum seconds for all that has no bound of its own, such as the start of a node."""
DISK_KB: Final = 96 << 10
PORT: Final = 6379
TLS_PORT: Final = 6381
HTTP_PORT: Final = 8379
ENVIRONMENT: Final = {**os.environ, "PYTHONPATH": str(ROOT)}


def name_of(number: int) -> str:
    return f"node{number + 1}.chaos.test"


def with_file(path: Path, target: str) -> tuple[str, ...]:
    """Return the prefix that runs a command with `path` in place of a system file. Nobody else sees that."""
    script = 'mount --bind "$0" "$1" && shift && exec "$@"'
    return (needed(UNSHARE), "--mount", "sh", "-c", script, str(path), target)


class SiteNode(Node):
    """A node on the host with this `number`, with a log file and a small disk of its own."""

    def __init__(self, site: Site, number: int, *, is_stranger: bool = False) -> None:
        """Write the node's files. A stranger is alone in another cluster with the same name and secret."""
        self.number = number
        self.home = site.directory / ("stranger" if is_stranger else f"host{number + 1}")
        self.home.mkdir()
        self.log_file = self.home / "node.log"
        self.disk = site.stack.enter_context(small_disk(self.home / "disk", DISK_KB))
        self.certificate = self.home / "tls.crt"
        made = site.authority.issue_cert(name_of(number))
        made.cert_chain_pems[0].write_to_path(self.certificate)
        made.private_key_pem.write_to_path(self.home / "tls.key")
        (self.home / "tls.key").chmod(0o600)
        file = self.home / "node.toml"
        hosts = {each: name_of(each) for each in range(FIRST)}
        if is_stranger:
            hosts = {number: site.network.addresses[number]}
        file.write_text(self._settings(site, hosts))
        settings = replace(NodeFileSettings.read(file), host=site.network.addresses[number])
        command = (*site.prefix(number), sys.executable, "-m", "ironkv")
        super().__init__(settings, self.home, command=command, environment=ENVIRONMENT)
        site.stack.callback(self.kill)

    def _settings(self, site: Site, hosts: dict[int, str]) -> str:
        lines = [
            f'[node]\nid = "node{self.number + 1}"\ndata_dir = "disk/data"',
            f'[server]\nbind = "0.0.0.0"\nport = {PORT}\nprotected_mode = false',
            '[cluster]\nenabled = true\nname = "chaos"\nport = 6380\nsecret = "as long as it must be"',
            *(
                f'[[cluster.nodes]]\nid = "node{each + 1}"\nhost = "{host}"\n'
                f"port = {PORT}\ncluster_port = 6380"
                for each, host in hosts.items()
            ),
            # On a busy machine, an election by accident could move the leader away from the fault.
            "[raft]\nelection_timeout_ms = 1000",
            f'[http]\nbind = "0.0.0.0"\nport = {HTTP_PORT}\ntoken = "as long as it must be"',
            f'[log]\nfile = "{self.log_file}"',
        ]
        if site.uses_tls:
            lines.append(
                f'[tls]\nport = {TLS_PORT}\ncluster = true\nauth_clients = "no"\ncert_file = "tls.crt"\n'
                f'key_file = "tls.key"\nca_cert_file = "{site.authority_file}"'
            )
        return "\n".join(lines) + "\n"

    def call(self, *words: str | int) -> Reply:
        with self.connect() as client:
            return client.call(*words)


class SiteProxy(BackgroundProgram):
    """A proxy on the host with this `number`, with the default timeouts."""

    def __init__(self, site: Site, number: int) -> None:
        super().__init__(f"proxy{number - FIRST + 1}", site.directory, ENVIRONMENT, None)
        self.number = number
        self.host = site.network.addresses[number]
        self._words = [*site.prefix(number), sys.executable, "-m", "ironkv.cli", "proxy"]
        self._words += ["--bind", self.host, "--protected-mode", "no"]
        if site.uses_tls:
            self._words += ["--tls", "--cacert", str(site.authority_file)]
        self._words += [f"{name_of(each)}:{TLS_PORT if site.uses_tls else PORT}" for each in range(FIRST)]
        site.stack.callback(self.kill)

    def _command_line(self) -> list[str]:
        return self._words

    def connect(self) -> Client:
        return Client(self.host, PORT, PATIENCE_S)

    def write_as_new_client(self) -> str:
        """Connect, write once, and close. Return the error; empty if the write was acknowledged."""
        try:
            with self.connect() as client:
                client.call("INCR", "new clients")
        except (OSError, ErrorReply, InvalidReply) as error:
            return str(error) or repr(error)
        return ""

    def start_serving(self) -> None:
        self.start()
        wait_for(lambda: not self.write_as_new_client(), f"{self.id} serves", PATIENCE_S, 0.2)


class Site:
    """Nodes, proxy and name servers for one fault. `stack` stops and removes all of them."""

    def __init__(
        self,
        stack: contextlib.ExitStack,
        network: Network,
        directory: Path,
        say: Callable[[str], None],
        *,
        uses_tls: bool,
    ) -> None:
        self.stack = stack
        self.network = network
        self.directory = directory
        self.say = say
        self.uses_tls = uses_tls
        self.longest_s = 0.0
        """Longest time that `must_serve` has measured."""
        self.dns = stack.enter_context(contextlib.closing(NameServers(ADDRESSES)))
        self.dns.records = {name_of(each): network.addresses[each] for each in range(FIRST)}
        (directory / "resolv.conf").write_text(resolv_conf(ADDRESSES))
        self.authority = trustme.CA()
        self.authority_file = directory / "ca.crt"
        self.authority.cert_pem.write_to_path(self.authority_file)
        self.nodes = [SiteNode(self, number) for number in range(FIRST)]
        self.proxy = SiteProxy(self, FIRST)

    def prefix(self, number: int) -> tuple[str, ...]:
        """Return the words that run a program on a host, where the permissions of files hold for root too."""
        return (
            *self.network.inside(number),
            *with_file(self.directory / "resolv.conf", "/etc/resolv.conf"),
            needed(SETPRIV),
            "--bounding-set=-dac_override,-dac_read_search",
        )

    def resolving_names(self) -> contextlib.AbstractContextManager[object]:
        """Let this process resolve the nodes' names during a block, as a client of Sentinel must."""
        resolve = socket.getaddrinfo

        def by_records(host: str, *arguments: Any) -> object:
            return resolve(self.dns.records.get(host, host), *arguments)

        return mock.patch("socket.getaddrinfo", by_records)

    def start(self) -> None:
        for node in self.nodes:
            node.start()
        found(self.nodes[0].access, PATIENCE_S)
        self.proxy.start_serving()
        for node in self.nodes:
            self.wait_until_member(node, PATIENCE_S)

    @contextlib.contextmanager
    def load(self, clients: int, seed: int) -> Iterator[None]:
        """Let clients use the proxy during a block, and check their history afterwards."""
        load = Load(clients, 0, [self.proxy.host], seed)
        thread = threading.Thread(target=load.run)
        thread.start()
        try:
            yield
        finally:
            while thread.is_alive():  # a stop before the clients have begun is lost
                load.stop()
                thread.join(1)
        if load.failures:
            raise load.failures[0]
        load.record.history.check()

    # -- the nodes

    def leader(self) -> SiteNode:
        def find() -> SiteNode | None:
            running = [node for node in self.nodes if node.process() is not None]
            leaders = [node for node in running if (facts := node.facts()) and facts.role == "leader"]
            return leaders[0] if len(leaders) == 1 else None

        return wait_for(find, "a leader", PATIENCE_S, 0.1)

    def follower(self) -> SiteNode:
        leader = self.leader()
        return next(node for node in self.nodes if node is not leader)

    def sees(self, node: SiteNode, other: SiteNode) -> bool:
        """Return whether one node has a connection to another."""
        with contextlib.suppress(OSError, ErrorReply):
            members = maps(node.call("RAFT", "MEMBERS"))
            return any(each["id"] == other.id and each["online"] for each in members)
        return False

    def wait_until_member(self, node: SiteNode, bound_s: float) -> None:
        """Wait until a node is connected to all others in both directions, and may vote."""

        def has_joined() -> bool:
            facts = node.facts()
            if facts is None or facts.recovering or facts.role not in ("leader", "follower"):
                return False
            return all(self.sees(node, other) and self.sees(other, node) for other in self.nodes)

        wait_for(has_joined, f"{node.id} takes part in the cluster", bound_s, 0.1)

    def restart(self, node: SiteNode) -> None:
        """Kill a node if it runs, and start it. It must rejoin within the bound once it listens."""
        self.say(f"{node.id} restarts")
        node.kill()
        node.start()
        wait_for(node.facts, f"{node.id} listens", PATIENCE_S, 0.1)
        self.wait_until_member(node, BOUND_S)

    def fail_over(self) -> SiteNode:
        """Kill the leader, check that new clients are served without an error, and return the dead node."""
        leader = self.leader()
        self.say(f"kill -9 {leader.id}, which leads")
        leader.kill()
        self.must_serve()
        return leader

    # -- the checks

    def must_serve(self, bound_s: float = BOUND_S, *, once: Callable[[], bool] = lambda: True) -> None:
        """Check that new clients are served promptly within the bound. Raises Violation.

        Clients count only after `once` has returned True. No client may get an error, also before that.
        """
        began = time.monotonic()
        waited_s = 0.0
        in_a_row = 0
        while in_a_row < IN_A_ROW:
            counts = once()
            connected = time.monotonic()
            error = self.proxy.write_as_new_client()
            if error:
                raise Violation(f"a new client gets {error}")
            is_prompt = time.monotonic() - connected < PROMPT_S
            in_a_row = in_a_row + 1 if counts and is_prompt else 0
            if in_a_row <= 1:
                waited_s = time.monotonic() - began
            if waited_s > bound_s:
                raise Violation(f"new clients are not served promptly within {bound_s:g} s")
            time.sleep(0.1)
        self.longest_s = max(self.longest_s, waited_s)
        self.say(f"new clients are served after {waited_s:.1f} s")

    def doctor_must_say(self, subject: str, words: str) -> None:
        """Wait until `ironkv doctor` reports a problem with these words. It has the names in a hosts file."""
        hosts = self.directory / "hosts"
        hosts.write_text("".join(f"{address} {name}\n" for name, address in self.dns.records.items()))
        command = [*with_file(hosts, "/etc/hosts"), sys.executable, "-m", "ironkv.cli", "doctor", "--json"]
        ends = time.monotonic() + PATIENCE_S
        while True:
            asked = [*command, "-h", self.leader().host]
            ran = subprocess.run(asked, capture_output=True, text=True, env=ENVIRONMENT, check=False)
            problems = [each for each in json.loads(ran.stdout or "[]") if each["level"] != "ok"]
            for each in problems:
                if each["subject"] == subject and words in each["text"]:
                    self.say(f"the doctor says: {each['text']}")
                    return
            if time.monotonic() > ends:
                raise Violation(f"the doctor does not say {words!r}, but {problems} {ran.stderr}")
            time.sleep(2)

    def keep_data(self) -> None:
        """Copy the data directories, whose disks are about to be removed."""
        for node in self.nodes:
            node.kill()
            if node.data_dir.exists():
                shutil.copytree(node.data_dir, node.home / "data")
