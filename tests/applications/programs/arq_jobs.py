"""arq: the producer, and the settings of the worker."""

import asyncio

import ledger
from arq import create_pool
from arq.connections import RedisSettings


async def record(context: object, number: int) -> int:
    return ledger.record(number)


class WorkerSettings:
    functions = (record,)
    redis_settings = RedisSettings.from_dsn(ledger.URL)


async def produce() -> None:
    pool = await create_pool(WorkerSettings.redis_settings)
    for number in ledger.numbers():
        assert await pool.enqueue_job("record", number) is not None, "its WATCH has failed"


if __name__ == "__main__":
    asyncio.run(produce())
