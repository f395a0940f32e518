"""`ironkv status`: shows the nodes, the proxies and the problems of a cluster, once or continuously."""

import argparse
import contextlib
import time
from collections.abc import Mapping, Sequence
from typing import Any, Final

from rich.console import Group
from rich.live import Live
from rich.markup import escape
from rich.table import Table
from rich.text import Text

from ironkv import exit_status
from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.endpoints import choose_endpoint
from ironkv.admin.client.shard_status import ONLY_SHARD, ShardInfo, count
from ironkv.admin.diagnosis.findings import INTERNAL_ERROR, Finding, Level, texts_at, worst_first
from ironkv.admin.diagnosis.judgment import ClusterFacts, judge, notes_of
from ironkv.admin.diagnosis.node_status import LEADER, NodeStatus, leader_of
from ironkv.admin.diagnosis.proxy_checks import ProxyStatus, proxies_of
from ironkv.cli import arguments, output
from ironkv.cli.advice import with_connection
from ironkv.cli.online.connection_options import access_from, add_options, endpoints_from
from ironkv.cli.online.shard_queries import read_cluster

COLUMNS: Final = (
    "node", "address", "role", ">term", ">applied", ">lag", ">ops/s", ">cpu", ">clients", ">keys",
    ">memory", ">journal", ">uptime",
)  # fmt: skip
DISPENSABLE: Final = frozenset({">term", ">applied", ">clients", ">journal"})
"""Columns to omit on a narrow terminal."""
WIDE: Final = 116
STYLES: Final = {LEADER: "bold green", "follower": "", "unreachable": "bold red"}


class ClusterView:
    """The state of a cluster and the results of its health checks, shown as tables or as JSON.

    `options` is the parsed command line, whose connection options, such as --host, are added to any `ironkv`
    command that a result recommends.
    """

    def __init__(self, facts: ClusterFacts, options: argparse.Namespace) -> None:
        self._options = options
        self._facts = facts
        self._shards = facts.shards
        self._problems = [
            each._replace(text=with_connection(each.text, options))
            for each in worst_first(judge(facts))
            if each.is_problem
        ]
        self._proxies = proxies_of(facts.nodes)

    @property
    def exit_status(self) -> int:
        """0 without an error, 75 if all errors ask for a restart, and otherwise 1.

        A warning must not stop a script, because every upgrade causes one.
        """
        subjects = {each.subject for each in self._problems if each.level is Level.TROUBLE}
        if subjects == {INTERNAL_ERROR}:
            return exit_status.TEMPORARY_FAILURE
        return exit_status.FAILED if subjects else 0

    @property
    def _in_map(self) -> Sequence[ShardInfo]:
        """Shards that belong to the cluster."""
        return [ONLY_SHARD] if self._shards is None else self._shards.status.shards

    def document(self) -> dict[str, Any]:
        """Return the status for --json. With shards, the fields of the queried shard are still at the top."""
        own = "" if self._shards is None else self._shards.status.shard
        result = {
            **self._shard_document(own),
            "problems": texts_at(Level.TROUBLE, self._problems),
            "warnings": texts_at(Level.WARNING, self._problems),
            "proxies": [{**each._asdict(), "state": each.state} for each in self._proxies],
        }
        if self._shards is not None:
            result["moves"] = len(self._shards.status.moves)
            result["shards"] = [
                {"shard": each.name, "slots": each.slot_count, **self._shard_document(each.name)}
                for each in self._in_map
            ]
        return result

    def _shard_document(self, name: str) -> dict[str, Any]:
        return _document(self._facts.by_shard[name], [each for each in self._problems if each.shard == name])

    def shown(self) -> Group:
        """Return the tables of the nodes and the proxies, and the lines below them."""
        slots = {each.name: f"{each.slot_count:,}" for each in self._in_map}
        rows = []
        notes: list[str] = []
        for name, nodes in self._facts.by_shard.items():
            leader = leader_of(nodes)
            own = [_cells(node, leader) for node in nodes] or [{}]
            own[0] |= {"shard": escape(name), "slots": slots.get(name, "none")}
            rows += own
            if leader is not None:
                notes += (_of_shard(name, note) for note in notes_of(leader))
        if self._shards is not None and (moves := self._shards.status.moves):
            moving = output.counted(sum(count(move.slots) for move in moves), "slot")
            notes.append(f"{moving} still to move: `ironkv shards status` shows the progress")
        first_columns = () if self._shards is None else ("shard", ">slots")
        tables = [_table(rows, *first_columns)]
        if self._proxies:
            tables.append(_proxy_table(self._proxies))
        return Group(
            *tables, *self._verdict(), *(Text(f"i {with_connection(note, self._options)}") for note in notes)
        )

    def _verdict(self) -> list[Text]:
        """Return one line for each problem, or else one that says that there is none."""
        if self._problems:
            errors = [Text(f"✗ {each}", "bold red") for each in texts_at(Level.TROUBLE, self._problems)]
            return errors + [Text(f"! {each}", "yellow") for each in texts_at(Level.WARNING, self._problems)]
        nodes = sum(len(self._facts.by_shard[each.name]) for each in self._in_map)
        if self._shards is not None:
            return [Text(f"✓ every shard has a leader, and all {nodes} nodes are healthy", "green")]
        leader = leader_of(self._facts.nodes)
        assert leader is not None  # a cluster without one has a problem
        healthy = f", and all {nodes} nodes are healthy" if nodes > 1 else ", and is healthy"
        return [Text(f"✓ {leader.id} is the leader in term {leader.number('raft_term')}{healthy}", "green")]


