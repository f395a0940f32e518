"""The table of job queue libraries: by which keys each one is recognized, and what its keys tell.

To add a library, write two functions and add a line to `LIBRARIES`:

    find     gets a key that contains the library's `marker`, and yields the queues that this key reveals.
             It may also yield None, where the search can pause
    sample   returns the figures of one queue, or None if the queue no longer exists

Any application may own these keys, so both functions must bear any content. They leave out what they are not
sure of, and their time must not grow with the backlog. tests/modules/queues/test_libraries.py runs the real
libraries.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import datetime
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from ironkv.modules.queues.state.table import End
from ironkv.modules.queues.state.view import EDGE_BYTES, QUEUES_MAX, Place, Sample, View, fingerprint
from ironkv.state.types.packing import PackedValue

WORKERS_MAX: Final = 200
"""Maximum workers or running jobs that one sample examines. With more, their number is not shown."""
DELAYED_MAX: Final = 100
"""Maximum delayed jobs of Dramatiq that one sample examines."""
PREFETCH_STEP: Final = 50
"""Number of which the limit on a Dramatiq worker's delayed jobs is taken to be a multiple."""
TOKENS_MAX: Final = 100
TOKEN_BYTES: Final = 40
"""Maximum elements of a plain list, and bytes of the first one, with which it may be a semaphore."""
ALIVE_MS: Final = 60_000
"""Age of a worker's heartbeat up to which the worker counts as alive."""
ONE_OFF: Final = re.compile(rb"[0-9a-f]{8}-[0-9a-f]{4}-|[0-9a-f]{16}|pidbox|celeryev", re.IGNORECASE)
"""Matches the names of queues for one reply or one process."""


def _number(text: bytes | None) -> float | None:
    return float(text) if text and re.fullmatch(rb"\d{1,15}(\.\d{1,12})?", text) else None


def _json_number(name: bytes, job: bytes) -> float | None:
    """Return a field that the library has put behind the arguments of a job."""
    _, found, rest = job[-EDGE_BYTES:].rpartition(b'"%b":' % name)
    return _number(re.split(rb"[,}]", rest)[0]) if found else None


def _iso_ms(text: bytes | None) -> float | None:
    with suppress(ValueError, OverflowError):
        if text and text.endswith(b"Z"):
            return datetime.fromisoformat(text.decode()).timestamp() * 1000
    return None


# -- Celery: a list for each priority. Taken jobs of all queues are in `unacked`, whether they run or not.

_BINDING: Final = b"_kombu.binding."


def _find_celery(view: View, key: bytes) -> Iterator[Place]:
    prefix, _, exchange = key.partition(_BINDING)
    if ONE_OFF.search(exchange):
        return
    for binding in view.members(key):
        separator = b"\x06\x16" if b"\x06\x16" in binding else b":"
        parts = binding.split(separator)  # routing key, pattern and queue
        if len(parts) == 3 and parts[2] and not ONE_OFF.search(parts[2]):
            yield Place("Celery", view.database.index, parts[2], prefix, separator)


def _last_taken_by_celery(view: View, prefix: bytes) -> dict[bytes, int]:
    """Return the fingerprint of the newest unacknowledged job of each routing key."""
    messages = view.fields(prefix + b"unacked")
    _, tags = view.next_jobs(prefix + b"unacked_index", "max", WORKERS_MAX)
    endings = {tag: (messages.get(tag) or b"")[-EDGE_BYTES:].rsplit(b'"', 2) for tag in reversed(tags)}
    return {parts[1]: fingerprint([tag]) for tag, parts in endings.items() if len(parts) == 3}


def _sample_celery(view: View, place: Place) -> Sample | None:
    first = place.prefix + place.name
    keys = [first, *(b"%b%b%d" % (first, place.detail, priority) for priority in range(1, 10))]
    lists = [view.next_jobs(key, "right") for key in keys]
    filled = [key for key, (length, _) in zip(keys, lists, strict=True) if length]
    sample = Sample(
        filled[0] if filled else first,
        "right",
        waiting=sum(length for length, _ in lists),
        heads=tuple(fingerprint(jobs) for _, jobs in lists),
        idle=view.blocked(first),
    )
    if filled:
        sample.job_bytes = view.bytes_each(filled[0])
        # Workers that only ever get to the urgent jobs empty that list between two samples.
        sample.last_taken = view.shared(_last_taken_by_celery, place.prefix).get(place.name, 0)
    return sample


# -- RQ: a list of ids, a hash for each job and each worker, and sorted sets whose scores are expiry times.


def _find_rq(view: View, key: bytes) -> Iterator[Place]:
    prefix = key.removesuffix(b"queues")
    for member in view.members(key):
        if prefix and member.startswith(prefix + b"queue:"):
            yield Place("RQ", view.database.index, member.removeprefix(prefix + b"queue:"), prefix)


