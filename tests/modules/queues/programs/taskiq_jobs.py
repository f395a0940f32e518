"""Taskiq: run as a script, it queues three jobs that never end. It has no count, so `count` asks Redis."""

import asyncio
import os
import sys

import redis
import taskiq_redis

broker = getattr(taskiq_redis, os.environ["BROKER"])(os.environ["REDIS_URL"])


@broker.task("hang")
async def hang():
    await asyncio.sleep(3_600)


async def main():
    await broker.startup()
    for _ in range(3):
        await hang.kiq()
    await broker.shutdown()


if "count" in sys.argv:
    client = redis.from_url(os.environ["REDIS_URL"])
    print(client.xlen("taskiq") if "Stream" in os.environ["BROKER"] else client.llen("taskiq"))
elif __name__ == "__main__":
    asyncio.run(main())
