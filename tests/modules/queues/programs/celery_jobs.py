"""Celery: run as a script, it queues jobs. The job `hang` never ends."""

import os
import time

from celery import Celery

app = Celery("celery_jobs", broker=os.environ["REDIS_URL"])


@app.task(name="hang")
def hang():
    time.sleep(3_600)


if __name__ == "__main__":
    for priority in (0, 0, 0, 3, 9):
        hang.apply_async(priority=priority)
    other = Celery("other", broker=os.environ["REDIS_URL"], backend="rpc://")
    other.conf.broker_transport_options = {
        "global_keyprefix": "{shop}:",
        "priority_steps": [*range(10)],
        "sep": ":",
    }
    for priority in (1, 7):
        other.send_task("hang", queue="mail", priority=priority)
