"""BullMQ: ids in lists and sorted sets, and a hash for each job."""

from collections.abc import Iterator
from functools import partial
from itertools import islice
from typing import Final

from ironkv.modules.queues.state.jobs import payloads
from ironkv.modules.queues.state.jobs.job import JobRemoval, ListedJob, NotRemovable, Words
from ironkv.modules.queues.state.jobs.payloads import TEXT_MAX, decoded, line
from ironkv.modules.queues.state.jobs.reader import KeyReader, QueueEntry
from ironkv.modules.queues.state.table import End
from ironkv.modules.queues.state.view import Place

_OWN_KEYS: Final = (b"", b":logs", b":dependencies", b":processed", b":failed", b":unsuccessful")
_DUE_SHIFT: Final = 12
"""The score of a delayed job is its time in ms, with a counter in this many further bits."""


def _base(place: Place) -> bytes:
    return b"%b%b:" % (place.prefix, place.name)


def _jobs(reader: KeyReader, place: Place, suffix: bytes, end: End, start: int = 0) -> Iterator[ListedJob]:
    base = _base(place)
    for entry in reader.elements(base + suffix, end, start):
        if entry.value.startswith(b"0:"):  # a marker of version 4
            continue
        names = b"name", b"data", b"failedReason", b"stacktrace", b"priority"
        name, data, error, traces, priority, *times = reader.fields(
            base + entry.value, *names, b"finishedOn", b"processedOn", b"timestamp"
        )
        job = ListedJob(line(entry.value), line(name), payloads.raw(data), entry=entry)
        job.plan_removal = partial(_removal, reader, base)
        job.since_ms = next(filter(None, map(payloads.unix_ms, times)), None)
        job.error = line(error.partition(b"\n")[0], TEXT_MAX)
        match decoded(traces):
            case [*_, last]:
                job.traceback = payloads.traceback_text(last, from_end=False)
        if suffix == b"delayed":
            job.due_ms = payloads.unix_ms(float(entry.score) / (1 << _DUE_SHIFT))
        if not any(times):
            job.note = "its data is missing"
        elif priority not in (b"", b"0"):
            job.note = f"priority {line(priority)}"
        yield job


def _removal(reader: KeyReader, base: bytes, entry: QueueEntry) -> JobRemoval:
    key = base + entry.value
    parent, scheduler, unique = reader.fields(key, b"parentKey", b"rjk", b"deid")
    has_parent = parent and reader.call(b"SISMEMBER", parent + b":dependencies", key)
    if has_parent or reader.call(b"EXISTS", key + b":dependencies"):
        raise NotRemovable("this job is part of an unfinished flow: remove it with BullMQ's job.remove()")
    next_ms = scheduler and reader.call(b"ZSCORE", base + b"repeat", scheduler)
    if next_ms and entry.value == b"repeat:%b:%b" % (scheduler, next_ms):
        raise NotRemovable("without this job, its scheduler would stop: use BullMQ's removeJobScheduler()")
    commands: list[Words] = [[b"DEL", *(key + each for each in _OWN_KEYS)]]
    checks = []
    if unique and reader.string(b"%bde:%b" % (base, unique)) == entry.value:
        checks.append([entry.value, b"GET", b"%bde:%b" % (base, unique)])
        commands.append([b"DEL", b"%bde:%b" % (base, unique), b"%bdn:%b" % (base, unique)])
    event = b"event", b"removed", b"jobId", entry.value, b"prev", entry.key.removeprefix(base)
    commands.append([b"XADD", base + b"events", b"NOMKSTREAM", b"*", *event])
    return JobRemoval(entry, commands, checks)


def _count_due(reader: KeyReader, place: Place) -> int:
    return reader.count_up_to(_base(place) + b"delayed", (reader.now_ms << _DUE_SHIFT) - 1)


def waiting(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    yield from _jobs(reader, place, b"wait", "right")
    yield from _jobs(reader, place, b"paused", "right")
    yield from _jobs(reader, place, b"prioritized", "min")
    yield from islice(_jobs(reader, place, b"delayed", "min"), _count_due(reader, place))


def running(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    for job in _jobs(reader, place, b"active", "right"):
        assert job.entry is not None
        if not reader.call(b"EXISTS", b"%b%b:lock" % (_base(place), job.entry.value)):
            job.note = "stalled: no worker renews its lock"
        job.holder = job.entry.value
        job.entry = None
        yield job


def delayed(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    yield from _jobs(reader, place, b"delayed", "min", _count_due(reader, place))
    for job in _jobs(reader, place, b"waiting-children", "min"):
        job.note = "waits for other jobs"
        yield job


def failed(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    return _jobs(reader, place, b"failed", "max")
