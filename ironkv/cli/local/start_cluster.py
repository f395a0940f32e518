"""Commands of start_cluster.sh and `ironkv-cluster`: start, stop, restart, status, test, logs.

They use the directory of the checkout. Without a checkout this is `ironkv-cluster` in the working directory,
and `start` creates the nodes' files. Environment variables change the directories:

    IRONKV_START_DIR     directory for logs, pid files and data
    IRONKV_START_CONFIG  directory of the nodes' files; default: config/ in IRONKV_START_DIR
    IRONKV_START_GRACE   seconds from SIGTERM to SIGKILL; default: 15
"""

from __future__ import annotations

import argparse
import contextlib
import fcntl
import os
import secrets
import sys
import time
import tomllib
import unicodedata
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from ironkv import exit_status
from ironkv.cli.arguments import Parser, add_command
from ironkv.cli.failure import Refused, WrongUsage
from ironkv.cli.local import smoke_test
from ironkv.local.cluster import NodeSet, Sections, node_file
from ironkv.local.nodes import CANDIDATE, FOLLOWER, LEADER, LOADING, LOCKED, Facts, Node, Settings
from ironkv.local.processes import port_is_free
from ironkv.system.process_info import port_holder

CHECKOUT = Path(__file__).resolve().parents[3]
IN_CHECKOUT = (CHECKOUT / "start_cluster.sh").is_file()
ROOT = CHECKOUT if IN_CHECKOUT else Path("ironkv-cluster").absolute()
PROGRAM = "./start_cluster.sh" if IN_CHECKOUT else "ironkv cluster"
LOCAL_PORTS = {"node1": 6379, "node2": 6381, "node3": 6383}
"""Client ports of the nodes that `start` creates. The next port is for the other nodes."""
START_TIMEOUT = 60.0
"""Seconds for which `start` waits for a leader. They begin again while a node loads its state."""
REPORT_INTERVAL = 2.0
"""Seconds between two reports on nodes that load their state."""
ELECTION_TIMEOUT = 2.0
"""Seconds for which `status` waits until an election is over and all nodes follow the leader."""
PASSWORD_TIMEOUT = 1.0
"""Seconds for which a node may reject the password: after an absence, it may not know a new one yet."""
STOP_GRACE = float(os.environ.get("IRONKV_START_GRACE", "") or 15)
ROLES = {
    LEADER: "👑 LEADER",
    FOLLOWER: "📋 FOLLOWER",
    CANDIDATE: "🗳️ CANDIDATE",
    LOADING: "⏳ LOADING",
    LOCKED: "🔒 LOCKED",
}
SECRET_FILE = "IRONKV_CLUSTER_SECRET_FILE"
START_COMMAND = "./start_cluster.sh start {id}"
# All nodes get the same environment, and these settings must differ between them.
PER_NODE = ("IRONKV_SERVER_PORT", "IRONKV_CLUSTER_PORT", "IRONKV_NODE_ID", "IRONKV_NODE_DATA_DIR")

SUMMARIES = {
    "start": "Start the stopped nodes, wait for a leader, and show the status",
    "stop": "Stop the nodes, and kill those that still run after 15 seconds",
    "restart": "Stop the nodes, then start them",
    "status": "Show the nodes; the exit status is 0 only if all are up and one leads",
    "test": "Check the running cluster in a few seconds, and print a score",
    "logs": "Show the last lines of the logs",
}


@dataclass(frozen=True, slots=True)
class Row:
    """One line of the status table."""

    node: Node
    pid: int | None
    facts: Facts | None

    @property
    def is_up(self) -> bool:
        return self.facts is not None and self.facts.role in (LEADER, FOLLOWER)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = parser.add_subparsers(title="commands", metavar="COMMAND", parser_class=Parser)
    for name, summary in SUMMARIES.items():
        command = add_command(commands, name, summary)
        command.set_defaults(verb=name, nodes=[], follow=False)
        if name not in ("status", "test"):
            command.add_argument("nodes", nargs="*", metavar="NODE", help="id of a node (default: all)")
        if name == "logs":
            command.add_argument("-f", "--follow", action="store_true", help="print new lines as they appear")


