"""RQ: the producer."""

import ledger
import redis
from rq import Queue, Retry

queue = ledger.SETTINGS["queue"] if ledger.SETTINGS else Queue(connection=redis.from_url(ledger.URL))
retry = Retry(max=1) if ledger.FAILS_ONCE else ledger.SETTINGS.get("retry")
options = {"result_ttl": ledger.RESULT_S} if ledger.JOBS_WRITE else {}


def submit(call: ledger.Call) -> None:
    payload = ledger.payload(call.number, call.size)
    queue.enqueue(ledger.record, call.number, payload, retry=retry, **options)


ledger.produce(submit)
