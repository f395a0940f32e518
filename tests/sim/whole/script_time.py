"""The time of scripts: it is drawn, so that a script of one command can outlast its time on the event loop.

Time passes only in `redis.call`. There the real code finds that the time is up, abandons the run, and begins
it again on the path of the thread.
"""

import contextlib
import random
import sys
from collections.abc import Iterator
from typing import Any
from unittest import mock

from ironkv.features.scripts.runner import Runner, ScriptResult
from ironkv.resp.replies import Reply
from ironkv.state.commands.scripting.redis_call import POLL_S, ScriptCommands
from ironkv.state.commands.table import Args
from tests.sim.whole.world import Stopwatch

SLOW_CALLS_MS = (2, 4, 30, 110, 150)
"""Durations of a slow call. Each is above `POLL_S`, so the call itself polls."""


class ScriptTime:
    """Durations of all scripts of one run."""

    def __init__(self, chance: random.Random, stopwatch: Stopwatch) -> None:
        assert min(SLOW_CALLS_MS) > 1000 * POLL_S
        self._chance = chance
        self._slow_share = chance.choice((0.02, 0.1, 0.4))
        self._thread_ms = chance.choice((2, 15, 60))
        self._stopwatch = stopwatch
        self.forced_ms = 0.0
        """Time that each script with a command takes in the thread; 0 if the times are drawn."""

    def thread_run(self, longest_ms: float) -> tuple[float, float]:
        """Draw the ms for which a run in the thread lasts before its commands, and after them."""
        if self.forced_ms:
            return self.forced_ms, 0.0
        whole_ms = min(self._chance.expovariate(1 / self._thread_ms), longest_ms)
        before_ms = whole_ms * self._chance.random()
        return before_ms, whole_ms - before_ms

    def delays_reads(self) -> bool:
        """Draw whether the requests that are sent during a run reach the node only together with its end."""
        return not self.forced_ms and self._chance.random() < 0.4

    @contextlib.contextmanager
    def applied(self) -> Iterator[None]:
        """Let the stopwatch show the drawn durations of scripts during the block."""
        call = ScriptCommands.call
        poll = ScriptCommands.poll
        run_on_loop = Runner.run_on_loop

        def timed_run(*args: Any) -> ScriptResult:
            self._stopwatch.is_stopped = True
            try:
                return run_on_loop(*args)
            finally:
                self._stopwatch.is_stopped = False

        def timed_call(calls: ScriptCommands, args: Args) -> Reply:
            if self.forced_ms:
                self._stopwatch.advance(max(SLOW_CALLS_MS) / 1000)
            elif self._chance.random() < self._slow_share:
                self._stopwatch.advance(self._chance.choice(SLOW_CALLS_MS) / 1000)
            return call(calls, args)

        def poll_in_calls(calls: ScriptCommands) -> None:
            # Lua itself polls by the real time, which no seed repeats.
            if sys._getframe(1).f_code is ScriptCommands._admit.__code__:
                poll(calls)

        with (
            mock.patch.object(ScriptCommands, "call", timed_call),
            mock.patch.object(ScriptCommands, "poll", poll_in_calls),
            mock.patch.object(Runner, "run_on_loop", timed_run),
        ):
            yield
