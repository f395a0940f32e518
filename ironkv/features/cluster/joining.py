"""Joining with the cluster secret: a member adds a new node that has no login.

A new node knows only its settings. It cannot rely on the password in those settings, because an operator may
have changed the cluster's password since they were written. But every node must know the current
`cluster.secret`. So the new node (`node.join`) proves that it knows the secret, on the member's client port:

    new node → member   RAFT CHALLENGE
    member → new node   a random number
    new node → member   RAFT JOIN shop node4 10.0.0.4 6379 6380 LEARNER <proof>
    member → new node   the members, as for RAFT MEMBERS

The proof is an HMAC of the random number and of all other arguments. The random number is valid for one
request, on one connection, for a few seconds. So an eavesdropper can neither replay a proof nor use it for
another node or address. The member sends nothing that is derived from the secret, and the connection gains no
rights: it is not logged in afterwards.

The secret is not enough while the cluster's password exists only in the nodes' settings. The log would not
bring that password to the new node, which would then serve the cluster's data to anybody. So in that case the
member replies NOAUTH, and the new node must first log in with the password from its own settings.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.features.cluster.raft import change_members, described_members
from ironkv.features.cluster.status import raft_status
from ironkv.raft.configuration import Address, Configuration
from ironkv.replication.peers.secret import is_join_proof, nonce
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.server.states import State
from ironkv.state.commands.acl.users import Accounts
from ironkv.state.commands.cluster.raft import check_request
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import Args

CHALLENGE_MS: Final = 10_000.0
"""Time for which a challenge is valid. Without a limit, an intercepted proof could be held back for days."""
NO_CHALLENGE: Final = "TRYAGAIN this connection has no valid challenge: send RAFT CHALLENGE first"
WRONG_PROOF: Final = "WRONGPASS cluster.secret differs from that of the cluster"
NO_SECRET: Final = "ERR this node has no cluster.secret"
NEEDS_PASSWORD: Final = "NOAUTH a new node must also log in"


class _Challenge(State):
    """State of a client that has sent RAFT CHALLENGE, and has not used the random number yet."""

    __slots__ = ("expires_ms", "number")

    def __init__(self, number: bytes, expires_ms: float) -> None:
        self.number = number
        self.expires_ms = expires_ms


class Joining(Feature):
    """RAFT CHALLENGE and RAFT JOIN, which a client may send before it has logged in."""

    def __init__(self, server: Server, accounts: Accounts) -> None:
        super().__init__(server)
        self._accounts = accounts

    @serves("RAFT|CHALLENGE")
    def challenge(self, client: Client, args: Args) -> Reply:
        """Reply with a random number for the proof in this connection's next RAFT JOIN."""
        secret = self.group.links.identity.secret
        if not secret:
            raise CommandError(NO_SECRET)
        expires_ms = self.group.scheduler.monotonic_ms() + CHALLENGE_MS
        return client.enter(_Challenge(nonce(secret), expires_ms)).number

    @serves("RAFT|JOIN")
    def join(self, client: Client, args: Args) -> Reply | ReplyFuture:
        """RAFT JOIN cluster id host port cluster_port <LEARNER | STANDBY> proof: add a node without a vote.

        The reply is that of RAFT MEMBERS, once the node is a member. The request also succeeds if the node
        already is a member at this address, so it is safe to repeat. Unlike RAFT ADD, it never changes the
        address of a member.
        """
        request = args[2:-1]
        self._check_proof(client, request, args[-1])
        cluster, node, host, port, cluster_port, kind = request
        if decode_text(cluster) != self.settings.cluster.name:
            raise CommandError(f"ERR {other_cluster(self.settings.cluster.name, decode_text(cluster))}")
        if not (client.authenticated or self._accounts.is_setting_overridden):
            raise CommandError(NEEDS_PASSWORD)
        if kind not in (b"LEARNER", b"STANDBY"):
            raise CommandSyntaxError
        addition = [b"JOIN", node, host, port, cluster_port]
        if kind == b"STANDBY":
            addition.append(kind)
        check_request(addition)
        address = Address(host.decode(), int(port), int(cluster_port))
        status = raft_status(self.group)
        book = self.group.address_book
        members = book.rules.located(book.addresses)
        if status.leader is None and is_second_voter(node.decode(), address, members, status.last_index):
            return described_members(self.group, client)
        result = change_members(self.group, addition, client.has_input_ended)
        return _followed_by(result, partial(self._on_result, client))

    def _check_proof(self, client: Client, request: Args, proof: bytes) -> None:
        """Use up the client's challenge. Raises CommandError unless the proof is for it and the request."""
        challenge = client.leave(_Challenge)
        if challenge is None or self.group.scheduler.monotonic_ms() > challenge.expires_ms:
            raise CommandError(NO_CHALLENGE)
        if not is_join_proof(self.group.links.identity.secrets, proof, challenge.number, request):
            raise CommandError(WRONG_PROOF)

    def _on_result(self, client: Client, result: Reply) -> Reply:
        """Return the reply to RAFT JOIN, given the leader's `result` for the membership request."""
        return described_members(self.group, client) if result is OK else result


def _followed_by(first: Reply | ReplyFuture, step: Callable[[Reply], Reply]) -> Reply | ReplyFuture:
    """Call `step` with the result of `first` once that is known. Return the result of `step`, or a future."""
    if not isinstance(first, ReplyFuture):
        return step(first)
    future = ReplyFuture(on_cancel=first.cancel)
    first.then(lambda result: future.resolve(step(result)))
    return future


def is_second_voter(node: str, address: Address, members: Configuration, last_index: int) -> bool:
    """Return whether a cluster of two voters already lists a joining node at this address.

    That happens when the node has lost its disk, and starts again with `--join`. The node must then start
    without being added, because adding it needs a leader, and the other voter cannot be elected alone.
    `last_index` is the end of the log of the member that was asked. If it is 0, that member has no data
    either, and the two nodes must not start an empty cluster.
    """
    is_listed = node in members.voters and (node, address) in members.addresses
    return last_index > 0 and len(members.voters) == 2 and is_listed


def other_cluster(of_member: str, of_new_node: str) -> str:
    """Return the complaint of a new node that has asked a member of another cluster."""
    return (
        f"that node belongs to cluster {of_member!r}, this one to {of_new_node!r}: check cluster.name and "
        "cluster.join"
    )
