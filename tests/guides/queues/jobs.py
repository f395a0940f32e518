"""A job for Celery and RQ. `python jobs.py LIBRARY FIRST LAST DELAY_S` adds the jobs with these numbers."""

import os
import sys
import time
from pathlib import Path

import redis
from celery import Celery
from rq import Queue

app = Celery("jobs", broker=os.environ["URL"])


def work(number):
    """Record the number in the file `done`. Job 3 is in progress until the file `go` exists."""
    while number == 3 and not Path("go").exists():
        Path("busy").touch()
        time.sleep(0.02)
    with Path("done").open("a") as done:
        print(number, file=done)


task = app.task(name="work")(work)

if __name__ == "__main__":
    queue = Queue(connection=redis.from_url(os.environ["URL"]))
    for number in range(int(sys.argv[2]), int(sys.argv[3]) + 1):
        if sys.argv[1] == "Celery":
            task.apply_async([number], countdown=int(sys.argv[4]) or None)
        else:
            queue.enqueue("jobs.work", number)
