"""`ironkv cluster status`: a table with one row for each local node, followed by a verdict.

The table shows which processes run, and their Raft roles. Running processes can still be unhealthy, so if all
nodes are up, the verdict comes from the same health checks as in `ironkv doctor`.
"""

import argparse
import contextlib
import json
import os
import shlex
import time
import unicodedata
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from ironkv import exit_status
from ironkv.admin.client.access import Unreachable
from ironkv.admin.client.connection import PASSWORDS, USER, ErrorReply, info
from ironkv.admin.diagnosis.findings import (
    WARM_UP,
    Finding,
    Level,
    texts_at,
    trouble,
    warning,
    worst,
    worst_first,
)
from ironkv.admin.local.cluster import NeverHappened, NodeSet, wait_for
from ironkv.admin.local.nodes import CANDIDATE, FOLLOWER, LEADER, LOADING, LOCKED, Facts, Node
from ironkv.admin.local.proxy import HOST, PROXY_PORT, LocalProxy, accepts_connections
from ironkv.cli.advice import with_connection
from ironkv.system.process_info import port_owner

ELECTION_TIMEOUT = 2.0
"""Seconds for which `status` waits until an election is over and all nodes follow the leader."""
SETTLING_TIMEOUT = 2.0
"""Seconds for which `status` repeats failing health checks, because new nodes cause brief errors."""
JOINING_TIMEOUT = 30.0
"""Seconds for which a start waits until all running nodes answer and follow, and the proxy serves."""
ROLES = {
    LEADER: "👑 LEADER",
    FOLLOWER: "📋 FOLLOWER",
    CANDIDATE: "🗳️ CANDIDATE",
    LOADING: "⏳ LOADING",
    LOCKED: "🔒 LOCKED",
}


@dataclass(frozen=True, slots=True)
class Row:
    """One line of the status table."""

    node: Node
    pid: int | None
    facts: Facts | None
    is_port_taken: bool = False
    """Whether the node is stopped, and a server of another cluster answers on its port."""

    @property
    def is_up(self) -> bool:
        return self.facts is not None and self.facts.role in (LEADER, FOLLOWER)


@dataclass(frozen=True, slots=True)
class ProxyRow:
    """The line of the status table for the proxy."""

    proxy: LocalProxy
    pid: int | None
    is_listening: bool
    is_up: bool
    """Whether the proxy listens, and serves its clients if the nodes do."""

    @classmethod
    def read(cls, proxy: LocalProxy, *, are_nodes_up: bool, after_start: bool) -> ProxyRow:
        process = proxy.process()
        if process is None:
            return cls(proxy, None, is_listening=False, is_up=False)
        is_listening = is_up = accepts_connections(proxy.port)
        if is_listening and are_nodes_up:
            try:
                wait_for(proxy.serves, "the proxy serves", JOINING_TIMEOUT if after_start else 0.0)
            except NeverHappened:
                is_up = False
        return cls(proxy, process.pid, is_listening, is_up)

    def print(self) -> None:
        cells = _process_cells(self.proxy.id, is_running=self.pid is not None, is_listening=self.is_listening)
        ports = f"port {self.proxy.port}"
        if self.proxy.fail_fast_port:
            ports += f", fail-fast port {self.proxy.fail_fast_port}"
        print(" | ".join([*cells, ports]))
        if not self.is_listening:
            print("✗ the proxy is not up")
        elif not self.is_up:
            print(f"✗ the proxy cannot reach the leader: see {self.proxy.log_path}")


def show(
    cluster: NodeSet, proxy: LocalProxy | None, *, as_json: bool = False, after_start: bool = False
) -> int:
    """Print the state of all nodes. Return 0 if they are up and no health check reports an error.

    With `after_start`, errors of the health checks are printed, but do not change the exit status. For
    example, frequent restarts on a developer's machine cause such errors, although each start has succeeded.
    """
    rows = _read_settled(cluster, after_start=after_start)
    status = _exit_status(rows)
    problems = [] if status else _settled_problems(rows, after_start=after_start)
    proxy_row = None
    if proxy is not None:
        proxy_row = ProxyRow.read(proxy, are_nodes_up=not status, after_start=after_start)
    status = status or _proxy_status(proxy_row)
    has_error = worst(problems) is Level.TROUBLE
    if as_json:
        document = {**_document(rows), "ok": not (status or has_error), **_texts(problems)}
        print(json.dumps({**document, "proxy": _proxy_document(proxy_row)}, indent=1))
    else:
        print_table(rows, proxy_row)
        _print_problems(problems)
        if not (status or has_error):
            leader = next(row.node for row in rows if _role(row) == LEADER)
            way = _redis_cli_options(leader, proxy)
            print(f"✓ the cluster is up, and {leader.id} leads: redis-cli {way}")
            if proxy is None:
                print("  a proxy would hide failovers from clients: `start --proxy-port PORT` adds one")
            else:
                _print_urls(proxy)
    return exit_status.FAILED if has_error and not after_start else status


