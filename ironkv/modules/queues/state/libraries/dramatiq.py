"""Dramatiq: a list of ids and a hash of messages. `.DQ` has the delayed jobs, and `.XQ` the dead ones."""

import re
from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Final

from ironkv.modules.queues.state.claims import FINISH, OWN, SCRIPT, JobClaim, JobRole, QueueWrite
from ironkv.modules.queues.state.libraries.common import ALIVE_MS, WORKERS_MAX, as_number, json_number
from ironkv.modules.queues.state.view import EVERY_HOLDER, Place, Sample, View, fingerprint

DELAYED_MAX: Final = 100
"""Maximum delayed jobs of Dramatiq that one sample examines."""
PREFETCH_STEP: Final = 50
"""Number of which the limit on a Dramatiq worker's delayed jobs is taken to be a multiple."""
TAKEN_BACK_MS: Final = 3_600_000
"""Time within which an idle worker nearly always takes back a dead worker's jobs.

It polls about once a second, and does its maintenance at one request in a thousand.
"""


def find(view: View, key: bytes) -> Iterator[Place]:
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


def _holders(view: View, prefix: bytes, queue: bytes) -> tuple[int, list[bytes]]:
    """Return the number of a queue's jobs that live processes hold, and the dead processes that hold some."""
    recent, silent = view.shared(_dramatiq_processes, prefix)

    def held_by(process: bytes) -> int:
        return view.length(b"%b__acks__.%b.%b" % (prefix, process, queue), b"set")

    delayed = queue.removesuffix(b".DQ") + b".DQ"
    live = [*recent]
    dead: list[bytes] = []
    for each in filter(held_by, silent):
        (live if _has_full_prefetch(view, prefix, each, delayed) else dead).append(each)
    return sum(map(held_by, live)), dead


def _has_full_prefetch(view: View, prefix: bytes, process: bytes, delayed: bytes) -> bool:
    """Return whether a process may be silent only because it holds as many delayed jobs as it may.

    A worker writes its heartbeat only when it fetches or finishes a job. Its limit is unknown, but is a round
    number: 1,000 for each thread by default. A live worker would pass on a delayed job as soon as it is due.
    """
    key = b"%b__acks__.%b.%b" % (prefix, process, delayed)
    if not (held := view.length(key, b"set")) or held % PREFETCH_STEP:
        return False
    jobs = view.fields(prefix + delayed + b".msgs")
    etas = (json_number(b"eta", jobs.get(each) or b"") or 0 for each in view.members(key, DELAYED_MAX))
    return all(eta > view.now_ms - ALIVE_MS for eta in etas)


def _due_in_dramatiq(view: View, prefix: bytes, queue: bytes) -> tuple[list[bytes], list[bytes]]:
    """Return delayed jobs that are due: the oldest, unless a worker is there, and those of dead workers."""
    if not (jobs := view.fields(prefix + queue + b".msgs")):
        return [], []
    held, dead = _holders(view, prefix, queue)
    unfetched = [] if held else view.next_jobs(prefix + queue, "left", DELAYED_MAX)[1]
    sets = (view.members(b"%b__acks__.%b.%b" % (prefix, each, queue), DELAYED_MAX) for each in dead)
    abandoned = islice(chain.from_iterable(sets), DELAYED_MAX)

    def is_due(job: bytes) -> bool:
        return 0 < (json_number(b"eta", jobs.get(job) or b"") or 0) < view.now_ms

    return [*filter(is_due, unfetched)], [*filter(is_due, abandoned)]


def _may_be_taken_back(view: View, place: Place) -> bool:
    """Return whether an idle worker may still take back the jobs that dead workers hold of this queue.

    A recent heartbeat may be that of such a worker, but also of a producer or of another queue's worker.
    """
    recent, _ = view.shared(_dramatiq_processes, place.prefix)
    beats = view.structure(place.prefix + b"__heartbeats__", b"zset")
    dead = (each for end in (b"", b".DQ") for each in _holders(view, place.prefix, place.name + end)[1])
    return bool(recent) and all(beats.score(each) > view.now_ms - TAKEN_BACK_MS for each in dead)


