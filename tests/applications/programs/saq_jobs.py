"""SAQ: the producer, and the settings of the worker."""

import asyncio
import sys

import ledger
from saq import Queue

queue = Queue.from_url(ledger.URL)


async def record(context: object, *, number: int, payload: str) -> int | str:
    return ledger.record(number, payload)


settings = {"queue": queue, "functions": [("record", record)]}


async def produce() -> None:
    for call in map(ledger.Call.of, sys.stdin):
        with call.answering():
            payload = ledger.payload(call.number, call.size)
            await queue.enqueue("record", number=call.number, payload=payload, retries=2)


if __name__ == "__main__":
    asyncio.run(produce())
