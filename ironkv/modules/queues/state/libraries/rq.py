"""RQ: a list of ids, a hash for each job and each worker, and sorted sets whose scores are expiry times."""

import re
from collections import Counter
from collections.abc import Iterator
from typing import Final

from ironkv.modules.queues.state.claims import FINISH, OWN, SCRIPT, WORK, JobClaim, JobRole, QueueWrite
from ironkv.modules.queues.state.libraries.common import (
    ALIVE_MS,
    MIXED_MAX,
    WORKERS_MAX,
    Shares,
    bytes_behind,
    iso_ms,
    prefixes_of,
    shares_of,
)
from ironkv.modules.queues.state.view import EVERY_HOLDER, Place, Sample, View, fingerprint
from ironkv.resp.replies import NULL_ARRAY


def find(view: View, key: bytes) -> Iterator[Place]:
    prefix = key.removesuffix(b"queues")
    for member in view.members(key):
        if prefix and member.startswith(prefix + b"queue:"):
            yield Place("RQ", view.database.index, member.removeprefix(prefix + b"queue:"), prefix)


def _rate_limited(view: View, prefix: bytes) -> Shares:
    """Return the jobs that wait behind a `RateLimit`, by queue."""

    def queue_of(job: bytes) -> bytes | None:
        origin: bytes | None = view.fields(b"%bjob:%b" % (prefix, job)).get(b"origin")
        return origin

    limits = view.members(prefix + b"rl-keys", MIXED_MAX // 2 + 1)
    keys = (b"%brl:%b:rate_limited" % (prefix, each) for each in limits)
    parts = [shares_of(view, key, queue_of, MIXED_MAX // len(limits)) for key in keys]
    is_exact = len(limits) <= MIXED_MAX // 2 and all(each.is_exact for each in parts)
    return Shares(sum((each.jobs for each in parts), Counter()), is_exact)


def _workers(view: View, place: Place, names: list[bytes]) -> tuple[set[bytes], int, int, int]:
    """Return the live workers that are busy, the jobs that they can be running, and the other workers.

    The last figure is the number of those other workers whose heartbeat is recent.
    """
    prefix = place.prefix
    # A killed worker's hash expires after 90 s if the worker was busy, but after 8 minutes if it was idle.
    # A SimpleWorker sends no heartbeat during a job, and its hash may expire much later, or during the job.
    # But each worker listens for commands on a channel of its own.
    # A scheduler inherits that subscription, and outlives a worker that is killed.
    has_scheduler = view.has(b"%bscheduler-lock:%b" % (prefix, place.name))
    busy: set[bytes] = set()
    jobs = others = recent = 0
    for name in names:
        worker = view.fields(name)
        if b"death" in worker:
            continue
        is_recent = view.now_ms - (iso_ms(worker.get(b"last_heartbeat")) or 0) < ALIVE_MS
        if worker and worker.get(b"state") != b"busy":
            others += 1
            recent += is_recent
            continue
        if view.channels is None or (has_scheduler and not worker):
            is_alive = bool(worker)
        else:
            is_alive = (
                is_recent or prefix + b"pubsub:" + name.removeprefix(prefix + b"worker:") in view.channels
            )
        if is_alive:
            busy.add(name.removeprefix(prefix + b"worker:"))
            jobs += max(view.length(name + b":executions", b"set"), 1)
    return busy, jobs, others, recent


def _started_by_others(view: View, place: Place, workers: set[bytes]) -> list[bytes]:
    """Return the executions of started jobs that belong to none of these workers."""
    _, executions = view.next_jobs(b"%bwip:%b" % (place.prefix, place.name), "min", WORKERS_MAX)

    def worker_of(execution: bytes) -> bytes | None:
        job_id = execution.rpartition(b":")[0] or execution
        name: bytes | None = view.fields(b"%bjob:%b" % (place.prefix, job_id)).get(b"worker_name")
        return name

    return [each for each in executions if worker_of(each) not in workers]


def sample(view: View, place: Place) -> Sample | None:
    prefix = place.prefix
    if not view.has(prefix + b"queues"):
        return None

    def registry(kind: bytes) -> bytes:
        return b"%b%b:%b" % (prefix, kind, place.name)

    key = registry(b"queue")
    length, ids = view.next_jobs(key, "left")
    failed = view.structure(registry(b"failed"), b"zset")
    expired = failed.up_to_score(view.now_ms // 1000) - failed.below_score(0) if failed else 0  # -1 is never
    held = sum(view.length(registry(kind), b"zset") for kind in (b"scheduled", b"deferred", b"ready"))
    scheduled = view.structure(registry(b"scheduled"), b"zset")
    due = scheduled.up_to_score(view.now_ms // 1000) if scheduled else 0  # only a scheduler moves these on
    limited = view.shared(_rate_limited, prefix)
    sample = Sample(
        key,
        "left",
        waiting=length + due + view.length(key + b":intermediate", b"list"),
        heads=(fingerprint(ids), 0),
        delayed=held - due if limited.is_exact else None,
        failed=len(failed or ()) - expired,
        idle=view.blocked(key),
        is_paused=view.has(prefix + b"suspended"),
    )
    if ids:
        _, (newest,) = view.next_jobs(key, "right")
        sample.job_bytes = view.bytes_each(key) + view.bytes_of(b"%bjob:%b" % (prefix, newest))
        sample.queued_ms = iso_ms(view.fields(b"%bjob:%b" % (prefix, ids[0])).get(b"enqueued_at"))
    names = view.members(registry(b"workers"), WORKERS_MAX + 1)
    busy, capacity, others, recent = _workers(view, place, names)
    started, oldest = view.next_jobs(registry(b"wip"), "min")
    sample.is_busy = bool(busy)
    sample.running = started
    if len(names) <= WORKERS_MAX:
        sample.workers = len(busy) + max(recent, min(others, sample.idle or 0))
        sample.running = min(started, capacity)
    abandoned = started - sample.running
    sample.waiting = (sample.waiting or 0) + abandoned + limited.is_exact * limited.jobs[place.name]
    if abandoned and sample.running:
        sample.dead_holders = _started_by_others(view, place, busy)[:abandoned]
    elif abandoned:
        sample.dead_holders = [EVERY_HOLDER]
    if abandoned and not sample.workers:  # a live worker takes them back at its next cleanup
        sample.heads = fingerprint(ids), fingerprint(oldest)
    elif due and not ids:
        sample.key = registry(b"scheduled")
        sample.next_end = "min"
        sample.heads = 0, fingerprint(scheduled.members(0, 1))
    if limited.jobs[place.name] and not limited.is_exact:
        sample.waiting = None
    return sample


# -- requests

_OF_WORKERS: Final = rb"workers?|wip|executions?|cron_[a-z]+"
_SHARED: Final = (
    rb"job|queues?|scheduled|deferred|ready|canceled|groups?|rl(?:-keys)?|suspended"
    rb"|results|finished|failed|clean_[a-z_]+|scheduler(?:-lock)?"
)
"""Keys that producers write, too. Counting the running jobs takes a lock, and fails the abandoned ones."""
_find_kind_of_key: Final = re.compile(rb"(?:(%b)|(%b))(?::|$)" % (_OF_WORKERS, _SHARED)).match
"""Matches what follows the prefix in a key of RQ.

All other keys behind `rq:` are RQ's, too. A prefix such as `shop:` may also be that of the sessions.
"""
_REMOVALS: Final = (b"ZREM", b"SREM", b"DEL", b"UNLINK")
"""Beginnings of the commands with which any client may cancel a job, or clean up the registries."""
_POPS: Final = (b"BLMOVE", b"LMOVE", b"BLPOP", b"LPOP")


def claim(view: View, write: QueueWrite) -> JobClaim | None:
    key = write.key
    for prefix in prefixes_of(key):
        if (found := _find_kind_of_key(key, len(prefix))) and _is_prefix(view, prefix):
            break
    else:
        prefix, usual, _ = key.partition(b"rq:")
        return OWN if usual and _is_prefix(view, prefix + usual) else None
    if found[1]:
        if write.name == b"HINCRBY":  # a worker counts its successful and its failed jobs
            return FINISH
        return OWN if write.name.startswith(_REMOVALS) else WORK
    if write.name in _POPS and found[2] == b"queue":
        sources = write.keys if write.name == b"BLPOP" else [key]
        if (source := next(filter(view.has, sources), None)) is None:
            return WORK
        place = Place("RQ", view.database.index, source.removeprefix(prefix + b"queue:"), prefix)
        return JobClaim(JobRole.FETCH, place, NULL_ARRAY if write.name.startswith(b"B") else None)
    if found[2] == b"job" and write.name in (b"HSET", b"HMSET", SCRIPT):
        return _claim_of_job(view, write, prefix)
    return OWN


def _is_prefix(view: View, prefix: bytes) -> bool:
    return any(each.startswith(prefix + b"queue:") for each in view.members(prefix + b"queues", 1))


def _claim_of_job(view: View, write: QueueWrite, prefix: bytes) -> JobClaim:
    """Judge a write to a job's hash. A retry stores the job again, and keeps the time of its creation."""
    args = write.args
    created = args[args.index(b"created_at") + 1] if b"created_at" in args[:-1] else None
    stored = view.fields(write.key)
    if args[2] == b"last_heartbeat" or (stored and created in (None, stored.get(b"created_at"))):
        return OWN
    if b"origin" not in args[:-1]:
        return JobClaim(JobRole.NEW_OR_ADDED)
    name = args[args.index(b"origin") + 1]
    return JobClaim(JobRole.NEW_OR_ADDED, Place("RQ", view.database.index, name, prefix))


def backlog(view: View, place: Place) -> int:
    prefix = place.prefix
    jobs = prefix + b"job:"
    held = (b"%b%b:%b" % (prefix, each, place.name) for each in (b"scheduled", b"deferred"))
    waiting = bytes_behind(view, b"%bqueue:%b" % (prefix, place.name), "left", jobs)
    return waiting + sum(bytes_behind(view, key, "min", jobs) for key in held)
