"""Base of the clients that share no key with others, and so can judge each reply without the log."""

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, Final

from tests.sim.whole import scenes
from tests.sim.whole.callers import Caller, Request
from tests.sim.whole.clients import NOT_DONE, NOT_YET
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster

TOO_COSTLY: Final = ("limits.max_write_work_ms",)
"""Parts of the errors for an estimate beyond a tight limit. Later replies show that nothing was done."""


def is_error(reply: Any, *parts: str) -> bool:
    """Return whether a reply is an error that contains one of these texts."""
    return isinstance(reply, Error) and any(part in str(reply) for part in parts)


class SoleWriter(Caller, ABC):
    """Client that sends short pipelines to any node, until the middle of the calm."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        super().__init__(cluster, name)
        self._chance = cluster.knobs.chance(name)

    def go_on(self) -> None:
        cluster = self.cluster
        chance = self._chance
        if cluster.world.now > cluster.calm_from + 1500:
            self.hang_up()
            return
        if not self.waiting:
            if self.computer is None or chance.random() < 0.15:
                self._connect_anew()
            if self.computer is not None:
                self.send([self._request() for _ in range(chance.choice((1, 1, 2, 5)))])
        cluster.world.after(chance.expovariate(1 / 25), self.go_on)

    def _connect_anew(self) -> None:
        cluster = self.cluster
        self.hang_up()
        self.connect(self._chance.choice([*cluster.computers.values(), *cluster.leaders() * 3]))

    @abstractmethod
    def _request(self) -> Request:
        """Draw the next request."""

    def _is_refusal(self, reply: Any) -> bool:
        """Return whether a reply says that nothing was done, for a reason that this run can have."""
        parts = NOT_YET + scenes.REFUSALS * self.cluster.has_scenes + TOO_COSTLY * self.cluster.is_tight
        return is_error(reply, *parts) or (isinstance(reply, Error) and str(reply).startswith(NOT_DONE))
