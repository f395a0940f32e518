"""Facts about one node, and its most important problem."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from ironkv.system.progress import progress_of

LEADER: Final = "leader"


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """State of one node: its INFO fields and its list of members, or the reason for a failed query."""

    id: str
    host: str
    port: int
    info: Mapping[str, str] = field(default_factory=dict)
    members: Sequence[Mapping[str, Any]] = ()
    why: str = ""
    config: Mapping[str, str] = field(default_factory=dict)
    """Requested parameters; empty if the user may not read them."""
    received_us: int = 0
    """Time of the INFO reply by this machine's clock, in microseconds since the epoch."""
    uncertain_us: int = 0
    """Maximum error of `received_us`: half the round-trip time, in microseconds."""

    @property
    def role(self) -> str:
        if self.why:
            return "unreachable"
        return "loading" if self.loading else self.info.get("raft_role", "unknown")

    @property
    def loading(self) -> bool:
        return self.info.get("loading") == "1"

    def number(self, name: str) -> int:
        """Return an INFO field as an integer; -1 if it is missing or not a number."""
        text = self.info.get(name, "")
        return int(text) if text.isdigit() else -1


def leader_of(nodes: Sequence[NodeStatus]) -> NodeStatus | None:
    """Return the leader; None without one.

    If two nodes report to be it, the one with the lower term does not know yet that it was replaced.
    """
    claims = [node for node in nodes if node.role == LEADER]
    return max(claims, key=lambda node: node.number("raft_term"), default=None)


def remark(node: NodeStatus) -> str:
    """Return the most important problem of a node; empty if there is none."""
    fields = node.info
    if node.why:
        return node.why
    if fields.get("ironkv_replica_difference", "no") != "no":
        return fields["ironkv_replica_difference"]
    if node.loading:
        return progress_of(fields)
    if fields.get("raft_fresh") == "1":
        return "recovering: its disk is new or was lost, and it has not caught up yet"
    if fields.get("shard_unjoined") == "1":
        return "serves no keys until it is a shard: add it if it is new, restore it if it has lost its disks"
    if fields.get("ironkv_writes_refused", "no") != "no":
        return fields["ironkv_writes_refused"]
    if fields.get("aof_last_write_status") == "err":
        return "a write waits for disk space"
    if fields.get("rdb_last_bgsave_status") == "err":
        return "the last snapshot failed"
    away = [each["id"] for each in node.members if not each["online"]]
    return f"does not reach {', '.join(away)}" if away else ""


def refused_scripts(nodes: Sequence[NodeStatus]) -> int:
    """Return how many scripts the cluster refuses because they ended a node."""
    return max((node.number("ironkv_refused_scripts") for node in nodes), default=0)


def fields(text: str) -> dict[str, str]:
    """Parse an INFO field with several values: `a=1,b=2`."""
    return dict(pair.split("=", 1) for pair in text.split(",") if "=" in pair)
