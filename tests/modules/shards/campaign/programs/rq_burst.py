"""RQ: dependent, failing and retried jobs, run by a worker. `REMEDY` gives all keys a hash tag."""

import os

if os.environ["REMEDY"]:
    os.environ["RQ_KEY_PREFIX"] = "{rq}"

import redis
from rq import Queue, Retry, Worker

connection = redis.from_url(os.environ["URL"])
work = Queue("work", connection=connection)
mail = Queue("mail", connection=connection)
first = work.enqueue("operator.add", 2, 3)
behind = mail.enqueue("operator.add", 20, 30, depends_on=first)
failing = work.enqueue("operator.truediv", 1, 0, retry=Retry(max=1))
Worker([work, mail], connection=connection).work(burst=True, with_scheduler=True)
alone = work.enqueue("operator.add", 1, 1)
Worker([work], connection=connection).work(burst=True)  # with a single queue, it takes jobs by LMOVE
assert [job.return_value(refresh=True) for job in (first, behind, alone)] == [5, 50, 2]
assert failing.id in work.failed_job_registry.get_job_ids()
