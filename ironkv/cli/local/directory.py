"""Directory of a local cluster: the nodes' settings in config/, their data in data/, logs and pid files."""

import contextlib
import fcntl
import json
import os
import re
import secrets
import shlex
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ironkv import exit_status
from ironkv.admin.client.access import Access
from ironkv.admin.local.cluster import NodeSet, Sections, TomlValue, node_file
from ironkv.admin.local.nodes import HTTP_ABOVE, Node, NodeFileSettings
from ironkv.admin.local.processes import port_is_free
from ironkv.admin.local.proxy import LocalProxy
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.local.ports import PORT_MAX, ClusterPorts, free_port
from ironkv.config import local_cluster
from ironkv.system.file_status import exists, is_file
from ironkv.system.user_input import InputError, expanded_in, parse_toml, read_text

VARIABLE: Final = "IRONKV_START_DIR"
DEFAULT: Final = Path("ironkv-cluster")
SECRET_FILE: Final = "IRONKV_CLUSTER_SECRET_FILE"
TOKEN: Final = "IRONKV_HTTP_TOKEN"
HOST: Final = "127.0.0.1"
INHERITED: Final = {
    "server": (
        "requirepass", "previous_requirepass", "aclfile", "users", "protected_mode", "sentinel_discovery",
        "enable_debug_command",
    ),
    "cluster": ("secret", "secret_file", "previous_secret", "allow_insecure"),
    "http": ("enabled", "token", "previous_token"),
    "archive": None, "limits": None, "raft": None,
}  # fmt: skip
"""Settings that a further shard takes from the first node, by section. None stands for all."""


