"""Sidekiq: whole jobs in JSON. The sorted sets `schedule`, `retry` and `dead` mix the jobs of all queues."""

from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import islice
from typing import Any

from ironkv.modules.queues.state.jobs import payloads
from ironkv.modules.queues.state.jobs.job import ListedJob
from ironkv.modules.queues.state.jobs.payloads import TEXT_MAX, decoded, line, record
from ironkv.modules.queues.state.jobs.reader import KeyReader, QueueEntry
from ironkv.modules.queues.state.view import Place
from ironkv.resp.quoting import decode_text


def _time_ms(value: Any) -> float | None:
    """Return a time that is in seconds, or since version 8 in milliseconds."""
    return payloads.unix_ms(value, 1000) or payloads.unix_ms(value)


def job_of(message: Any) -> ListedJob | None:
    """Return the job in a decoded payload, or None if this is no job of Sidekiq."""
    message = record(message)
    if "jid" not in message or "class" not in message:
        return None
    args = message.get("args", [])
    match args:
        case [{"arguments": inner}] if "wrapped" in message:  # Active Job
            args = inner
    times = (_time_ms(message.get(each)) for each in ("created_at", "enqueued_at", "failed_at", "retried_at"))
    error = [line(message.get("error_class")), line(message.get("error_message"), TEXT_MAX)]
    frames = decoded(payloads.inflated(payloads.from_base64(message.get("error_backtrace"))))
    frames = [each for each in frames if type(each) is str] if type(frames) is list else []
    return ListedJob(
        line(message["jid"]),
        line(message.get("wrapped") or message["class"]),
        payloads.json_text(args),
        max(filter(None, times), default=None),
        error=": ".join(filter(None, error)),
        traceback=payloads.traceback_text("\n".join(frames), from_end=False),
    )


def waiting(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    for entry in reader.elements(b"%bqueue:%b" % (place.prefix, place.name), "right"):
        job = job_of(decoded(entry.value)) or ListedJob(arguments=payloads.raw(entry.value))
        job.entry = entry
        yield job
    yield from _with_delay(reader, place, is_due=True)


def running(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    for process in reader.members(place.prefix + b"processes"):
        for suffix in (b":work", b":workers"):  # the second before version 6.4.2
            key = place.prefix + process + suffix
            for _, data in reader.with_values(reader.field_names(key), key):
                work = record(decoded(data))
                if work.get("queue") != decode_text(place.name):
                    continue
                payload = work.get("payload")
                message = decoded(payload.encode("utf-8", "replace")) if type(payload) is str else payload
                job = job_of(message) or ListedJob(arguments=payloads.raw(data))
                job.since_ms = _time_ms(work.get("run_at"))
                job.note = f"worker {line(process)}"
                yield job


def _of_queue(place: Place, entries: Iterable[QueueEntry]) -> Iterator[ListedJob]:
    """Yield the queue's jobs among those of a shared set, each with its score as `due_ms`."""
    for entry in entries:
        message = record(decoded(entry.value))
        if message.get("queue") == decode_text(place.name) and (job := job_of(message)):
            job.entry = entry
            job.due_ms = _time_ms(entry.score)
            yield job


def _with_delay(reader: KeyReader, place: Place, *, is_due: bool) -> Iterator[ListedJob]:
    sets = []
    for key in (place.prefix + b"retry", place.prefix + b"schedule"):
        due = reader.count_up_to(key, reader.now_ms // 1000)
        entries = islice(reader.elements(key, "min"), due) if is_due else reader.elements(key, "min", due)
        sets.append(_of_queue(place, entries))
    return merge(*sets, key=lambda job: job.due_ms or 0)


def delayed(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    return _with_delay(reader, place, is_due=False)


def failed(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    for job in _of_queue(place, reader.elements(place.prefix + b"dead", "max")):
        job.since_ms = job.due_ms
        job.due_ms = None
        yield job
