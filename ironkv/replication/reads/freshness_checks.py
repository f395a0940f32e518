"""Freshness checks: find out in the background whether this node's copy of the ACL users is up to date.

A node checks logins against its own copy of the ACL users. A change of users is acknowledged once all
reachable nodes have applied it (`writes.barriers`). But a node that is cut off, paused or merely slow is not
waited for. It keeps accepting a revoked password, and cannot tell that from its own state. So code that
relies on the users for longer than one request, as a login does, calls `FreshnessChecks.request`. Later, the
method `has` tells that code whether the node has applied everything that was acknowledged before that call.

Each check is a ReadIndex round. Unlike the round for a read, it is repeated until it succeeds, and no client
has to wait for it. So an operator can still log in to a node that has lost its majority.
"""

from functools import partial

from ironkv.replication.events import Event
from ironkv.replication.group import Group


class FreshnessChecks:
    """Freshness checks of this node. They are numbered, and a successful check confirms all earlier ones."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._requested = 1  # the start of the node asks for the first one (`startup_catch_up`)
        self._confirmed = 0
        self._asked = 0
        """Highest number for which a round has begun and has not failed."""
        self._is_scheduled = False
        self.advanced: Event[[]] = Event()
        """`has` has become true for further numbers."""
        group.events.role_changed.subscribe(self._ask)
        group.cron.every(0.0, self._ask)

    @property
    def is_needless(self) -> bool:
        """Whether this node leads with a lease, and so knows without a round that its state is current."""
        group = self._group
        # `Group.has_lease` would also set the time of the keyspace, and an entry may be half applied.
        return group.leading and group.scheduler.monotonic_ms() < group.driver.readable_until

    def request(self) -> int:
        """Return a number for `has`, which stands for all that the cluster has acknowledged until now."""
        if self.is_needless:
            return 0
        self._requested += 1
        if not self._is_scheduled:  # all requests of this loop turn share a round
            self._group.scheduler.call_soon(self._ask)
            self._is_scheduled = True
        return self._requested

    def has(self, number: int) -> bool:
        """Return whether this node is known to have applied all that `number` stands for."""
        return number <= self._confirmed

    def _ask(self) -> None:
        self._is_scheduled = False
        group = self._group
        if self._asked < self._requested and not group.loading and group.leader_to_ask() is not None:
            group.confirm(partial(self._on_round_ended, self._requested))
            self._asked = self._requested

    def _on_round_ended(self, number: int, is_current: bool) -> None:
        if not is_current:
            self._asked = self._confirmed  # the next call of `_ask` repeats the round
        elif number > self._confirmed:
            self._confirmed = number
            self.advanced()
