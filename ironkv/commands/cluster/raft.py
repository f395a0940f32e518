"""RAFT commands: show the state of Raft on this node, and change the cluster. Redis does not have them."""

from __future__ import annotations

import re
from typing import Final

from ironkv.commands.arguments import integer
from ironkv.commands.containers import container
from ironkv.commands.reply_future import ReplyFuture
from ironkv.commands.session import NodeView, Session
from ironkv.commands.table import Args, Route, command
from ironkv.errors import CommandError
from ironkv.resp.replies import Reply

NAME: Final = rb"[A-Za-z0-9][A-Za-z0-9._-]{0,63}"
HOST_MAX: Final = 255
REQUESTS: Final = {b"ADD": (5, 5), b"PROMOTE": (2, 2), b"REMOVE": (2, 2), b"TRANSFER": (1, 3)}
"""Membership requests, with their minimum and maximum number of words."""


container(
    "RAFT",
    """
ADD <id> <host> <port> <cluster-port>
    Add a node to the cluster, or change the address of a member. A new node is a learner
    until it has caught up, and then a voter.
MEMBERS
    Return the members of the cluster as this node sees them.
PROMOTE <id>
    Make a learner a voter now.
REMOVE <id>
    Remove a node from the cluster.
SNAPSHOT
    Take a snapshot of this node's state; reply once it is on disk.
STATUS
    Return this node's role, term and indices, and its view of the members.
TRANSFER [<id>] [FORCE]
    Transfer the leadership to node <id>, or to the follower with the most log entries.
    FORCE ends a running script and discards its changes.
""",
)


@command("RAFT|STATUS", 2, Route.LOCAL, "admin noscript loading stale allow_busy +reports_roles +harmless")
def raft_status(session: Session, args: Args) -> Reply:
    """Reply with a map. `leader` is null while none is known, and `members` is the reply of RAFT MEMBERS."""
    view = session.node.raft_view()
    names = ("role", "term", "leader", "commit", "applied", "last_index")
    settings = session.node.settings
    shown: dict[Reply, Reply] = {b"id": settings.node.id.encode(), b"cluster": settings.cluster.name.encode()}
    for name in names:
        value = view[name]
        shown[name.encode()] = value.encode() if isinstance(value, str) else value
    shown[b"fresh"] = int(view["fresh"])
    shown[b"transferring"] = int(session.node.transferring)
    shown[b"member"] = int(view["member"])
    shown[b"feature_level"] = view["feature_level"]
    shown[b"members"] = raft_members(session, args)
    return shown


@command("RAFT|MEMBERS", 2, Route.LOCAL, "admin noscript loading stale allow_busy +reports_roles +harmless")
def raft_members(session: Session, args: Args) -> Reply:
    """Reply with a map for each member.

    `vote` is `voter`, `learner`, or `leaving` during a change of voters. `match` (an index) and `lag_ms` are
    null where only the leader knows them. `offline_since` is the Unix time at which this node lost its
    connection with the member. It is null if there is a connection, or if there has been none.
    """
    members: list[Reply] = []
    for member in session.node.raft_view()["nodes"]:
        shown: dict[Reply, Reply] = {}
        for name in (
            "id",
            "host",
            "port",
            "cluster_port",
            "vote",
            "role",
            "match",
            "lag_ms",
            "offline_since",
        ):
            value = member[name]
            shown[name.encode()] = value.encode() if isinstance(value, str) else value
        shown[b"online"] = int(member["online"])
        members.append(shown)
    return members


@command("RAFT|TRANSFER", -2, Route.LOCAL, "admin noscript stale allow_busy")
def raft_transfer(session: Session, args: Args) -> Reply:
    """RAFT TRANSFER [id] [FORCE]: reply OK once the transfer has begun, or if that node is already leader.

    The leader abandons a transfer after an election timeout. FORCE ends a running script.
    """
    if len(args) > 4 or (len(args) == 4 and args[3].upper() != b"FORCE"):
        raise CommandError("ERR wrong number of arguments for 'raft|transfer' command")
    return change_members(session.node, args[1:])


@command("RAFT|ADD", 6, Route.LOCAL, "admin noscript no_multi stale")
def raft_add(session: Session, args: Args) -> Reply:
    """RAFT ADD id host port cluster_port: reply OK once the node is a learner, or has the new address."""
    return change_members(session.node, args[1:])


@command("RAFT|PROMOTE", 3, Route.LOCAL, "admin noscript no_multi stale")
def raft_promote(session: Session, args: Args) -> Reply:
    """RAFT PROMOTE id: reply OK once the node is a voter.

    The leader promotes learners automatically once they have caught up.
    """
    return change_members(session.node, args[1:])


@command("RAFT|REMOVE", 3, Route.LOCAL, "admin noscript no_multi stale")
def raft_remove(session: Session, args: Args) -> Reply:
    """RAFT REMOVE id: reply OK once the node is not a member any more."""
    return change_members(session.node, args[1:])


def change_members(node: NodeView, words: Args) -> Reply | ReplyFuture:
    """Request a membership change: ADD, PROMOTE, REMOVE or TRANSFER. Raises CommandError, NotAvailable."""
    if not node.settings.cluster.enabled:
        raise CommandError("ERR this node is not part of a cluster")
    words = [words[0].upper(), *words[1:]]
    check_request(words)
    return node.change_members(words)


def check_request(words: Args) -> None:
    """Check a membership request of a client or of another node. Raises CommandError."""
    minimum, maximum = REQUESTS.get(words[0] if words else b"", (0, -1))
    if not minimum <= len(words) <= maximum:
        raise CommandError("ERR this version does not know this membership request")
    if words[0] == b"ADD":
        _check_address(words[1:])


def _check_address(words: Args) -> None:
    """Check the id, host, port and cluster port of a new node. Raises CommandError."""
    if not re.fullmatch(NAME, words[0]):
        raise CommandError("ERR id must be 1 to 64 letters, digits, '.', '_' or '-', a letter or digit first")
    if not _may_be_host(words[1]):
        raise CommandError("ERR host must be a name or an address")
    for port in words[2:4]:
        if not 1 <= integer(port) <= 65535:
            raise CommandError("ERR Invalid port")


def _may_be_host(host: bytes) -> bool:
    """Return whether a host can be looked up. All nodes look it up, and clients get it."""
    try:
        text = host.decode()
        text.encode("idna")
    except UnicodeError:
        return False
    return text.isprintable() and 0 < len(text) <= HOST_MAX and " " not in text


@command("RAFT|SNAPSHOT", 2, Route.LOCAL, "admin noscript no_async_loading no_multi")
def raft_snapshot(session: Session, args: Args) -> Reply:
    """Take a snapshot of this node's state, and reply OK once it is on disk."""
    return session.node.save()
