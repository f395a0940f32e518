"""Celery: single jobs, countdowns, groups and chords. Their results reach the producer by pub/sub."""

import time
from collections.abc import Iterator

import ledger
from celery import Celery, Signature, chord, group

LEAD_MAX = 40

app = Celery("celery_jobs")  # URLs that are given here would override those of the settings
app.config_from_object({"broker_url": ledger.URL, "result_backend": ledger.URL} | ledger.SETTINGS)
if ledger.HAS_REMEDY:
    app.conf.broker_transport_options = {"global_keyprefix": f"{{celery-{ledger.REMEDY}}}"}
    app.conf.result_backend_transport_options = {"global_keyprefix": f"{{celery-{ledger.REMEDY}}}"}
if ledger.HAS_ONE_MORE_KEY:
    import one_more_key

    one_more_key.patch_kombu()
app.set_default()  # for the producer's threads
retries = {"autoretry_for": (ledger.FirstRun,), "default_retry_delay": 1} if ledger.FAILS_ONCE else {}
record = app.task(name="record", ignore_result=False, **retries)(ledger.record)
record_only = app.task(name="record_only", ignore_result=True)(ledger.record)


@app.task(name="fetch", ignore_result=False)
def fetch(number: int, payload: str, size: int) -> str:
    ledger.record(number, payload, duration_s=0)
    return "x" * size


@app.task(name="add_sizes", ignore_result=False)
def add_sizes(results: list[str]) -> int:
    return sum(map(len, results))


def tasks_of(call: ledger.Call) -> Iterator[Signature]:
    """Yield the tasks of a group, at most `LEAD_MAX` ahead of the worker.

    So the results of a large group pile up unread while the group is still being sent, as they do if the
    workers are fast. On a busy machine, the producer would otherwise finish first.
    """
    for number in call.numbers:
        deadline = time.monotonic() + 5  # the job may be lost
        while number - LEAD_MAX in call.numbers and time.monotonic() < deadline:
            if ledger.has_run(number - LEAD_MAX):
                break
            time.sleep(0.02)
        yield fetch.s(number, ledger.payload(number, 0), call.size)


def submit(call: ledger.Call) -> None:
    arguments = call.number, ledger.payload(call.number, call.size)
    match call.kind:
        case "result":
            result = record.delay(*arguments)
            if not ledger.JOB_S:  # in an outage, `get` gives up after two minutes
                assert result.get() == call.number
            return
        case "kept":  # nobody waits for the result, which the defaults store all the same
            record.delay(*arguments)
            return
        case "job":
            record_only.delay(*arguments)
            return
        case "get":
            result, expected = record.delay(*arguments), call.number
        case "countdown":
            result, expected = record.apply_async(arguments, countdown=2), call.number
        case "group":
            result, expected = group(tasks_of(call)).delay(), ["x" * call.size] * call.count
        case "chord":
            result, expected = chord([*tasks_of(call)])(add_sizes.s()), call.size * call.count
    call.answer("accepted")
    assert result.get() == expected


if __name__ == "__main__":
    ledger.produce(submit)