def show_shards(
    shards: Mapping[str, NodeSet],
    proxy: LocalProxy | None,
    *,
    is_formed: bool,
    as_json: bool = False,
    after_start: bool = False,
) -> int:
    """Print the state of the nodes of all shards, and return the exit status for it, as `show` does."""
    tables = {name: _read_settled(shard, after_start=after_start) for name, shard in shards.items()}
    fields = {name: _cluster_fields(rows) for name, rows in tables.items()}
    slots = {name: _slot_count(each) for name, each in fields.items()}
    unjoined = [name for name, each in fields.items() if "shard_unjoined" in each]
    is_whole = is_formed and not unjoined
    status = max([*map(_exit_status, tables.values()), 0 if is_whole else exit_status.FAILED])
    first = next(iter(tables.values()))
    problems = [] if status else _settled_problems(first, after_start=after_start)
    proxy_row = None
    if proxy is not None:
        proxy_row = ProxyRow.read(proxy, are_nodes_up=not status, after_start=after_start)
    status = status or _proxy_status(proxy_row)
    has_error = worst(problems) is Level.TROUBLE
    if as_json:
        listed = [{"name": name, "slots": slots[name], **_document(rows)} for name, rows in tables.items()]
        document = {"ok": not (status or has_error), "shards": listed, **_texts(problems)}
        print(json.dumps({**document, "proxy": _proxy_document(proxy_row)}, indent=1))
    else:
        for name, rows in tables.items():
            print(name if slots[name] is None else f"{name}, {slots[name]:,} slots")
            print_table(rows)
        if proxy_row is not None:
            proxy_row.print()
        _print_problems(problems)
        if not is_formed:
            print("✗ the shards do not form a cluster yet: `start` joins them once all nodes are running")
        elif unjoined:
            for name in unjoined:
                node = shards[name].nodes[0]
                problem = (
                    f"✗ {name} is not part of the cluster. If it is new, add it with `ironkv shards add "
                    f"{node.address}`. If its nodes have lost their disks, restore it from a backup"
                )
                print(_with_directory(problem, node))
        elif not (status or has_error):
            way = _redis_cli_options(first[0].node, proxy)
            if proxy is None:
                print(f"✓ the cluster is up: redis-cli -c {way}")
                print("  clients without cluster support need a proxy: `start --proxy-port PORT` adds one")
            else:
                print(f"✓ the cluster is up: redis-cli {way}")
                _print_urls(proxy)
    return exit_status.FAILED if has_error and not after_start else status


def _settled_problems(rows: Sequence[Row], *, after_start: bool) -> list[Finding]:
    """Return the errors and warnings of the cluster to which these running nodes belong, the worst first."""
    leader = next(row.node for row in rows if _role(row) == LEADER)
    deadline = time.monotonic() + SETTLING_TIMEOUT
    while True:
        found = _findings(leader)
        if after_start:  # the nodes serve during their warm-up, so the start has succeeded
            found = [
                each._replace(level=Level.WARNING) if each.subject == WARM_UP else each for each in found
            ]
        # A proxy needs a moment to notice that a node is back, and reports a failed connection until then.
        may_be_stale = after_start and any(each.is_problem and each.subject == "proxies" for each in found)
        is_settled = worst(found) is not Level.TROUBLE and not may_be_stale
        if is_settled or time.monotonic() >= deadline:
            return [each for each in worst_first(found) if each.is_problem]
        time.sleep(0.2)


def _findings(node: Node) -> list[Finding]:
    try:
        # Late, because these need more than the standard library.
        from ironkv.admin.diagnosis.judgment import judge
        from ironkv.cli.online.shard_queries import read_cluster
    except ModuleNotFoundError as error:
        return [
            warning("checks", f"the cluster's health was not checked, because {error.name} is not installed")
        ]
    try:
        found = judge(read_cluster(node.access))
    except Unreachable as error:
        return [trouble("nodes", f"{node.id} does not answer: {error}")]
    return [each._replace(text=_with_directory(each.text, node)) for each in found]


def _with_directory(message: str, node: Node) -> str:
    """Add `--dir` with the directory of a node's cluster to the commands that a message recommends."""
    return with_connection(message, argparse.Namespace(has_connection_options=True, dir=node.directory))


def _texts(problems: Sequence[Finding]) -> dict[str, list[str]]:
    """Return the findings for --json, with the names that `ironkv status` uses."""
    return {
        "problems": texts_at(Level.TROUBLE, problems),
        "warnings": texts_at(Level.WARNING, problems),
    }


