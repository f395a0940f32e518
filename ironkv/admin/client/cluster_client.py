"""A blocking client for a whole cluster, which finds the leader and retries commands after a failover.

Every tool that needs a leader uses this client. Each call repeats these steps until it has all replies:

 1. Connect to a node, and send RAFT STATUS. The reply names the node's role, the leader and the members.
 2. If the node is down, or is not the leader, try the leader that it names, or else the next known node.
    Trying each known node once is a *round*. After a round, pause briefly, or give up if the time is over.
 3. Send the commands. For each error, `outcomes` says whether the command may be sent again. If so,
    continue with step 2.

A command may itself be what crashes the leader. Retrying it at each new leader would then take down the whole
cluster, so `CommandAttempts` gives up after two leaders were lost (`request_rules.retry_limit`).
"""

import re
import socket
import ssl
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final, Self

from ironkv.admin.client.access import Access, StillLoading, Unreachable
from ironkv.admin.client.connection import Argument, Client, ErrorReply, InvalidReply, Reply, mapped, maps
from ironkv.admin.client.outcomes import GIVEN_UP, Outcome, has_cost_two_leaders, outcome_of
from ironkv.request_rules.retry_limit import NO_TERMS, is_exhausted
from ironkv.system.progress import AWAITS_FOUNDING

PATIENCE_S: Final = 60.0
"""Default seconds for which a call waits for a leader."""
ANSWER_S: Final = 10.0
"""Default seconds for which a command waits for its reply."""
STATUS_S: Final = 3.0
"""Seconds after which the search passes over a silent node. A frozen node still accepts connections.

An overloaded leader may need longer for every reply, and would never be found. So the time doubles with each
timeout of a node, until another node answers and does not name the silent one as its leader.
"""
PAUSE_S: Final = 0.05
"""Seconds between two rounds of the search."""

_NAMED_NODE: Final = re.compile(r"(?:the leader is (\S+) at|^MOVED \d+) (\S+):(\d+)(?: |$)")
"""Id, host and port of the node that NOTLEADER names. MOVED has no id."""

type HostAndPort = tuple[str, int]


class NoLeader(Unreachable):
    """No leader was found, or none accepted the command, before the caller's time limit."""


class CommandAttempts:
    """Counts the leaders that were lost while a command or pipeline was running, to limit its retries."""

    def __init__(self) -> None:
        self.tried_in = NO_TERMS
        """Raft terms whose leader received the commands, but was lost before it reported their outcome."""

    def check(self, term: int) -> None:
        """Raise ErrorReply if the commands must not be sent to the leader of `term`."""
        if is_exhausted(self.tried_in, term, ()):  # a leader that hands over answers, and is never counted
            raise ErrorReply(GIVEN_UP)

    def count_loss(self, term: int) -> None:
        """Count an attempt at the leader of `term` that has ended without a known outcome."""
        self.tried_in |= {term}


class _LeaderSearch:
    """State of one call's search for a usable node: the deadline, the nodes tried, and the last errors."""

    def __init__(self, patience_s: float) -> None:
        self._deadline = time.monotonic() + patience_s
        self.asked: set[HostAndPort] = set()
        """Nodes that were asked in this round."""
        self.obstacle = "there is no leader"
        """Last reason why a node could not be used."""
        self.refusal = ""
        """Last error that the commands themselves got. It is reported in preference to `obstacle`."""
        self.timeouts: Counter[HostAndPort] = Counter()
        """How often each node that may be the leader has failed to answer RAFT STATUS in time."""

    @property
    def is_over(self) -> bool:
        return time.monotonic() >= self._deadline

    def timeout_s(self, node: HostAndPort, first_s: float) -> float:
        """Return how long to wait for the status of a node. The first attempt gets `first_s` seconds."""
        return max(first_s, min(first_s * 2.0 ** self.timeouts[node], self._deadline - time.monotonic()))

    def note_leader(self, leader: Access | None) -> None:
        """Forget the timeouts of all nodes but the leader, which a node has just named."""
        address = None if leader is None else (leader.host, leader.port)
        self.timeouts = Counter({node: count for node, count in self.timeouts.items() if node == address})


