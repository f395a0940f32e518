"""Celery: the producer waits for the result of each quick job, which reaches it by pub/sub."""

import ledger
from celery import Celery

app = Celery("celery_jobs", broker=ledger.URL, backend=ledger.URL)
app.config_from_object(ledger.SETTINGS)
if ledger.HAS_REMEDY:
    app.conf.broker_transport_options = {"global_keyprefix": f"{{celery-{ledger.REMEDY}}}"}
    app.conf.result_backend_transport_options = {"global_keyprefix": f"{{celery-{ledger.REMEDY}}}"}
record = app.task(name="record")(ledger.record)

if __name__ == "__main__":
    for number in ledger.numbers():
        result = record.delay(number)
        if not ledger.JOB_S:  # in an outage, `get` gives up after two minutes
            assert result.get() == number