def run(options: argparse.Namespace) -> int:
    if "verb" not in options:
        raise WrongUsage(f"name a command: {', '.join(SUMMARIES)}")
    verbs = {"start": start, "stop": stop, "restart": restart, "status": status, "test": test, "logs": logs}
    try:
        return verbs[options.verb]([*options.nodes, *["-f"] * options.follow])
    except tomllib.TOMLDecodeError as error:
        raise WrongUsage(str(error)) from None
    except RuntimeError as error:
        raise Refused(str(error)) from None


def start(names: list[str]) -> int:
    if not IN_CHECKOUT:
        create_config()
    with _alone():
        cluster = configured()
        wanted = _chosen(cluster, names)
        _start_nodes(cluster, wanted)
    return _show(cluster)


def stop(names: list[str]) -> int:
    with _alone():
        cluster = configured()
        _stop_nodes(_chosen(cluster, names))
    return 0


def restart(names: list[str]) -> int:
    with _alone():
        cluster = configured()
        wanted = _chosen(cluster, names)
        _stop_nodes(wanted)
        _start_nodes(cluster, wanted)
    return _show(cluster)


def status(names: list[str]) -> int:
    _no_more(names)
    cluster = configured()
    return _show(cluster)


def test(names: list[str]) -> int:
    _no_more(names)
    cluster = configured()
    if locked := _locked(cluster.nodes, cluster.facts()):
        raise Refused(locked, exit_status.NO_PERMISSION)
    return smoke_test.run(cluster)


def logs(arguments: list[str]) -> int:  # noqa: RET503 - exec does not return
    follow = [a for a in arguments if a in ("-f", "--follow")]
    cluster = configured()
    chosen = _chosen(cluster, [a for a in arguments if a not in follow])
    paths = [node.log_path for node in chosen]
    missing = [path for path in paths if not path.exists()]
    if missing and not follow:
        print(f"no log yet: {', '.join(path.name for path in missing)}", file=sys.stderr)
    paths = [path for path in paths if path.exists() or follow]
    if not paths:
        return 1
    sys.stdout.flush()
    lines = "40" if len(paths) == 1 else "20"
    os.execvp("tail", ["tail", "-n", lines, *(["-F"] if follow else []), *map(str, paths)])


# Starting and stopping


def _start_nodes(cluster: NodeSet, wanted: Sequence[Node]) -> None:
    absent = [node for node in wanted if node.process() is None]
    for node in wanted:
        if node not in absent:
            print(f"· {node.id} is already running")
    if not absent:
        return
    _check_ports(absent)
    for name in PER_NODE:
        if os.environ.pop(name, None) is not None:
            print(f"· ignoring {name}: it cannot apply to all nodes")
    _share_secret(cluster, make=True)
    for node in absent:
        node.environment = {"IRONKV_NODE_START_COMMAND": START_COMMAND, **(node.environment or os.environ)}
        print(f"· starting {node.id} on {node.address}", flush=True)
        node.start()
    _wait_until_whole(cluster, absent)


def _share_secret(cluster: NodeSet, *, make: bool) -> None:
    """Pass a shared secret to the nodes in their environment, unless their settings contain one.

    `make`: create the secret if the cluster is new and has no nodes elsewhere. An existing cluster without a
    secret stays without one: nodes with a secret and nodes without one do not connect.
    """
    given = any(os.environ.get(name) for name in ("IRONKV_CLUSTER_SECRET", SECRET_FILE))
    members = {member for node in cluster.nodes for member in node.settings.members}
    elsewhere = members - {node.id for node in cluster.nodes}
    if given or not members or any(node.settings.has_secret for node in cluster.nodes):
        return
    path = cluster.nodes[0].directory / "data" / "cluster.secret"
    if not path.exists():
        if not make or elsewhere or any((node.data_dir / "identity").exists() for node in cluster.nodes):
            return
        draft = path.with_suffix(".new")
        draft.write_text(secrets.token_hex(32) + "\n")
        draft.replace(path)
    for node in cluster.nodes:
        node.environment = {**os.environ, SECRET_FILE: str(path)}


