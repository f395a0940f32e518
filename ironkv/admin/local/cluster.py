"""Clusters from outside: find the leader, wait for conditions, write the file of a node."""

import contextlib
import json
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

from ironkv.admin.client.cluster_client import ClusterClient, NoLeader
from ironkv.admin.client.connection import Client, ErrorReply, Reply
from ironkv.admin.local.nodes import LEADER, Facts, Node
from ironkv.system.progress import CATCHING_UP

TomlValue = str | int | bool | float
Sections = Mapping[str, Mapping[str, TomlValue]]

TIMEOUT = 60.0  # seconds; long enough for a machine that is busy with other work


class NeverHappened(AssertionError):
    """A condition that was still false when the timeout passed."""


def wait_for[T](
    condition: Callable[[], T | None], what: str, timeout: float = TIMEOUT, pause: float = 0.02
) -> T:
    """Call `condition` until it returns a true value, and return that value.

    The pause between calls begins at `pause` seconds and grows to five times that, because frequent queries
    would load the nodes. After `timeout` seconds, raises NeverHappened with the description `what`.
    """
    deadline = time.monotonic() + timeout
    longest = 5 * pause
    while True:
        answer = condition()
        if answer:
            return answer
        if time.monotonic() > deadline:
            raise NeverHappened(f"not within {timeout:g} s: {what}")
        time.sleep(pause)
        pause = min(1.2 * pause, longest)


class NodeSet:
    """The nodes of one cluster."""

    def __init__(self, nodes: Sequence[Node], *, is_new: bool = False) -> None:
        """With `is_new`, the first wait for a leader founds the cluster, unless a node has data."""
        self.nodes = list(nodes)
        self._is_new = is_new

    def __getitem__(self, node_id: str) -> Node:
        return next(node for node in self.nodes if node.id == node_id)

    def facts(self) -> dict[str, Facts | None]:
        """Query all nodes at the same time. A node that does not answer maps to None."""
        nodes = [*self.nodes]  # tests add and remove nodes meanwhile
        with ThreadPoolExecutor(len(nodes)) as pool:
            return dict(zip((node.id for node in nodes), pool.map(Node.facts, nodes), strict=True))

    def leader(self) -> Node | None:
        """Return the node that reports being the leader, or None.

        If several do, return the one with the highest term. The others have not noticed yet that they were
        replaced.
        """
        claims = [
            (facts.term, node_id) for node_id, facts in self.facts().items() if facts and facts.role == LEADER
        ]
        named = max(claims)[1] if claims else None
        return next((node for node in self.nodes if node.id == named), None)

    def followers(self, leader: Node | None = None) -> list[Node]:
        leader = leader or self.wait_for_leader()
        return [node for node in self.nodes if node is not leader]

    def follow_leader(self, patience_s: float = TIMEOUT) -> ClusterClient:
        """Return a client of whichever node leads. Each of its calls waits `patience_s` for a leader."""
        members = [replace(node.access, checks_name=False) for node in self.nodes]  # as `Node.connect`
        return ClusterClient(members[0], members, patience_s=patience_s)

    def wait_for_leader(self, timeout: float = TIMEOUT, other_than: Node | None = None) -> Node:
        """Wait for a leader that answers a read, and so has committed an entry of its own term.

        `timeout` is in seconds. Raises NeverHappened.
        """

        def serving() -> Node | None:
            node = self.leader()
            if node is not None:
                self._is_new = False
            elif self._is_new and all(each and each.awaits_founding for each in self.facts().values()):
                self.nodes[0].order_founding(force=True)  # several clusters of a test may share an archive
            if node is None or node is other_than:
                return None
            with contextlib.suppress(OSError, ErrorReply), node.connect(2.0) as client:
                client.call("DBSIZE")  # it names no key, which might belong to another shard
                return node
            return None

        return self._wait(serving, "a leader that serves", timeout)

    def found(self) -> None:
        """Create a new, empty cluster again after all nodes have lost their data, and wait for its leader."""
        self._is_new = True
        self.start()

    def wait_until_level(self, timeout: float = TIMEOUT) -> None:
        """Wait until all nodes follow one leader, have applied its commit index and are not recovering."""

        def level() -> bool:
            facts = list(self.facts().values())
            if any(f is None for f in facts):
                return False
            known = [f for f in facts if f is not None]
            leaders = [f for f in known if f.role == LEADER]
            if any(f.warm_up == CATCHING_UP for f in known):  # `ironkv status` would still fail
                return False
            # A node that has just restarted has applied everything before it knows the leader.
            return len(leaders) == 1 and all(
                f.applied >= leaders[0].commit and f.leader == leaders[0].leader and not f.recovering
                for f in known
            )

        self._wait(level, "all nodes level with the leader", timeout)

    def write(self, *command: str | bytes | int, timeout: float = TIMEOUT) -> Reply:
        """Run one command on the leader, and return its reply.

        After a failover the command is sent again, so running it twice must be harmless. Raises ErrorReply,
        and NeverHappened if no leader has accepted the command within `timeout` seconds.
        """
        try:
            with self.follow_leader(timeout) as leader:
                return leader.call(*command)
        except NoLeader as error:
            raise self._with_logs(f"{command[0]!r} was not acknowledged: {error}") from None

    def connect_to_leader(self) -> Client:
        return self.wait_for_leader().connect()

    def start(self) -> None:
        """Start the stopped nodes, and wait until all nodes follow one leader."""
        for node in self.nodes:
            if node.process() is None:
                node.start()
        self.wait_for_leader()
        self.wait_until_level()

    def kill_all(self) -> None:
        """Kill all nodes with SIGKILL, as close together as possible."""
        processes = [process for node in self.nodes if (process := node.process()) is not None]
        for process in processes:
            process.send(signal.SIGKILL)
        for node in self.nodes:
            node.stop(signal.SIGKILL)

    def stop(self) -> None:
        for node in self.nodes:
            node.terminate()
        for node in self.nodes:
            node.stop()

    def _wait[T](self, condition: Callable[[], T | None], what: str, timeout: float) -> T:
        try:
            return wait_for(condition, what, timeout)
        except NeverHappened as error:
            raise self._with_logs(str(error)) from None

    def _with_logs(self, message: str) -> NeverHappened:
        """Return an error that also shows the state of each node and the end of its log."""
        lines = [message]
        for node_id, facts in self.facts().items():
            shown = facts and (facts.role, facts.term, facts.commit, facts.applied)
            lines += [f"--- {node_id}: {shown or 'does not answer'}", self[node_id].log_tail()]
        return NeverHappened("\n".join(lines))


