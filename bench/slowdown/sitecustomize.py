"""Planted slowdown (`tools/bench regression --plant 25`), which shows that the verdict can fail.

Python imports this module at its start if this folder is in PYTHONPATH. A timer then interrupts the main
thread every few milliseconds of CPU time, and wastes `BENCH_SLOWDOWN_PERCENT` of the CPU time that the
process has used for its real work. Like slower code, that delays the event loop.

The interruptions themselves cost about 5 % more, so `--plant 25` is measured as about 1.3.
"""

import os
import signal
import time

INTERVAL_S = 0.002


class Slowdown:
    def __init__(self, percent: float) -> None:
        self._share = percent / 100
        self._wasted_s = 0.0
        self._is_wasting = False

    def waste(self, *_: object) -> None:
        if self._is_wasting:  # the timer has interrupted its own handler
            return
        self._is_wasting = True
        began = time.thread_time()
        due_s = self._share * (time.process_time() - self._wasted_s) - self._wasted_s
        while (spent_s := time.thread_time() - began) < due_s:
            pass
        self._wasted_s += spent_s
        self._is_wasting = False


if __name__ == "sitecustomize":
    # A node uses the two other interval timers itself.
    signal.signal(signal.SIGVTALRM, Slowdown(float(os.environ["BENCH_SLOWDOWN_PERCENT"])).waste)
    signal.siginterrupt(signal.SIGVTALRM, False)  # LMDB would treat an interrupted sync as a failed one
    signal.setitimer(signal.ITIMER_VIRTUAL, INTERVAL_S, INTERVAL_S)