class ClusterClient:
    """A blocking client for one cluster or shard. It connects at its first call, and is not thread-safe.

    The constructor takes `access`, which has one node's address and the login, and optionally `members`, a
    list of known nodes. The client first tries the nodes in `members`, or else the node of `access`, and
    learns the addresses of the other members from RAFT STATUS. Without `members`, a failure to connect to the
    first node is raised immediately, because the address or the password is probably wrong. If `name` is
    given, nodes with a different `cluster.name` are skipped.

    By default, commands go only to the leader, because a follower would answer INFO or SHARDS STATUS with its
    own, possibly older view. With `any_node`, the client uses any node that accepts the commands, and follows
    MOVED redirects to other shards. That mode also works through a proxy, when the leader's address is
    unreachable from this machine, and for a user who may not run RAFT STATUS.

    Each call searches for a usable node for at most `patience_s` seconds, and waits `answer_s` seconds for
    each reply, or twice as long after each timeout. With `patience_s=0`, a call tries each known node
    once, and never repeats its commands.
    """

    def __init__(
        self,
        access: Access,
        members: Iterable[Access] = (),
        name: str = "",
        patience_s: float = PATIENCE_S,
        *,
        answer_s: float = ANSWER_S,
        any_node: bool = False,
    ) -> None:
        given = {(each.host, each.port): each for each in members}
        self._nodes = given or {(access.host, access.port): access}
        """All known nodes, in the order in which they are asked."""
        self._is_address_confirmed = bool(given)
        self.access = next(iter(self._nodes.values()))
        """Node that is in use. After a successful call, it is the node that has answered."""
        self.name = name
        """The `cluster.name`, which is known after the first call."""
        self.patience_s = patience_s
        self._answer_s = answer_s
        self._any_node = any_node
        self._client: Client | None = None
        self._db = 0
        """Database that the connection has selected."""
        self._term = 0
        """Raft term of the connected node. Without RAFT STATUS, each connection counts as a new term."""
        self._named_leader: Access | None = None
        """Leader that the connected node has named."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection. A further call opens a new one."""
        if self._client is not None:
            self._client.close()
        self._client = None
        self._named_leader = None
        self._db = 0

    def hang_up(self, timeout_s: float) -> Reply:
        """Close the sending side after an interrupted call, and return the call's reply; None without one.

        A node takes that as the sign that the client has left. A TLS connection cannot be half-closed.
        """
        try:
            if self._client is None or isinstance(self._client.socket, ssl.SSLSocket):
                return None
            self._client.socket.shutdown(socket.SHUT_WR)
            self._client.set_timeout(timeout_s)
            return self._client.read()
        except OSError, InvalidReply:
            return None
        finally:
            self.close()

    def find_leader(self) -> Access:
        """Wait for a leader, and return its address and login. Raises as `pipeline` does."""
        self._find_node(_LeaderSearch(self.patience_s), self._db, needs_leader=True)
        return self.access

    def call(self, *command: Argument, repeatable: bool = True) -> Reply:
        """Run one command as `pipeline` does, and return its reply. An error reply is raised."""
        (reply,) = self.pipeline([command], repeatable=repeatable)
        if isinstance(reply, ErrorReply):
            raise reply
        return reply

    def pipeline(
        self,
        commands: Sequence[Sequence[Argument]],
        *,
        db: int = 0,
        repeatable: bool = True,
        in_order: bool = False,
        attempts: CommandAttempts | None = None,
    ) -> list[Reply]:
        """Run commands in database `db`, retry them through failovers, and return one reply for each command.

        An error that a retry cannot cure, such as WRONGTYPE, is returned as that command's reply. After other
        errors, only the failed commands are sent again, so no command may depend on an earlier one. With
        `in_order`, it may: if a later command has overtaken a failed one, an UNKNOWN error is raised.

        If a connection breaks, nobody knows whether the commands have run. `repeatable` commands are then
        sent again, and may run twice. Without `repeatable`, the connection's error is raised (`outcome_of`
        classifies it as UNKNOWN). A caller that then retries by itself should pass the same `attempts` each
        time, so that the limit of two lost leaders still applies.

        Raises NoLeader if no usable node is found within the client's `patience_s` seconds, and ErrorReply if
        two leaders were lost or a node refuses RAFT STATUS or SELECT. Raises OSError or InvalidReply if the
        client has never reached any node, and was created without a list of `members`.
        """
        attempts = attempts or CommandAttempts()
        search = _LeaderSearch(self.patience_s)
        replies: list[Reply] = [None] * len(commands)
        waiting = list(range(len(commands)))
        answer_s = self._answer_s
        while waiting:
            # After a loss, only the leader will do: a follower would try two further leaders by itself.
            client = self._find_node(search, db, needs_leader=not self._any_node or bool(attempts.tried_in))
            attempts.check(self._term)
            client.set_timeout(answer_s)
            failures = _send(client, commands, waiting, replies)
            if not failures:
                break
            errors = list(failures.values())
            unknown = [error for error in errors if outcome_of(error) is Outcome.UNKNOWN]
            search.refusal = self._describe(errors[0])
            self._leave_node(search, self._node_named_in(errors[0]))
            if unknown:
                attempts.count_loss(self._term)
                if isinstance(unknown[0], TimeoutError):  # the leader may only have slow disks
                    answer_s *= 2
                if not repeatable:
                    raise unknown[0]
            if in_order and [*failures] != waiting[-len(failures) :]:
                raise ErrorReply(f"UNKNOWN a later command has run before one that failed with {errors[0]}")
            if search.is_over:
                raise self._no_leader(search)
            self._pause_after_round(search)
            waiting = list(failures)
        return replies

    # -- the search

    def _find_node(self, search: _LeaderSearch, db: int, *, needs_leader: bool) -> Client:
        """Return a connection to a node that may get commands, with the database selected."""
        while True:
            try:
                if (client := self._try_node(search, db, needs_leader=needs_leader)) is not None:
                    return client
            except (OSError, ErrorReply, InvalidReply) as error:
                if not self._may_pass_over(error):
                    self.close()
                    raise
                search.obstacle = self._describe(error)
                if TimeoutError in (type(error), type(error.__context__)):  # a login raises Unreachable
                    search.timeouts[self.access.host, self.access.port] += 1
            self._leave_node(search, None)
            self._pause_after_round(search)

    def _try_node(self, search: _LeaderSearch, db: int, *, needs_leader: bool) -> Client | None:
        """Connect to the current node, and select `db`. Return None if it should lead, but does not."""
        if self._client is None or needs_leader:
            first_s = STATUS_S if len(self._nodes) > 1 else self._answer_s
            timeout_s = search.timeout_s((self.access.host, self.access.port), first_s)
            if self._client is None:
                self._client = self.access.connect(timeout=timeout_s)
            self._client.set_timeout(timeout_s)
            leads = self._read_status(self._client)
            search.note_leader(self._named_leader)
            self._is_address_confirmed = True
            if needs_leader and not leads:
                if not self._term:  # no election has ever reached this node
                    search.obstacle = f"{self.access.host}:{self.access.port} {AWAITS_FOUNDING}"
                return None
        if db != self._db:
            self._client.call("SELECT", db)
            self._db = db
        return self._client

    def _read_status(self, client: Client) -> bool:
        """Learn the term, the members and the leader from a node. Return False if it does not lead."""
        try:
            status = mapped(client.call("RAFT", "STATUS"))
        except ErrorReply as error:
            if not self._any_node or outcome_of(error) is not Outcome.FINAL:
                raise
            self._term += 1
            return True
        self.name = self.name or status["cluster"]
        if status["cluster"] != self.name and not self._any_node:
            raise Unreachable(f"{self.access.host}:{self.access.port} belongs to {status['cluster']}")
        self._term = status["term"]
        for member in maps(status["members"]):
            address = (member["host"], member["port"])
            self._nodes[address] = self._nodes.get(address, self.access).for_node(*address, member["id"])
            if member["id"] == status["leader"]:
                self._named_leader = self._nodes[address]
        return bool(status["role"] == "leader")

    def _may_pass_over(self, error: Exception) -> bool:
        """Return whether the search goes on after this error of a node."""
        if isinstance(error, ErrorReply):
            return outcome_of(error) is not Outcome.FINAL
        return self._is_address_confirmed or isinstance(error, StillLoading)

    def _node_named_in(self, error: Exception) -> Access | None:
        """Return the node to which an error redirects; None if it names none."""
        found = _NAMED_NODE.search(str(error))
        if found is None:
            return None
        address = (found[2], int(found[3]))
        return self._nodes.get(address) or self.access.for_node(*address, found[1] or "")

    def _leave_node(self, search: _LeaderSearch, redirect: Access | None) -> None:
        """Close the connection, and choose the next node: if possible one that this round has not asked."""
        here = (self.access.host, self.access.port)
        search.asked.add(here)
        ring = list(self._nodes.values())
        if here in self._nodes:
            after = list(self._nodes).index(here) + 1
            ring = ring[after:] + ring[:after]
        candidates = [each for each in (redirect, self._named_leader, *ring) if each is not None]
        self.close()
        self.access = next(
            (each for each in candidates if (each.host, each.port) not in search.asked), ring[0]
        )

    def _pause_after_round(self, search: _LeaderSearch) -> None:
        """Pause if all nodes have been asked. Raises NoLeader instead if the time is over."""
        if (self.access.host, self.access.port) in search.asked:
            if search.is_over:
                raise self._no_leader(search)
            time.sleep(PAUSE_S)
            search.asked.clear()

    def _describe(self, error: Exception) -> str:
        if isinstance(error, ErrorReply | Unreachable):
            return str(error)
        return f"{self.access.host}:{self.access.port}: {error}"

    def _no_leader(self, search: _LeaderSearch) -> NoLeader:
        what = self.name or f"the cluster at {self.access.host}:{self.access.port}"
        if search.refusal.startswith("TRYAGAIN"):  # the leader serves, and refuses only this request
            return NoLeader(f"{what} has refused the request for {self.patience_s:g} s: {search.refusal}")
        reason = search.refusal or search.obstacle
        return NoLeader(f"{what} was not available for {self.patience_s:g} s: {reason}")


def _send(
    client: Client, commands: Sequence[Sequence[Argument]], places: list[int], replies: list[Reply]
) -> dict[int, Exception]:
    """Send the commands with the indexes in `places`, and store each reply at the same index of `replies`.

    Returns the errors after which a retry may be possible, by index. Raises ErrorReply if a node reports that
    two leaders have already failed while running one of the commands. No command of the pipeline may then be
    retried, because any of them could be the cause.
    """
    try:
        answers = client.pipeline([commands[place] for place in places])
    except (OSError, InvalidReply) as error:
        return dict.fromkeys(places, error)
    failures: dict[int, Exception] = {}
    for place, answer in zip(places, answers, strict=True):
        replies[place] = answer
        if isinstance(answer, ErrorReply):
            if has_cost_two_leaders(answer):
                raise answer
            if outcome_of(answer) is not Outcome.FINAL:
                failures[place] = answer
    return failures