def node_file(
    node_id: str,
    members: Sequence[tuple[str, int, int]],
    settings: Sections,
    http_ports: Mapping[str, int] | None = None,
) -> str:
    """Return the text of the TOML settings file for the node `node_id`.

    `members` has the id, client port and cluster port of every node, all on 127.0.0.1. `settings` has further
    values by section, which override the defaults. By default, HTTP is disabled, and a single member is a
    standalone server. Raises TypeError if `settings` has a value outside of a section.
    """
    port, cluster_port = next((p, c) for name, p, c in members if name == node_id)
    sections: dict[str, dict[str, TomlValue]] = {
        "node": {"id": node_id, "data_dir": f"data/{node_id}"},
        "server": {"bind": "127.0.0.1", "port": port},
        "cluster": {"enabled": len(members) > 1, "name": "ironkv-throwaway", "port": cluster_port},
    }
    sections["http"] = {"enabled": False}
    if http_ports is not None:
        sections["http"]["port"] = http_ports[node_id]
    for name, values in settings.items():
        if not isinstance(values, Mapping):
            raise TypeError(
                f"{name!r} is not a section: the settings must have the sections of the TOML file, as in "
                '{"limits": {"maxmemory": "100mb"}}'
            )
        sections.setdefault(name, {}).update(values)
    of_http: Mapping[str, dict[str, TomlValue]] = {
        name: {"http_port": port} for name, port in (http_ports or {}).items()
    }
    peers: list[dict[str, TomlValue]] = [
        {"id": name, "host": "127.0.0.1", "port": p, "cluster_port": c, **of_http.get(name, {})}
        for name, p, c in members
    ]
    lines: list[str] = []
    for name, values in sections.items():
        lines += _toml_table(f"[{name}]", values)
        if name == "cluster" and (len(members) > 1 or (values["enabled"] and "join" not in values)):
            for peer in peers:
                lines += _toml_table("[[cluster.nodes]]", peer)
    return "\n".join(lines)


def _toml_table(heading: str, values: Mapping[str, TomlValue]) -> list[str]:
    return [heading, *(f"{key} = {_toml(value)}" for key, value in values.items()), ""]


def _toml(value: TomlValue) -> str:
    return json.dumps(value, ensure_ascii=False)  # TOML writes these types as JSON does
