"""Celery: the producer waits for each result, which reaches it by pub/sub."""

import ledger
from celery import Celery

app = Celery("celery_jobs", broker=ledger.URL, backend=ledger.URL)
record = app.task(name="record")(ledger.record)

if __name__ == "__main__":
    for number in ledger.numbers():
        assert record.delay(number).get() == number
