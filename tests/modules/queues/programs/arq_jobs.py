"""arq: run as a script, it queues three jobs that never end, and one for later. `count` counts them."""

import asyncio
import os
import sys

from arq import create_pool
from arq.connections import RedisSettings


async def hang(context):
    await asyncio.sleep(3_600)


class WorkerSettings:
    functions = (hang,)
    redis_settings = RedisSettings.from_dsn(os.environ["REDIS_URL"])
    queue_name = os.environ.get("QUEUE", "arq:queue")
    max_jobs = 1


async def main():
    pool = await create_pool(WorkerSettings.redis_settings, default_queue_name=WorkerSettings.queue_name)
    if "count" in sys.argv:
        print(len(await pool.queued_jobs()))
    else:
        for delay_s in (0, 0, 0, 3_600):
            await pool.enqueue_job("hang", _defer_by=delay_s)
    await pool.aclose()


if __name__ == "__main__":
    asyncio.run(main())
