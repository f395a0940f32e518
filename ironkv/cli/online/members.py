"""`ironkv members`: lists and changes the members of the cluster, and transfers leadership."""

import argparse
from collections.abc import Mapping, Sequence
from typing import Any

from rich.markup import escape

from ironkv import exit_status
from ironkv.admin.client import founding
from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Argument, ErrorReply, Reply, mapped, maps
from ironkv.admin.diagnosis.node_status import leader_of
from ironkv.admin.local.cluster import NeverHappened, wait_for
from ironkv.cli import arguments, output
from ironkv.cli.advice import with_connection
from ironkv.cli.arguments import add_command
from ironkv.cli.failure import Refused, confirm
from ironkv.cli.online import connection_options
from ironkv.cli.online.connection_options import access_from, add_options
from ironkv.cli.online.node_queries import read_status
from ironkv.cli.online.shard_queries import shard_of
from ironkv.system.progress import progress_of

TIMEOUT_S = 30.0
"""Seconds to wait for a leader that accepts a change, and for the end of a transfer."""
ANSWER_S = 60.0
"""Seconds to wait for the reply to a change. The cluster times out sooner, with a more helpful error."""
WITHDRAWAL_S = 5.0
"""Seconds to wait for that reply after Ctrl+C."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.description = "List the members of the cluster, or change them."
    changes = parser.add_subparsers(
        title="changes", metavar="CHANGE", parser_class=arguments.CommandLineParser
    )
    creating = add_command(changes, "found", "Create a new, empty cluster from nodes that wait", found)
    creating.add_argument(
        "--force", action="store_true",
        help="create it even if another member or the archive knows the cluster, and so abandon their data",
    )  # fmt: skip
    adding = add_command(changes, "add", "Add a node. It becomes a voter once it has copied the data", add)
    removing = add_command(changes, "remove", "Remove a node from the cluster immediately", remove)
    promoting = add_command(
        changes, "promote", "Turn a non-voting node (a learner or a standby) into a voter", promote
    )
    transferring = add_command(
        changes, "transfer", "Transfer leadership and wait for the new leader", transfer
    )
    for each in (adding, removing, promoting):
        each.add_argument("id", type=arguments.name, metavar="ID", help="id of the node")
    adding.add_argument("node_host", type=connection_options.host, metavar="HOST", help="host of the node")
    adding.add_argument("node_port", type=arguments.port, metavar="PORT", help="port for clients")
    adding.add_argument(
        "cluster_port", type=arguments.port, metavar="CLUSTER_PORT", help="port for the other nodes"
    )
    adding.add_argument(
        "--standby",
        action="store_true",
        help="add the node as a replica that does not vote until it is promoted",
    )
    removing.add_argument("-y", "--yes", action="store_true", help="do not ask for confirmation")
    transferring.add_argument(
        "id",
        nargs="?",
        type=arguments.name,
        metavar="ID",
        help="the new leader (default: the most up-to-date follower)",
    )
    for each in (parser, creating, adding, removing, promoting, transferring):
        arguments.add_json(each)
        add_options(each)


def run(options: argparse.Namespace) -> int:
    """Show the members as the leader lists them, because only the leader knows the followers' progress."""
    nodes = read_status(access_from(options), "persistence", "raft", "server", "cluster")
    leader = leader_of(nodes)
    members = (leader or next(node for node in nodes if not node.why)).members
    loading = {node.id: progress for node in nodes if (progress := progress_of(node.info))}
    lags = {node.id: lag for node in nodes if (lag := node.number("raft_standby_lag_ms")) >= 0}
    shown = [
        {**each, "loading": loading.get(str(each["id"])), "standby_lag_ms": lags.get(str(each["id"]))}
        for each in members
    ]
    if options.json:
        output.as_json(shown)
    else:
        output.report(_table(shown))
        if shard := shard_of(nodes):
            note = f"These are the members of {shard}. `ironkv shards` lists the other shards"
            output.line(with_connection(note, options))
    return 0


def _table(members: Sequence[Mapping[str, Any]]) -> Any:
    table = output.table(
        "", "node", "address", ">cluster port", "vote", "role", "state", ">match index", ">last contact"
    )
    table.title = None
    for each in members:
        heard = "" if each["lag_ms"] is None else f"{int(each['lag_ms']):,} ms ago"
        lag_ms = each["standby_lag_ms"]
        online = "online" if lag_ms is None else f"{lag_ms / 1000:,.1f} s behind"
        table.add_row(
            escape(str(each["id"])), escape(f"{each['host']}:{each['port']}"),
            str(each["cluster_port"]), str(each["vote"]), str(each["role"]),
            each["loading"] or (online if each["online"] else "[red]offline[/red]"),
            "" if each["match"] is None else f"{int(each['match']):,}", heard,
        )  # fmt: skip
    return table


