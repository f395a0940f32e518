"""RQ: the producer."""

import ledger
import redis
from rq import Queue

queue = Queue(connection=redis.from_url(ledger.URL))
for number in ledger.numbers():
    queue.enqueue(ledger.record, number)
