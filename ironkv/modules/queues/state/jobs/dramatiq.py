"""Dramatiq: ids in a list, and messages in a hash. `.DQ` has the delayed jobs, and `.XQ` the dead ones.

A worker moves the ids that it fetches into a set of its own. It fetches delayed jobs early, and holds them.
"""

from collections.abc import Iterable, Iterator

from ironkv.modules.queues.state.jobs import payloads
from ironkv.modules.queues.state.jobs.job import JobRemoval, ListedJob
from ironkv.modules.queues.state.jobs.payloads import decoded, line, record
from ironkv.modules.queues.state.jobs.reader import KeyReader, QueueEntry
from ironkv.modules.queues.state.view import Place


def _job(stored_id: bytes, data: bytes) -> ListedJob:
    message = record(decoded(data))
    if "actor_name" not in message:
        return ListedJob(
            line(stored_id), arguments=payloads.raw(data), note="its data is missing" * (not data)
        )
    options = record(message.get("options"))
    traceback = payloads.traceback_text(options.get("traceback"))
    return ListedJob(
        line(message.get("message_id")),
        line(message["actor_name"]),
        payloads.call_text(message.get("args"), message.get("kwargs")),
        payloads.unix_ms(options.get("requeue_timestamp") or message.get("message_timestamp")),
        payloads.unix_ms(options.get("eta")),
        payloads.python_error(options.get("traceback")),
        traceback,
    )


def _removal(entry: QueueEntry) -> JobRemoval:
    return JobRemoval(entry, [[b"HDEL", entry.key + b".msgs", entry.value]])


def _queued(reader: KeyReader, key: bytes, entries: Iterable[QueueEntry]) -> Iterator[ListedJob]:
    for entry, data in reader.with_values(entries, key + b".msgs"):
        job = _job(entry.value, data)
        job.entry = entry
        job.plan_removal = _removal
        yield job


def _held(reader: KeyReader, place: Place, queue: bytes) -> Iterator[ListedJob]:
    for process in reader.elements(place.prefix + b"__heartbeats__", "max"):
        acks = b"%b__acks__.%b.%b" % (place.prefix, process.value, queue)
        ids = (QueueEntry(acks, "left", 0, each) for each in reader.members(acks))
        for held, data in reader.with_values(ids, b"%b%b.msgs" % (place.prefix, queue)):
            job = _job(held.value, data)
            job.note = f"worker {line(process.value)}"
            job.holder = process.value
            yield job


def _with_delay(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    key = b"%b%b.DQ" % (place.prefix, place.name)
    if reader.call(b"EXISTS", key + b".msgs"):
        yield from _held(reader, place, place.name + b".DQ")
        yield from _queued(reader, key, reader.elements(key, "left"))


def waiting(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    key = place.prefix + place.name
    yield from _queued(reader, key, reader.elements(key, "left"))
    yield from (job for job in _with_delay(reader, place) if (job.due_ms or 0) <= reader.now_ms)


def running(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    return _held(reader, place, place.name)


def delayed(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    jobs = (job for job in _with_delay(reader, place) if (job.due_ms or 0) > reader.now_ms)
    return iter(sorted(jobs, key=lambda job: job.due_ms or 0))


def failed(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    key = b"%b%b.XQ" % (place.prefix, place.name)
    for job in _queued(reader, key, reader.elements(key, "max")):
        assert job.entry is not None
        job.since_ms = payloads.unix_ms(job.entry.score)
        job.due_ms = None
        yield job