def _print_problems(problems: Sequence[Finding]) -> None:
    for mark, level in (("✗", Level.TROUBLE), ("!", Level.WARNING)):
        for text in texts_at(level, problems):
            print(mark, text)


def _slot_count(fields: Mapping[str, str]) -> int | None:
    """Return the number of a shard's slots; None if it does not answer, or has given up its map."""
    if not fields or "shard_last_map_version" in fields:
        return None
    return int(fields.get("shard_slots", 0))


def _proxy_status(row: ProxyRow | None) -> int:
    return 0 if row is None or row.is_up else exit_status.FAILED


def _proxy_document(row: ProxyRow | None) -> dict[str, object] | None:
    if row is None:
        return None
    return {
        "ok": row.is_up,
        "port": row.proxy.port,
        "fail_fast_port": row.proxy.fail_fast_port or None,
        "url": row.proxy.url(row.proxy.port),
        "pid": row.pid,
        "log": str(row.proxy.log_path),
    }


def _print_urls(proxy: LocalProxy) -> None:
    """Print the addresses for applications. The last line ends with the one that most of them need."""
    if proxy.fail_fast_port:
        print(f"  for web requests, which fail fast in an outage: {proxy.url(proxy.fail_fast_port)}")
    instead = "" if proxy.port == PROXY_PORT else f", which replaces the one with {PROXY_PORT} in the guides"
    print(f"  the application's URL{instead}: {proxy.url(proxy.port)}")


def _cluster_fields(rows: Sequence[Row]) -> Mapping[str, str]:
    """Return INFO cluster of a shard's leader; nothing if it does not answer."""
    for row in rows:
        if _role(row) == LEADER:
            with contextlib.suppress(OSError, ErrorReply), row.node.connect() as client:
                return info(client.call("INFO", "cluster"))
    return {}


def _redis_cli_options(node: Node, proxy: LocalProxy | None) -> str:
    """Return the options with which redis-cli reaches the proxy, or else the node, with TLS and a login."""
    host, port = (node.host, node.port) if proxy is None else (HOST, proxy.port)
    words = []
    if (tls := node.settings.tls) is not None:
        words.append("--tls")
        if authorities := tls.get("ca_cert_file"):
            words += ["--cacert", str(node.directory / authorities)]
        if own := node.settings.client_certificate:
            words += ["--cert", str(node.directory / own[0]), "--key", str(node.directory / own[1])]
    if node.user:
        words += ["--user", node.user]
    if node.password and node.password != os.environ.get("REDISCLI_AUTH"):
        words.append("--askpass")
    if host != HOST:
        words += ["-h", host]
    return shlex.join([*words, "-p", str(port)])


def _exit_status(rows: Sequence[Row]) -> int:
    if _are_up(rows):
        return 0
    locked = wrong_password([row.node for row in rows], {row.node.id: row.facts for row in rows})
    return exit_status.NO_PERMISSION if locked else exit_status.FAILED


def _document(rows: Sequence[Row]) -> dict[str, object]:
    return {
        "ok": _are_up(rows),
        "leader": next((row.node.id for row in rows if _role(row) == LEADER), None),
        "nodes": [
            {
                "id": row.node.id, "host": row.node.settings.host, "port": row.node.port,
                "http_port": row.node.settings.http_port, "pid": row.pid, "role": _role(row) or None,
                "term": row.facts and row.facts.term, "commit": row.facts and row.facts.commit,
                "applied": row.facts and row.facts.applied, "log": str(row.node.log_path),
            }
            for row in rows
        ],
    }  # fmt: skip


def _read_status(cluster: NodeSet) -> list[Row]:
    facts = cluster.facts()
    rows = []
    for node in cluster.nodes:
        process = node.process()
        if node.has_foreign_server(facts[node.id]):
            rows.append(Row(node, None, None, is_port_taken=True))
        else:
            rows.append(Row(node, process.pid if process else None, facts[node.id]))
    return rows


def _read_settled(cluster: NodeSet, *, after_start: bool) -> list[Row]:
    """Query the nodes, and wait until an election is over, or after a start until the nodes have joined."""
    began = time.monotonic()
    while True:
        rows = _read_status(cluster)
        patience_s = 0.0
        if after_start and _is_joining(rows):
            patience_s = JOINING_TIMEOUT
        elif _is_electing(rows) or _not_following(rows):
            patience_s = ELECTION_TIMEOUT
        if time.monotonic() - began >= patience_s:
            return rows
        time.sleep(0.1)


def _is_joining(rows: Sequence[Row]) -> bool:
    """Return whether the cluster is not up yet, but all of its processes run and may only need more time.

    On a busy machine, a node may miss one query, or need seconds to hear from the leader.
    """
    if _are_up(rows) or leader_elsewhere({row.node.id: row.facts for row in rows}):
        return False
    is_removed = any(row.facts and row.facts.all.get("raft_member") == "0" for row in rows)
    return not is_removed and all(row.pid is not None and _role(row) != LOCKED for row in rows)


