"""SAQ: run as a script, it queues three jobs that never end, and one for later. `count` counts them."""

import asyncio
import os
import sys
import time

from saq import Queue

queue = Queue.from_url(os.environ["REDIS_URL"], name="shop:mail")


async def hang(context):
    await asyncio.sleep(3_600)


settings = {"queue": queue, "functions": [("hang", hang)], "concurrency": 1}


async def main():
    if "count" in sys.argv:
        print(await queue.count("incomplete"))
    else:
        for scheduled in (0, 0, 0, int(time.time()) + 3_600):
            # A starting worker may sweep the job that it has just taken, which then needs a retry.
            await queue.enqueue("hang", scheduled=scheduled, timeout=0, retries=3)
    await queue.disconnect()


if __name__ == "__main__":
    asyncio.run(main())
