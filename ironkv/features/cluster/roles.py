"""Roles: the state of replication, in Redis's terms and in Raft's. Offsets are indices of log entries."""

from ironkv.features.cluster.status import MemberStatus, RaftStatus, is_master, is_transferring, raft_status
from ironkv.replication.members.feature_level import is_pinned
from ironkv.replication.members.member_health import Health
from ironkv.resp.replies import Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports, serves
from ironkv.server.server import Fields
from ironkv.state.commands.table import Args


class Roles(Feature):
    """ROLE, and INFO's sections `replication`, `cluster` and `raft`."""

    @serves("ROLE")
    def role(self, client: Client, args: Args) -> Reply:
        """Return a leader's followers, or a follower's leader."""
        raft = raft_status(self.group)
        if is_master(self.group):
            online = self._online_followers(raft)
            followers = [
                [
                    _bulk(member.host),
                    _bulk(self._port(client, member.host, member.port)),
                    _bulk(member.match or 0),
                ]
                for member in online
            ]
            return [b"master", raft.last_index, followers]
        host, port, up = _master_link(raft)
        port = self._port(client, host, port)
        return [b"slave", _bulk(host), port, b"connected" if up else b"connect", raft.applied]

    def _port(self, client: Client, host: str, port: int) -> int:
        return self.group.address_book.ports_at(host, port).of_kind(client.is_tls)

    @reports("replication")
    def _replication(self) -> Fields:
        raft = raft_status(self.group)
        if is_master(self.group):
            yield "role", "master"
            online = self._online_followers(raft)
            yield "connected_slaves", len(online)
            for position, member in enumerate(online):
                yield f"slave{position}", _slave(member)
        else:
            yield from _as_follower(raft)
        if self.keyspace.upstream is not None or not is_master(self.group):
            yield "slave_priority", 0  # no other program may promote a node
        state = "failover-in-progress" if is_transferring(self.group) else "no-failover"
        yield "master_failover_state", state
        # Lettuce reads from no replica whose offset is 0.
        yield "master_repl_offset", 0 if self.group.loading else raft.last_index

    @reports("cluster")
    def _cluster(self) -> Fields:
        yield "cluster_enabled", int(self.settings.redirects)

    @reports("raft")
    def _raft(self) -> Fields:
        raft = raft_status(self.group)
        yield "raft_role", raft.role
        yield "raft_term", raft.term
        yield "raft_fresh", int(raft.fresh)
        yield "raft_member", int(raft.member)
        yield "raft_feature_level", raft.feature_level
        yield "raft_holds_feature_level", int(is_pinned(self.group))
        yield "raft_cluster_id", f"{raft.cluster_id:x}"
        yield "raft_leader", raft.leader or ""
        if not (raft.leader or self.group.loading):  # most clients wait, and never see this error
            yield "raft_no_leader_reason", str(self.group.redirects.no_quorum())
        yield "raft_commit_index", raft.commit
        yield "raft_applied_index", raft.applied
        yield "raft_last_index", raft.last_index
        yield "raft_time_ahead_ms", int(self.group.time.skew_ms)
        yield "raft_nodes", len(raft.nodes)
        for position, member in enumerate(raft.nodes):
            yield f"raft_node{position}", _member(member)

    def _online_followers(self, raft: RaftStatus) -> list[MemberStatus]:
        others = [member for member in raft.nodes if member.id != self.settings.node.id]
        return [member for member in others if self.server.member_health.health(member.id) is Health.ONLINE]


def _bulk(value: object) -> bytes:
    return str(value).encode()


def _master_link(raft: RaftStatus) -> tuple[str, int, bool]:
    """Return the leader's host and port, and whether this node has a connection to it.

    Without a known leader, the host is empty and the port is 0.
    """
    host, port = raft.leader_address or ("", 0)
    return host, port, any(member.id == raft.leader and member.online for member in raft.nodes)


def _slave(member: MemberStatus) -> str:
    lag_s = int((member.lag_ms or 0) / 1000)
    return f"ip={member.host},port={member.port},state=online,offset={member.match or 0},lag={lag_s}"


def _as_follower(raft: RaftStatus) -> Fields:
    host, port, up = _master_link(raft)
    yield "role", "slave"
    yield "master_host", host
    yield "master_port", port
    yield "master_link_status", "up" if up else "down"
    yield "master_sync_in_progress", 0
    yield "slave_read_repl_offset", raft.last_index
    yield "slave_repl_offset", raft.applied
    yield "slave_read_only", 1
    yield "connected_slaves", 0


def _member(member: MemberStatus) -> str:
    known = {
        "id": member.id,
        "host": member.host,
        "port": member.port,
        "role": member.role,
        "state": "online" if member.online else "offline",
        "match": member.match,
        "lag_ms": member.lag_ms,
    }
    return ",".join(f"{name}={value}" for name, value in known.items() if value is not None)
