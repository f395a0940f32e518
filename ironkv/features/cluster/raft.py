"""RAFT commands: show the state of Raft on this node, and change the cluster. Redis does not have them."""

from collections.abc import Callable

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.features.acl.stale_logins import provisional_login
from ironkv.features.cluster.status import is_transferring, raft_status
from ironkv.replication.group import Group
from ironkv.resp.replies import Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.server.states import Executor
from ironkv.state.commands.cluster.raft import check_request
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import Args, Command


class RaftCommands(Feature):
    """RAFT and its subcommands."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self.wrap(self._run_when_confirmed, lambda command: command.is_membership_request)

    def _must_catch_up(self, client: Client) -> bool:
        """Return whether this follower must catch up before it forwards the client's request to the leader.

        A follower that lags may not know yet that the client's user was deleted, or has lost a password or a
        permission. The leader cannot detect that, because a forwarded membership request names no user.
        """
        return not (self.group.leading or client.is_confirmed) and self.group.leader_to_ask() is not None

    def _run_when_confirmed(self, executor: Executor, client: Client, command: Command, args: Args) -> bool:
        """Run a request, or first let this node catch up and check the client again. This is a `Wrapper`."""
        if not self._must_catch_up(client):
            return executor(client, command, args)
        if not client.pending:
            self.server.reads.wait_for_round(client)
        return False

    def _change_members(self, client: Client, args: Args) -> Reply | ReplyFuture:
        # Only RAFT TRANSFER in a transaction gets here without the round, because it cannot wait for one.
        if self._must_catch_up(client) and provisional_login(client, self.server.freshness_checks):
            raise CommandError("TRYAGAIN this node has not confirmed the login with the leader yet")
        return change_members(self.group, args[1:], client.has_input_ended)

    @serves("RAFT|STATUS")
    def status(self, client: Client, args: Args) -> Reply:
        """Reply with a map. `leader` is null while none is known; `members` is as in RAFT MEMBERS."""
        raft = raft_status(self.group)
        return {
            b"id": self.settings.node.id.encode(),
            b"cluster": self.settings.cluster.name.encode(),
            b"role": raft.role.encode(),
            b"term": raft.term,
            b"leader": None if raft.leader is None else raft.leader.encode(),
            b"commit": raft.commit,
            b"applied": raft.applied,
            b"last_index": raft.last_index,
            b"fresh": int(raft.fresh),
            b"transferring": int(is_transferring(self.group)),
            b"member": int(raft.member),
            b"feature_level": raft.feature_level,
            b"members": described_members(self.group, client),
        }

    @serves("RAFT|MEMBERS")
    def members(self, client: Client, args: Args) -> Reply:
        """Reply with a map for each member. `status.MemberStatus` describes the fields."""
        return described_members(self.group, client)

    @serves("RAFT|TRANSFER")
    def transfer(self, client: Client, args: Args) -> Reply:
        """RAFT TRANSFER [id] [FORCE | NOPIN]: start handing the leadership to another node.

        The reply is OK as soon as the transfer has begun, or if the named node already leads. If a Lua script
        is running, the leader first gives it one second to finish, or no time with FORCE. If the transfer has
        not succeeded one election timeout later, the leader abandons it. On slow disks, it waits longer.

        A node that is named by `id` keeps the leadership until the next election, even if another node has a
        higher `raft.priority`. With NOPIN, the new leader remains free to hand the leadership on by itself,
        for example to a node with a higher priority.
        """
        if len(args) > 4 or (len(args) == 4 and args[3].upper() not in (b"FORCE", b"NOPIN")):
            raise CommandError("ERR wrong number of arguments for 'raft|transfer' command")
        return self._change_members(client, args)

    @serves("RAFT|ADD")
    def add(self, client: Client, args: Args) -> Reply:
        """RAFT ADD id host port cluster_port [STANDBY]: reply OK once the node is a member."""
        if len(args) > 7:
            raise CommandSyntaxError
        return self._change_members(client, args)

    @serves("RAFT|PROMOTE")
    def promote(self, client: Client, args: Args) -> Reply:
        """RAFT PROMOTE id: make a non-voting member a voter, and reply OK once that is done.

        The leader promotes ordinary learners automatically when they have caught up. A standby is promoted
        only by this command.
        """
        return self._change_members(client, args)

    @serves("RAFT|REMOVE")
    def remove(self, client: Client, args: Args) -> Reply:
        """RAFT REMOVE id: reply OK once the node is not a member any more."""
        return self._change_members(client, args)

    @serves("RAFT|SNAPSHOT")
    def snapshot(self, client: Client, args: Args) -> Reply:
        """Take a snapshot of this node's state, and reply OK once it is on disk."""
        return self.group.persistence.save()


def described_members(group: Group, client: Client) -> Reply:
    """Return the reply of RAFT MEMBERS. A client that uses TLS gets the members' TLS ports."""
    return [
        {
            b"id": member.id.encode(),
            b"host": member.host.encode(),
            b"port": group.address_book.ports(member.id).of_kind(client.is_tls),
            b"cluster_port": member.cluster_port,
            b"vote": member.vote.encode(),
            b"role": member.role.encode(),
            b"match": member.match,
            b"lag_ms": member.lag_ms,
            b"offline_since": member.offline_since,
            b"online": int(member.online),
        }
        for member in raft_status(group).nodes
    ]


def change_members(group: Group, words: Args, has_left: Callable[[], bool]) -> Reply | ReplyFuture:
    """Request a membership change, and reply OK once it is done. Raises CommandError and NotAvailable.

    `words` is <ADD | JOIN> id host port cluster_port [STANDBY], PROMOTE id, REMOVE id, or TRANSFER [id]
    [FORCE]. The request is withdrawn if `has_left` returns True before the change begins.
    """
    if not group.settings.cluster.enabled:
        raise CommandError("ERR this node is not part of a cluster")
    words = [words[0].upper(), *words[1:]]
    check_request(words)
    if group.loading:
        raise group.redirects.no_quorum()
    return group.membership.request(words, has_left)
