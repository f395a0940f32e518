"""RQ: a list of ids, a hash for each job and each worker, and sorted sets whose scores are expiry times."""

from collections.abc import Iterator

from ironkv.modules.queues.state.libraries.common import ALIVE_MS, WORKERS_MAX, iso_ms
from ironkv.modules.queues.state.view import Place, Sample, View, fingerprint


def find(view: View, key: bytes) -> Iterator[Place]:
    prefix = key.removesuffix(b"queues")
    for member in view.members(key):
        if prefix and member.startswith(prefix + b"queue:"):
            yield Place("RQ", view.database.index, member.removeprefix(prefix + b"queue:"), prefix)


def sample(view: View, place: Place) -> Sample | None:
    prefix = place.prefix
    if not view.has(prefix + b"queues"):
        return None

    def unexpired(registry: bytes) -> int:
        jobs = view.structure(b"%b%b:%b" % (prefix, registry, place.name), b"zset")
        return 0 if jobs is None else int(len(jobs) - jobs.up_to_score(view.now_ms // 1000))

    key = b"%bqueue:%b" % (prefix, place.name)
    length, ids = view.next_jobs(key, "left")
    sample = Sample(
        key,
        "left",
        waiting=length,
        heads=(fingerprint(ids),),
        running=unexpired(b"wip"),
        delayed=view.length(b"%bscheduled:%b" % (prefix, place.name), b"zset"),
        failed=unexpired(b"failed"),
        idle=view.blocked(key),
        is_paused=view.has(prefix + b"suspended"),
    )
    if ids:
        _, (newest,) = view.next_jobs(key, "right")
        sample.job_bytes = view.bytes_each(key) + view.bytes_of(b"%bjob:%b" % (prefix, newest))
        sample.queued_ms = iso_ms(view.fields(b"%bjob:%b" % (prefix, ids[0])).get(b"enqueued_at"))
    names = view.members(b"%bworkers:%b" % (prefix, place.name), WORKERS_MAX + 1)
    # A killed worker's hash expires after 90 s if the worker was busy, but after 8 minutes if it was idle.
    # A SimpleWorker sends no heartbeat during a job, and its hash may expire much later, or during the job.
    # But each worker listens for commands on a channel of its own.
    busy = others = recent = 0
    for name in names:
        worker = view.fields(name)
        if b"death" in worker:
            continue
        is_recent = view.now_ms - (iso_ms(worker.get(b"last_heartbeat")) or 0) < ALIVE_MS
        if worker and worker.get(b"state") != b"busy":
            others += 1
            recent += is_recent
        elif view.channels is None:
            busy += bool(worker)
        else:
            busy += is_recent or prefix + b"pubsub:" + name.removeprefix(prefix + b"worker:") in view.channels
    sample.is_busy = busy > 0
    if len(names) <= WORKERS_MAX:
        sample.workers = busy + max(recent, min(others, sample.idle or 0))
    return sample
