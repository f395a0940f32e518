"""Celery: the producer waits for each result, which reaches it by pub/sub."""

import ledger
from celery import Celery

app = Celery("celery_jobs", broker=ledger.URL, backend=ledger.URL)
if ledger.HAS_REMEDY:
    app.conf.broker_transport_options = {"global_keyprefix": "{celery}"}
    app.conf.result_backend_transport_options = {"global_keyprefix": "{celery}"}
record = app.task(name="record")(ledger.record)

if __name__ == "__main__":
    for number in ledger.numbers():
        assert record.delay(number).get() == number