def _of_shard(name: str, text: str) -> str:
    return f"{name}: {text}" if name else text


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "The exit status is 0 unless `ironkv doctor` would report an error. It is 75 if the only errors are "
        "nodes or proxies that need a restart, and 1 after any other error."
    )
    parser.add_argument(
        "--watch", nargs="?", type=arguments.seconds, const=1.0, metavar="SECONDS",
        help="refresh every SECONDS (default: 1) until Ctrl-C",
    )  # fmt: skip
    arguments.add_json(parser)
    add_options(parser)


def run(options: argparse.Namespace) -> int:
    """Show the cluster. Return `ClusterView.exit_status`."""
    if options.watch is not None:
        return _watch(options)
    view = ClusterView(read_cluster(access_from(options)), options)
    if options.json:
        output.as_json(view.document())
    else:
        output.report(view.shown())
    return view.exit_status


def _watch(options: argparse.Namespace) -> int:
    """Show the nodes again and again until Ctrl-C, then return the last exit status.

    If the queried node fails or is removed, another one is queried.
    """
    known = endpoints_from(options)
    as_json = options.json
    status = 1
    live = Live(console=output.out, auto_refresh=False) if output.out.is_terminal and not as_json else None
    try:
        with live or contextlib.nullcontext():
            while True:
                facts, known, why = _read_again(known)
                if facts is None:
                    status = 1
                    document = {**_document([], []), "problems": [why]}
                    shown = Group(Text(why, "bold red"))
                else:
                    view = ClusterView(facts, options)
                    status = view.exit_status
                    document = view.document()
                    shown = view.shown()
                if as_json:
                    output.as_json(document)
                elif live is not None:
                    live.update(shown, refresh=True)
                else:
                    output.report(shown)
                time.sleep(max(options.watch, 0.1))
    except KeyboardInterrupt:
        return status


def _read_again(known: list[Access]) -> tuple[ClusterFacts | None, list[Access], str]:
    """Query the cluster through the best of the known nodes.

    Returns (the cluster's state, the nodes to query next time, ""). If no node answers, returns (None,
    `known`, the error message).
    """
    try:
        access = choose_endpoint(known)
        facts = read_cluster(access)
    except Unreachable as error:
        return None, known, str(error)
    others = [
        access.for_node(node.host, node.port)
        for nodes in facts.by_shard.values()
        for node in nodes
        if (node.host, node.port) != (access.host, access.port)
    ]
    return facts, [access, *others], ""


# -- JSON