def _sample_rq(view: View, place: Place) -> Sample | None:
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
        sample.queued_ms = _iso_ms(view.fields(b"%bjob:%b" % (prefix, ids[0])).get(b"enqueued_at"))
    names = view.members(b"%bworkers:%b" % (prefix, place.name), WORKERS_MAX + 1)
    # A killed worker's hash expires after 90 s if the worker was busy, but after 8 minutes if it was idle.
    # A SimpleWorker sends no heartbeat during a job, and its hash may expire much later, or during the job.
    # But each worker listens for commands on a channel of its own.
    busy = others = recent = 0
    for name in names:
        worker = view.fields(name)
        if b"death" in worker:
            continue
        is_recent = view.now_ms - (_iso_ms(worker.get(b"last_heartbeat")) or 0) < ALIVE_MS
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


# -- Dramatiq: a list of ids and a hash of messages. `.DQ` has the delayed jobs, and `.XQ` the dead ones.


def _find_dramatiq(view: View, key: bytes) -> Iterator[Place]:
    path = key.removesuffix(b".msgs").removesuffix(b".DQ").removesuffix(b".XQ")
    namespace, _, name = path.rpartition(b":")
    if view.stored(key, b"hash") and view.stored(namespace + b":__heartbeats__", b"zset"):
        yield Place("Dramatiq", view.database.index, name, namespace + b":")


def _dramatiq_processes(view: View, prefix: bytes) -> tuple[list[bytes], list[bytes]]:
    """Return the processes with a recent heartbeat, and the others. Producers are among them."""
    beats = view.structure(prefix + b"__heartbeats__", b"zset")
    if beats is None:
        return [], []
    oldest = max(len(beats) - WORKERS_MAX, 0)
    first = max(beats.below_score(view.now_ms - ALIVE_MS), oldest)
    return [*beats.members(first, len(beats))], [*beats.members(oldest, first)]


def _has_dramatiq_worker(view: View, prefix: bytes, queue: bytes) -> bool:
    """Return whether a live process holds jobs of a queue."""
    recent, silent = view.shared(_dramatiq_processes, prefix)

    def holds_jobs(process: bytes) -> bool:
        return view.has(b"%b__acks__.%b.%b" % (prefix, process, queue))

    delayed = queue.removesuffix(b".DQ") + b".DQ"
    return any(map(holds_jobs, recent)) or any(
        holds_jobs(each) and _has_full_prefetch(view, prefix, each, delayed) for each in silent
    )


def _has_full_prefetch(view: View, prefix: bytes, process: bytes, delayed: bytes) -> bool:
    """Return whether a process may be silent only because it holds as many delayed jobs as it may.

    A worker writes its heartbeat only when it fetches or finishes a job. Its limit is unknown, but is a round
    number: 1,000 for each thread by default. A live worker would pass on a delayed job as soon as it is due.
    """
    key = b"%b__acks__.%b.%b" % (prefix, process, delayed)
    if not (held := view.length(key, b"set")) or held % PREFETCH_STEP:
        return False
    jobs = view.fields(prefix + delayed + b".msgs")
    etas = (_json_number(b"eta", jobs.get(each) or b"") or 0 for each in view.members(key, DELAYED_MAX))
    return all(eta > view.now_ms - ALIVE_MS for eta in etas)


def _due_in_dramatiq(view: View, prefix: bytes, queue: bytes) -> list[bytes]:
    """Return those of the oldest delayed jobs that are due, unless a worker is there to fetch them."""
    _, ids = view.next_jobs(prefix + queue, "left", DELAYED_MAX)
    if not ids or _has_dramatiq_worker(view, prefix, queue):
        return []
    jobs = view.fields(prefix + queue + b".msgs")
    return [each for each in ids if 0 < (_json_number(b"eta", jobs.get(each) or b"") or 0) < view.now_ms]


def _sample_dramatiq(view: View, place: Place) -> Sample | None:
    if not view.has(place.prefix + b"__heartbeats__"):
        return None
    key = place.prefix + place.name
    length, ids = view.next_jobs(key, "left")
    due = _due_in_dramatiq(view, place.prefix, place.name + b".DQ")
    sample = Sample(
        key,
        "left",
        waiting=length + len(due),
        heads=(fingerprint(ids), fingerprint(due)),
        delayed=max(view.length(key + b".DQ.msgs", b"hash") - len(due), 0),
        failed=view.length(key + b".XQ", b"zset"),
    )
    if ids:
        sample.job_bytes = view.bytes_each(key) + view.bytes_each(key + b".msgs")
    elif due:
        sample.key = key + b".DQ"
        sample.job_bytes = view.bytes_each(sample.key) + view.bytes_each(sample.key + b".msgs")
    if sample.waiting:
        sample.is_busy = _has_dramatiq_worker(view, place.prefix, place.name)
    return sample


# -- BullMQ: ids in a list and, with a priority, in a sorted set. A worker renews a lock for each running job.