def _check_ports(nodes: Sequence[Node]) -> None:
    taken = []
    for node in nodes:
        settings = node.settings
        wanted = [
            (settings.port, "clients", "server.port"),
            (settings.cluster_port, "the other nodes", "cluster.port"),
        ]
        if settings.http_port is not None:
            wanted.append((settings.http_port, "HTTP", "http.port"))
        for port, purpose, setting in wanted:
            if not port_is_free(settings.host, port):
                taken.append(
                    f"port {port}, which {node.id} needs for {purpose} ({setting} on {settings.host}), is "
                    f"taken by {port_holder(port)}"
                )
    if taken:
        raise Refused("\n  ".join(taken) + "\nNothing was started.", exit_status.UNAVAILABLE)


def _wait_until_whole(cluster: NodeSet, started: Sequence[Node]) -> None:
    """Wait until there is a leader, and the nodes that run answer and are not recovering.

    While the nodes of a new cluster recover, all of them are needed: the others would wait for what a missing
    one might know. A node that loads its state may take as long as it progresses. Raises Refused if a
    node ends or rejects the password.
    """
    # Other nodes may be stopped on purpose, so only nodes that run are expected to answer.
    expected = [node for node in cluster.nodes if node in started or node.process() is not None]
    print("· waiting for a leader", end="", flush=True)
    deadline = time.monotonic() + START_TIMEOUT
    let_in = reported = time.monotonic()
    loading = ""
    try:
        while time.monotonic() < deadline:
            for node in expected:
                if node.process() is None:
                    why = f"{node.id} did not stay up. The end of its log:\n{node.log_tail()}"
                    raise Refused(why, max(node.last_status, exit_status.FAILED))
            facts = cluster.facts()
            here = [found for node in expected if (found := facts[node.id]) is not None]
            locked = _locked(expected, facts)
            if not locked:
                let_in = time.monotonic()
            elif time.monotonic() - let_in > PASSWORD_TIMEOUT:
                raise Refused(locked, exit_status.NO_PERMISSION)
            now, before, loading = time.monotonic(), loading, _loading(facts)
            if len(here) == len(expected) and not locked and not loading:
                leads = cluster.leader() or _leader_elsewhere(facts)
                if leads and not any(each.recovering for each in here):
                    return
                if 2 * len(expected) <= len(cluster.nodes):
                    return  # without a majority there cannot be a leader
            if loading and loading != before:
                deadline = now + START_TIMEOUT
            if loading and now - reported > REPORT_INTERVAL:
                reported = now
                print(f"\n· {loading} ", end="", flush=True)
            elif not loading:
                print(".", end="", flush=True)
            time.sleep(0.1)
    finally:
        print()
    # No exception: the status table that follows shows what is missing, and so does the exit status.
    print(f"✗ no leader within {START_TIMEOUT:g} s; see {PROGRAM} logs", file=sys.stderr)


def _leader_elsewhere(facts: Mapping[str, Facts | None]) -> str:
    """Return the leader that the nodes follow if it has no file here, else an empty string."""
    followed = {seen.all.get("raft_leader", "") for seen in facts.values() if seen}
    return "".join(followed - facts.keys()) if len(followed) == 1 else ""


def _loading(facts: Mapping[str, Facts | None]) -> str:
    """Return the progress of the nodes that load their state; empty if there are none."""
    return "; ".join(f"{name} is {seen.progress}" for name, seen in facts.items() if seen and seen.progress)


def _locked(nodes: Sequence[Node], facts: Mapping[str, Facts | None]) -> str:
    """Return an error message if nodes reject the password, else an empty string."""
    names = [node.id for node in nodes if (seen := facts[node.id]) is not None and seen.role == LOCKED]
    return f"{', '.join(names)}: wrong password; set REDISCLI_AUTH" if names else ""


