"""Health checks of queues: warn if one is stuck, if its jobs fail, or if there is no space for new jobs.

These are problems of the application. So they are warnings, which fail no probe and stop no rolling restart.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from typing import Final

import msgspec

from ironkv.admin.diagnosis.findings import Finding, fine, warning
from ironkv.admin.diagnosis.health_checks import HealthChecks
from ironkv.admin.diagnosis.node_status import NodeStatus, leader_of
from ironkv.modules.queues.state.backlog import BACKLOGS_SHARE
from ironkv.modules.queues.state.libraries import LIBRARIES
from ironkv.modules.queues.state.table import JobQueue, duration
from ironkv.system.fill import NEARLY_FULL, SpaceLimit
from ironkv.system.units import size

STUCK: Final = "stuck queue"
FILLING: Final = "filling queue"
FAILING: Final = "failing jobs"
"""Subjects of the findings. The alert rules IronKVQueueStuck, …Filling and …Failing select them."""
FULL_WITHIN_S: Final = 4 * 3600
NOTABLE_SHARE: Final = 0.1
"""Fraction of the data from which the doctor names a kind of keys."""
SHOWS_BUSY_WORKERS: Final = ("RQ", "BullMQ", "Dramatiq", "Sidekiq", "arq", "SAQ")
_FIND_THE_CAUSE: Final = "Look for the cause in the workers' logs, or in the last deploy"


def judge(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    leader = leader_of(nodes)
    if leader is None or "queues_count" not in leader.info:
        return
    problems = [*_stuck(leader), *_filling(leader), *_failing(leader)]
    yield from problems or [fine("job queues", f"{_totals(leader.info)}, and none is stuck")]


def _stuck(leader: NodeStatus) -> Iterator[Finding]:
    for number in count():
        if (text := leader.info.get(f"queues_stuck{number}")) is None:
            if (more := leader.number("queues_stuck") - number) > 0:
                yield warning(STUCK, f"{_counted(more, 'more queue')} stuck, too: `ironkv queues` lists all")
            return
        queue = msgspec.json.decode(text, type=JobQueue)
        jobs = "jobs" if queue.waiting is None else _counted(queue.waiting, "job")
        text = f"the queue {queue.title} has {jobs}, and no worker has taken one for {queue.unmoved}"
        advice = advice_for(queue, is_held="queues_held" in leader.info)
        yield warning(STUCK, f"{text}. {advice}")._replace(queue=queue.title)


def advice_for(queue: JobQueue, *, is_held: bool) -> str:
    """Return what to do about a queue, for its finding and its row in the console; empty if all is well.

    `is_held` says that the leader is too full to hand out jobs.
    """
    if queue.state != "stuck":
        return _FIND_THE_CAUSE if queue.recent_failures else ""
    if is_held:
        return "The leader is too full to hand out jobs, so first free memory or disk space"
    if queue.kind == "RQ" and queue.next_end == "min":
        return "Its scheduled jobs are due, so start a worker with the option --with-scheduler"
    unless = "" if queue.kind in SHOWS_BUSY_WORKERS else ", unless all of them are busy with long jobs"
    return f"Start or restart its workers{unless}"


def _failing(leader: NodeStatus) -> Iterator[Finding]:
    for title, failures in msgspec.json.decode(leader.info.get("queues_failing", "[]")):
        text = f"{failures:,} jobs of the queue {title} have failed in five minutes, far more than before"
        yield warning(FAILING, f"{text}. {_FIND_THE_CAUSE}")._replace(queue=title)


def _filling(leader: NodeStatus) -> Iterator[Finding]:
    info = leader.info
    limit = SpaceLimit[info.get("queues_limit", SpaceLimit.MAXMEMORY.name)]
    if held := info.get("queues_held"):
        library = LIBRARIES.get(kind := info["queues_held_kind"])
        fewer = f", keep fewer results ({library.results} in {kind})" if library else ""
        wait = "The queue resumes when there is space again"
        if "queues_held_s" in info:
            wait = f"The next queue gets jobs in about {duration(leader.number('queues_held_s'))}"
        yield warning(
            FILLING,
            f"the queue {held} is paused, because the leader's {limit.noun} is too full for what its jobs "
            f"would write. {_contents(leader)}. No job is lost. {wait}. "
            f"Delete keys that are not jobs{fewer}, or {limit.remedy}",
        )._replace(queue=held)
    elif "queues_are_refused" in info and (longest := info.get("queues_longest")):
        yield warning(
            FILLING,
            f"new jobs for the queue {longest} are refused, because the leader's {limit.noun} is full or "
            f"nearly full. {_contents(leader)}. Start or add workers, which can still drain the queue, "
            f"delete keys that are not jobs, or {limit.remedy}",
        )._replace(queue=longest)
    elif "queues_are_refused" in info:
        yield warning(
            FILLING,
            f"the leader's {limit.noun} is full, and no backlog is the cause. New jobs can be refused at any "
            f"time. {_contents(leader)}. Delete keys, or {limit.remedy}",
        )
    elif (left_s := _seconds_until_refused(leader)) is not None and left_s < FULL_WITHIN_S:
        growth = leader.number("queues_growth_bytes_per_s")
        yield warning(
            FILLING,
            f"the backlog of jobs grows by {size(growth * 3600)} an hour, "
            f"most of all in the queue {info['queues_fastest']}, so new jobs will be refused in about "
            f"{duration(left_s)}. Start or add workers, queue fewer jobs, or raise maxmemory",
        )._replace(queue=info["queues_fastest"])


def _contents(leader: NodeStatus) -> str:
    """Return a sentence that says what fills the leader."""
    used = size(leader.number("used_memory"))
    text = f"Of its {used} of data, waiting jobs take {size(leader.number('queues_backlog_bytes'))}"
    if largest := leader.info.get("queues_largest_keys"):
        prefix, taken = msgspec.json.decode(largest, type=tuple[str, int])
        if taken >= NOTABLE_SHARE * leader.number("used_memory") > 0:
            share = min(round(taken / leader.number("used_memory"), 1), 1)  # from a sample of the keys
            text += f', and keys that begin with "{prefix}" roughly {share:.0%}'
    return text


def _seconds_until_refused(leader: NodeStatus) -> int | None:
    """Return the time until the growing backlogs meet a limit of the memory, or None if they never do."""
    growth = leader.number("queues_growth_bytes_per_s")
    limit = leader.number("maxmemory")
    if growth <= 0 or limit <= 0:
        return None
    used = leader.number("used_memory")
    left = limit - used
    backlog = leader.number("queues_backlog_bytes")
    if backlog > 0 and leader.info.get("maxmemory_policy") == "noeviction":
        left = min(left, int(max(NEARLY_FULL * limit - used, BACKLOGS_SHARE * limit - backlog)))
    return max(left, 0) // growth


def note(info: Mapping[str, str]) -> str:
    """Return the line for `ironkv status`."""
    return f"{_totals(info)}: `ironkv queues` shows them" if "queues_count" in info else ""


def _totals(info: Mapping[str, str]) -> str:
    queues = _counted(int(info["queues_count"]), "queue")
    return f"{queues} with {_counted(int(info['queues_waiting']), 'waiting job')}"


def _counted(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


CHECKS: Final = HealthChecks(of_loaded_nodes=[judge], notes=[note])
