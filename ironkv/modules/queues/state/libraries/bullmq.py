"""BullMQ: ids in a list and, with a priority, in a sorted set. A worker renews a lock for each job."""

from collections.abc import Iterator

from ironkv.modules.queues.state.libraries.common import WORKERS_MAX, as_number
from ironkv.modules.queues.state.table import End
from ironkv.modules.queues.state.view import Place, Sample, View, fingerprint
from ironkv.state.types.packing import PackedValue


def find(view: View, key: bytes) -> Iterator[Place]:
    prefix, _, name = key.removesuffix(b":meta").rpartition(b":")
    value = view.stored(key, b"hash")
    # Most keys that end in `:meta` are not BullMQ's, and unpacking a large one would take long.
    if prefix and value and len(value) < 32 and not (type(value) is PackedValue and value.is_compressed):
        meta = view.fields(key)
        if b"opts.maxLenEvents" in meta or (meta.get(b"version") or b"").startswith(b"bullmq"):
            yield Place("BullMQ", view.database.index, name, prefix + b":")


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
        delayed=len(delayed or ()) - due,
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
    sample.waiting = waiting + due
    sample.heads = (*heads, fingerprint(delayed.members(0, 1)) if due else 0)
    length, active = view.next_jobs(base + b"active", "left", WORKERS_MAX)
    locked = sum(view.has(b"%b%b:lock" % (base, each)) for each in active)
    sample.running = locked if length <= WORKERS_MAX else None
    sample.last_taken = fingerprint(active)
    # Live workers keep setting `stalled-check`. They may be waiting for the end of a rate limit.
    sample.is_busy = locked > 0 or (view.has(base + b"limiter") and view.has(base + b"stalled-check"))
    return sample