@dataclass(frozen=True, slots=True)
class ClusterDirectory:
    """A directory that holds a cluster, or will hold one. Each file config/node*.toml is a node."""

    path: Path

    @classmethod
    def find(cls, given: Path | None) -> ClusterDirectory:
        """Return the cluster directory to use.

        That is `given`, or else $IRONKV_START_DIR, or else the working directory if it has config/node1.toml,
        or else ./ironkv-cluster.
        """
        # Removed from the environment, because the nodes would inherit it as an unknown setting.
        from_environment = expanded_in(VARIABLE, os.environ.pop(VARIABLE, ""))
        fallback = Path() if exists(Path("config/node1.toml")) else DEFAULT
        return cls(Path(os.path.realpath(given or from_environment or fallback)))

    def command(self, words: str) -> str:
        """Return the command line for a subcommand on this cluster, for messages."""
        if is_file(self.path / "start_cluster.sh"):
            return f"./start_cluster.sh {words}"
        return f"ironkv cluster {words} --dir {shlex.quote(str(self.path))}"

    def files(self) -> list[Path]:
        return sorted((self.path / "config").glob("node*.toml"), key=lambda file: (_number(file), file))

    @property
    def forward_mark(self) -> Path:
        """File that `start --forward` leaves, so that a node that is started later forwards, too."""
        return self.path / local_cluster.FORWARD

    @property
    def sharded_mark(self) -> Path:
        """File which says that the nodes with the same `cluster.name` are a shard."""
        return self.path / local_cluster.SHARDED

    @property
    def formed_mark(self) -> Path:
        """File which says that the shards have been joined, and have got their slots."""
        return self.path / "data" / "shards-formed"

    def founded_mark(self, shard: NodeSet) -> Path:
        """Return the file which says that a cluster or shard has been founded, and must not be again."""
        return self.path / "data" / f"{shard.nodes[0].id}.founded"

    @property
    def proxy_file(self) -> Path:
        """File with the port of the proxy, if one runs together with the nodes."""
        return self.path / "config" / "proxy-port"

    @property
    def fail_fast_file(self) -> Path:
        """File with the fail-fast port of the proxy, if the proxy has one."""
        return self.path / "config" / "fail-fast-port"

    def proxy_ports(self) -> tuple[int, int]:
        """Return the proxy's port and its fail-fast port, each 0 if there is none. Raises WrongUsage."""
        return _read_port(self.proxy_file), _read_port(self.fail_fast_file)

    def proxy(self, cluster: NodeSet) -> LocalProxy | None:
        """Return the proxy of this directory; None if it has none. Raises WrongUsage."""
        port, fail_fast_port = self.proxy_ports()
        if not port:
            return None
        return LocalProxy(port, self.first_shard(cluster).nodes[0], self.path, fail_fast_port)

    def set_proxy_ports(self, port: int, fail_fast_port: int) -> None:
        """Save the ports of the directory's proxy, with 0 for none. The former proxy must not be running."""
        for file, number in ((self.proxy_file, port), (self.fail_fast_file, fail_fast_port)):
            if number:
                file.write_text(f"{number}\n")
            else:
                file.unlink(missing_ok=True)

    @property
    def removed(self) -> Path:
        """Directory for the settings of the nodes of removed shards."""
        return self.path / "config" / "removed"

    def shards(self, cluster: NodeSet) -> dict[str, NodeSet]:
        """Return the nodes of each shard by its name. A cluster without shards has one, without a name."""
        if not exists(self.sharded_mark):
            return {"": cluster}
        names = dict.fromkeys(node.settings.cluster_name for node in cluster.nodes)
        return {
            name: NodeSet([node for node in cluster.nodes if node.settings.cluster_name == name])
            for name in names
        }

    def first_shard(self, cluster: NodeSet) -> NodeSet:
        """Return the nodes of the first shard, or all nodes of a cluster without shards."""
        return next(iter(self.shards(cluster).values()))

    def create(self, ports: ClusterPorts, shards: int = 0) -> None:
        """Write the settings files for a new cluster. Its `shards` get the same number of nodes each."""
        reserved = [*ports.nodes, ports.proxy, ports.fail_fast]
        count = len(ports.nodes) // 2 // max(shards, 1)
        files = dict[str, str]()
        for index in range(max(shards, 1)):
            name = shard_name(index + 1) if shards else ""
            own = ports.nodes[2 * count * index :][: 2 * count]
            files |= _node_files(1 + count * index, own, reserved, name, index)
        self._write(files, is_sharded=bool(shards))
        self.set_proxy_ports(ports.proxy, ports.fail_fast)

    def add_shard(self, name: str) -> None:
        """Write the files of a further shard of the size of the first, on the next free ports."""
        cluster = self.open()
        shards = self.shards(cluster)
        files = [*self.files(), *self.removed.glob("node*.toml")]
        size = 2 * len(next(iter(shards.values())).nodes)
        own = [(node.port, node.settings.cluster_port) for node in cluster.nodes]
        reserved = [node.settings.http_port or 0 for node in cluster.nodes]
        reserved += self.proxy_ports()
        for port in range(max(map(max, own)) + 1, PORT_MAX + 2 - size, 2):
            ports = range(port, port + size)
            if all(each not in reserved and port_is_free(HOST, each) for each in ports):
                break
        else:
            raise Refused(
                "no ports are free for a further shard: stop other programs that listen on the ports above "
                "those of this cluster",
                exit_status.UNAVAILABLE,
            )
        reserved += [*ports, *(each for pair in own for each in pair)]
        inherited = _inherited(cluster.nodes[0])
        if not exists(self.sharded_mark):
            self.formed_mark.touch()
        number = max(map(_number, files)) + 1
        self._write(_node_files(number, ports, reserved, name, len(shards), inherited), is_sharded=True)

    def _write(self, files: Mapping[str, str], *, is_sharded: bool) -> None:
        config = self.path / "config"
        config.mkdir(parents=True, exist_ok=True)
        if is_sharded:
            self.sharded_mark.write_text("The nodes with the same cluster.name are a shard.\n")
        for name, text in files.items():
            (config / f"{name}.toml").write_text(text)
        print(f"· created the settings of {len(files)} node{'s' * (len(files) > 1)} in {config}")

    def open(self) -> NodeSet:
        """Return the nodes. Raises Refused if there are none, or if a file is invalid."""
        files = self.files()
        if not files:
            why = f"there is no cluster in {self.path}: `{self.command('start')}` creates one"
            raise Refused(why, exit_status.NO_INPUT)
        installed = Path(sys.executable).with_name("ironkv-server")
        command = (str(installed),) if exists(installed) else (sys.executable, "-P", "-m", "ironkv")
        cluster = NodeSet([Node(_settings(file), self.path, command=command) for file in files])
        share_secret(cluster, make=False)
        self.share_mode(cluster)
        return cluster

    def access(self) -> Access:
        """Return the access to a node that runs, if possible of the first shard. Raises Refused."""
        for node in self.open().nodes:
            if node.process() is not None:
                return node.access
        raise Refused(f"no node is running: `{self.command('start')}` starts them", exit_status.UNAVAILABLE)

    def endpoints_for(self, host: str, port: int) -> list[tuple[str, int]]:
        """Return the addresses that a tool should try when the user means this one, in their order.

        If this cluster's proxy runs there, they are those of the running nodes, which also answer in an
        outage. If the address is that of a stopped proxy or node, another server may have it now. So the
        address itself comes first, and the running nodes follow.

        No node is added unless the current user has started this cluster, because a tool would send its
        password to these nodes. Raises Refused if a settings file is invalid.
        """
        given = (host, port)
        if local_cluster.node_file(self.path, "node1") is None:
            return [given]
        cluster = NodeSet([Node(_settings(file), self.path) for file in self.files()])
        proxy = self.proxy(cluster)
        if proxy is not None and (HOST, proxy.port) == given:
            nodes = _running_addresses(cluster)
            return nodes if nodes and proxy.process() is not None else [given, *nodes]
        for shard in self.shards(cluster).values():
            if any((node.host, node.port) == given and node.process() is None for node in shard.nodes):
                return [given, *_running_addresses(shard)]
        return [given]

    @property
    def token_file(self) -> Path:
        """File with the token of the console, if `start` has created one."""
        return self.path / local_cluster.TOKEN

    def share_token(self, cluster: NodeSet) -> str:
        """Add the web console's access token to each node's environment, and return the token.

        A new cluster gets a random token. Nothing is added, and the result is empty, in two cases:

        - The user has configured a token.
        - No token was generated earlier, and the cluster has already run, or has members outside this
          directory. /health and /status require the token too, so adding one to an existing cluster would
          break its monitoring.
        """
        if os.environ.get(TOKEN) or any(node.settings.has_token for node in cluster.nodes):
            return ""
        if not exists(self.token_file):
            members = {member for node in cluster.nodes for member in node.settings.members}
            is_elsewhere = bool(members - {node.id for node in cluster.nodes})
            if is_elsewhere or any(map(_has_run, cluster.nodes)):
                return ""
            draft = self.token_file.with_suffix(".new")
            draft.write_text(secrets.token_hex(16) + "\n")
            draft.replace(self.token_file)
        token = read_text(self.token_file).strip()
        for node in cluster.nodes:
            node.environment = {**(node.environment or os.environ), TOKEN: token}
        return token

    def share_mode(self, cluster: NodeSet) -> None:
        """Pass `--forward` or `--shards` to the nodes in their environment, which overrides their files."""
        if given := local_cluster.mode_variables(self.path):
            for node in cluster.nodes:
                node.environment = {**(node.environment or os.environ), **given}

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Lock the directory, so that only one start or stop runs at a time."""
        (self.path / "data").mkdir(exist_ok=True)
        has_marks = self.path / "data" / "marks-founded-clusters"
        if not exists(self.path / local_cluster.LOCK):
            has_marks.touch()
        with (self.path / local_cluster.LOCK).open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not exists(has_marks):  # the directory is from 1.0.0rc1, where every start founded a cluster
                for shard in self.shards(self.open()).values():
                    note_founded(self.founded_mark(shard))
                has_marks.touch()
            yield


def note_founded(mark: Path) -> None:
    mark.parent.mkdir(exist_ok=True)
    mark.write_text("The cluster exists. Without this file, empty nodes found a new one.\n")


def shard_name(number: int) -> str:
    return f"shard{number}"


def _running_addresses(cluster: NodeSet) -> list[tuple[str, int]]:
    return [(node.host, node.port) for node in cluster.nodes if node.process() is not None]


def _number(file: Path) -> int:
    """Return the number in the name of a node's file; 0 if it has none."""
    return int(found[0]) if (found := re.search("[0-9]+", file.stem)) else 0


