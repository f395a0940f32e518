"""`ironkv status`: shows the nodes in a table, once or continuously."""

from __future__ import annotations

import argparse
import contextlib
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

from rich.console import Group
from rich.live import Live
from rich.markup import escape
from rich.table import Table
from rich.text import Text

from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.shards import ONLY_SHARD, ShardInfo, count
from ironkv.admin.diagnosis import shard_checks
from ironkv.admin.diagnosis.findings import Level
from ironkv.admin.diagnosis.node_status import LEADER, NodeStatus, fields, leader_of, refused_scripts, remark
from ironkv.admin.diagnosis.shard_checks import AllShards
from ironkv.cli import arguments, output
from ironkv.cli.online import migrate
from ironkv.cli.online.connection_options import access_from, add_options
from ironkv.cli.online.node_queries import read_status
from ironkv.cli.online.shard_queries import read_shards

COLUMNS: Final = (
    "node", "address", "role", ">term", ">applied", ">lag", ">ops/s", ">clients", ">keys", ">memory",
    ">journal", ">uptime",
)  # fmt: skip
DISPENSABLE: Final = frozenset({">term", ">clients", ">journal"})
"""Columns to omit on a narrow terminal."""
WIDE: Final = 110
NO_LEADER: Final = "there is no leader, so nothing can be written"
STYLES: Final = {LEADER: "bold green", "follower": "", "unreachable": "bold red"}


class ClusterView(NamedTuple):
    """Result of one query of all nodes. A cluster without shards is shown as one shard without a name."""

    nodes: Sequence[NodeStatus]
    """Nodes of the shard to which the queried node belongs."""
    shards: AllShards | None = None

    @classmethod
    def through(cls, access: Access) -> ClusterView:
        """Query all nodes. Raises Unreachable."""
        nodes = read_status(access)
        return cls(nodes, read_shards(access, nodes))

    @property
    def by_shard(self) -> Mapping[str, Sequence[NodeStatus]]:
        """Nodes by the name of their shard, which may have been removed from the map."""
        return {"": self.nodes} if self.shards is None else self.shards.nodes

    @property
    def in_map(self) -> Sequence[ShardInfo]:
        """Shards that belong to the cluster."""
        return [ONLY_SHARD] if self.shards is None else self.shards.status.shards

    def problems(self) -> list[str]:
        """Return the problems across the shards, and then those within each."""
        found = self._findings(Level.TROUBLE)
        for shard in self.in_map:
            for problem in problems(self.by_shard[shard.name]):
                if problem != NO_LEADER or shard.up:  # the findings have a line for a shard that is down
                    found.append(_of_shard(shard.name, problem))
        return found

    def _findings(self, level: Level) -> list[str]:
        if self.shards is None:
            return []
        return [each.text for each in shard_checks.state(self.shards) if each.level is level]

    def document(self) -> dict[str, Any]:
        """Return the status for --json. With shards, the fields of the queried shard are still at the top."""
        result = {**document(self.nodes), "problems": self.problems()}
        if self.shards is not None:
            result["warnings"] = self._findings(Level.WARNING)
            result["moves"] = len(self.shards.status.moves)
            result["shards"] = [
                {"shard": each.name, "slots": each.slot_count, **document(self.by_shard[each.name])}
                for each in self.in_map
            ]
        return result

    def shown(self) -> Group:
        """Return the table of the nodes, and the lines below it."""
        slots = {each.name: f"{each.slot_count:,}" for each in self.in_map}
        rows = []
        notes = self._findings(Level.WARNING)
        for name, nodes in self.by_shard.items():
            leader = leader_of(nodes)
            own = [_cells(node, leader) for node in nodes] or [{}]
            own[0] |= {"shard": escape(name), "slots": slots.get(name, "none")}
            rows += own
            notes += [_of_shard(name, note) for note in _notes(nodes)]
        if self.shards is not None and (moves := self.shards.status.moves):
            moving = output.counted(sum(count(move.slots) for move in moves), "slot")
            notes.append(f"{moving} still to move: `ironkv shards status` shows the progress")
        verdict = self._verdict()
        for note in notes:
            verdict.append(f"\n! {note}", "yellow")
        first_columns = () if self.shards is None else ("shard", ">slots")
        return Group(_table(rows, *first_columns), verdict)

    def _verdict(self) -> Text:
        leaders = [leader for each in self.in_map if (leader := leader_of(self.by_shard[each.name]))]
        if found := self.problems():
            style = "yellow" if len(leaders) == len(self.in_map) else "bold red"
            return Text("\n".join(f"! {each}" for each in found), style)
        nodes = sum(len(self.by_shard[each.name]) for each in self.in_map)
        if self.shards is not None:
            return Text(f"✓ every shard has a leader, and all {nodes} nodes are healthy", "green")
        healthy = f", and all {nodes} nodes are healthy" if nodes > 1 else " and is healthy"
        return Text(f"✓ {leaders[0].id} leads in term {leaders[0].number('raft_term')}{healthy}", "green")


def _of_shard(name: str, text: str) -> str:
    return f"{name}: {text}" if name else text


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = "The exit status is 0 if there is a leader and all nodes are healthy, and 1 otherwise."
    parser.add_argument(
        "--watch", nargs="?", type=arguments.seconds, const=1.0, metavar="SECONDS",
        help="repeat until Ctrl-C, by default every second",
    )  # fmt: skip
    arguments.add_json(parser)
    add_options(parser)


