"""`ironkv status`: shows the nodes in a table, once or continuously."""

from __future__ import annotations

import argparse
import contextlib
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from rich.console import Group
from rich.live import Live
from rich.markup import escape
from rich.table import Table
from rich.text import Text

from ironkv.cli import arguments, output
from ironkv.cli.online import migrate
from ironkv.cli.online.connection import access, add_options
from ironkv.cli.online.node_status import read_status
from ironkv.client.access import Access, Unreachable
from ironkv.diagnosis.node_status import LEADER, NodeStatus, fields, leader_of, refused_scripts, remark

COLUMNS: Final = (
    "node", "address", "role", ">term", ">applied", ">lag", ">ops/s", ">clients", ">keys", ">memory",
    ">journal", ">uptime",
)  # fmt: skip
DISPENSABLE: Final = frozenset({">term", ">clients", ">journal"})
"""Columns to omit on a narrow terminal."""
WIDE: Final = 110
STYLES: Final = {LEADER: "bold green", "follower": "", "unreachable": "bold red"}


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
    nodes = read_status(way)
    if options.json:
        output.as_json(document(nodes))
    else:
        output.report(_shown(nodes))
    return 0 if not problems(nodes) else 1


def _watch(way: Access, every_s: float, *, as_json: bool) -> int:
    """Show the nodes again and again until Ctrl-C, then return the last exit status.

    If the queried node fails, another one is queried.
    """
    known, status = [way], 1
    live = Live(console=output.out, auto_refresh=False) if output.out.is_terminal and not as_json else None
    try:
        with live or contextlib.nullcontext():
            while True:
                nodes, known, why = _read_again(known)
                status = 1 if not nodes or problems(nodes) else 0
                shown = _shown(nodes) if nodes else Text(why, "bold red")
                if as_json:
                    output.as_json(document(nodes))
                elif live is not None:
                    live.update(shown, refresh=True)
                else:
                    output.report(shown)
                time.sleep(every_s)
    except KeyboardInterrupt:
        return status


def _read_again(known: list[Access]) -> tuple[list[NodeStatus], list[Access], str]:
    """Query the known nodes in turn until one answers.

    Returns the nodes, the nodes to query next time, and the reason if none answered.
    """
    why = ""
    for way in known:
        try:
            nodes = read_status(way)
        except Unreachable as error:
            why = why or str(error)
            continue
        others = [_towards(way, node) for node in nodes if (node.host, node.port) != (way.host, way.port)]
        return nodes, [way, *others], ""
    return [], known, why


def _towards(way: Access, node: NodeStatus) -> Access:
    return Access(node.host, node.port, way.user, way.password, way.context, way.sni)


# -- problems and JSON


def problems(nodes: Sequence[NodeStatus]) -> list[str]:
    """Return the problems of the cluster as a whole, and then those of its nodes."""
    found = [] if leader_of(nodes) else ["there is no leader, so nothing can be written"]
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


def _shown(nodes: Sequence[NodeStatus]) -> Group:
    leader, found = leader_of(nodes), problems(nodes)
    if leader and not found:
        others = f", and all {len(nodes)} nodes are healthy" if len(nodes) > 1 else " and is healthy"
        healthy = f"✓ {leader.id} leads in term {leader.number('raft_term')}{others}"
        verdict = Text(healthy, "green")
    else:
        verdict = Text("\n".join(f"! {each}" for each in found), "yellow" if leader else "bold red")
    if (count := refused_scripts(nodes)) > 0:
        verdict.append(
            f"\n! scripts that are refused because they crashed a node: {count} (see IRONKV REFUSED-SCRIPTS)",
            "yellow",
        )
    if leader and (moving := migrate.summary(leader.info)):
        verdict.append(f"\n! {moving}", "yellow")
    return Group(_table(nodes, leader), verdict)


def _table(nodes: Sequence[NodeStatus], leader: NodeStatus | None) -> Table:
    narrow = output.out.is_terminal and output.out.width < WIDE
    columns = [column for column in COLUMNS if not (narrow and column in DISPENSABLE)]
    table = output.table(time.strftime("%H:%M:%S"), *columns)
    for column in table.columns:
        column.no_wrap = True
    for node in nodes:
        cells = _cells(node, leader)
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
