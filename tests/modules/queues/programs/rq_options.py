"""RQ with the options that keep jobs outside the queue's list. `count` counts the unfinished jobs."""

import os
import sys
from datetime import timedelta

from redis import Redis
from rq import Queue, RateLimit
from rq.job import Job

redis = Redis.from_url(os.environ["REDIS_URL"])
queue = Queue("invoices", connection=redis)
if "count" in sys.argv:
    keys = redis.scan_iter(Job.redis_job_namespace_prefix + "*", _type="hash")
    jobs = [Job.fetch(key.decode().rpartition(":")[2], redis) for key in keys]
    print(sum(job.origin == queue.name and not (job.is_finished or job.is_failed) for job in jobs))
else:
    queue.enqueue("math.sqrt", -1, failure_ttl=-1)
    endless = queue.enqueue("time.sleep", 3_600, job_timeout=4_000)
    queue.enqueue("time.sleep", 0, depends_on=endless)
    queue.enqueue_in(timedelta(hours=1), "time.sleep", 0)
    for each in (queue, Queue("other", connection=redis)) * 5:
        each.enqueue("time.sleep", 0, rate_limit=RateLimit(key="bank", concurrency=1))
