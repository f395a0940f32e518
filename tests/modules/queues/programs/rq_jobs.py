"""RQ: queues a job that fails, one that never ends, two more, and one for later."""

import os
from datetime import timedelta

from redis import Redis
from rq import Queue

queue = Queue("invoices", connection=Redis.from_url(os.environ["REDIS_URL"]))
queue.enqueue("math.sqrt", -1)
for _ in range(3):
    queue.enqueue("time.sleep", 3_600, job_timeout=4_000)
queue.enqueue_in(timedelta(hours=1), "time.sleep", 0)
