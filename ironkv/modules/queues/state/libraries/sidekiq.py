"""Sidekiq: a list of jobs. The sorted sets of delayed and dead jobs mix all queues."""

from collections import Counter
from collections.abc import Iterator

import msgspec

from ironkv.modules.queues.state.libraries.common import WORKERS_MAX, json_number
from ironkv.modules.queues.state.view import Place, Sample, View, fingerprint


class _SidekiqProcess(msgspec.Struct):
    concurrency: int
    queues: list[str]


class _SidekiqWork(msgspec.Struct):
    queue: str


def find(view: View, key: bytes) -> Iterator[Place | None]:
    prefix = key.removesuffix(b"queues")
    if prefix and not prefix.endswith(b":"):
        return
    for name in view.members(key):
        # Resque has keys of the same names, but other jobs, and takes them from the other end.
        _, jobs = view.next_jobs(b"%bqueue:%b" % (prefix, name), "right")
        if b'"jid":' in jobs[0] if jobs else view.stored(prefix + b"processes", b"set"):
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
            work = view.structure(prefix + name + b":work", b"hash")
            work = work or view.structure(prefix + name + b":workers", b"hash")  # before version 6.4.2
            jobs = work.values() if work and len(work) <= WORKERS_MAX else []
            running.update(msgspec.json.decode(each, type=_SidekiqWork).queue.encode() for each in jobs)
            if state.get(b"quiet") not in (b"true", b"1"):
                queues = {each.encode() for each in process.queues}
                threads.update(dict.fromkeys(queues, min(max(process.concurrency, 0), 1 << 20)))
                busy.update(queues if work else ())
    except ValueError, RecursionError, msgspec.DecodeError:
        return None
    return (threads, running, busy) if len(names) <= WORKERS_MAX else None


def sample(view: View, place: Place) -> Sample | None:
    if not view.has(place.prefix + b"queues"):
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
        if queued := json_number(b"enqueued_at", jobs[0]):
            sample.queued_ms = queued if queued > 1e11 else queued * 1000  # milliseconds since version 8
    if known := view.shared(_sidekiq_threads, place.prefix):
        threads, running, busy = known
        sample.workers = threads[place.name]
        sample.running = running[place.name]
        sample.is_busy = place.name in busy
    return sample