def add(options: argparse.Namespace) -> int:
    """Add a node as a learner, or change the address of a member."""
    access = access_from(options)
    with access.connect() as client:
        members = maps(client.call("RAFT", "MEMBERS"))
    for each in members:  # the cluster would send one node's messages to another
        shared = {each["port"], each["cluster_port"]} & {options.node_port, options.cluster_port}
        if shared and each["online"] and each["host"] == options.node_host and each["id"] != options.id:
            raise Refused(
                f"{each['host']}:{min(shared)} is the address of {each['id']}, which is running: give the "
                "new node another address"
            )
    words = [options.id, options.node_host, options.node_port, options.cluster_port]
    _change(access, "RAFT", "ADD", *words, *["STANDBY"] * options.standby)
    what = (
        "a standby now"
        if options.standby
        else "a member now. A new member becomes a voter once it has copied the data"
    )
    text = f"{options.id} is {what}"
    output.result(options, text, added=options.id)
    return 0


def found(options: argparse.Namespace) -> int:
    """Found the cluster unless it exists, and wait for its first leader."""
    try:
        access = access_from(options)
    except Unreachable:  # the nodes may still be starting, and the founding waits for them
        access = connection_options.endpoints_from(options)[0]
    if founding.found(access, TIMEOUT_S, force=options.force):
        output.result(options, "the cluster is founded", founded=True)
    else:
        output.result(options, "the cluster exists already: nothing was changed", founded=False)
    return 0


def promote(options: argparse.Namespace) -> int:
    _change(access_from(options), "RAFT", "PROMOTE", options.id)
    output.result(options, f"{options.id} is a voter now", promoted=options.id)
    return 0


def remove(options: argparse.Namespace) -> int:
    confirm(options, f"Remove {options.id} from the cluster? It stops being a member immediately.")
    _change(access_from(options), "RAFT", "REMOVE", options.id)
    text = (
        f"{options.id} is removed from the cluster. Stop the node, but keep its data until the cluster is "
        "healthy"
    )
    output.result(options, text, removed=options.id)
    return 0


def transfer(options: argparse.Namespace) -> int:
    """Transfer leadership and wait for the new leader."""
    access = access_from(options)
    before = _leader(access)
    if before is not None and before == options.id:
        output.result(options, f"{before} is already the leader", leader=before)
        return 0
    _change(access, "RAFT", "TRANSFER", *([options.id] if options.id else []))

    def led() -> str | None:
        leader = _leader(access)
        return leader if leader is not None and leader != before else None

    try:
        now = wait_for(led, "another leader", TIMEOUT_S, 0.05)
    except NeverHappened:
        raise Refused(
            f"the transfer failed: {before} is still the leader. Check with `ironkv status` that the target "
            "node is up and has caught up, and try again"
        ) from None
    output.result(options, f"{now} is the leader now", leader=now)
    return 0 if options.id in (None, now) else 1


def _change(access: Access, *command: Argument) -> None:
    """Send a membership change or a transfer to any node, which forwards it to the leader.

    If the outcome is unknown, the command is not repeated: a second REMOVE would fail because the member is
    gone, and a second TRANSFER would depose the new leader. Raises ErrorReply and OSError.
    """
    with ClusterClient(access, patience_s=TIMEOUT_S, answer_s=ANSWER_S, any_node=True) as cluster:
        try:
            cluster.call(*command, repeatable=False)
        except KeyboardInterrupt:
            raise Refused(
                _after_interruption(cluster.hang_up(WITHDRAWAL_S)), exit_status.INTERRUPTED
            ) from None


def _after_interruption(reply: Reply) -> str:
    """Return what Ctrl+C has done, given the reply that the change got afterwards."""
    if reply == "OK":
        return "interrupted too late: the change was made"
    if isinstance(reply, ErrorReply) and reply.code != "UNKNOWN":
        return "interrupted: nothing was changed"
    return (
        "interrupted, and the outcome is unknown: the change is withdrawn only if the leader notices the "
        "interruption before the change begins. Check `ironkv members`"
    )


def _leader(access: Access) -> str | None:
    """Return the id of the leader that the node reports; None without one or without an answer."""
    try:
        with access.connect() as client:
            leader: str | None = mapped(client.call("RAFT", "STATUS"))["leader"]
    except Unreachable, ErrorReply:
        return None
    return leader
