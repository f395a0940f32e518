"""BullMQ: ids in a list and, with a priority, in a sorted set. A worker renews a lock for each job."""

from collections.abc import Iterator

from ironkv.modules.queues.state.claims import FINISH, OWN, SCRIPT, WORK, JobClaim, JobRole, QueueWrite
from ironkv.modules.queues.state.libraries.common import WORKERS_MAX, as_number, bytes_behind, prefixes_of
from ironkv.modules.queues.state.table import End
from ironkv.modules.queues.state.view import EVERY_HOLDER, Place, Sample, View, fingerprint
from ironkv.state.types.packing import PackedValue


def _is_queue(view: View, base: bytes) -> bool:
    value = view.stored(base + b"meta", b"hash")
    # Most keys that end in `:meta` are not BullMQ's, and unpacking a large one would take long.
    if not value or len(value) >= 32 or (type(value) is PackedValue and value.is_compressed):
        return False
    meta = view.fields(base + b"meta")
    return b"opts.maxLenEvents" in meta or (meta.get(b"version") or b"").startswith(b"bullmq")


def _place_of(view: View, base: bytes) -> Place:
    prefix, colon, name = base[:-1].rpartition(b":")
    return Place("BullMQ", view.database.index, name, prefix + colon)


def find(view: View, key: bytes) -> Iterator[Place]:
    base = key.removesuffix(b"meta")
    if (place := _place_of(view, base)).prefix and _is_queue(view, base):
        yield place


def sample(view: View, place: Place) -> Sample | None:
    base = b"%b%b:" % (place.prefix, place.name)
    if not (meta := view.fields(base + b"meta")):
        return None
    # Only a worker moves a delayed job on when it is due. The score is that time in ms, times 4096.
    delayed = view.structure(base + b"delayed", b"zset")
    due = delayed.below_score(view.now_ms << 12) if delayed else 0
    sample = Sample(
        base + b"wait",
        "right",
        waiting=0,
        heads=(),
        delayed=len(delayed or ()) - due + view.length(base + b"waiting-children", b"zset"),
        failed=view.length(base + b"failed", b"zset"),
        idle=view.blocked(base + b"marker"),
        is_paused=b"paused" in meta,
    )
    waiting = 0
    heads = []
    places: tuple[tuple[bytes, End], ...] = (b"wait", "right"), (b"paused", "right"), (b"prioritized", "min")
    for suffix, end in places:
        length, first = view.next_jobs(base + suffix, end, 2)
        ids = [each for each in first if not each.startswith(b"0:")]  # a marker of version 4 is no job
        if ids and not waiting:
            sample.key = base + suffix
            sample.next_end = end
            _, (newest,) = view.next_jobs(sample.key, "left" if end == "right" else "max")
            sample.job_bytes = view.bytes_each(sample.key) + view.bytes_of(base + newest)
            job = view.fields(base + ids[0])
            # The time of a job's creation says nothing about its wait after a delay, a retry or its children.
            has_run = b"processedOn" in job or b"ats" in job  # `ats` counts the attempts that were started
            if not has_run and b'"delay"' not in (job.get(b"opts") or b""):
                is_parent = any(view.has(base + ids[0] + each) for each in (b":processed", b":failed"))
                sample.queued_ms = None if is_parent else as_number(job.get(b"timestamp"))
        waiting += length - len(first) + len(ids)
        heads.append(fingerprint(ids))
    if due and not waiting:
        sample.key = base + b"delayed"
        sample.next_end = "min"
        sample.job_bytes = view.bytes_each(sample.key) + view.bytes_of(
            base + delayed.members(due - 1, due)[0]
        )
    length, active = view.next_jobs(base + b"active", "left", WORKERS_MAX)
    unlocked = [each for each in active if not view.has(b"%b%b:lock" % (base, each))]
    # Of more jobs than were examined, all count as running unless none of those has a lock.
    abandoned = length if len(unlocked) == len(active) else len(unlocked)
    sample.running = length - abandoned
    sample.waiting = waiting + due + abandoned
    if abandoned:
        sample.dead_holders = unlocked if sample.running else [EVERY_HOLDER]
    sample.last_taken = fingerprint(active)
    # Live workers keep setting `stalled-check`, and then take back the jobs that have lost their locks.
    is_left = abandoned and not view.has(base + b"stalled-check")
    first_due = fingerprint(delayed.members(0, 1)) if due else 0
    sample.heads = *heads, first_due, fingerprint(unlocked) if is_left else 0
    # `limiter` expires at the end of a rate limit, for which the workers wait on purpose.
    sample.is_busy = sample.running > 0 or view.has(base + b"limiter")
    return sample


# -- requests: scripts, which are told apart by their keys, because their texts change with each release


def claim(view: View, write: QueueWrite) -> JobClaim | None:
    base = next((each for each in prefixes_of(write.key) if _is_queue(view, each)), None)
    if base is None:
        return None
    if write.name != SCRIPT:
        return OWN
    place = _place_of(view, base)
    keys = [key.removeprefix(base) for key in write.keys]
    argv = write.argv
    if b"id" in keys:  # the counter of jobs
        schedulers = view.structure(base + b"repeat", b"zset") if b"repeat" in keys else None
        if schedulers and any(each in schedulers for each in argv[:3]):
            return OWN  # a job scheduler has only one job at a time
        return JobClaim(JobRole.NEW_OR_ADDED, place, shares_connection=True)
    if keys[:2] == [b"wait", b"active"] and len(argv) == 3 and argv[0] == base:  # moveToActive
        has_jobs = any(view.has(base + each) for each in (b"wait", b"prioritized", b"delayed"))
        is_paused = b"paused" in view.fields(base + b"meta")
        return JobClaim(JobRole.FETCH, place, [0, 0, 0, 0]) if has_jobs and not is_paused else WORK
    if b"active" in keys and b"stalled" in keys and b"stalled-check" not in keys:
        # moveToFinished and moveToDelayed can take the next job in the same call.
        at = 5 if b"completed" in keys or b"failed" in keys else 7
        if b"limiter" in keys and argv[at : at + 1] == [b"1"]:
            return JobClaim(JobRole.FETCH, place, fetch_flag=3 + len(keys) + at)
        return FINISH
    return WORK if b"stalled" in keys else OWN


def backlog(view: View, place: Place) -> int:
    base = b"%b%b:" % (place.prefix, place.name)
    lists = sum(bytes_behind(view, base + each, "left", base) for each in (b"wait", b"paused"))
    held = (b"prioritized", b"delayed", b"waiting-children")
    return lists + sum(bytes_behind(view, base + each, "min", base) for each in held)
