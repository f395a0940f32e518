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
from ironkv.admin.client.shards import count
from ironkv.admin.diagnosis import shard_checks
from ironkv.admin.diagnosis.findings import Level
from ironkv.admin.diagnosis.node_status import LEADER, NodeStatus, fields, leader_of, refused_scripts, remark
from ironkv.admin.diagnosis.shard_checks import AllShards
from ironkv.cli import arguments, output
from ironkv.cli.online import migrate
from ironkv.cli.online.connection import access, add_options
from ironkv.cli.online.node_status import read_status
from ironkv.cli.online.shard_status import read_shards

COLUMNS: Final = (
    "node", "address", "role", ">term", ">applied", ">lag", ">ops/s", ">clients", ">keys", ">memory",
    ">journal", ">uptime",
)  # fmt: skip
DISPENSABLE: Final = frozenset({">term", ">clients", ">journal"})
"""Columns to omit on a narrow terminal."""
WIDE: Final = 110
NO_LEADER: Final = "there is no leader, so nothing can be written"
STYLES: Final = {LEADER: "bold green", "follower": "", "unreachable": "bold red"}


class Seen(NamedTuple):
    """Result of one query: the nodes of the cluster, or of the queried shard and of all shards."""

    nodes: Sequence[NodeStatus]
    shards: AllShards | None = None

    @classmethod
    def through(cls, way: Access) -> Seen:
        """Query all nodes. Raises Unreachable."""
        nodes = read_status(way)
        return cls(nodes, read_shards(way, nodes))

    def problems(self) -> list[str]:
        return problems(self.nodes) if self.shards is None else _problems_of_shards(self.shards)

    def document(self) -> dict[str, Any]:
        more = {} if self.shards is None else _document_of_shards(self.shards)
        return {**document(self.nodes), **more}

    def shown(self) -> Group:
        return _shown(self.nodes) if self.shards is None else _shown_shards(self.shards)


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
    way = access(options)
    if options.watch is not None:
        return _watch(way, max(options.watch, 0.1), as_json=options.json)
    seen = Seen.through(way)
    if options.json:
        output.as_json(seen.document())
    else:
        output.report(seen.shown())
    return 0 if not seen.problems() else 1


def _watch(way: Access, every_s: float, *, as_json: bool) -> int:
    """Show the nodes again and again until Ctrl-C, then return the last exit status.

    If the queried node fails, another one is queried.
    """
    known = [way]
    status = 1
    live = Live(console=output.out, auto_refresh=False) if output.out.is_terminal and not as_json else None
    try:
        with live or contextlib.nullcontext():
            while True:
                seen, known, why = _read_again(known)
                status = 1 if not seen.nodes or seen.problems() else 0
                shown = seen.shown() if seen.nodes else Text(why, "bold red")
                if as_json:
                    output.as_json(seen.document())
                elif live is not None:
                    live.update(shown, refresh=True)
                else:
                    output.report(shown)
                time.sleep(every_s)
    except KeyboardInterrupt:
        return status


def _read_again(known: list[Access]) -> tuple[Seen, list[Access], str]:
    """Query the known nodes in turn until one answers.

    Returns the nodes, the nodes to query next time, and the reason if none answered.
    """
    why = ""
    for way in known:
        try:
            seen = Seen.through(way)
        except Unreachable as error:
            why = why or str(error)
            continue
        groups = [seen.nodes] if seen.shards is None else seen.shards.nodes.values()
        nodes = [node for group in groups for node in group]
        others = [_towards(way, node) for node in nodes if (node.host, node.port) != (way.host, way.port)]
        return seen, [way, *others], ""
    return Seen([]), known, why


def _towards(way: Access, node: NodeStatus) -> Access:
    return Access(node.host, node.port, way.user, way.password, way.context, way.sni)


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


def _problems_of_shards(shards: AllShards) -> list[str]:
    """Return the problems across the shards, and then those within each."""
    found = _findings(shards, Level.TROUBLE)
    down = {shard.name for shard in shards.status.shards if not shard.up}  # these have their line
    for shard in shards.status.shards:
        within = problems(shards.nodes[shard.name])
        found += [f"{shard.name}: {each}" for each in within if each != NO_LEADER or shard.name not in down]
    return found


def _findings(shards: AllShards, level: Level) -> list[str]:
    return [each.text for each in shard_checks.state(shards) if each.level is level]


def _document_of_shards(shards: AllShards) -> dict[str, Any]:
    return {
        "problems": _problems_of_shards(shards),
        "warnings": _findings(shards, Level.WARNING),
        "moves": len(shards.status.moves),
        "shards": [
            {"shard": each.name, "slots": each.slot_count, **document(shards.nodes[each.name])}
            for each in shards.status.shards
        ],
    }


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


def _shown(nodes: Sequence[NodeStatus]) -> Group:
    leader = leader_of(nodes)
    found = problems(nodes)
    if leader and not found:
        others = f", and all {len(nodes)} nodes are healthy" if len(nodes) > 1 else " and is healthy"
        healthy = f"✓ {leader.id} leads in term {leader.number('raft_term')}{others}"
        verdict = Text(healthy, "green")
    else:
        verdict = Text("\n".join(f"! {each}" for each in found), "yellow" if leader else "bold red")
    for note in _notes(nodes):
        verdict.append(f"\n! {note}", "yellow")
    return Group(_table([_cells(node, leader) for node in nodes]), verdict)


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


def _shown_shards(shards: AllShards) -> Group:
    status = shards.status
    rows = []
    notes = _findings(shards, Level.WARNING)
    for name, nodes in shards.nodes.items():
        shard = status.named(name)
        leader = leader_of(nodes)
        own = [_cells(node, leader) for node in nodes] or [{}]
        own[0] |= {"shard": escape(name), "slots": f"{shard.slot_count:,}" if shard else "none"}
        rows += own
        notes += [f"{name}: {note}" for note in _notes(nodes)]
    if found := _problems_of_shards(shards):
        has_leaders = len(shards.leaders) == len(status.shards)
        verdict = Text("\n".join(f"! {each}" for each in found), "yellow" if has_leaders else "bold red")
    else:
        healthy = sum(len(shards.nodes[each.name]) for each in status.shards)
        verdict = Text(f"✓ every shard has a leader, and all {healthy} nodes are healthy", "green")
    if status.moves:
        moving = output.counted(sum(count(move.slots) for move in status.moves), "slot")
        notes.append(f"{moving} still to move: `ironkv shards status` shows the progress")
    for note in notes:
        verdict.append(f"\n! {note}", "yellow")
    return Group(_table(rows, "shard", ">slots"), verdict)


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
