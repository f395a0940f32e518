"""Long writes: the signal ends a write on a draft, before or after one of its changes.

All clients must then see nothing of that request, and the replicas must stay equal. Only the serial oracle
and the runs with scenes expect such refusals. The same holds for a script in its thread that takes the last
free memory.
"""

import contextlib
import sys
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Final
from unittest import mock

from msgspec.structs import replace

from ironkv.features.memory import machine_memory
from ironkv.features.scripts.busy import BusyScript
from ironkv.features.scripts.runner import Runner
from ironkv.server.admission import Admission
from ironkv.state.commands.costs.write_meter import meter_of
from ironkv.state.keyspace.draft import DraftDatabase
from tests.sim.whole import seeds

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster

STEP_S: Final = 20e-6
"""Seconds that each lookup and event of a tried write takes in a run with tight limits.

Work takes no virtual time by itself, so the writes of `scenes.COSTLY` would otherwise stay within any limit.
"""


class LongWrites:
    """Signals of the leaders of one run."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._chance = cluster.knobs.chance("long writes")
        is_expected = (cluster.is_serial or cluster.has_scenes) and cluster.seed not in seeds.UNMARKED
        self._share = self._chance.choice((0.0, 0.01, 0.05)) if is_expected else 0.0
        """Share of the lookups and events of tried writes that get a signal."""
        self._growth = cluster.knobs.chance("growing scripts")
        may_grow = is_expected and cluster.seed not in seeds.WITHOUT_GROWING_SCRIPTS
        self._share_of_looks = self._growth.choice((0.0, 0.1, 0.3)) if may_grow else 0.0
        """Share of the looks at a script's thread that find the process larger."""

    def _growing(self, watch: Callable[[Runner, BusyScript], None]) -> Callable[[Runner, BusyScript], None]:
        def growing(runner: Runner, busy: BusyScript) -> None:
            if not self._cluster.stormy or self._growth.random() >= self._share_of_looks:
                watch(runner, busy)
                return
            with (
                mock.patch.object(Admission, "process_bytes", return_value=busy.process_bytes + (1 << 30)),
                mock.patch.object(machine_memory, "free_for_query", return_value=self._growth.randint(-1, 0)),
            ):
                watch(runner, busy)

        return growing

    def _signalled(self, method: Callable[..., Any]) -> Callable[..., Any]:
        def signalled(*args: Any, **named: Any) -> Any:
            cluster = self._cluster
            process = cluster.world.turn_of and cluster.world.turn_of.process
            frame = sys._getframe()
            meter = meter_of(frame) if process else None
            if meter is not None and cluster.is_tight:
                cluster.world.stopwatch.advance(STEP_S)
            if meter is not None and cluster.stormy and self._chance.random() < self._share:
                assert process
                # A lower limit ends the write as well as more time would.
                cluster.world.stopwatch.advance(self._chance.choice((0.001, 0.15)))
                limits = meter.limits
                meter.limits = replace(limits, write_ns=1)
                try:
                    process.busy_signal.handle(frame, 0.0)
                    process.busy_signal.check_memory(frame)
                finally:
                    meter.limits = limits
            return method(*args, **named)

        return signalled

    @contextlib.contextmanager
    def applied(self) -> Iterator[None]:
        """Deliver signals during the block."""
        with contextlib.ExitStack() as stack:
            growing = self._growing(Runner._watch_memory)
            stack.enter_context(mock.patch.object(Runner, "_watch_memory", growing))
            for name in ("find", "notify") if self._share or self._cluster.is_tight else ():
                signalled = self._signalled(getattr(DraftDatabase, name))
                stack.enter_context(mock.patch.object(DraftDatabase, name, signalled))
            yield