def _node_files(
    number: int, ports: range, reserved: list[int], shard: str, index: int, inherited: Sections | None = None
) -> dict[str, str]:
    """Return the settings file of each node of one cluster or shard, by node id.

    The ids begin at `node<number>`, each node takes two of the `ports`, and the chosen HTTP ports are
    appended to `reserved`. `index` is the shard's position, and selects its preferred leader: the first shard
    prefers its first node, the second shard its second node, and so on. If shards share machines, this
    pattern spreads the leaders over them.
    """
    members = [(f"node{each}", port, port + 1) for each, port in enumerate(ports[::2], number)]
    http_ports: dict[str, int] = {}
    for name, client_port, _ in members:
        http_ports[name] = free_port(client_port, HTTP_ABOVE, reserved, "HTTP")
        reserved.append(http_ports[name])
    files = {}
    for position, name in enumerate(http_ports):
        settings = {section: dict(values) for section, values in (inherited or {}).items()}
        settings.setdefault("cluster", {})["name"] = shard or "ironkv"
        settings.setdefault("http", {}).setdefault("enabled", True)
        if shard:
            settings["cluster"]["enabled"] = True
            settings.setdefault("server", {})["on_follower_write"] = "redirect"
            settings.setdefault("raft", {})["priority"] = int(position == index % len(members))
        files[name] = node_file(name, members, settings, http_ports)
    return files


