"""The processes of a long run: nodes with TLS, users, little memory and small disks, and their proxies."""

import contextlib
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tomllib
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import trustme

from bench import history
from ironkv.admin.client import shard_status
from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import Argument, Client, ErrorReply, info
from ironkv.admin.local.background import BackgroundProgram
from ironkv.admin.local.cluster import Sections, node_file
from ironkv.admin.local.nodes import LEADER
from ironkv.admin.local.processes import Process
from ironkv.admin.local.proxy import accepts_connections, proxy_command_line
from ironkv.modules.shards import client as shards
from ironkv.testing import Node, NodeSet, free_ports, wait_for
from ironkv.testing.workspace import Workspace
from tests.chaos.hosts import build_weather, write_weather
from tests.chaos.name_servers import NameServers
from tests.chaos.network import Network
from tests.guides import production
from tests.long_run import containers
from tests.long_run.clients import LIMIT_S, Endpoint
from tests.long_run.clocks import Clocks
from tests.long_run.host_names import NODE_IDS, host_name
from tests.long_run.recording import DETAIL, Recorder
from tests.sim.checks import must
from tests.sizes.campaign import MAXMEMORY, MEMORY_MB
from tests.support.certificates import MountedSecret
from tests.support.small_disk import small_disk
from tests.upgrade import PREVIOUS_COMMIT

FIRST: Final = "shard1"
USER: Final = "checker"
"""User of the clients that check exact replies."""
PASSWORD: Final = "password-of-the-checker"
IRONKV: Final = (sys.executable, "-m", "ironkv.cli")
DISK_MB: Final = 1024
"""Size of a small disk. It holds the journal and two snapshots of a node whose `MEMORY_MB` are full."""
NODE_TIMEOUT_S: Final = 2.0
"""Seconds that a client waits for a node. This is less than most freezes, so writes also arrive late."""
PROXY_MB: Final = 2_048
ENDS_MAX: Final = 3
"""Number of programs that exit by themselves at which the run gives up."""
FAILOVER_TIMEOUT_S: Final = 60.0
DEFAULT_OPENSSL: Final = {"OPENSSL_CONF": os.devnull}
"""Environment in which OpenSSL ignores the system's settings.

Some systems prefer curves that make a handshake several times as costly. A leader with a quarter of a core
then cannot accept the run's thousands of clients within the failover timeout (docs/performance.md).
"""


class CannotRun(Exception):
    """A machine that lacks something which the run needs."""


def host_number(node_id: str) -> int:
    """Return the number of a node's host in the network: 0 for `node1`."""
    return int(node_id.removeprefix("node")) - 1


def settings_for_faults(duration_s: float) -> Sections:
    """Return the settings of a run that has only a light load, and faults for this time."""
    # With the default thresholds, such a load would not complete one cycle of snapshots in an hour.
    cycle_s = max(round(duration_s / 60), 30)
    return {
        "cluster": {"compare_every_s": cycle_s},
        "raft": {"heartbeat_ms": 100, "election_timeout_ms": 1000},  # for a machine with other work
        "limits": {"maxmemory": MAXMEMORY},
        "snapshot": {"interval_s": cycle_s, "trailing_log_entries": 100},
        "archive": {"snapshot_every_s": 15 * cycle_s},
    }


class ProxyProgram(BackgroundProgram):
    """`ironkv proxy`, on a port that it keeps across restarts."""

    def __init__(self, name: str, workspace: Workspace, port: int, words: Sequence[str]) -> None:
        super().__init__(name, workspace.directory, workspace.environment, workspace.process_group)
        self.port = port
        self._words = words

    def _command_line(self) -> list[str]:
        return [*self._words]

    def wait_until_listening(self) -> None:
        wait_for(lambda: accepts_connections(self.port), f"{self.id} listens", LIMIT_S, 0.1)


