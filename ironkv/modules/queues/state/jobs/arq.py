"""arq: ids in a sorted set by the time at which they are due, also while they run. A job is a pickle."""

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice, pairwise
from typing import Any, Final

from ironkv.modules.queues.state.jobs import payloads
from ironkv.modules.queues.state.jobs.job import JobRemoval, ListedJob
from ironkv.modules.queues.state.jobs.payloads import decoded, line, record
from ironkv.modules.queues.state.jobs.pickles import UnfinishedPickle, last_items
from ironkv.modules.queues.state.jobs.reader import KeyReader, QueueEntry
from ironkv.modules.queues.state.view import Place
from ironkv.resp.quoting import decode_text

_SUCCESS: Final = b"\x8c\x01s\x94\x88"
"""The item `"s": True` in a pickle."""


def _job(job_id: bytes, data: bytes, value: Any) -> ListedJob:
    fields = record(value)
    if "f" in fields:
        arguments = payloads.call_text(fields.get("a"), fields.get("k"))
        return ListedJob(line(job_id), line(fields["f"]), arguments, payloads.unix_ms(fields.get("et")))
    first = value.first if type(value) is UnfinishedPickle else ()
    task = next((name for key, name in pairwise(first) if key == "f"), "")
    return ListedJob(line(job_id), line(task), payloads.raw(data), note="its data is missing" * (not data))


def _removal(entry: QueueEntry) -> JobRemoval:
    own = [b"DEL", b"arq:job:" + entry.value, b"arq:retry:" + entry.value]
    commands = [own, [b"ZREM", b"arq:abort", entry.value]]
    return JobRemoval(entry, commands, [[b"0", b"EXISTS", b"arq:in-progress:" + entry.value]])


def _queued(reader: KeyReader, entry: QueueEntry) -> ListedJob:
    data = reader.string(b"arq:job:" + entry.value)
    job = _job(entry.value, data, decoded(data))
    job.entry = entry
    job.plan_removal = _removal
    return job


def _due(reader: KeyReader, place: Place, *, is_running: bool) -> Iterator[ListedJob]:
    key = place.prefix + place.name
    for entry in islice(reader.elements(key, "min"), reader.count_up_to(key, reader.now_ms)):
        if bool(reader.call(b"EXISTS", b"arq:in-progress:" + entry.value)) == is_running:
            job = _queued(reader, entry)
            job.entry = None if is_running else entry
            yield job


def waiting(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    return _due(reader, place, is_running=False)


def running(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    return _due(reader, place, is_running=True)


def delayed(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    key = place.prefix + place.name
    for entry in reader.elements(key, "min", reader.count_up_to(key, reader.now_ms)):
        job = _queued(reader, entry)
        job.due_ms = payloads.unix_ms(entry.score)
        yield job


def failed(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    """Search the results of all queues, because no key lists them."""
    jobs = []
    for key in reader.keys(b"arq:result:"):
        data = reader.string(key)
        result = record(value := decoded(data))
        if type(value) is UnfinishedPickle:
            with suppress(UnfinishedPickle):
                result = record(last_items(data, b"et"))  # that key follows the arguments
            # A success has this mark even if its result is too long to be read.
            if "s" not in result and _SUCCESS not in data:
                reader.is_complete = False
        if result.get("s") is False and result.get("q") == decode_text(place.prefix + place.name):
            job = _job(key.removeprefix(b"arq:result:"), data, value)
            job.since_ms = payloads.unix_ms(result.get("ft"))
            job.error = payloads.python_text(result.get("r"))
            job.entry = QueueEntry(key, "key", 0, data)
            jobs.append(job)
    return iter(sorted(jobs, key=lambda job: -(job.since_ms or 0)))
