"""Exceptions at drawn places: in marked requests before they are submitted, and in all background work.

A marked request may get the error, and has then not happened, which the check of the history verifies. No
other request may notice anything.

After an exception in a timer or a periodic job, a node must exit with status 75 or ask for a restart, and the
proxy must ask (design/faults-of-a-node.md). An operator restarts that process, at the end of the
storm at the latest. Until then, any part of it may hang, but no reply may be wrong.
"""

import sys
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from ironkv.errors import FatalError, FatalInternalError, reply_for
from tests.sim.checks import must
from tests.sim.whole import seeds
from tests.support.exceptions import (
    BackgroundCountdown,
    Countdown,
    Planted,
    PlantedMemoryError,
    marked,
    raising,
    raising_in_marked_requests,
)

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer, Process
    from tests.sim.whole.proxies import Proxies

REPLIES: Final = tuple(str(reply_for(kind())) for kind in (Planted, PlantedMemoryError))
MEAN_CALLS: Final = 6
"""Mean number of calls in front of the exception. A SET needs about four to be submitted, and EXEC thirty."""
FIRST_MS: Final = 1_000.0
"""Time from which background work fails. Earlier, the nodes have no clients, and the jobs do nothing."""
RESTART_MS: Final = 1_500.0
"""Mean time after which the operator restarts a node that asks for it."""


def _was_caught_by_snapshot(error: Planted) -> bool:
    """Return whether a snapshot has caught this lack of memory. The node then needs no restart."""
    trace = error.__traceback__  # begins at the function that has caught the exception
    catcher = "" if trace is None else trace.tb_frame.f_code.co_qualname
    catchers = ("CaptureEncoder.step", "Capture._detach", "SnapshotStore.verify")
    return isinstance(error, MemoryError) and catcher in catchers


class Exceptions:
    """The exceptions of one run."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._chance = chance = cluster.knobs.chance("exceptions")
        self._share = 0.0
        """Share of the requests that meet a countdown."""
        if cluster.seed not in seeds.PLAIN:
            self._share = chance.choice((0.0, 0.0, 0.05, 0.3))
        self._spares_timers = cluster.seed in seeds.WITHOUT_FAILING_TIMERS
        self._background_share = 0.0 if self._spares_timers else chance.choice((0.0, 0.0, 0.03, 0.2))
        """Chance that the first run of some background work meets a countdown. The n-th run has 1/n of it."""
        self.hits_proxy = (
            cluster.seed not in seeds.WITHOUT_FAILING_PROXY
            and cluster.knobs.chance("failing proxy").random() < 0.5
        )
        """Whether the proxy's timers fail, too. Its clients then accept closed connections."""
        self._runs = Counter[object]()

    def applied(self) -> AbstractContextManager[None]:
        return raising_in_marked_requests(self._countdown)

    def mark_some(self, commands: list[list[bytes]]) -> None:
        """Perhaps mark the last command of an operation, whose reply tells the outcome."""
        if self._chance.random() < self._share:
            commands[-1][0] = marked(commands[-1][0])

    def explains(self, command: list[bytes], error: str) -> bool:
        """Return whether an error is the reply to an exception in this command."""
        return command[0] == marked(command[0]) and error in REPLIES

    def _countdown(self) -> Countdown | None:
        if not self._cluster.stormy:
            return None
        kind = self._chance.choice((Planted, PlantedMemoryError))
        return Countdown(int(self._chance.expovariate(1 / MEAN_CALLS)), kind("planted"))

    # -- background work

    def disturb_jobs(self, process: Process) -> None:
        """Let the periodic jobs of a node raise exceptions."""
        for group in process.cron._groups:
            for number, job in enumerate(group.jobs):
                if not self._spares_timers:
                    group.jobs[number] = partial(self.run, process.computer, job)
                elif self._share and str(job.__module__).startswith("ironkv.features."):
                    group.jobs[number] = raising(job, partial(self._countdown_of_old_seeds, process))

    def _countdown_of_old_seeds(self, process: Process) -> Countdown | None:
        countdown = self._countdown() if self._chance.random() < self._share else None
        process.may_hang |= countdown is not None
        return countdown

    def run(self, computer: Computer, work: Callable[..., Any], *args: Any) -> None:
        """Run the work of a timer or a periodic job, perhaps with an exception."""
        process = computer.process
        if process is None or not self._is_hit(work):
            work(*args)
            return
        self._run_with_countdown(partial(work, *args), partial(self._note_failure, process))

    def run_in_proxy(self, proxies: Proxies, work: Callable[[], None]) -> None:
        """Run the work of a timer of the proxy, perhaps with an exception."""
        if not (self.hits_proxy and self._is_hit(work)):
            work()
            return
        try:
            self._run_with_countdown(work, partial(self._note_failure_of_proxy, proxies))
        except Planted as error:  # a real event loop passes it on like this
            proxies.proxy.internal_errors.add(None, error)

    def _run_with_countdown(self, work: Callable[[], object], on_failure: Callable[[str], None]) -> None:
        """Run `work`. If the exception is raised, call `on_failure` with a description."""
        kind = self._chance.choice((Planted, PlantedMemoryError))
        error = kind("planted")
        countdown = BackgroundCountdown(int(self._chance.expovariate(1 / MEAN_CALLS)), error)
        countdown.start(sys._getframe())
        try:
            work()
        finally:
            sys.setprofile(None)
            if countdown.raised_in and not _was_caught_by_snapshot(error):
                on_failure(f"a {kind.__name__} in {countdown.raised_in}")

    def _is_hit(self, work: object) -> bool:
        """Draw whether this run meets a countdown. Rare work must get its share beside the frequent."""
        is_time = self._cluster.stormy and self._cluster.world.now >= FIRST_MS
        if not (self._background_share and is_time) or sys.getprofile() is not None:
            return False
        while isinstance(work, partial):
            work = work.func
        name = getattr(work, "__code__", type(work))
        self._runs[name] += 1
        return self._chance.random() < self._background_share / self._runs[name]

    def _note_failure(self, process: Process, failure: str) -> None:
        computer = process.computer
        self._cluster.tell(f"{computer.name} gets {failure}")
        process.may_hang = True

        def attend() -> None:
            must(bool(process.scheduler.internal_errors.first), f"{computer.name} hides {failure}")
            computer.later(self._chance.expovariate(1 / RESTART_MS), process.stop)

        computer.later(0, attend)  # a node that exits for the exception does not run this

    def _note_failure_of_proxy(self, proxies: Proxies, failure: str) -> None:
        cluster = self._cluster
        cluster.tell(f"the proxy gets {failure}")
        proxies.has_failed = True
        proxy = proxies.proxy
        cluster.world.after(0, lambda: must(bool(proxy.internal_errors.first), f"the proxy hides {failure}"))
        cluster.world.after(self._chance.expovariate(1 / RESTART_MS), proxies.restart_if_needed)

    def check_exit(self, computer: Computer, fault: FatalError) -> bool:
        """Return whether a node exits for a planted exception. If so, its supervisor must restart it."""
        cause: BaseException | None = fault
        while cause is not None and not isinstance(cause, Planted):
            cause = cause.__cause__ or cause.__context__
        if cause is not None:
            must(isinstance(fault, FatalInternalError), f"{computer.name} would not be restarted: {fault}")
        return cause is not None
