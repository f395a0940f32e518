"""Lists, sorted sets and streams whose elements are whole jobs. Taskiq's queues are such lists or streams."""

from collections.abc import Iterator
from itertools import batched
from typing import Any

from ironkv.modules.queues.state.jobs import celery, payloads, sidekiq
from ironkv.modules.queues.state.jobs.job import JobRemoval, ListedJob
from ironkv.modules.queues.state.jobs.payloads import decoded, line, record
from ironkv.modules.queues.state.jobs.reader import KeyReader, QueueEntry
from ironkv.modules.queues.state.libraries.plain import ENDS
from ironkv.modules.queues.state.view import Place


def _taskiq_job(message: Any) -> ListedJob | None:
    message = record(message)
    if "task_name" not in message or "task_id" not in message:
        return None
    arguments = payloads.call_text(message.get("args"), message.get("kwargs"))
    return ListedJob(line(message["task_id"]), line(message["task_name"]), arguments)


def recognized(data: bytes) -> ListedJob | None:
    """Return the job in an element, if one of the libraries that store whole jobs has written it."""
    message = decoded(data)
    return _taskiq_job(message) or celery.job_of(message) or sidekiq.job_of(message)


def in_collection(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    for entry in reader.elements(place.prefix + place.name, ENDS[place.detail]):
        job = recognized(entry.value) or ListedJob(arguments=payloads.raw(entry.value))
        job.entry = entry
        job.note = f"score {line(entry.score)}" if entry.score else job.note
        yield job


def _entry(entry_id: bytes, fields: list[bytes]) -> ListedJob:
    job = recognized(fields[1]) if fields[:1] == [b"data"] else None
    if job is None:
        pairs = (b"%b=%b" % each for each in batched(fields, 2, strict=True))
        job = ListedJob(line(entry_id), arguments=line(b" ".join(pairs), payloads.TEXT_MAX))
    # An application may choose its own ids, which are no times.
    time_ms = payloads.unix_ms(entry_id.partition(b"-")[0])
    job.since_ms = time_ms if time_ms and time_ms > 1e12 else None
    return job


def _last_delivered(reader: KeyReader, place: Place) -> bytes | None:
    key = place.prefix + place.name
    groups = reader.call(b"XINFO", b"GROUPS", key) if reader.call(b"EXISTS", key) else None
    for group in groups or ():
        facts: dict[bytes, bytes] = dict(zip(group[::2], group[1::2], strict=True))
        if facts[b"name"] == place.detail:
            return facts[b"last-delivered-id"]
    return None


def unread(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    if (last_id := _last_delivered(reader, place)) is None:
        return
    key = place.prefix + place.name

    def removal(entry: QueueEntry) -> JobRemoval:
        is_not_pending = [b"0", b"XPENDING", key, place.detail, entry.value, entry.value, b"1"]
        return JobRemoval(entry, checks=[is_not_pending], group=place.detail)

    for entry_id, fields in reader.entries(key, last_id):
        job = _entry(entry_id, fields)
        job.entry = QueueEntry(key, "stream", 0, entry_id)
        job.plan_removal = removal
        yield job


def pending(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    if _last_delivered(reader, place) is None:
        return
    key = place.prefix + place.name
    for entry_id, consumer, idle_ms, deliveries in reader.pending(key, place.detail):
        found = reader.call(b"XRANGE", key, entry_id, entry_id)
        job = _entry(entry_id, found[0][1] if found else [])
        job.since_ms = reader.now_ms - idle_ms
        job.note = f"consumer {line(consumer)}, delivery {deliveries}{', its data is missing' * (not found)}"
        yield job
