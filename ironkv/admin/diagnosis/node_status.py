"""Facts about one node."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from ironkv.system.failures import ConnectionFailure

LEADER: Final = "leader"
RECENTLY: Final = "in the last ten minutes"
"""Period that the INFO fields `recent_*` cover (`features.health.recent`)."""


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
    """Parameters of CONFIG GET; empty if the user may not read them."""
    received_us: int = 0
    """Time of the INFO reply by this machine's clock, in microseconds since the epoch."""
    uncertain_us: int = 0
    """Maximum error of `received_us`: half the round-trip time, in microseconds."""
    rejects_login: bool = False
    """Whether the query has failed because of the password or the user's rights."""

    @property
    def role(self) -> str:
        if self.why:
            return "unreachable"
        return "loading" if self.loading else self.info.get("raft_role", "unknown")

    @property
    def loading(self) -> bool:
        return self.info.get("loading") == "1"

    @property
    def waits_for_operator(self) -> str:
        """Instructions for the operator if the node waits until its new address is confirmed; else ""."""
        return self.info.get("ironkv_waits_for_operator", "")

    @property
    def is_alone(self) -> bool:
        """Whether the node is a single server, or the only member of its cluster."""
        return len(self.members) <= 1

    @property
    def is_loaded(self) -> bool:
        """Whether the node has answered, and has loaded its state."""
        return not (self.why or self.loading)

    @property
    def journal_waits(self) -> bool:
        """Whether the disk is so full that the node can store nothing, not even a vote."""
        return self.info.get("aof_last_write_status") == "err"

    @property
    def lacks_disk_space(self) -> bool:
        """Whether the node refuses writes because its disk is full."""
        return self.journal_waits or self.info.get("ironkv_writes_refused", "").startswith("the disk")

    @property
    def anonymous_memory(self) -> int:
        """Resident memory in bytes, without file-backed pages, which the kernel can reclaim.

        On systems other than Linux, this is the whole resident size.
        """
        anonymous = self.number("host_memory_anonymous")
        return anonymous if anonymous >= 0 else self.number("used_memory_rss")

    @property
    def cpu_percent(self) -> int | None:
        """Share of one core that the node has used in the last seconds; None if it does not report that."""
        percent = self.number("host_cpu_percent")
        return percent if percent >= 0 else None

    @property
    def is_recovering(self) -> bool:
        """Whether the node has started with an empty directory, and counts for no majority yet."""
        return self.info.get("raft_fresh") == "1"

    @property
    def keys(self) -> int:
        """Number of keys in all databases."""
        databases = (text for name, text in self.info.items() if name.removeprefix("db").isdigit())
        return sum(int(fields(text)["keys"]) for text in databases)

    @property
    def failures(self) -> dict[str, ConnectionFailure]:
        """Recent failures of lookups and connections, by their target (`system.failures`)."""
        found = {}
        for name, value in self.info.items():
            if name.startswith("connection_failure"):
                head, _, text = value.partition(",text=")
                found[fields(head)["target"]] = ConnectionFailure(text, float(fields(head)["age"]))
        return found

    def number(self, name: str) -> int:
        """Return an INFO field as an integer; -1 if it is missing or not a number."""
        text = self.info.get(name, "")
        return int(text) if text.isdigit() else -1


def leader_of(nodes: Sequence[NodeStatus]) -> NodeStatus | None:
    """Return the node that reports being the leader, or None.

    If several do, return the one with the highest term. The others have not noticed yet that they were
    replaced.
    """
    claims = [node for node in nodes if node.role == LEADER]
    return max(claims, key=lambda node: node.number("raft_term"), default=None)


def by_value(of_nodes: Mapping[str, str]) -> str:
    """Group nodes by value: `300 on node1, node3; 2000 on node2`."""
    nodes: dict[str, list[str]] = {}
    for node, what in of_nodes.items():
        nodes.setdefault(what, []).append(node)
    return "; ".join(f"{what} on {', '.join(ids)}" for what, ids in sorted(nodes.items()))


def fields(text: str) -> dict[str, str]:
    """Parse an INFO field with several values: `a=1,b=2`."""
    return dict(pair.split("=", 1) for pair in text.split(",") if "=" in pair)
