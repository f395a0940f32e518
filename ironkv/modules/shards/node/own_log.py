"""Lets the components of sharding read the state of this node's shard, and propose entries to its log.

These entries are *steps* of sharding, such as storing imported keys or freezing slots for a handover
(`modules.shards.machine.effects`). The components do not keep queues of work. They are *polled*, and each
time propose the step that the current state calls for.
"""

from collections import deque
from collections.abc import Callable, Hashable

from ironkv.errors import OutOfSpace, ReplyError
from ironkv.modules.shards.machine.effects import ShardStep, effect_of
from ironkv.modules.shards.machine.shared_state import SharedState
from ironkv.modules.shards.state.shard_map import ShardMember
from ironkv.modules.shards.state.sharding import SHARDING, Sharding
from ironkv.replication.group import Group
from ironkv.replication.writes.batch import ReplyReceiver
from ironkv.resp.replies import Reply
from ironkv.server.admission import Admission, Need
from ironkv.state.commands.costs.model import Cost
from ironkv.state.machine.items import Effects


class OwnLog(ReplyReceiver):
    """Access to the replicated state and the Raft log of this node's shard.

    `poll` is the callback that lets all components of sharding do their next piece of work. `wake` schedules
    a call of `poll`.
    """

    def __init__(self, group: Group, admission: Admission, poll: Callable[[], None]) -> None:
        super().__init__()
        self.group = group
        self._admission = admission
        self._poll = poll
        self._is_awake = False
        self.in_flight: deque[Hashable] = deque()
        """Names of the steps that are submitted but not applied yet, oldest first."""
        self.shared_requests: set[int] = set()
        """Numbers of the commands for all shards that this node has accepted, but not answered yet."""
        self._shared = SharedState.of(group.keyspace)
        sharding = SHARDING.of(group.keyspace)
        assert sharding is not None
        self._last = sharding
        self.is_closed = False
        """Whether the cluster has ceased to be this shard. No part may take a further step then."""
        group.events.role_changed.subscribe(self.wake)

    def close(self) -> None:
        self.is_closed = True
        self.group.events.role_changed.unsubscribe(self.wake)

    @property
    def sharding(self) -> Sharding:
        """The state of this shard. Timers that outlive the shard get the last state that was read."""
        self._last = SHARDING.of(self.group.keyspace) or self._last
        return self._last

    @property
    def leads(self) -> bool:
        """Whether this node is the leader, and has applied all entries of earlier terms.

        Winning the election is not enough. Until a new leader has caught up, it may not know that its
        predecessor has frozen slots or imported keys.
        """
        group = self.group
        if self.is_closed:
            return False
        return group.leading and group.is_serving and group.driver.applied_term == group.driver.core.term

    @property
    def is_committing(self) -> bool:
        """Whether this leader has accepted a step, or a command for all shards, and has not finished it.

        On slow disks, that takes many seconds. Nodes that wait for this shard do not give up in that time.
        """
        return self.leads and bool(self.in_flight or self.shared_requests)

    def members(self) -> tuple[ShardMember, ...]:
        """Return the members of this shard, as this node knows them."""
        book = self.group.address_book
        return tuple(
            ShardMember(name, *book.clients[name], where.host, where.cluster_port)
            for name, where in sorted(book.addresses.items())
        )

    def member(self) -> ShardMember:
        """Return this node as a member.

        After its removal from the shard, the addresses come from its settings.
        """
        settings = self.group.settings
        host = settings.server.host
        alone = ShardMember(settings.node.id, host, settings.server.port, host, settings.cluster.port)
        return next((each for each in self.members() if each.id == alone.id), alone)

    @property
    def shared(self) -> SharedState:
        """The ACL users, function libraries and encoding limits of this shard.

        The same object is returned until one of them changes, so that its cached digests are reused.
        """
        if not self._shared.is_of(self.group.keyspace):
            self._shared = SharedState.of(self.group.keyspace)
        return self._shared

    def shared_digest(self) -> bytes:
        """Return the digest of the users, functions and encoding limits."""
        return self.shared.digest

    def submit(
        self,
        name: Hashable,
        step: ShardStep,
        cost: Cost | None = None,
        *,
        need: Need = Need.ROOM,
        size_max: int | None = None,
    ) -> OutOfSpace | None:
        """Propose a step as a log entry of its own. Return OutOfSpace if memory or disk is short, else None.

        Components propose the same step at every poll until it has taken effect. So `name` identifies the
        step, and the call does nothing while a step with that name is waiting to be applied. It also does
        nothing if this node is not the leader, or is transferring the leadership.

        `cost` is the step's CPU time and memory, and defaults to an estimate from its size. `need` says which
        limits of memory and disk space apply, and `size_max` is the largest allowed size in bytes
        (`Admission.submit`).
        """
        group = self.group
        if not self.leads or group.driver.transferring or name in self.in_flight:
            return None
        # The slot fence checks all writes of an entry against the state at the entry's start. A write that
        # shared an entry with a freeze would get past it. So close the batch before and after the step.
        group.proposals.close_batch()
        refusal = self._admission.submit(self, Effects([effect_of(step)]), cost, need=need, size_max=size_max)
        if refusal is None:
            self.in_flight.append(name)
            group.proposals.close_batch()
        return refusal

    def deliver(self, replies: list[Reply]) -> None:
        self.pending -= len(replies)
        for reply in replies:
            self.in_flight.popleft()
            # After a failure, leave the next try to the timer. Polling at once could become a busy loop.
            if not isinstance(reply, ReplyError):
                self.wake()

    def wake(self) -> None:
        """Schedule a poll of the components. It runs later, because the caller may be applying an entry."""
        if not self._is_awake:
            self._is_awake = True
            self.group.scheduler.call_soon(self._awake)

    def _awake(self) -> None:
        self._is_awake = False
        self.group.scheduler.contain(self._poll)