def _stop_nodes(nodes: Sequence[Node]) -> None:
    running = [node for node in nodes if node.process() is not None]
    for node in nodes:
        if node not in running:
            node.pid_path.unlink(missing_ok=True)
            print(f"· {node.id} is not running")
    for node in running:
        print(f"· stopping {node.id}", flush=True)
        node.terminate()
    for node in running:
        process = node.process()
        if process is not None and not process.wait_gone(STOP_GRACE):
            print(f"· {node.id} has not stopped within {STOP_GRACE:g} s: killing it")
        node.stop(grace=0)


# Status


def _show(cluster: NodeSet) -> int:
    """Print the state of all nodes, and return the exit status for it."""
    rows = _read_rest(cluster)
    _print_table(cluster, rows)
    if _is_whole(rows):
        return 0
    locked = _locked(cluster.nodes, {row.node.id: row.facts for row in rows})
    return exit_status.NO_PERMISSION if locked else exit_status.FAILED


def _read_status(cluster: NodeSet) -> list[Row]:
    facts = cluster.facts()
    rows = []
    for node in cluster.nodes:
        process = node.process()
        rows.append(Row(node, process.pid if process else None, facts[node.id]))
    return rows


def _read_rest(cluster: NodeSet) -> list[Row]:
    """Query the nodes, and wait for up to ELECTION_PATIENCE until an election is over."""
    rows = _read_status(cluster)
    deadline = time.monotonic() + ELECTION_TIMEOUT
    while (_is_electing(rows) or _astray(rows)) and time.monotonic() < deadline:
        time.sleep(0.1)
        rows = _read_status(cluster)
    return rows


def _is_whole(rows: Sequence[Row]) -> bool:
    leads = sum(_role(row) == LEADER for row in rows) == 1
    return leads and all(row.is_up for row in rows) and not _astray(rows)


def _astray(rows: Sequence[Row]) -> list[str]:
    """Return ids of running nodes that do not follow the leader, because of a lost link or their removal."""
    leaders = [row.node.id for row in rows if _role(row) == LEADER]
    return [
        row.node.id
        for row in rows
        if leaders and row.facts and row.facts.role == FOLLOWER
        and (row.facts.all.get("raft_leader") not in leaders or row.facts.all.get("raft_member") == "0")
    ]  # fmt: skip


def _is_electing(rows: Sequence[Row]) -> bool:
    """Check whether a leader is likely soon: a majority answers, and none of them leads yet."""
    roles = [_role(row) for row in rows]
    able = sum(role in (FOLLOWER, CANDIDATE) for role in roles)
    return LEADER not in roles and 2 * able > len(rows)


def _role(row: Row) -> str:
    return row.facts.role if row.facts else ""


def _print_table(cluster: NodeSet, rows: Sequence[Row]) -> None:
    for row in rows:
        facts = row.facts
        up = row.pid is not None or (facts is not None and facts.role in ROLES)
        cells = [
            _padded(row.node.id, 8),
            _padded("✅ RUNNING" if up else "❌ STOPPED", 11),
            _padded("✅ LISTENING" if facts else "❌ NOT LISTENING" if up else "❌ CLOSED", 14),
            _padded(ROLES.get(facts.role, "❔ UNKNOWN") if facts else "—", 12),
        ]
        if facts and facts.progress:
            cells.append(facts.progress.removeprefix("loading, "))
        elif facts and facts.term >= 0:
            cells += [f"term {facts.term}", f"commit {facts.commit}", f"applied {facts.applied}"]
        print(" | ".join(cells).rstrip())
    for row in rows:
        if row.pid is None and row.facts is not None:
            port = row.node.port
            print(f"· {row.node.id} was not started from here: port {port} is served by {port_holder(port)}")
    leaders = [row.node for row in rows if _role(row) == LEADER]
    loading = _loading({row.node.id: row.facts for row in rows})
    if _is_whole(rows):
        tls = leaders[0].settings.tls or {}
        how = " --tls" * bool(tls) + (f" --cacert {tls['ca_cert_file']}" if tls.get("ca_cert_file") else "")
        print(f"✓ the cluster is up: write to {leaders[0].id}, redis-cli{how} -p {leaders[0].port}")
    elif all(row.is_up for row in rows) and (astray := _astray(rows)):
        print(f"! {leaders[0].id} leads, and {', '.join(astray)} does not follow: its log says why")
    elif leaders and loading:
        print(f"! {leaders[0].id} leads; {loading}")
    elif leaders:
        print(f"! {leaders[0].id} leads, and not all nodes are up")
    elif locked := _locked([row.node for row in rows], {row.node.id: row.facts for row in rows}):
        print(f"✗ {locked}")
    elif loading:
        print(f"✗ there is no leader yet: {loading}")
    elif elsewhere := _leader_elsewhere({row.node.id: row.facts for row in rows}):
        print(f"! {elsewhere} leads, and has no file here")
    else:
        print("✗ there is no leader")