def _find_bullmq(view: View, key: bytes) -> Iterator[Place]:
    prefix, _, name = key.removesuffix(b":meta").rpartition(b":")
    value = view.stored(key, b"hash")
    # Most keys that end in `:meta` are not BullMQ's, and unpacking a large one would take long.
    if prefix and value and len(value) < 32 and not (type(value) is PackedValue and value.is_compressed):
        meta = view.fields(key)
        if b"opts.maxLenEvents" in meta or (meta.get(b"version") or b"").startswith(b"bullmq"):
            yield Place("BullMQ", view.database.index, name, prefix + b":")


def _sample_bullmq(view: View, place: Place) -> Sample | None:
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
                sample.queued_ms = None if is_parent else _number(job.get(b"timestamp"))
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


# -- Sidekiq: a list of jobs. The sorted sets of delayed and dead jobs mix all queues.


class _SidekiqProcess(msgspec.Struct):
    concurrency: int
    queues: list[str]


class _SidekiqWork(msgspec.Struct):
    queue: str


def _find_sidekiq(view: View, key: bytes) -> Iterator[Place | None]:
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


def _sample_sidekiq(view: View, place: Place) -> Sample | None:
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
        if queued := _json_number(b"enqueued_at", jobs[0]):
            sample.queued_ms = queued if queued > 1e11 else queued * 1000  # milliseconds since version 8
    if known := view.shared(_sidekiq_threads, place.prefix):
        threads, running, busy = known
        sample.workers = threads[place.name]
        sample.running = running[place.name]
        sample.is_busy = place.name in busy
    return sample


# -- without a library: each consumer group of a stream, and lists and sorted sets for which workers wait

STREAM_BLOCKS_MAX: Final = 5_000
"""Maximum blocks of a stream whose unread entries are counted if the stream does not know the lag."""
ENDS: Final[dict[bytes, End]] = {b"left": "left", b"right": "right", b"min": "min", b"max": "max"}


def find_groups(view: View, key: bytes) -> Iterator[Place]:
    stream = view.stored(key, b"stream")
    for group in [*islice(stream.groups if stream is not None else (), QUEUES_MAX)]:
        yield Place("stream", view.database.index, key, detail=group)


def _sample_stream(view: View, place: Place) -> Sample | None:
    stream = view.stored(place.name, b"stream")
    if stream is None or (group := stream.groups.get(place.detail)) is None:
        return None
    entries = stream.entries
    has_news = entries.last() > group.last_id
    # The lag is wrong after XGROUP SETID with a wrong ENTRIESREAD, and unknown after XDEL.
    lag = (
        entries.count_after(group.last_id) if len(entries.blocks) <= STREAM_BLOCKS_MAX else stream.lag(group)
    )
    return Sample(
        place.name,
        "stream",
        waiting=lag if has_news else 0,
        heads=(fingerprint([b"%d" % group.last_id]) if has_news else 0,),
        job_bytes=view.bytes_each(place.name) // len(stream.groups) if len(stream.groups) < 100 else 0,
        running=len(group.pending),
        idle=view.blocked(place.name, place.detail),
    )


def _sample_collection(view: View, place: Place) -> Sample | None:
    key = place.name
    if view.has_ttl(key):  # a reply or a lock's signal, which nobody needs to take
        return None
    end = ENDS[place.detail]
    length, jobs = view.next_jobs(key, end, 2)
    head = fingerprint(jobs)
    are_alike = length > 1 and head == fingerprint(jobs[1:])
    may_be_tokens = 0 < length <= TOKENS_MAX and len(jobs[0]) <= TOKEN_BYTES
    return Sample(
        key,
        end,
        waiting=length,
        heads=None if are_alike or may_be_tokens else (head,),
        job_bytes=view.bytes_each(key) if length else 0,
        idle=view.blocked(key),
    )


class QueueLibrary(NamedTuple):
    """One kind of queue."""

    sample: Callable[[View, Place], Sample | None]
    find: Callable[[View, bytes], Iterator[Place | None]] | None = None
    marker: bytes = b""
    """Part of the names of the keys for `find`. A line break stands for the end of the name."""
    usual_prefix: bytes = b""
    """Prefix that is left out of a queue's name."""


LIBRARIES: Final = {
    "Celery": QueueLibrary(_sample_celery, _find_celery, _BINDING),
    "RQ": QueueLibrary(_sample_rq, _find_rq, b"queues\n", b"rq:"),
    "Dramatiq": QueueLibrary(_sample_dramatiq, _find_dramatiq, b".msgs\n", b"dramatiq:"),
    "BullMQ": QueueLibrary(_sample_bullmq, _find_bullmq, b":meta\n", b"bull:"),
    "Sidekiq": QueueLibrary(_sample_sidekiq, _find_sidekiq, b"queues\n"),
    "stream": QueueLibrary(_sample_stream),
    "list": QueueLibrary(_sample_collection),
    "sorted set": QueueLibrary(_sample_collection),
}
