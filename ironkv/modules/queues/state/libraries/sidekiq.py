"""Sidekiq: a list of jobs. The sorted sets of delayed and dead jobs mix all queues."""

import re
from collections import Counter
from collections.abc import Iterator
from itertools import chain
from typing import Final, NamedTuple

import msgspec

from ironkv.modules.queues.state.claims import OWN, SCRIPT, WORK, JobClaim, JobRole, QueueWrite
from ironkv.modules.queues.state.libraries.common import (
    MIXED_MAX,
    WORKERS_MAX,
    Shares,
    as_number,
    json_number,
    prefixes_of,
    shares_of,
)
from ironkv.modules.queues.state.view import EDGE_BYTES, Place, Sample, View, fingerprint
from ironkv.resp.replies import NULL_ARRAY

JOB_MAX: Final = 4_096
"""Maximum bytes of a job that is parsed to find its queue."""
_find_queue: Final = re.compile(rb'"queue":"([^"\\]*)"').search


class _SidekiqCapsule(msgspec.Struct):
    concurrency: int
    weights: dict[str, int]


class _SidekiqProcess(msgspec.Struct):
    queues: list[str] = []
    capsules: dict[str, _SidekiqCapsule] = {}
    concurrency: int = 0
    """Since version 8.1.2, this is a field of the process's hash instead."""


class _SidekiqWork(msgspec.Struct):
    queue: str


def find(view: View, key: bytes) -> Iterator[Place | None]:
    prefix = key.removesuffix(b"queues" if key.endswith(b"queues") else b"schedule")
    if prefix and not prefix.endswith(b":"):
        return
    if key.endswith(b"schedule"):  # `queues` lacks a queue until its first job is due
        if any(map(_is_job, view.next_jobs(key, "min")[1])):
            names = shares_of(view, key, _queue_of, MIXED_MAX).jobs
            yield from (Place("Sidekiq", view.database.index, name, prefix) for name in names)
        return
    firsts = (job for each in (b"retry", b"dead") for job in view.next_jobs(prefix + each, "min")[1])
    is_in_use = any(map(_is_job, firsts)) or view.stored(prefix + b"processes", b"set")
    for name in view.members(key):
        # Resque has keys of the same names, but other jobs, and takes them from the other end.
        _, jobs = view.next_jobs(b"%bqueue:%b" % (prefix, name), "right")
        if b'"jid":' in jobs[0] if jobs else is_in_use:
            yield Place("Sidekiq", view.database.index, name, prefix)
        yield None


def _sidekiq_threads(view: View, prefix: bytes) -> tuple[Counter[bytes], Counter[bytes], set[bytes]] | None:
    """Return the threads and the running jobs by queue, and the queues of occupied processes, if known."""
    threads: Counter[bytes] = Counter()
    running: Counter[bytes] = Counter()
    busy: set[bytes] = set()
    names = view.members(prefix + b"processes", WORKERS_MAX + 1)
    try:
        for name in names:
            if not (state := view.fields(prefix + name)):  # it expires a minute after the last heartbeat
                continue
            process = msgspec.json.decode(state.get(b"info") or b"", type=_SidekiqProcess)
            if not (process.queues or process.capsules):
                return None
            work = view.structure(prefix + name + b":work", b"hash")
            work = work or view.structure(prefix + name + b":workers", b"hash")  # before version 6.4.2
            jobs = work.values() if work else []
            if len(work or ()) > WORKERS_MAX:
                return None
            running.update(msgspec.json.decode(each, type=_SidekiqWork).queue.encode() for each in jobs)
            if state.get(b"quiet") not in (b"true", b"1"):
                concurrency = int(as_number(state.get(b"concurrency")) or process.concurrency)
                whole = _SidekiqCapsule(concurrency, dict.fromkeys(process.queues, 0))
                for capsule in process.capsules.values() or [whole]:
                    queues = {each.encode() for each in capsule.weights}
                    threads.update(dict.fromkeys(queues, min(max(capsule.concurrency, 0), 1 << 20)))
                    busy.update(queues if work else ())
    except ValueError, RecursionError, msgspec.DecodeError:
        return None
    return (threads, running, busy) if len(names) <= WORKERS_MAX else None


class _SharedSets(NamedTuple):
    """The jobs of the sets that mix all queues."""

    due: list[Shares]
    later: list[Shares]
    """Of `schedule` and of `retry`."""
    dead: Shares
    first_due: int
    """Fingerprint of the job that a process would move to its queue next."""