def _padded(text: str, width: int) -> str:
    """Pad text to a width in terminal columns. Most emoji take two."""
    columns = sum(0 if c == "\ufe0f" else 2 if unicodedata.east_asian_width(c) == "W" else 1 for c in text)
    columns += text.count("\ufe0f")  # the variation selector makes the character before it wide
    return text + " " * (width - columns)


# Configuration


def _directory() -> Path:
    return Path(os.environ.get("IRONKV_START_DIR", "") or ROOT).resolve()


def create_config() -> None:
    """Write the files of three local nodes, unless the directory has files of nodes."""
    config = _directory() / "config"
    if os.environ.get("IRONKV_START_CONFIG") or list(config.glob("node*.toml")):
        return
    config.mkdir(parents=True, exist_ok=True)
    members = [(name, port, port + 1) for name, port in LOCAL_PORTS.items()]
    settings: Sections = {"cluster": {"name": "ironkv"}, "http": {"enabled": True}}
    for name in LOCAL_PORTS:
        (config / f"{name}.toml").write_text(node_file(name, members, settings))
    print(f"· created the files of {len(members)} nodes in {config}")


def configured() -> NodeSet:
    """Return the nodes whose files are in the configuration directory. Raises Refused."""
    directory = _directory()
    os.environ.pop("IRONKV_START_DIR", None)
    os.environ.pop("IRONKV_START_GRACE", None)  # for this tool only: nodes must not inherit them
    config = Path(os.environ.pop("IRONKV_START_CONFIG", "") or directory / "config").resolve()
    files = sorted(config.glob("node*.toml"))
    if not files:
        raise Refused(
            f"there is no node*.toml in {config}; `{PROGRAM} help` explains the directories",
            exit_status.NO_INPUT,
        )
    installed = Path(sys.executable).with_name("ironkv-server")
    command = (str(installed),) if installed.exists() else (sys.executable, "-m", "ironkv")
    cluster = NodeSet([Node(Settings.read(path), directory, command=command) for path in files])
    _share_secret(cluster, make=False)
    return cluster


def _chosen(cluster: NodeSet, names: Sequence[str]) -> list[Node]:
    known = {node.id: node for node in cluster.nodes}
    for name in names:
        if name not in known:
            raise WrongUsage(f"unknown node {name}: the nodes are {', '.join(known)}")
    return [node for node in cluster.nodes if not names or node.id in names]


def _no_more(arguments: Sequence[str]) -> None:
    if arguments:
        raise Refused(f"unexpected arguments: {' '.join(arguments)}")


@contextlib.contextmanager
def _alone() -> Iterator[None]:
    """Lock the directory, so that only one start or stop runs at a time."""
    directory = _directory()
    if not IN_CHECKOUT and not directory.exists():
        why = f"there is no cluster in {directory}: `{PROGRAM} start` creates one"
        raise Refused(why, exit_status.NO_INPUT)
    (directory / "data").mkdir(exist_ok=True)
    with (directory / "data" / "start_cluster.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
