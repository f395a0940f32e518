"""The time of scripts: it is drawn, so that a script of one command can outlast its time on the event loop.

Time passes only in `redis.call`. There the real code finds that the time is up, abandons the run, and begins
it again on the path of the thread.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Iterator
from unittest import mock

from ironkv.features.scripts import runner
from ironkv.resp.replies import Reply
from ironkv.state.commands.scripting import redis_call
from ironkv.state.commands.scripting.redis_call import IN_COMMAND, POLL_S, STATE, ScriptCommands
from ironkv.state.commands.table import Args

SLOW_CALLS_MS = (2, 4, 8, 30, 70)
"""Durations of a slow call. Each is above `POLL_S`, so the call itself polls."""


class ScriptTime:
    """Clock of all scripts of one run."""

    def __init__(self, chance: random.Random) -> None:
        assert min(SLOW_CALLS_MS) > 1000 * POLL_S
        self._chance = chance
        self._slow_share = chance.choice((0.02, 0.1, 0.4))
        self._thread_ms = chance.choice((2, 15, 60))
        self._now_ns = 0

    def now_ns(self) -> int:
        return self._now_ns

    def now_s(self) -> float:
        return self._now_ns / 1e9

    def thread_run(self, longest_ms: float) -> tuple[float, float]:
        """Draw the ms for which a run in the thread lasts before its commands, and after them."""
        whole_ms = min(self._chance.expovariate(1 / self._thread_ms), longest_ms)
        before_ms = whole_ms * self._chance.random()
        return before_ms, whole_ms - before_ms

    def delays_reads(self) -> bool:
        """Draw whether the requests that are sent during a run reach the node only together with its end."""
        return self._chance.random() < 0.4

    @contextlib.contextmanager
    def applied(self) -> Iterator[None]:
        """Replace the clocks that scripts read during the block."""
        call = ScriptCommands.call
        poll = ScriptCommands.poll

        def timed_call(calls: ScriptCommands, args: Args) -> Reply:
            if self._chance.random() < self._slow_share:
                self._now_ns += 1_000_000 * self._chance.choice(SLOW_CALLS_MS)
            return call(calls, args)

        def poll_in_calls(calls: ScriptCommands) -> None:
            if calls._memory[STATE] == IN_COMMAND:  # Lua polls by the real time, which no seed repeats
                poll(calls)

        with (
            mock.patch.object(ScriptCommands, "call", timed_call),
            mock.patch.object(ScriptCommands, "poll", poll_in_calls),
            mock.patch.object(redis_call, "perf_counter", self.now_s),
            mock.patch.object(runner, "perf_counter", self.now_s),
        ):
            yield
