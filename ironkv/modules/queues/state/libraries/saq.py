"""SAQ: lists of waiting and of running ids, a sorted set of all unfinished ones, and a string for each."""

import re
from collections.abc import Iterator
from typing import Final

from ironkv.modules.queues.state.claims import FINISH, OWN, SCRIPT, WORK, JobClaim, JobRole, QueueWrite
from ironkv.modules.queues.state.libraries.common import bytes_behind
from ironkv.modules.queues.state.view import EVERY_HOLDER, Place, Sample, View, fingerprint
from ironkv.resp.replies import NULL_ARRAY

PREFIX: Final = b"saq:"
_JOB: Final = b"saq:job:"
_OF_QUEUE: Final = re.compile(rb"saq:(.+):(incomplete|queued|active|schedule|sweep|stats|worker_info:[^:]+)")


def find(view: View, key: bytes) -> Iterator[Place]:
    if found := _OF_QUEUE.fullmatch(key):
        yield Place("SAQ", view.database.index, found[1], PREFIX)


def sample(view: View, place: Place) -> Sample | None:
    base = b"%b%b:" % (place.prefix, place.name)
    unfinished = view.structure(base + b"incomplete", b"zset")
    length, ids = view.next_jobs(base + b"queued", "left")
    taken, active = view.next_jobs(base + b"active", "left")
    # A delayed job has its time as its score, and only a worker moves it on when it is due.
    first_delayed = unfinished.up_to_score(0) if unfinished else 0
    due = max(unfinished.up_to_score(view.now_ms // 1000) - first_delayed, 0) if unfinished else 0
    beats = view.structure(base + b"stats", b"zset")  # the scores are the times at which they expire
    workers = len(beats) - beats.below_score(view.now_ms) if beats else 0
    running = taken if workers else 0
    first_due = unfinished.members(first_delayed, first_delayed + 1) if due else []
    sample = Sample(
        base + b"queued",
        "left",
        waiting=length + due + taken - running,
        heads=(fingerprint(ids), fingerprint(first_due), 0 if workers else fingerprint(active)),
        running=running,
        delayed=max(len(unfinished or ()) - length - taken - due, 0),
        workers=workers,
        idle=view.blocked(base + b"queued"),
        is_busy=running > 0,
        dead_holders=[EVERY_HOLDER] if taken > running else [],
    )
    if ids:
        _, (newest,) = view.next_jobs(sample.key, "right")
        sample.job_bytes = view.bytes_each(sample.key) + view.bytes_of(newest)
    return sample


def claim(view: View, write: QueueWrite) -> JobClaim | None:
    key = write.key
    if not (found := _OF_QUEUE.fullmatch(key)):
        return OWN if key.startswith(PREFIX) else None
    place = Place("SAQ", view.database.index, found[1], PREFIX)
    if write.name == SCRIPT and found[2] == b"incomplete":
        # A worker adds the jobs of its timetable before it looks for due jobs, and would never get to these.
        is_cron = any(each.startswith(b"%b%b:cron:" % (_JOB, place.name)) for each in write.keys)
        return JobClaim(JobRole.OWN if is_cron else JobRole.NEW_OR_ADDED, place)
    if write.name in (b"BLMOVE", b"BRPOPLPUSH") and view.has(key):
        return JobClaim(JobRole.FETCH, place, NULL_ARRAY)
    if write.name == b"LREM" and found[2] == b"active" and not write.previous:
        return FINISH
    return OWN if found[2] in (b"incomplete", b"queued", b"active") else WORK


def backlog(view: View, place: Place) -> int:
    base = place.prefix + place.name
    return bytes_behind(view, base + b":incomplete", "min", b"") + view.bytes_of(base + b":queued")
