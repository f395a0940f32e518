"""The table of decoders, and the two things that the tools do with it."""

from collections.abc import Callable, Collection, Iterator, Mapping
from itertools import filterfalse, islice
from typing import Final, NamedTuple

from ironkv.modules.queues.state.jobs import arq, bullmq, celery, dramatiq, plain, rq, saq, sidekiq
from ironkv.modules.queues.state.jobs.job import STAGES, JobRemoval, ListedJob, Stage
from ironkv.modules.queues.state.jobs.reader import KeyReader
from ironkv.modules.queues.state.libraries.plain import ENDS
from ironkv.modules.queues.state.view import EVERY_HOLDER, Place

JOBS_MAX: Final = 1_000
"""Maximum jobs of one listing."""

type FindJobs = Callable[[KeyReader, Place], Iterator[ListedJob]]
"""Yields the jobs of one stage: the next one first, or of the failed jobs the newest one."""
type JobDecoder = Mapping[Stage, FindJobs]
"""It lacks the stages that the library does not store."""


def _decoder(*finders: FindJobs) -> JobDecoder:
    return frozendict(zip(STAGES, finders, strict=False))


DECODERS: Final[Mapping[str, JobDecoder]] = frozendict(
    {
        "Celery": _decoder(celery.waiting, celery.running, celery.delayed),
        "RQ": _decoder(rq.waiting, rq.running, rq.delayed, rq.failed),
        "Dramatiq": _decoder(dramatiq.waiting, dramatiq.running, dramatiq.delayed, dramatiq.failed),
        "BullMQ": _decoder(bullmq.waiting, bullmq.running, bullmq.delayed, bullmq.failed),
        "Sidekiq": _decoder(sidekiq.waiting, sidekiq.running, sidekiq.delayed, sidekiq.failed),
        "arq": _decoder(arq.waiting, arq.running, arq.delayed, arq.failed),
        "SAQ": _decoder(saq.waiting, saq.running, saq.delayed, saq.failed),
        "Taskiq": _decoder(plain.unread, plain.pending),
        "stream": _decoder(plain.unread, plain.pending),
        "list": _decoder(plain.in_collection),
        "sorted set": _decoder(plain.in_collection),
    }
)


class NoDecoder(Exception):
    """The jobs of this stage or this library cannot be listed. The message says why."""


class JobList(NamedTuple):
    jobs: list[ListedJob]
    has_more: bool
    """Whether a further job was found."""
    is_complete: bool
    """False if the budget ended the search. Jobs may then be missing, also in front of the listed ones."""


def _jobs_in(reader: KeyReader, place: Place, stage: Stage) -> Iterator[ListedJob]:
    is_list = place.kind == "Taskiq" and place.detail in ENDS  # it has a broker for each of the two types
    decoder = DECODERS.get("list" if is_list else place.kind)
    if decoder is None or (plain.in_collection in decoder.values() and place.detail not in ENDS):
        raise NoDecoder(f"this version of IronKV cannot show the jobs of this {place.kind} queue")
    if stage not in decoder:
        instead = ": look for their errors in the workers' logs" if stage == "failed" else ""
        raise NoDecoder(f"this {place.kind} queue keeps no {stage} jobs{instead}")
    return decoder[stage](reader, place)


def list_jobs(reader: KeyReader, place: Place, stage: Stage, count: int, dead: Collection[bytes]) -> JobList:
    """Return the first jobs of a queue in one stage. Raises NoDecoder, and what the reader raises.

    `dead` is the queue's `dead_holders`. Ordinary reads cannot tell which workers live, because the proof may
    be a connection. So the listing follows the table, which counts the jobs of these holders as waiting.
    """

    def is_abandoned(job: ListedJob) -> bool:
        return EVERY_HOLDER in dead or job.holder in dead

    found = _jobs_in(reader, place, stage)
    jobs = [*islice(filterfalse(is_abandoned, found) if stage == "running" else found, count + 1)]
    if stage == "waiting" and dead:
        # These come first, or a backlog would hide them. They are read last, as that may use up the budget.
        abandoned = [*islice(filter(is_abandoned, _jobs_in(reader, place, "running")), count + 1)]
        for job in abandoned:
            job.note = f"held by a dead worker ({job.note})" if job.note else "held by a dead worker"
        jobs = abandoned + jobs
    return JobList(jobs[:count], len(jobs) > count, reader.is_complete)


def find_removal(reader: KeyReader, place: Place, stage: Stage, handle: str) -> JobRemoval | None:
    """Return how to remove a job of an earlier listing, or None if it has left. Raises NotRemovable."""
    for job in _jobs_in(reader, place, stage):
        if job.entry is not None and job.handle == handle:
            return job.plan_removal(job.entry)
    return None
