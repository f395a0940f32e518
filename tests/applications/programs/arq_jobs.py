"""arq: the producer, and the settings of the worker."""

import asyncio
import sys

import ledger
from arq import Retry, create_pool
from arq.connections import RedisSettings


async def record(context: object, number: int, payload: str) -> int | str:
    try:
        return ledger.record(number, payload)
    except ledger.FirstRun:
        raise Retry(defer=1) from None


class WorkerSettings:
    functions = (record,)
    redis_settings = RedisSettings.from_dsn(ledger.URL)


async def produce() -> None:
    pool = await create_pool(WorkerSettings.redis_settings)
    for call in map(ledger.Call.of, sys.stdin):
        with call.answering():
            job = await pool.enqueue_job("record", call.number, ledger.payload(call.number, call.size))
            assert job is not None, "its WATCH has failed"


if __name__ == "__main__":
    asyncio.run(produce())