def _are_up(rows: Sequence[Row]) -> bool:
    """Return whether all nodes run, and follow one leader among them."""
    leads = sum(_role(row) == LEADER for row in rows) == 1
    return leads and all(row.is_up for row in rows) and not _not_following(rows)


def _not_following(rows: Sequence[Row]) -> list[str]:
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


def print_table(rows: Sequence[Row], proxy_row: ProxyRow | None = None) -> None:
    """Print one row for each node and for the proxy, and a line that says what is missing, if anything."""
    for row in rows:
        facts = row.facts
        up = row.pid is not None or (facts is not None and facts.role in ROLES)
        cells = [
            *_process_cells(row.node.id, is_running=up, is_listening=facts is not None),
            _padded(ROLES.get(facts.role, "❔ UNKNOWN") if facts else "—", 12),
        ]
        if facts and facts.progress:
            cells.append(facts.progress.removeprefix("loading, "))
        elif facts and facts.term >= 0:
            cells += [f"term {facts.term}", f"commit {facts.commit}", f"applied {facts.applied}"]
        print(" | ".join(cells).rstrip())
    if proxy_row is not None:
        proxy_row.print()
    for row in rows:
        if row.is_port_taken:
            print(f"✗ {taken_port(row.node)}")
        elif row.pid is None and row.facts is not None:
            port = row.node.port
            print(f"· {row.node.id} was not started from here: port {port} is served by {port_owner(port)}")
    if _are_up(rows):
        return
    leaders = [row.node for row in rows if _role(row) == LEADER]
    loading = loading_nodes({row.node.id: row.facts for row in rows})
    if all(row.is_up for row in rows) and (astray := _not_following(rows)):
        print(f"✗ {leaders[0].id} leads, but {', '.join(astray)} does not follow it: see the logs")
    elif leaders and loading:
        print(f"✗ {leaders[0].id} leads; {loading}")
    elif leaders:
        print(f"✗ {leaders[0].id} leads, but not all nodes are up")
    elif locked := wrong_password([row.node for row in rows], {row.node.id: row.facts for row in rows}):
        print(f"✗ {locked}")
    elif loading:
        print(f"✗ there is no leader yet: {loading}")
    elif elsewhere := leader_elsewhere({row.node.id: row.facts for row in rows}):
        print(
            f"! {elsewhere} leads, but has no settings file in this directory, so `ironkv cluster` cannot "
            "start or stop that node"
        )
    else:
        print("✗ there is no leader")


def _process_cells(name: str, *, is_running: bool, is_listening: bool) -> list[str]:
    port = "❌ NOT LISTENING" if is_running else "❌ CLOSED"
    if is_listening:
        port = "✅ LISTENING"
    return [_padded(name, 8), _padded("✅ RUNNING" if is_running else "❌ STOPPED", 11), _padded(port, 14)]


def _padded(text: str, width: int) -> str:
    """Pad text to a width in terminal columns. Most emoji take two."""
    columns = sum(0 if c == "\ufe0f" else 2 if unicodedata.east_asian_width(c) == "W" else 1 for c in text)
    columns += text.count("\ufe0f")  # the variation selector makes the character before it wide
    return text + " " * (width - columns)


def taken_port(node: Node) -> str:
    """Return the message for a stopped node on whose port a server of another cluster answers."""
    return (
        f"{node.id} is stopped, and its port {node.port} belongs to another cluster now: stop "
        f"{port_owner(node.port)}, or change the ports in {node.settings.config.parent}"
    )


def leader_elsewhere(facts: Mapping[str, Facts | None]) -> str:
    """Return the leader's id if all answering nodes follow one leader that is not local, or else ""."""
    followed = {seen.all.get("raft_leader", "") for seen in facts.values() if seen}
    return "".join(followed - facts.keys()) if len(followed) == 1 else ""


def loading_nodes(facts: Mapping[str, Facts | None]) -> str:
    """Return the progress of the nodes that load their state; empty if there are none."""
    return "; ".join(f"{name} is {seen.progress}" for name, seen in facts.items() if seen and seen.progress)


def wrong_password(nodes: Sequence[Node], facts: Mapping[str, Facts | None]) -> str:
    """Return an error message if nodes reject the password, else an empty string."""
    locked = [node for node in nodes if (seen := facts[node.id]) is not None and seen.role == LOCKED]
    if not locked:
        return ""
    advice = f"set {PASSWORDS[0]}"
    if variable := locked[0].password_variable:
        advice = (
            f"correct or unset {USER} and {variable}" if locked[0].user else f"correct or unset {variable}"
        )
    return f"{', '.join(node.id for node in locked)}: wrong password; {advice}"
