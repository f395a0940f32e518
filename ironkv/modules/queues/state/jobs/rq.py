"""RQ: ids in a list and in sorted sets. A job's hash has its call as a compressed pickle or JSON."""

from collections.abc import Iterator
from functools import partial
from itertools import chain, islice
from typing import Final

from ironkv.modules.queues.state.jobs import payloads
from ironkv.modules.queues.state.jobs.job import JobRemoval, ListedJob, NotRemovable, Words, as_checked
from ironkv.modules.queues.state.jobs.payloads import TEXT_MAX, decoded, inflated, line
from ironkv.modules.queues.state.jobs.pickles import UnfinishedPickle
from ironkv.modules.queues.state.jobs.reader import KeyReader, QueueEntry
from ironkv.modules.queues.state.table import End
from ironkv.modules.queues.state.view import Place

_REGISTRIES: Final = {
    b"queued": b"queue", b"scheduled": b"scheduled", b"deferred": b"deferred", b"ready_to_enqueue": b"ready",
    b"failed": b"failed", b"stopped": b"failed",
}  # fmt: skip
"""Where the id of a job with each status is."""


def _job(reader: KeyReader, place: Place, job_id: bytes, time: bytes, entry: QueueEntry | None) -> ListedJob:
    """Return the job with this id. `time` names the field from which its age counts."""
    names = b"data", b"description", b"created_at", time, b"worker_name"
    data, description, created, since, worker = reader.fields(b"%bjob:%b" % (place.prefix, job_id), *names)
    job = ListedJob(line(job_id), since_ms=payloads.iso_ms(since or created), entry=entry)
    job.plan_removal = partial(_removal, reader, place)
    data = inflated(data)
    match decoded(data):
        case [str(task), _, args, kwargs]:
            job.task = line(task)
            job.arguments = payloads.call_text(args, kwargs)
        case UnfinishedPickle(first=[str(task), *_]) if description:
            job.task = line(task)
            job.arguments = line(description, TEXT_MAX).removeprefix(job.task)
        case _:  # too long, or of a serializer of the application's own
            task, bracket, rest = line(description, TEXT_MAX).partition("(")
            job.task = line(task)
            job.arguments = bracket + rest or payloads.raw(data)
    if not (data or created):
        job.note = "its data is missing"
    elif entry is None and worker:
        job.note = f"worker {line(worker)}"
    return job


def _proof_of_sole_use(reader: KeyReader, place: Place, entry: QueueEntry) -> list[Words] | None:
    """Return the checks by which nothing but this entry needs the job's data, or None if they fail.

    An application may queue an id again, even in another queue. That overwrites the data, and leaves the id
    where it was. The status and the origin are then those of the newest entry.
    """
    job_id = entry.value
    key = b"%bjob:%b" % (place.prefix, job_id)
    status, origin, limit = reader.fields(key, b"status", b"origin", b"rate_limit_key")
    homes = {each: _key(place, name) for each, name in _REGISTRIES.items()}
    homes[b"rate_limited"] = b"%brl:%b:rate_limited" % (place.prefix, limit)
    if origin not in (b"", place.name) or (status and homes.get(status) != entry.key):
        return None
    queue = _key(place, b"queue")
    wanted: list[Words] = [
        [b"%d" % (entry.key == queue), b"LPOS", queue, job_id, b"COUNT", b"2"],
        [b"0", b"LPOS", queue + b":intermediate", job_id, b"COUNT", b"1"],
    ]
    for each in dict.fromkeys(homes.values()):
        if each not in (entry.key, queue, homes[b"failed"]):
            wanted.append([b"false", b"ZSCORE", each, job_id])
    if any(as_checked(reader.call(*words)) != reply for reply, *words in wanted):
        return None
    fields = (b"status", status), (b"origin", origin)
    return [*wanted, *([value or b"false", b"HGET", key, name] for name, value in fields)]


