"""Dramatiq: run as a script, it queues a job that fails, five that never end, and two with a delay."""

import os
import sys
import time

import dramatiq
from dramatiq.brokers.redis import RedisBroker

dramatiq.set_broker(RedisBroker(url=os.environ["REDIS_URL"]))


@dramatiq.actor(queue_name="exports", max_retries=0)
def sleep(seconds):
    time.sleep(seconds)


if "count" in sys.argv:
    # `do_qsize` counts the jobs that its own process holds twice, and this process holds none.
    print(dramatiq.get_broker().do_qsize("exports"))
elif __name__ == "__main__":
    for seconds in (-1, *[3_600] * 5):
        sleep.send(seconds)
    sleep.send_with_options(args=(0,), delay=3_600_000)
    sleep.send_with_options(args=(0,), delay=1)