class Deployment:
    """All nodes and proxies. They end with `stack`. Other threads may use the endpoints and `tell_nodes`.

    One other thread may use `measure`.

    The nodes have the settings of docs/production.md, an archive, and `settings`. Each node runs on a
    host of its own in the `network`, whose hub this process must have entered. With `name_servers`, the nodes
    have host names. With `container_mb`, each node runs in a container of that size, and may have one of the
    `clocks`. Otherwise `ulimit -d` limits its memory.
    """

    def __init__(
        self,
        stack: contextlib.ExitStack,
        recorder: Recorder,
        settings: Sections,
        network: Network,
        *,
        is_sharded: bool = False,
        container_mb: int | None = None,
        clocks: Clocks | None = None,
        name_servers: NameServers | None = None,
    ) -> None:
        self.name_servers = name_servers
        self._container_mb = container_mb
        self._clocks = clocks
        self.network = network
        self._recorder = recorder
        self._settings = settings
        self.is_sharded = is_sharded
        self._workspace = Workspace(None, DEFAULT_OPENSSL)
        self.directory = self._workspace.directory
        stack.callback(self._workspace.delete)
        self._disks = stack.enter_context(contextlib.ExitStack())
        stack.callback(self.kill_all)
        self._weather = self.directory / "weather"
        """File that tells the library of `tests.chaos` how slow the nodes' disks are."""
        build_weather(self.directory)
        write_weather(self._weather)
        self._authority = trustme.CA()
        self._certificates = MountedSecret(self.directory / "tls")
        self.renew_certificate()
        self._tls = self._certificates.files
        self._secrets = {name: secrets.token_hex(16) for name in production.SECRETS}
        self.archive_url = (self.directory / "archive").as_uri()
        [self._sidecar_port] = free_ports(1)
        self.application_url = f"redis://app:{self._secrets['app']}@127.0.0.1:{self._sidecar_port}"
        """URL of the applications' proxy, with their user."""
        self.admin_url = f"redis://:{self._secrets['admin']}@127.0.0.1:{self._sidecar_port}"
        """URL of the same proxy, with the default user."""
        self._installed = self._workspace.environment
        """Environment with the version that tools and new programs run."""
        self.containers: dict[str, containers.Container] = {}
        self._members: dict[str, list[tuple[str, int, int]]] = {}
        self.shards: dict[str, NodeSet] = {}
        """Nodes by the name of their shard. A cluster without shards is the only one."""
        self.proxies: list[ProxyProgram] = []
        self._running: list[BackgroundProgram] = []
        """Programs that were started, and that this run has not stopped since."""
        self._ends = 0
        self._leaders: set[Node] = set()
        self._measuring: dict[Node, Client] = {}
        """Connections of `measure`. They stay open, because TLS handshakes cost too much."""
        self.node_endpoints: list[Endpoint] = []
        self.proxy_endpoints: list[Endpoint] = []

    @property
    def first(self) -> NodeSet:
        return self.shards[FIRST]

    @property
    def nodes(self) -> list[Node]:
        return [node for shard in [*self.shards.values()] for node in shard.nodes]

    def disk_of(self, node: Node) -> Path:
        return node.data_dir.parent

    @property
    def operator(self) -> Access:
        return self.first.nodes[0].access

    def login(self, user: str, password: str) -> Access:
        return replace(self.operator, user=user, password=password)

    def tell_nodes(self, *words: Argument) -> None:
        """Send a command to each node as the administrator, and ignore whether it works."""
        for node in self.nodes:
            with contextlib.suppress(OSError, ErrorReply), node.connect(NODE_TIMEOUT_S) as client:
                client.call(*words)

    def tool(
        self, *words: object, at: Node | None = None, user: str = "", statuses: Collection[int] = (0,)
    ) -> str:
        """Run `ironkv`, by default as the administrator and at the leader of the first shard.

        Returns its output. Raises Violation for an exit status that is not one of `statuses`.
        """
        node = at or self.first.wait_for_leader(LIMIT_S)
        login = ("--user", user, "-a", self._secrets[user]) if user else ("-a", self._secrets["admin"])
        address = ("-h", node.host, "-p", node.port)
        return self._run_tool((), (*words, *self._tls_options(), *login, *address), statuses)

    def offline_tool(self, *words: object, host: Node | None = None) -> str:
        """Like `tool`, for a command without a connection. It runs in the container of `host`, if given."""
        return self._run_tool(self.containers[host.id].inside if host else (), words, (0,))

    def _run_tool(self, prefix: Sequence[str], words: Sequence[object], statuses: Collection[int]) -> str:
        command = [*prefix, *IRONKV, *map(str, words)]
        done = subprocess.run(
            command,
            cwd=self.directory,
            env=self._installed,
            capture_output=True,
            text=True,
            timeout=3 * LIMIT_S,
        )
        complaint = f"ironkv {words[0]} has exited with status {done.returncode}: {done.stderr}{done.stdout}"
        must(done.returncode in statuses, complaint)
        return done.stdout

    def _tls_options(self) -> list[str]:
        return ["--tls", "--cacert", self._tls.authority]

    def renew_certificate(self) -> int:
        """Replace the certificate that all nodes and proxies share, and return its expiry in Unix seconds."""
        hosts = [*map(host_name, NODE_IDS), *self.network.addresses]
        return self._certificates.renew(self._authority, more_hosts=hosts)

    @contextlib.contextmanager
    def slow_disks(self, sync_ms: int) -> Iterator[None]:
        """Make each sync of each node take `sync_ms` longer during the block."""
        write_weather(self._weather, sync_ms=sync_ms)
        try:
            yield
        finally:
            write_weather(self._weather)

    def log_link(self, node_id: str) -> Path:
        """Return the `log.file` of a node. It is a symbolic link to the node's log in the recording."""
        return self.directory / f"log-of-{node_id}"

    def sharding_status(self) -> shard_status.ShardingStatus:
        with self.first.follow_leader(LIMIT_S) as first:
            status = shards.current_status(first)
        assert status is not None
        return status

    # -- building

    def _address_of(self, node_id: str) -> str:
        return self.network.addresses[host_number(node_id)]

    def _host_of(self, node_id: str) -> str:
        return host_name(node_id) if self.name_servers else self._address_of(node_id)

    def _node_file(self, shard: str, node_id: str, http_ports: dict[str, int]) -> str:
        members = self._members[shard]
        bind = self._address_of(node_id)
        settings = tomllib.loads(production.settings_file(self._secrets))
        del settings["cluster"]["nodes"]
        del settings["limits"]["maxmemory"]  # the default follows from the container, whose size changes
        settings["server"]["users"] += f"{USER} on >{PASSWORD} ~app:* +@all -@admin -@dangerous\n"
        own: Sections = {
            "node": {"data_dir": f"disk-of-{node_id}/data"},
            "server": {"bind": bind},
            "cluster": {"name": shard},
            "tls": {
                "port": next(port for name, port, _ in members if name == node_id),
                "cert_file": self._tls.certificate,
                "key_file": self._tls.key,
                "ca_cert_file": self._tls.authority,
            },
            "http": {"enabled": True, "bind": bind, "port": http_ports[node_id]},
            "log": {"file": str(self.log_link(node_id))},
            "archive": {"url": self.archive_url},
        }
        for section, values in (*own.items(), *self._settings.items()):
            settings.setdefault(section, {}).update(values)
        if self.is_sharded:
            settings["server"]["on_follower_write"] = "redirect"
            settings["cluster"]["sharded"] = True
        text = node_file(node_id, members, settings, http_ports)
        for name, _, _ in members:
            text = text.replace(f'{name}"\nhost = "127.0.0.1', f'{name}"\nhost = "{self._host_of(name)}')
        return text

    def start_shard(self, name: str) -> NodeSet:
        """Start a new cluster of three nodes. Clients learn of them only by `announce`."""
        workspace = self._workspace
        ids = [f"node{len(self.nodes) + number}" for number in (1, 2, 3)]
        self._members[name] = [(node_id, *free_ports(2)) for node_id in ids]
        http_ports = dict(zip(ids, free_ports(len(ids)), strict=True))
        weather = ("env", f"LD_PRELOAD={self.directory / 'weather.so'}", f"CHAOS_WEATHER={self._weather}")
        nodes = []
        for node_id in ids:
            text = self._node_file(name, node_id, http_ports)
            prefix = self.network.inside_with_cgroups(host_number(node_id))
            node = Node(
                workspace.configure(node_id, text),
                workspace.directory,
                command=(*prefix, *weather, *self._limited_command(node_id)),
                environment=self._installed,
                process_group=workspace.process_group,
            )
            node.log_path = self._recorder.directory / f"{node_id}.log"
            self.log_link(node_id).symlink_to(node.log_path)
            if self._container_mb is None:
                self._disks.enter_context(small_disk(self.disk_of(node), DISK_MB << 10))
            nodes.append(node)
        self.shards[name] = NodeSet(nodes, is_new=True)
        for node in nodes:
            self.start(node)
        self.shards[name].wait_for_leader(LIMIT_S)
        self.settle(name)
        return self.shards[name]

    def _limited_command(self, node_id: str) -> tuple[str, ...]:
        """Return the command of a node with limited memory. Raises NoContainer."""
        if self._container_mb is None:
            return sys.executable, "-m", "tests.cluster.limited_node", f"memory={MEMORY_MB}"
        container = containers.Container(self._disks, node_id, self._container_mb)
        self.containers[node_id] = container
        if self._clocks is None:
            return *container.inside, sys.executable, "-m", "ironkv"
        return *container.inside, *self._clocks.add(node_id, self.directory)

    def move_to_small_machines(self) -> None:
        """Restart the nodes in turn with `MEMORY_MB`, and with a disk that can be filled.

        Until then, containers use the machine's disk, because a flush of a loop device takes much longer.
        """
        for name, shard in self.shards.items():
            for node in shard.nodes:
                self.stop(node, signal.SIGTERM)
                # The run has emptied the cache with FLUSHDB, which `compact` would otherwise keep undoable.
                self.offline_tool("compact", "--force", node.data_dir, host=node)
                aside = node.data_dir.rename(self.directory / "moving")
                self._disks.enter_context(containers.disk(self.disk_of(node), DISK_MB))
                shutil.move(aside, node.data_dir)
                self.containers[node.id].limit_memory(MEMORY_MB)
                self.start(node)
                self.settle(name)

    def announce(self, shard: NodeSet) -> None:
        self.node_endpoints += [
            Endpoint(node.id, node.port, NODE_TIMEOUT_S, node.host) for node in shard.nodes
        ]

    def start_proxy(self) -> None:
        """Start a proxy for the clients that check exact replies. It has TLS on both sides."""
        [port] = free_ports(1)
        name = f"proxy{len(self.proxy_endpoints) + 1}"
        words = [*proxy_command_line(port, self.nodes[0]), "--failover-timeout", str(FAILOVER_TIMEOUT_S)]
        self.proxies.append(self._start_proxy(name, port, words))
        self.proxy_endpoints.append(Endpoint(name, port, 2 * FAILOVER_TIMEOUT_S))

    def start_sidecar(self) -> None:
        """Start the proxy of `application_url`, with default settings."""
        words = [*IRONKV, "proxy", "--port", str(self._sidecar_port), *self._tls_options()]
        self.proxies.insert(0, self._start_proxy("proxy0", self._sidecar_port, words))  # faults hit the last

    def _start_proxy(self, name: str, port: int, words: list[str]) -> ProxyProgram:
        addresses = [f"{self._host_of(node.id)}:{node.port}" for node in self.first.nodes]
        if self._container_mb is not None:
            # Without the weight of a container, a proxy would get no CPU time while a node starts.
            words = [*containers.Container(self._disks, name, PROXY_MB).inside, *words]
        proxy = ProxyProgram(name, self._workspace, port, words + addresses)
        proxy.environment = self._installed
        proxy.log_path = self._recorder.directory / f"{name}.log"
        self.start(proxy)
        proxy.wait_until_listening()
        return proxy

    # -- versions

    def install_previous_version(self) -> None:
        """Use the previous version for tools and for new programs. Raises CannotRun."""
        code = self.directory / "previous"
        if not history.extract(PREVIOUS_COMMIT, code):
            raise CannotRun(f"this clone lacks the commit {PREVIOUS_COMMIT} (git fetch --unshallow)")
        present = self._workspace.environment  # its path still supplies `tests`
        self._installed = {**present, "PYTHONPATH": f"{code}{os.pathsep}{present['PYTHONPATH']}"}

    def install_present_version(self, **variables: str) -> None:
        """Use this tree for tools and for new programs, with these further environment variables."""
        self._installed = {**self._workspace.environment, **variables}

    def count_archived_snapshots(self) -> int:
        return len([*(self.directory / "archive").glob("**/snapshots/*")])

    def reinstall(self, program: BackgroundProgram) -> None:
        """Restart a program with the installed version, and the same settings."""
        self.stop(program, signal.SIGTERM)
        program.environment = self._installed
        self.start(program)

    def reinstall_proxies(self) -> None:
        for proxy in self.proxies:
            self.reinstall(proxy)
            proxy.wait_until_listening()

    # -- starting and stopping

    def start(self, program: BackgroundProgram) -> None:
        program.start()
        self._running.append(program)

    def stop(self, program: BackgroundProgram, how: signal.Signals = signal.SIGKILL) -> None:
        self.restart_ended()
        self._running.remove(program)
        program.stop(how, grace=LIMIT_S)

    def restart_ended(self) -> None:
        """Report each program that has exited by itself, and start it again so that the run can go on."""
        for program in self._running:
            if program.process() is None:
                self._recorder.violation(
                    f"{program.id} has exited by itself, with status {program.last_status}:\n"
                    f"{program.log_tail()}"
                )
                self._ends += 1
                must(self._ends < ENDS_MAX, "programs keep exiting")
                program.start()

    def settle(self, name: str) -> Node:
        """Wait until all nodes of a shard follow one leader, and return it. Raises NeverHappened."""
        shard = self.shards[name]
        goal = 0  # the first commit index of a leader: under load, followers rarely have the newest one

        def settled_leader() -> Node | None:
            nonlocal goal
            self.restart_ended()
            facts = [each for each in shard.facts().values() if each is not None]
            leading = [each for each in facts if each.role == LEADER]
            if len(facts) < len(shard.nodes) or len(leading) != 1:
                return None
            (own,) = leading
            goal = goal or own.commit
            if any(each.leader != own.leader or each.recovering or each.applied < goal for each in facts):
                return None
            if any(each.warm_up for each in facts):
                return None
            self._recorder.event(DETAIL, f"the leader of {name}", info=own.all)
            return shard[own.all["raft_leader"]]

        # Each look costs three TLS handshakes, so `wait_until_level` would take much CPU time.
        leader = wait_for(settled_leader, f"all nodes of {name} follow one leader", LIMIT_S, 0.4)
        self._leaders = self._leaders - {*shard.nodes} | {leader}
        return leader

    def kill_all(self) -> None:
        self._running.clear()
        for program in (*self.proxies, *self.nodes):
            program.kill()

    def keep_data(self) -> None:
        """Stop all programs, and copy the data directories and the archive beside the recording."""
        self.kill_all()
        for path in (*map(self.disk_of, self.nodes), self.directory / "archive"):
            with contextlib.suppress(OSError):
                shutil.copytree(path, self._recorder.directory / path.name)

    # -- measuring

    def measure(self) -> dict[str, dict[str, Any]]:
        """Return the pid, the role, the memory and disk use in bytes, and the open files of each program.

        A node that does not answer is left out.
        """
        found = {}
        for program in [*self._running]:
            process = Process.load(program.pid_path)
            if process is None:
                continue
            with contextlib.suppress(OSError, ErrorReply):  # the process, or one of its files, has just gone
                found[program.id] = self._measure(program, process.pid)
        return found

    def _measure(self, program: BackgroundProgram, pid: int) -> dict[str, Any]:
        files = len(os.listdir(f"/proc/{pid}/fd"))
        _, resident, of_files, *_ = map(int, Path(f"/proc/{pid}/statm").read_text().split())
        # Mapped files count as disk use.
        found = {"pid": pid, "memory": (resident - of_files) * os.sysconf("SC_PAGE_SIZE"), "files": files}
        if not isinstance(program, Node):
            return {**found, "role": "proxy"}
        disk = sum(512 * path.stat().st_blocks for path in program.data_dir.rglob("*"))
        # Files never shrink, so their size alone would show the peak so far.
        fields = self._info_of(program)
        disk -= sum(int(fields.get(f"ironkv_{part}_bytes_free", 0)) for part in ("journal", "snapshot"))
        role = "leader" if program in self._leaders else "follower"
        allocated = fields.get("allocator_allocated", 0)
        return {**found, "role": role, "disk": disk, "allocated_memory": int(allocated)}

    def _info_of(self, node: Node) -> dict[str, str]:
        """Return fields of a node's INFO. Raises OSError, ErrorReply."""
        if node not in self._measuring:
            self._measuring[node] = node.connect(NODE_TIMEOUT_S)
        try:
            return info(self._measuring[node].call("INFO", "persistence", "memory"))
        except OSError:
            self._measuring.pop(node).close()
            raise