def _document(nodes: Sequence[NodeStatus], problems: Sequence[Finding]) -> dict[str, Any]:
    """Return the status of one shard as a JSON document. `problems` has the worst first."""
    leader = leader_of(nodes)
    return {
        "leader": leader.id if leader else None,
        "term": leader.number("raft_term") if leader else None,
        "feature_level": leader.number("raft_feature_level") if leader else None,
        "problems": texts_at(Level.TROUBLE, problems),
        "migration": leader.info.get("migration_state") if leader else None,
        "nodes": [
            {
                "id": node.id, "host": node.host, "port": node.port, "role": node.role,
                "term": node.number("raft_term"), "commit": node.number("raft_commit_index"),
                "applied": node.number("raft_applied_index"), "lag": lag(node, leader),
                "ops_per_second": node.number("instantaneous_ops_per_sec"), "cpu_percent": node.cpu_percent,
                "clients": node.number("connected_clients"), "keys": node.keys,
                "memory": node.number("used_memory"), "journal": node.number("aof_current_size"),
                "uptime": node.number("uptime_in_seconds"), "version": node.info.get("ironkv_version"),
                "remark": next((each.shown() for each in problems if each.node == node.id), ""),
            }
            for node in nodes
        ],
    }  # fmt: skip


def lag(node: NodeStatus, leader: NodeStatus | None) -> int | None:
    """Return how many log entries a follower lacks on disk, as far as the leader knows; None if unknown."""
    if leader is None or node is leader:
        return None
    # A new leader has a `match` of 0 for a follower that has not answered yet, whatever the follower holds.
    match = next((int(each["match"] or 0) for each in leader.members if each["id"] == node.id), 0)
    return max(leader.number("raft_last_index") - match, 0) if match else None


# -- tables


def _proxy_table(proxies: Sequence[ProxyStatus]) -> Table:
    table = output.table("", "proxy", "from", "state", "version", ">cpu", ">clients", ">uptime")
    for each in proxies:
        figures = _percent(each.cpu_percent), f"{each.clients:,}", age(each.uptime_s)
        output.row(table, each.name, each.ip, each.state, each.version, *figures)
    return table


def _table(rows: Sequence[Mapping[str, str | Text]], *first: str) -> Table:
    """Return the table of the nodes, with the columns `first` in front."""
    narrow = output.out.is_terminal and output.out.width < WIDE + 10 * len(first)
    columns = [column for column in (*first, *COLUMNS) if not (narrow and column in DISPENSABLE)]
    table = output.table(time.strftime("%H:%M:%S"), *columns)
    for column in table.columns:
        column.no_wrap = True
    for cells in rows:
        table.add_row(*(cells.get(column.lstrip(">"), "") for column in columns))
    return table


def _cells(node: NodeStatus, leader: NodeStatus | None) -> dict[str, str | Text]:
    cells: dict[str, str | Text] = {
        "node": escape(node.id),
        "address": escape(f"{node.host}:{node.port}"),
        "role": Text(node.role, STYLES.get(node.role, "yellow")),
    }
    if node.why:
        return cells
    behind = lag(node, leader)
    return {
        **cells,
        "term": _count(node.number("raft_term")),
        "applied": _count(node.number("raft_applied_index")),
        "lag": "" if behind is None else f"{behind:,}",
        "ops/s": _count(node.number("instantaneous_ops_per_sec")),
        "cpu": _percent(node.cpu_percent),
        "clients": _count(node.number("connected_clients")),
        "keys": f"{node.keys:,}",
        "memory": output.size(max(node.number("used_memory"), 0)),
        "journal": output.size(max(node.number("aof_current_size"), 0)),
        "uptime": age(node.number("uptime_in_seconds")),
    }


def _count(number: int) -> str:
    return f"{number:,}" if number >= 0 else ""


def _percent(percent: int | None) -> str:
    return "" if percent is None else f"{percent}%"


def age(seconds: int) -> str:
    """Format a duration with at most two units: `3d 4h`."""
    for unit, name, smaller, its_name in ((86400, "d", 3600, "h"), (3600, "h", 60, "m"), (60, "m", 1, "s")):
        if seconds >= unit:
            return f"{seconds // unit}{name} {seconds % unit // smaller}{its_name}"
    return f"{max(seconds, 0)}s"
