"""Scheduler with a real event loop and real threads."""

import asyncio
import threading

import pytest

from ironkv.replication.scheduler import Scheduler


def test_a_long_script_needs_no_new_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    async def run() -> int:
        scheduler = Scheduler()
        scheduler.start()
        monkeypatch.setattr(threading.Thread, "start", refuse)
        result: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        scheduler.run_in_thread(lambda: 7, result.set_result)
        return await asyncio.wait_for(result, 10)

    assert asyncio.run(run()) == 7


def test_a_long_script_can_ask_the_event_loop() -> None:
    async def run() -> list[object]:
        scheduler = Scheduler()
        scheduler.start()
        outcomes: asyncio.Future[list[object]] = asyncio.get_running_loop().create_future()

        def work() -> list[object]:
            with pytest.raises(ZeroDivisionError):
                scheduler.run_on_loop(lambda: 1 / 0)
            return [threading.current_thread(), scheduler.run_on_loop(threading.current_thread)]

        scheduler.run_in_thread(work, outcomes.set_result)
        return await asyncio.wait_for(outcomes, 10)

    worker, loop = asyncio.run(run())
    assert worker is not loop
    assert loop is threading.main_thread()