def _inherited(node: Node) -> Sections:
    """Return the settings of a node that also suit the nodes of a further shard, such as its password."""
    document = parse_toml(node.settings.config.read_bytes())
    inherited = {
        section: {
            name: value
            for name, value in document.get(section, {}).items()
            if isinstance(value, TomlValue) and (names is None or name in names)
        }
        for section, names in INHERITED.items()
    }
    # The cluster may have stored another password for the user `default` since the file was written.
    if node.settings.password and node.user in ("", "default"):
        inherited["server"]["requirepass"] = node.password
    return inherited


def _read_port(file: Path) -> int:
    """Return the port in a file, or 0 if the file does not exist. Raises WrongUsage."""
    if not exists(file):
        return 0
    text = read_text(file).strip()
    if not (text.isdecimal() and 1 <= int(text) <= PORT_MAX):
        raise WrongUsage(f"{file} must contain a port from 1 to {PORT_MAX}")
    return int(text)


def _settings(file: Path) -> NodeFileSettings:
    """Read the few settings that this program needs. The node checks all of them. Raises WrongUsage."""
    try:
        settings = NodeFileSettings.read(file)
    except InputError as error:
        raise WrongUsage(f"{file}: {error}") from None
    except ValueError as error:
        raise WrongUsage(f"{file} is not valid TOML: {error}") from None
    except TypeError, AttributeError:
        raise WrongUsage(f"{file} has a setting of the wrong type") from None
    ports = settings.port, settings.cluster_port, settings.http_port or 1
    if not all(type(each) is int and 1 <= each <= PORT_MAX for each in ports):
        raise WrongUsage(f"{file}: a port must be an integer from 1 to {PORT_MAX}")
    if type(settings.priority) is not int:
        raise WrongUsage(f"{file}: raft.priority must be an integer")
    return settings


def _has_run(node: Node) -> bool:
    """Return whether a node has been started with its data directory. A restore makes one before that."""
    if not exists(node.data_dir / "identity"):
        return False
    try:  # `storage.origins` writes this file, but needs more than the standard library
        return bool(json.loads((node.data_dir / "origins").read_bytes())["origins"][0]["continued_ms"])
    except OSError, ValueError, LookupError, TypeError:
        return True


def share_secret(cluster: NodeSet, *, make: bool) -> None:
    """Add the path of the cluster secret to each node's environment, unless the user has configured a secret.

    With `make`, a random secret is created if no node has run yet and all members are in this directory. An
    existing cluster never gets a new secret, because nodes with a secret cannot connect to nodes without one.
    """
    given = any(os.environ.get(name) for name in ("IRONKV_CLUSTER_SECRET", SECRET_FILE))
    members = {member for node in cluster.nodes for member in node.settings.members}
    elsewhere = members - {node.id for node in cluster.nodes}
    if given or not members or any(node.settings.has_secret for node in cluster.nodes):
        return
    path = cluster.nodes[0].directory / local_cluster.SECRET
    if not exists(path):
        if not make or elsewhere or any(map(_has_run, cluster.nodes)):
            return
        draft = path.with_suffix(".new")
        draft.write_text(secrets.token_hex(32) + "\n")
        draft.replace(path)
    for node in cluster.nodes:
        node.environment = {**os.environ, SECRET_FILE: str(path)}
