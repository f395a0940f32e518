"""SAQ: the producer, and the settings of the worker."""

import asyncio
import contextlib
import sys

import ledger
from redis import ResponseError
from saq import Queue

queue = Queue.from_url(ledger.URL)


async def record(context: object, *, number: int, payload: str) -> int | str:
    return ledger.record(number, payload)


async def sweep_first(context: object) -> None:
    """Sweep before the first fetch, and then not for an hour.

    SAQ's sweep takes a job that has just been fetched for an abandoned one, and runs it a second time. That
    happens whenever a worker starts on a backlog, also on a Redis that is not full.
    """
    with contextlib.suppress(ResponseError):  # a worker also survives an error of its regular sweep
        await queue.sweep(lock=3_600)


settings = {"queue": queue, "functions": [("record", record)]}
options = {}
if ledger.JOBS_WRITE:
    settings["startup"] = sweep_first
    options["ttl"] = ledger.RESULT_S


async def produce() -> None:
    for call in map(ledger.Call.of, sys.stdin):
        with call.answering():
            payload = ledger.payload(call.number, call.size)
            await queue.enqueue("record", number=call.number, payload=payload, retries=2, **options)


if __name__ == "__main__":
    asyncio.run(produce())
