"""Collects this node's view of Raft and of the members, for INFO, the RAFT commands and the HTTP port."""

from typing import NamedTuple

from ironkv.raft.configuration import Configuration
from ironkv.raft.messages import Role
from ironkv.replication.group import Group
from ironkv.system import clock


class MemberStatus(NamedTuple):
    """Member of the cluster. Only the leader knows `match` and `lag_ms` of other members."""

    id: str
    host: str
    port: int
    cluster_port: int
    vote: str
    """`voter`, `learner`, `standby`, or `leaving` during a change of voters."""
    role: str
    match: int | None
    """Index of the newest log entry that the member is known to have."""
    lag_ms: int | None
    """Time since the leader last heard from the member."""
    online: bool
    offline_since: int | None
    """Unix time in seconds at which the connection to the member was lost; None if it is up, or never was."""


class RaftStatus(NamedTuple):
    """State of Raft on this node."""

    role: str
    """`leader`, `follower` or `candidate`."""
    fresh: bool
    """Whether the node is recovering after the loss of its disk."""
    term: int
    leader: str | None
    leader_address: tuple[str, int] | None
    last_leader: str | None
    """The last leader that this node has known."""
    commit: int
    applied: int
    last_index: int
    nodes: list[MemberStatus]
    member: bool
    """False once this node is removed from the cluster."""
    feature_level: int
    cluster_id: int


def raft_status(group: Group) -> RaftStatus:
    """Return the state of Raft on this node.

    While the node is still loading its data at startup, Raft is not running yet. The figures then come from
    the log on disk, and the list of members is provisional, because entries that are not replayed yet may
    change it.
    """
    addresses = group.address_book.clients
    if group.loading:
        journal = group.persistence.journal
        return RaftStatus(
            role="follower",
            fresh=False,
            term=journal.term_at_open,
            leader=None,
            leader_address=None,
            last_leader=None,
            commit=journal.commit,
            applied=group.machine.applied,
            last_index=journal.last_index,
            nodes=[_configured_member(group, name) for name in addresses],
            member=True,
            feature_level=group.keyspace.feature_level,
            cluster_id=group.machine.membership[1].cluster_id,
        )
    core = group.driver.core
    return RaftStatus(
        role=core.role.name.lower(),
        fresh=core.recovering,
        term=core.term,
        leader=core.leader,
        leader_address=addresses.get(core.leader) if core.leader else None,
        last_leader=group.redirects.last_leader,
        commit=core.commit,
        applied=group.machine.applied,
        last_index=core.last_index,
        nodes=[_member(group, name) for name in addresses],
        member=not group.address_book.is_removed,
        feature_level=group.keyspace.feature_level,
        cluster_id=group.links.cluster_id,
    )


def is_master(group: Group) -> bool:
    """Return whether this node reports itself as master: the leader, or a node without a cluster."""
    return not group.settings.cluster.enabled or (not group.loading and group.driver.core.role is Role.LEADER)


def is_transferring(group: Group) -> bool:
    """Return whether this node is transferring the leadership."""
    return not group.loading and group.driver.transferring


def _configured_member(group: Group, name: str) -> MemberStatus:
    """Return a member with only its address known, and defaults for all that the Raft core would tell."""
    book = group.address_book
    host, port = book.clients[name]
    is_me = name == group.settings.node.id
    return MemberStatus(
        name, host, port, book.cluster_port(name), "voter", "follower", None, None, is_me, None
    )


def _vote(rules: Configuration, name: str) -> str:
    if name in rules.learners:
        return "standby" if name in rules.standbys else "learner"
    return "voter" if name in rules.voters else "leaving"


def _member(group: Group, name: str) -> MemberStatus:
    core = group.driver.core
    is_me = name == group.settings.node.id
    role = "leader" if name == core.leader else "follower"
    match = None
    lag_ms = None
    if follower := core.followers.get(name):  # only a leader has followers
        match = follower.match
        lag_ms = int(clock.boot_ms() - follower.heard)
    if is_me:
        role = core.role.name.lower()
        match = core.last_index
    return _configured_member(group, name)._replace(
        vote=_vote(core.configuration, name),
        role=role,
        match=match,
        lag_ms=lag_ms,
        online=is_me or group.links.online(name),
        offline_since=group.peer_events.lost_at.get(name),
    )
