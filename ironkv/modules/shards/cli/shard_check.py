"""Collects and prints the result of the preflight check, for `ironkv shards check` and `ironkv shards add`.

Before a cluster is sharded, its nodes count the requests that sharding would reject, such as a transaction on
keys in different hash slots, or that the proxy would have to split (`modules.shards.node.growth_check`).
"""

import argparse
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from ironkv.admin.client.cluster_client import PAUSE_S, ClusterClient
from ironkv.admin.client.connection import ErrorReply, Reply
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.cli import output
from ironkv.cli.advice import with_connection
from ironkv.modules.shards.cli import shard_requirements
from ironkv.modules.shards.client import SPREAD_S
from ironkv.system.units import duration

NOT_COUNTING: Final = "ERR this node counts no requests"
"""Beginning of the reply to SHARDS CHECK from a node without `cluster.sharded`."""
GUIDE: Final = "ironkv/modules/shards/README.md#check-the-applications"


@dataclass(slots=True)
class CountedRequests:
    """Requests of one kind, at all nodes together."""

    user: bytes
    command: str
    error: str
    """Their reply with shards; empty if the proxy would split them."""
    keys: list[bytes]
    """Samples. The nodes show them only to a user who may read all keys."""
    age_s: int
    """Seconds since the last one."""
    count_by_node: dict[str, int] = field(default_factory=dict)

    @property
    def count(self) -> int:
        return sum(self.count_by_node.values())


@dataclass(slots=True)
class CheckReport:
    """What all nodes of a cluster have counted."""

    name: str
    has_keys: bool
    observed_s: int
    """Shortest time for which one of the nodes has counted."""
    requests: list[CountedRequests]
    """The refused ones come first, and among these the most frequent."""
    not_counting: list[str]
    """Nodes that lack `cluster.sharded`."""
    absent: list[str]

    @property
    def refused(self) -> int:
        return sum(each.count for each in self.requests if each.error)

    def objections(self) -> Iterator[str]:
        """Yield each reason to believe that shards would break an application, or that nobody can tell."""
        if self.refused:
            yield (
                f"{output.counted(self.refused, 'request')} would be refused with shards. Change the "
                f"applications ({GUIDE}), and reset the counters with `ironkv shards check --reset`"
            )
        if self.absent:
            yield (
                f"the counts of {', '.join(self.absent)} are missing, so the requests there are not "
                "checked: start each node, and wait until it has loaded its data"
            )
        if self.not_counting and self.has_keys:  # an empty cluster is taken for a new one
            yield (
                f"the requests at {', '.join(self.not_counting)} are not checked. Restart each node with "
                'cluster.sharded = true and server.on_follower_write = "redirect", '
                f"and let the applications run for a while ({GUIDE})"
            )

    def facts(self) -> dict[str, object]:
        """Return the report for --json."""
        requests = [
            {
                "user": output.shown(each.user), "command": each.command, "error": each.error or None,
                "count": each.count, "seconds_ago": each.age_s, "keys": [*map(output.shown, each.keys)],
            }
            for each in self.requests
        ]  # fmt: skip
        return {
            "ok": not any(self.objections()), "seconds": self.observed_s, "refused": self.refused,
            "requests": requests, "not_counting": self.not_counting, "absent": self.absent,
        }  # fmt: skip

    def print(self, options: argparse.Namespace) -> None:
        """Print the requests by what would happen to them, and then the verdict."""
        for error in dict.fromkeys(each.error for each in self.requests):
            if error:
                output.line(f"With shards, these requests would get: {error}")
            else:
                output.line("The proxy would split these requests. They would be atomic only within a shard:")
            _print_requests([each for each in self.requests if each.error == error])
        if not (self.not_counting or self.absent):
            verdict = "" if self.refused else ", and none would be refused with shards"
            output.line(
                f"{self.name} has checked all requests for {duration(self.observed_s)}{verdict}. "
                "Jobs that did not run during this time were not checked."
            )
        for objection in self.objections():
            output.line(f"✗ {with_connection(objection, options)}")


def _print_requests(requests: Sequence[CountedRequests]) -> None:
    table = output.table("", ">requests", "command", "user", ">last seen", "sample keys")
    table.title = None
    for each in requests:
        user = output.shown(each.user) if each.user else ""
        keys = " ".join(map(output.shown, each.keys))
        output.row(table, f"{each.count:,}", each.command.upper(), user, f"{duration(each.age_s)} ago", keys)
    output.report(table)


def read(leader: ClusterClient) -> CheckReport:
    """Ask all nodes of a cluster without shards. Raises Unreachable, ErrorReply."""
    nodes = shard_requirements.nodes_of(leader)
    replies = {node.id: _ask(leader, node) for node in nodes if node.is_loaded}
    counting = [reply for reply in replies.values() if reply is not None]
    requests = _merged([_fields(row) for reply in counting for row in reply[b"requests"]])
    return CheckReport(
        name=leader.name,
        has_keys=any(node.keys for node in nodes),
        observed_s=min((reply[b"seconds"] for reply in counting), default=0),
        requests=sorted(requests, key=lambda each: (not each.error, -each.count)),
        not_counting=[name for name, reply in replies.items() if reply is None],
        absent=[node.id for node in nodes if not node.is_loaded],
    )


def reset(leader: ClusterClient) -> None:
    """Begin a new round, and wait a few seconds at most for the other nodes. Raises as `read` does."""
    new_round = leader.call("SHARDS", "RESET-CHECK")
    deadline = time.monotonic() + SPREAD_S
    for node in shard_requirements.nodes_of(leader):
        while node.is_loaded and time.monotonic() < deadline:
            reply = _ask(leader, node)
            if reply is None or reply[b"round"] >= new_round:
                break
            time.sleep(PAUSE_S)


def _ask(leader: ClusterClient, node: NodeStatus) -> dict[bytes, Any] | None:
    """Return a node's reply to SHARDS CHECK; None if it does not count."""
    with leader.access.connect(node.host, node.port, node.id) as client:
        try:
            return _fields(client.call("SHARDS", "CHECK"))
        except ErrorReply as error:
            if str(error).startswith(NOT_COUNTING):
                return None
            raise


def _fields(reply: Reply) -> dict[bytes, Any]:
    """Return a map in either protocol, without decoding it: keys and names of users may be any bytes."""
    items: Any = reply
    return items if isinstance(items, dict) else dict(zip(items[::2], items[1::2], strict=True))


def _merged(rows: Sequence[dict[bytes, Any]]) -> list[CountedRequests]:
    """Sum the request counters that the nodes have reported, by user, command and error.

    The nodes exchange their counters, so the counter of node A appears in the reports of A, B and C, possibly
    with older values. It is counted only once, with its highest value.
    """
    merged: dict[tuple[bytes, str, str], CountedRequests] = {}
    for row in rows:
        kind = row[b"user"], row[b"command"].decode(), row[b"error"].decode()
        requests = merged.setdefault(kind, CountedRequests(*kind, row[b"keys"], row[b"age"]))
        node = row[b"node"].decode()
        requests.count_by_node[node] = max(requests.count_by_node.get(node, 0), row[b"count"])
        requests.age_s = min(requests.age_s, row[b"age"])
    return [*merged.values()]
