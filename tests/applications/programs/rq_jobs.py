"""RQ: the producer."""

import ledger
import redis
from rq import Queue

queue = ledger.SETTINGS["queue"] if ledger.SETTINGS else Queue(connection=redis.from_url(ledger.URL))


def submit(call: ledger.Call) -> None:
    payload = ledger.payload(call.number, call.size)
    queue.enqueue(ledger.record, call.number, payload, retry=ledger.SETTINGS.get("retry"))


ledger.produce(submit)