def run(options: argparse.Namespace) -> int:
    """Show the nodes. Return 0 if there is a leader and every node is healthy, else 1."""
    access = access_from(options)
    if options.watch is not None:
        return _watch(access, max(options.watch, 0.1), as_json=options.json)
    view = ClusterView.through(access)
    if options.json:
        output.as_json(view.document())
    else:
        output.report(view.shown())
    return 0 if not view.problems() else 1


def _watch(access: Access, every_s: float, *, as_json: bool) -> int:
    """Show the nodes again and again until Ctrl-C, then return the last exit status.

    If the queried node fails, another one is queried.
    """
    known = [access]
    status = 1
    live = Live(console=output.out, auto_refresh=False) if output.out.is_terminal and not as_json else None
    try:
        with live or contextlib.nullcontext():
            while True:
                view, known, why = _read_again(known)
                status = 1 if not view.nodes or view.problems() else 0
                shown = view.shown() if view.nodes else Text(why, "bold red")
                if as_json:
                    output.as_json(view.document())
                elif live is not None:
                    live.update(shown, refresh=True)
                else:
                    output.report(shown)
                time.sleep(every_s)
    except KeyboardInterrupt:
        return status


def _read_again(known: list[Access]) -> tuple[ClusterView, list[Access], str]:
    """Query the known nodes in turn until one answers.

    Returns the nodes, the nodes to query next time, and the reason if none answered.
    """
    why = ""
    for access in known:
        try:
            view = ClusterView.through(access)
        except Unreachable as error:
            why = why or str(error)
            continue
        others = [
            access.for_node(node.host, node.port)
            for nodes in view.by_shard.values()
            for node in nodes
            if (node.host, node.port) != (access.host, access.port)
        ]
        return view, [access, *others], ""
    return ClusterView([]), known, why


# -- problems and JSON


def problems(nodes: Sequence[NodeStatus]) -> list[str]:
    """Return the problems of the cluster as a whole, and then those of its nodes."""
    found = [] if leader_of(nodes) else [NO_LEADER]
    down = {node.id for node in nodes if node.why}
    for node in nodes:
        # A node that is down has its own line, which the others need not repeat.
        others = [each for each in node.members if each["id"] not in down]
        if what := remark(replace(node, members=others)):
            found.append(f"{node.id} is unreachable: {what}" if node.why else f"{node.id}: {what}")
    return found


def document(nodes: Sequence[NodeStatus]) -> dict[str, Any]:
    """Return the status as a JSON document."""
    leader = leader_of(nodes)
    return {
        "leader": leader.id if leader else None,
        "term": leader.number("raft_term") if leader else None,
        "problems": problems(nodes),
        "refused_scripts": max(refused_scripts(nodes), 0),
        "migration": leader.info.get("migration_state") if leader else None,
        "nodes": [
            {
                "id": node.id, "host": node.host, "port": node.port, "role": node.role,
                "term": node.number("raft_term"), "commit": node.number("raft_commit_index"),
                "applied": node.number("raft_applied_index"), "lag": lag(node, leader),
                "ops_per_second": node.number("instantaneous_ops_per_sec"),
                "clients": node.number("connected_clients"), "keys": keys(node),
                "memory": node.number("used_memory"), "journal": node.number("aof_current_size"),
                "uptime": node.number("uptime_in_seconds"), "version": node.info.get("ironkv_version"),
                "remark": remark(node),
            }
            for node in nodes
        ],
    }  # fmt: skip


def lag(node: NodeStatus, leader: NodeStatus | None) -> int | None:
    """Return how many log entries a follower lacks on disk, as far as the leader knows; None if unknown."""
    if leader is None or node is leader:
        return None
    match = next((each["match"] for each in leader.members if each["id"] == node.id), None)
    return None if match is None else max(leader.number("raft_last_index") - int(match), 0)


def keys(node: NodeStatus) -> int:
    """Count the keys in all databases."""
    return sum(int(fields(text)["keys"]) for name, text in node.info.items() if _is_database(name))


def _is_database(name: str) -> bool:
    return name.startswith("db") and name[2:].isdigit()


# -- table


def _notes(nodes: Sequence[NodeStatus]) -> list[str]:
    """Return what an operator should know, although it is no problem."""
    notes = []
    if (refused := refused_scripts(nodes)) > 0:
        notes.append(
            f"scripts that are refused because they crashed a node: {refused} (see IRONKV REFUSED-SCRIPTS)"
        )
    if (leader := leader_of(nodes)) and (moving := migrate.summary(leader.info)):
        notes.append(moving)
    return notes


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
        "clients": _count(node.number("connected_clients")),
        "keys": f"{keys(node):,}",
        "memory": output.size(max(node.number("used_memory"), 0)),
        "journal": output.size(max(node.number("aof_current_size"), 0)),
        "uptime": age(node.number("uptime_in_seconds")),
    }


def _count(number: int) -> str:
    return f"{number:,}" if number >= 0 else ""


def age(seconds: int) -> str:
    """Format a duration with at most two units: `3d 4h`."""
    for unit, name, smaller, its_name in ((86400, "d", 3600, "h"), (3600, "h", 60, "m"), (60, "m", 1, "s")):
        if seconds >= unit:
            return f"{seconds // unit}{name} {seconds % unit // smaller}{its_name}"
    return f"{max(seconds, 0)}s"
