"""RQ: the producer."""

import ledger
import redis
from rq import Queue

queue = ledger.SETTINGS["queue"] if ledger.SETTINGS else Queue(connection=redis.from_url(ledger.URL))
for number in ledger.numbers():
    queue.enqueue(ledger.record, number, retry=ledger.SETTINGS.get("retry"))