def sample(view: View, place: Place) -> Sample | None:
    if not view.has(place.prefix + b"__heartbeats__"):
        return None
    key = place.prefix + place.name
    length, ids = view.next_jobs(key, "left")
    due, due_and_held = _due_in_dramatiq(view, place.prefix, place.name + b".DQ")
    sample = Sample(
        key,
        "left",
        waiting=length + len(due),
        heads=(),
        delayed=max(view.length(key + b".DQ.msgs", b"hash") - len(due) - len(due_and_held), 0),
        failed=view.length(key + b".XQ", b"zset"),
    )
    if ids:
        sample.job_bytes = view.bytes_each(key) + view.bytes_each(key + b".msgs")
    elif due:
        sample.key = key + b".DQ"
        sample.job_bytes = view.bytes_each(sample.key) + view.bytes_each(sample.key + b".msgs")
    # A worker's prefetched jobs count as running, because the keys do not tell them apart.
    taken = max(view.length(key + b".msgs", b"hash") - length, 0)
    held, dead = _holders(view, place.prefix, place.name) if taken or sample.waiting else (0, [])
    recent, _ = view.shared(_dramatiq_processes, place.prefix)
    sample.is_busy = held > 0
    sample.running = taken if len(recent) >= WORKERS_MAX else min(held, taken)
    abandoned = taken - sample.running
    sample.waiting = length + len(due) + len(due_and_held) + abandoned
    if abandoned:
        sample.dead_holders = dead if sample.running else [EVERY_HOLDER]
    is_left = bool(abandoned or due_and_held) and not _may_be_taken_back(view, place)
    sample.heads = fingerprint(ids), fingerprint(due), int(is_left)
    return sample


# -- requests: one script, whose arguments begin with a command, the time, the queue and the sender's id

FRESH_MS: Final = 500
"""Time between the creation of a message and its enqueuing, above which it must have been delayed."""
_is_retry: Final = re.compile(rb'"retries": ?[1-9]').search
_is_result: Final = re.compile(rb"[0-9a-f]{32}$|(?:[^:]+:){3,}[0-9a-f-]{36}$").match
"""Matches the key of a result: `namespace:queue:actor:id`, or by default its MD5 hash."""


def claim(view: View, write: QueueWrite) -> JobClaim | None:
    if write.name == b"LPUSH" and write.previous == [b"DEL", write.key] and _is_result(write.key):
        return FINISH
    argv = write.argv
    if write.name == SCRIPT and not (write.keys or argv) and write.args[0].upper() == b"EVALSHA":
        # Each process first measures Lua's stack. It sends that script's text only after NOSCRIPT.
        text = view.database.keyspace.tables.scripts.texts.get(write.args[1])
        return OWN if text is None or b"find_max_unpack_size" in text else None
    is_dispatch = write.name == SCRIPT and len(argv) >= 8 and argv[0].isalpha() and argv[1].isdigit()
    if not (is_dispatch and write.keys):
        return OWN if write.key.startswith(b"dramatiq:") and view.has(b"dramatiq:__heartbeats__") else None
    command, _, queue, process, *_ = argv
    place = Place("Dramatiq", view.database.index, queue.removesuffix(b".DQ"), write.key + b":")
    is_delayed = queue != place.name  # such a job does not run when it is fetched or acknowledged
    if command == b"enqueue":
        role = _role_of_message(view, place, argv)
    elif command == b"fetch":
        role = JobRole.FETCH if view.has(place.prefix + queue) and not is_delayed else JobRole.WORK
    elif command in (b"ack", b"nack"):
        role = JobRole.WORK if is_delayed else JobRole.FINISH
    elif view.has(place.prefix + b"__heartbeats__"):
        role = JobRole.OWN
    else:
        return None
    return JobClaim(role, place, [], process=process)


def _role_of_message(view: View, place: Place, argv: Sequence[bytes]) -> JobRole:
    """Judge an `enqueue` by the jobs that its process holds."""
    message = argv[-1]
    held = b"%b__acks__.%b.%b" % (place.prefix, argv[3], place.name)
    holds_delayed = view.has(held + b".DQ")  # a worker holds a delayed job until it has added it to the queue
    if not (holds_delayed or view.has(held)):
        return JobRole.NEW_OR_ADDED
    created_ms = json_number(b"message_timestamp", message) or 0
    is_due = holds_delayed and (as_number(argv[1]) or 0) - created_ms > FRESH_MS
    is_retry = _is_retry(message, max(message.rfind(b'"options":'), 0))
    return JobRole.WORK if is_due or is_retry else JobRole.ADDED


def backlog(view: View, place: Place) -> int:
    key = place.prefix + place.name
    return sum(view.bytes_of(key + suffix) for suffix in (b"", b".msgs", b".DQ", b".DQ.msgs"))