def _removal(reader: KeyReader, place: Place, entry: QueueEntry) -> JobRemoval:
    if (checks := _proof_of_sole_use(reader, place, entry)) is None:
        return JobRemoval(entry)
    prefix = place.prefix
    job_id = entry.value
    key = b"%bjob:%b" % (prefix, job_id)
    if reader.call(b"EXISTS", key + b":dependents"):
        raise NotRemovable("other jobs depend on this one, and would wait for ever: cancel it with RQ")
    own = b"%bjob::%b:dependencies", b"%bresults:%b", b"%bexecutions:%b"
    commands: list[Words] = [[b"DEL", key, *(each % (prefix, job_id) for each in own)]]
    commands += ([b"ZREM", _key(place, each), job_id] for each in (b"failed", b"finished", b"canceled"))
    group, limit, parents = reader.fields(key, b"group_id", b"rate_limit_key", b"dependency_ids")
    if group:
        commands.append([b"SREM", b"%bgroup:%b" % (prefix, group), job_id])
    if limit:
        # A slot that becomes free goes to the next job at the workers' next cleanup.
        sets = (b"%brl:%b:%b" % (prefix, limit, each) for each in (b"allowed", b"rate_limited"))
        commands += ([b"ZREM", each, job_id] for each in sets)
    for parent in ids if type(ids := decoded(parents)) is list else ():
        dependents = b"%bjob:%b:dependents" % (prefix, str(parent).encode("utf-8", "replace"))
        commands.append([b"SREM", dependents, job_id])
    return JobRemoval(entry, commands, [*checks, [b"0", b"EXISTS", key + b":dependents"]])


def _key(place: Place, name: bytes) -> bytes:
    return b"%b%b:%b" % (place.prefix, name, place.name)


def _registry(reader: KeyReader, place: Place, name: bytes, end: End = "min") -> Iterator[QueueEntry]:
    return reader.elements(_key(place, name), end)


def waiting(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    for entry in reader.elements(b"%bqueue:%b:intermediate" % (place.prefix, place.name), "left"):
        job = _job(reader, place, entry.value, b"enqueued_at", None)
        job.note = "fetched, and not started yet"
        yield job
    for entry in _registry(reader, place, b"queue", "left"):
        yield _job(reader, place, entry.value, b"enqueued_at", entry)
    yield from islice(_scheduled(reader, place), _count_due(reader, place))
    for limit in reader.members(place.prefix + b"rl-keys"):  # a limit may hold jobs of several queues
        for entry in reader.elements(b"%brl:%b:rate_limited" % (place.prefix, limit), "min"):
            if reader.fields(b"%bjob:%b" % (place.prefix, entry.value), b"origin") == [place.name]:
                job = _job(reader, place, entry.value, b"enqueued_at", entry)
                job.note = f"behind the rate limit {line(limit)}"
                yield job


def running(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    for entry in _registry(reader, place, b"wip"):
        job_id = entry.value.rpartition(b":")[0] or entry.value  # the id of the execution follows
        job = _job(reader, place, job_id, b"started_at", None)
        job.holder = entry.value
        yield job


def _count_due(reader: KeyReader, place: Place) -> int:
    return reader.count_up_to(_key(place, b"scheduled"), reader.now_ms // 1000)


def _scheduled(reader: KeyReader, place: Place, start: int = 0) -> Iterator[ListedJob]:
    for entry in reader.elements(_key(place, b"scheduled"), "min", start):
        job = _job(reader, place, entry.value, b"ended_at", entry)
        job.due_ms = payloads.unix_ms(entry.score, 1000)
        yield job


def delayed(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    yield from _scheduled(reader, place, _count_due(reader, place))
    for entry in chain(_registry(reader, place, b"ready"), _registry(reader, place, b"deferred")):
        job = _job(reader, place, entry.value, b"created_at", entry)
        job.note = job.note or "waits for other jobs"
        yield job


def failed(reader: KeyReader, place: Place) -> Iterator[ListedJob]:
    for entry in _registry(reader, place, b"failed", "max"):
        # The score is the time at which the job expires. Its id stays until a worker cleans up.
        if (payloads.unix_ms(entry.score, 1000) or reader.now_ms) < reader.now_ms:
            continue
        job = _job(reader, place, entry.value, b"ended_at", entry)
        (status,) = reader.fields(b"%bjob:%b" % (place.prefix, entry.value), b"status")
        if status not in (b"", b"failed", b"stopped"):
            job.note = f"its id was queued again, and that job is {line(status)}"
        results = b"%bresults:%b" % (place.prefix, entry.value)
        match reader.call(b"XREVRANGE", results, b"+", b"-", b"COUNT", 1):
            case [[_, fields]] if b"exc_string" in fields[::2]:
                text = payloads.from_base64(fields[2 * fields[::2].index(b"exc_string") + 1])
            case _:  # before version 2
                (text,) = reader.fields(b"%bjob:%b" % (place.prefix, entry.value), b"exc_info")
        text = inflated(text)
        job.traceback = payloads.traceback_text(text)
        job.error = payloads.python_error(text)
        yield job