def _sidekiq_sets(view: View, prefix: bytes) -> _SharedSets:
    due = []
    later = []
    firsts: list[bytes] = []
    for key in (prefix + b"schedule", prefix + b"retry"):
        jobs = view.structure(key, b"zset")
        count = jobs.up_to_score(view.now_ms // 1000) if jobs else 0
        due.append(shares_of(view, key, _queue_of, MIXED_MAX, slice(count)))
        later.append(shares_of(view, key, _queue_of, MIXED_MAX, slice(count, None)))
        firsts += jobs.members(0, 1) if count else []
    return _SharedSets(
        due, later, shares_of(view, prefix + b"dead", _queue_of, MIXED_MAX), fingerprint(firsts)
    )


def _queue_of(job: bytes) -> bytes | None:
    if len(job) > JOB_MAX:  # the queue's name comes before or after the arguments
        found = _find_queue(job[:EDGE_BYTES].partition(b'"args":')[0]) or _find_queue(job[-EDGE_BYTES:])
        return found[1] if found else None
    try:
        return msgspec.json.decode(job, type=_SidekiqWork).queue.encode()
    except ValueError, RecursionError, msgspec.DecodeError:
        return None


def sample(view: View, place: Place) -> Sample | None:
    if not any(view.has(place.prefix + each) for each in (b"queues", b"schedule")):
        return None
    key = b"%bqueue:%b" % (place.prefix, place.name)
    length, jobs = view.next_jobs(key, "right")
    sample = Sample(
        key,
        "right",
        waiting=length,
        heads=(fingerprint(jobs),),
        idle=view.blocked(key),
        is_paused=place.name in (view.structure(place.prefix + b"paused", b"set") or ()),
    )
    if jobs:
        sample.job_bytes = view.bytes_each(key)
        if queued := _seconds(json_number(b"enqueued_at", jobs[0])):
            sample.queued_ms = queued * 1000
    if known := view.shared(_sidekiq_threads, place.prefix):
        threads, running, busy = known
        sample.workers = threads[place.name]
        sample.running = running[place.name]
        sample.is_busy = place.name in busy
    else:  # a process lives, or its hash would have expired
        sample.is_busy = True
    due, later, dead, first_due = view.shared(_sidekiq_sets, place.prefix)
    if due_jobs := sum(each.jobs[place.name] for each in due):
        sample.waiting = length + due_jobs if all(each.is_exact for each in due) else None
        # Any process moves the due jobs of all queues, which is no progress of a queue that has other jobs.
        sample.heads = fingerprint(jobs), 0 if jobs else first_due
    if all(each.is_exact for each in (*due, *later)):
        sample.delayed = sum(each.jobs[place.name] for each in later)
    if dead.is_exact:
        sample.failed = dead.jobs[place.name]
    sample.failures = sum(each.jobs[place.name] for each in (due[1], later[1], dead))
    return sample


# -- requests

FRESH_S: Final = 0.5
"""Seconds between the creation of a job and its push, above which the job must have been scheduled."""
_find_own_key: Final = re.compile(
    rb"(?P<queue>queue:.+)|(?P<set>schedule|retry|dead)|(?P<shared>queues)|process(?:es|_cleanup)"
    rb"|stat:(?:processed|failed)(?::[\d-]+)?|(?P<process>[^:]+:\d+:[0-9a-f]{12}(?::work(?:ers)?)?)"
).fullmatch
"""Matches the keys of jobs, and what a process writes before its first job. Sidekiq has no prefix."""


def claim(view: View, write: QueueWrite) -> JobClaim | None:
    for prefix in (b"", *prefixes_of(write.key)):
        if found := _find_own_key(write.key, len(prefix)):
            break
    else:
        return None
    job = write.args[-1]
    if write.name == b"BRPOP":
        for key in write.keys:
            if jobs := view.next_jobs(key, "right")[1]:
                fetch = JobClaim(JobRole.FETCH, _place_of(view, key, prefix), NULL_ARRAY)
                return fetch if _is_job(jobs[0]) else None
        return None
    if write.name in (b"LPUSH", b"RPUSH", b"ZADD"):
        if not _is_job(job):
            return None
        if write.name == b"RPUSH" or found["set"] == b"retry":
            return WORK
        if found["set"] == b"dead":  # Sidekiq's web page also kills jobs
            return OWN
        if _has_waited(write):
            return OWN  # or a producer was paused, whose next job must not pass for a worker's
        return JobClaim(JobRole.NEW_OR_ADDED, _place_of(view, write.key, prefix))
    is_of_process = write.name in (b"HSET", b"HMSET", b"EXPIRE")
    if found["queue"] or (found["process"] and not is_of_process) or not _is_in_use(view, prefix):
        return None
    if found["set"]:  # the script that takes a due job, which the same connection pushes next
        return WORK if write.name == SCRIPT else None
    return OWN if found["shared"] or write.name == b"SREM" else WORK


def _is_job(value: bytes) -> bool:
    return value.startswith(b"{") and b'"jid":' in value and b'"args":' in value


def _place_of(view: View, key: bytes, prefix: bytes) -> Place:
    """Return the queue of a list. The delayed jobs of all queues together count as the queue `schedule`."""
    name = key.removeprefix(prefix)
    detail = b"" if name.startswith(b"queue:") else name
    return Place("Sidekiq", view.database.index, name.removeprefix(b"queue:"), prefix, detail)


def _is_in_use(view: View, prefix: bytes) -> bool:
    """Return whether Sidekiq has a job here. Other applications have keys such as `processes`, too."""
    names = view.members(prefix + b"queues", WORKERS_MAX)
    firsts = chain(
        (view.next_jobs(prefix + each, "min")[1] for each in (b"retry", b"schedule", b"dead")),
        (view.next_jobs(b"%bqueue:%b" % (prefix, name), "right")[1] for name in names),
    )
    processes = (view.fields(prefix + each) for each in view.members(prefix + b"processes", WORKERS_MAX))
    return any(b"beat" in each for each in processes) or any(jobs and _is_job(jobs[0]) for jobs in firsts)


def _has_waited(write: QueueWrite) -> bool:
    """Return whether a push is that of a retry or of a delayed job. Both come one at a time."""
    if write.name != b"LPUSH" or len(write.args) != 3:
        return False
    job = write.args[2]
    created, queued = (_seconds(json_number(name, job)) for name in (b"created_at", b"enqueued_at"))
    is_retry = job.rfind(b'"retry_count":') > job.rfind(b'"jid":')  # the arguments come before the id
    return is_retry or bool(created and queued and abs(queued - created) > FRESH_S)


def _seconds(time: float | None) -> float | None:
    return time / 1000 if time and time > 1e11 else time  # milliseconds since version 8


def backlog(view: View, place: Place) -> int:
    return view.bytes_of(place.prefix + (place.detail or b"queue:" + place.name))
