"""arq: a sorted set of ids, whose scores are due times, and a string for each job. Its workers poll.

A job stays in the sorted set while it runs. Only the queue's own key can have another name than `arq:…`.
"""

from collections.abc import Iterator
from typing import Final

from ironkv.modules.queues.state.claims import FINISH, OWN, WORK, JobClaim, JobRole, QueueWrite
from ironkv.modules.queues.state.libraries.common import SIZES_MAX, WORKERS_MAX, bytes_behind
from ironkv.modules.queues.state.view import Place, Sample, View, fingerprint
from ironkv.resp.replies import NULL_ARRAY

_JOB: Final = b"arq:job:"
_RUNNING: Final = b"arq:in-progress:"
_HEALTH: Final = b":health-check"


def find(view: View, key: bytes) -> Iterator[Place]:
    queue = key.removesuffix(_HEALTH)
    _, ids = view.next_jobs(queue, "max", SIZES_MAX)  # the oldest jobs may have expired
    if any(view.has(_JOB + each) for each in ids):
        yield Place("arq", view.database.index, queue)


def sample(view: View, place: Place) -> Sample | None:
    jobs = view.structure(place.name, b"zset")
    due = jobs.up_to_score(view.now_ms) if jobs else 0
    ids = jobs.members(0, min(due, WORKERS_MAX)) if jobs else []
    waiting = [each for each in ids if not view.has(_RUNNING + each)]
    running = len(ids) - len(waiting)
    sample = Sample(
        place.name,
        "min",
        waiting=due - running,
        heads=(fingerprint(waiting),),
        running=running if running < WORKERS_MAX else None,
        delayed=len(jobs or ()) - due,
        is_busy=running > 0,  # the mark of a running job expires with the job's timeout
    )
    if waiting:
        sample.queued_ms = jobs.score(waiting[0])
        sample.job_bytes = view.bytes_each(place.name) + view.bytes_of(_JOB + jobs.members(due - 1, due)[0])
    return sample


def claim(view: View, write: QueueWrite) -> JobClaim | None:
    key = write.key
    if key.startswith(_JOB) and write.name == b"PSETEX":
        # A worker would exit if it could not add the job of its own timetable.
        return OWN if key.startswith(_JOB + b"cron:") else JobClaim(JobRole.NEW_OR_ADDED)
    if write.name == b"ZADD" and write.previous[1:2] == [_JOB + write.args[-1]]:
        role = JobRole.OWN if write.args[-1].startswith(b"cron:") else JobRole.NEW_OR_ADDED
        return JobClaim(role, Place("arq", view.database.index, key))
    if key.startswith(_RUNNING) and write.name == b"PSETEX":
        # The worker watches that key, and takes a null reply to mean that another worker has the job.
        return JobClaim(JobRole.FETCH, Place("arq", view.database.index, b""), NULL_ARRAY)
    if write.name == b"DEL" and any(each.startswith(_RUNNING) for each in write.keys):
        return FINISH
    if key.startswith((b"arq:retry:", b"arq:result:")):
        return WORK
    if write.name == b"ZINCRBY" and view.has(_RUNNING + write.args[-1]):
        return WORK
    if write.name == b"PSETEX" and b" j_complete=" in write.args[-1][:64]:
        return WORK
    return OWN if key.startswith(b"arq:") else None


def backlog(view: View, place: Place) -> int:
    return bytes_behind(view, place.name, "min", _JOB)
