"""Celery with the options that change its keys. `count` counts the jobs that no live worker holds."""

import json
import os
import sys
import time

from celery import Celery

app = Celery("celery_options", broker=os.environ["REDIS_URL"])
app.conf.broker_transport_options = json.loads(os.environ["OPTIONS"])
app.conf.task_default_queue = os.environ["QUEUE"]
app.conf.worker_prefetch_multiplier = 1


@app.task(name="hang")
def hang():
    time.sleep(3_600)


if "count" in sys.argv:
    with app.connection() as connection:
        channel = connection.default_channel
        held = 0 if app.control.ping(timeout=10, limit=1) else channel.client.hlen(channel.unacked_key)
        print(channel.queue_declare(os.environ["QUEUE"]).message_count + held)
elif __name__ == "__main__":
    for priority in range(10):
        hang.apply_async(priority=priority)
