"""SAQ: each job is a key with JSON. The lists `queued` and `active` and the set `incomplete` name these keys.

The score in `incomplete` is the time at which a delayed job is due, and 0 for all other jobs.
"""

from collections.abc import Iterator
from functools import partial
from itertools import islice

from ironkv.modules.queues.state.jobs import payloads
from ironkv.modules.queues.state.jobs.job import JobRemoval, ListedJob
from ironkv.modules.queues.state.jobs.payloads import decoded, line, record
from ironkv.modules.queues.state.jobs.reader import KeyReader, QueueEntry
from ironkv.modules.queues.state.view import Place


def _job(key: bytes, data: bytes) -> ListedJob:
    fields = record(decoded(data))
    if "function" not in fields:
        return ListedJob(line(key), arguments=payloads.raw(data), note="its data is missing" * (not data))
    times = (payloads.unix_ms(fields.get(each)) for each in ("queued", "started", "completed"))
    traceback = payloads.traceback_text(fields.get("error"))
    return ListedJob(
        line(fields.get("key")),
        line(fields["function"]),
        payloads.call_text(None, fields.get("kwargs")),
        max(filter(None, times), default=None),
        error=payloads.python_error(fields.get("error")),
        traceback=traceback,
    )


def _key(place: Place, suffix: bytes) -> bytes:
    return b"%b%b:%b" % (place.prefix, place.name, suffix)


def _removal(place: Place, entry: QueueEntry) -> JobRemoval:
    incomplete = _key(place, b"incomplete")
    # A delayed job that has become due has the score 0, and a worker may have it already.
    checks = [[entry.score, b"ZSCORE", incomplete, entry.value]] if entry.score else []
    return JobRemoval(entry, [[b"ZREM", incomplete, entry.value], [b"DEL", entry.value]], checks)


def _queued(reader: KeyReader, place: Place, entry: QueueEntry) -> ListedJob:
    job = _job(entry.value, reader.string(entry.value))
    job.entry = entry
    job.plan_removal = partial(_removal, place)
    job.due_ms = payloads.unix_ms(entry.score, 1000)
    return job


def waiting(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    for entry in reader.elements(_key(place, b"queued"), "left"):
        yield _queued(reader, place, entry)
    key = _key(place, b"incomplete")
    first = reader.count_up_to(key, 0)
    due = reader.count_up_to(key, reader.now_ms // 1000) - first  # only a worker moves these to the list
    for entry in islice(reader.elements(key, "min", first), max(due, 0)):
        yield _queued(reader, place, entry)


def running(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    entries = reader.elements(_key(place, b"active"), "left")
    return (_job(entry.value, reader.string(entry.value)) for entry in entries)


def delayed(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    key = _key(place, b"incomplete")
    for entry in reader.elements(key, "min", reader.count_up_to(key, reader.now_ms // 1000)):
        yield _queued(reader, place, entry)


def failed(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    """Search the queue's jobs, because no key lists the finished ones."""
    jobs = []
    for key in reader.keys(b"saq:job:%b:" % (place.prefix + place.name).removeprefix(b"saq:")):
        data = reader.string(key)
        if record(decoded(data)).get("status") in ("failed", "aborted"):
            job = _job(key, data)
            job.entry = QueueEntry(key, "key", 0, data)
            jobs.append(job)
    return iter(sorted(jobs, key=lambda job: -(job.since_ms or 0)))
