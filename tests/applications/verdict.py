"""The three rules that judge a row of the table, and their exceptions."""

from typing import Final, NamedTuple

from tests.applications.faults import PROXY_GONE, PROXY_REPLACED
from tests.applications.load import Counts
from tests.applications.trial import SLOW_WRITE_S, Outcome, Plan
from tests.applications.workloads import GUIDE, WORKLOADS

SLOW_SHARE_MAX: Final = 0.05
BYSTANDER: Final = "another client"
"""Name of the cell that the third rule judges."""


class Harm(NamedTuple):
    """The words for something that went wrong."""

    noun: str
    fate: str

    def times(self, number: int | str) -> str:
        """Return a phrase such as `1 job lost`, or with a range `0 to 2 jobs lost`."""
        return f"{number} {self.noun}{'s' * (str(number) != '1')} {self.fate}"


HARMS: Final = {
    "lost": Harm("job", "lost"),
    "repeated": Harm("job", "repeated"),
    "reserved": Harm("job", "left reserved"),
    "exits": Harm("worker", "exited"),
    "hung": Harm("worker", "hung"),
    "hanging": Harm("call", "never returned"),
}
"""The fields of `Counts` that the rules limit."""


class Excuse(NamedTuple):
    """An exception to the first rule: in these cells, each of the `harms` may reach the `bound`."""

    applications: tuple[str, ...]
    faults: tuple[str, ...]
    harms: tuple[str, ...]
    bound: int
    reason: str
    needs_exit: bool = False
    """Whether the exception holds only if the worker has exited."""


OUTAGES: Final = (
    "no-majority", "all-killed", "all-disks", "follower-disks", "returning-follower", "proxy-cut-off",
    "proxy-restarted",
)  # fmt: skip
CELERY: Final = ("Celery", "Celery-results")
EXCUSES: Final = (
    Excuse(
        (*CELERY, "BLPOP"),
        ("proxy-restarted", PROXY_GONE),
        ("lost",),
        1,
        "The worker's connection breaks, and the job that it was just fetching is lost with the reply.",
    ),
    Excuse(
        CELERY,
        ("proxy-restarted", PROXY_GONE),
        ("repeated",),
        2,
        "The worker loses its subscription, connects again, and puts its running jobs back into the queue.",
    ),
    Excuse(
        CELERY,
        ("proxy-restarted",),
        ("exits",),
        1,
        "The test stops the proxy before it starts the next one. Celery 5.7 exits if a connection is refused "
        "while it puts its jobs back, as it does when Redis restarts.",
    ),
    Excuse(
        CELERY,
        ("proxy-restarted",),
        ("reserved",),
        11,
        "Only after that exit, the worker's jobs wait for `visibility_timeout`: two with the guide's "
        "settings or eight with the defaults, and three with a countdown.",
        needs_exit=True,
    ),
    Excuse(
        ("RQ",),
        ("proxy-restarted", PROXY_GONE),
        ("reserved", "exits"),
        1,
        "RQ exits if its connection breaks during a job, as it does when Redis restarts. That job waits for "
        "RQ's next cleanup.",
    ),
    Excuse(
        ("BullMQ",), OUTAGES, ("repeated",), 1, "The lock of the running job expires after 30 s of an outage."
    ),
    Excuse(
        ("Dramatiq",),
        (PROXY_GONE,),
        ("reserved",),
        16,
        "Dramatiq does not repeat a fetch or an acknowledgement that has timed out. Those jobs stay reserved "
        "until the worker is restarted.",
    ),
    Excuse(
        ("BullMQ",),
        (PROXY_GONE,),
        ("hung", "reserved", "repeated"),
        1,
        "Node.js cannot set `TCP_USER_TIMEOUT`, so the worker and its job wait until Linux gives up the "
        "connection.",
    ),
)


class Row(NamedTuple):
    """What was run for one fault, and what came of it."""

    plan: Plan
    version: str
    ironkv: Outcome
    redis: Outcome

    def problems(self) -> dict[str, list[str]]:
        """Return what is wrong with each red cell, by the cell's name."""
        found = {}
        for application, settings in self.plan.cells:
            name = f"{application}-{settings}"
            counts = self.ironkv.counts[name]
            if self.plan.fault == PROXY_REPLACED:
                found[name] = problems_of_replacement(counts)
            elif settings == GUIDE:
                found[name] = problems_with_guide(application, self.plan.fault, counts)
            else:
                on_redis = self.redis.counts[name]
                found[name] = problems_with_defaults(application, self.plan.fault, counts, on_redis)
        if (share := self.ironkv.slow_share) is not None and share > SLOW_SHARE_MAX:
            found[BYSTANDER] = [f"{share:.0%} of its time in writes of more than {SLOW_WRITE_S} s"]
        return {name: problems for name, problems in found.items() if problems}


def problems_with_guide(application: str, fault: str, counts: Counts) -> list[str]:
    """Apply the first rule: with the settings of the guides, nothing goes wrong."""
    return _beyond(_excused(application, fault, counts), counts)


def problems_of_replacement(counts: Counts) -> list[str]:
    """Judge a replacement of the proxy, which no application may notice, whatever its settings."""
    errors = [f"errors: {counts.errors}, none allowed"] * bool(counts.errors)
    return _beyond(dict.fromkeys(HARMS, 0), counts) + errors


def _excused(application: str, fault: str, counts: Counts) -> dict[str, int]:
    """Return the bound of each harm, which is 0 without an exception."""
    limits = dict.fromkeys(HARMS, 0)
    for excuse in EXCUSES:
        if excuse.needs_exit and not counts.exits:
            continue
        if application in excuse.applications and fault in excuse.faults:
            limits |= dict.fromkeys(excuse.harms, excuse.bound)
    return limits


def problems_with_defaults(application: str, fault: str, counts: Counts, on_redis: Counts) -> list[str]:
    """Apply the second rule: with a library's defaults, no more goes wrong than on Redis.

    It is chance which requests are in flight when a fault begins. So one more fetch may stay reserved, and
    each job that the worker held or that was being sent may run once more. None of that grows with the
    duration. A pop whose client has given up is returned, so only an exception allows more lost jobs.
    """
    workload = WORKLOADS[application]
    # If a harm can happen even with the guide's settings, it is chance whether it does so on Redis.
    excused = _excused(application, fault, counts)
    limits = {
        "lost": max(on_redis.lost, excused["lost"]),
        "reserved": max(on_redis.reserved + workload.fetch, excused["reserved"]),
        "repeated": on_redis.repeated + counts.in_flight + workload.in_hand,
        "exits": max(on_redis.exits, excused["exits"]),
        "hung": on_redis.hung,
    }
    if fault == PROXY_GONE:
        # Keepalive closes an idle connection, but not one with a request in flight. So on both stores, it is
        # chance whether a worker hangs with the jobs that it holds.
        del limits["hung"], limits["reserved"]
    return _beyond(limits, counts) + ["the fault has not reached it on Redis"] * (not on_redis.was_reached)


def _beyond(limits: dict[str, int], counts: Counts) -> list[str]:
    if not counts.was_reached:
        return ["the fault has not reached it"]
    return [
        f"{HARMS[harm].times(getattr(counts, harm))}, at most {limit} allowed"
        for harm, limit in limits.items()
        if getattr(counts, harm) > limit
    ]
