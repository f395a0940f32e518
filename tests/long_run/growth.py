"""The rule that memory, open files and disk use do not grow in the second half of the outages.

For each program, the median of the last quarter may exceed the 90th percentile of the third quarter only by
a tolerance. That percentile lies near the top of the cycle of snapshots, but ignores single peaks. A steady
leak shows with six tenths of what it adds in a quarter. A leader has more connections than a follower, so
only samples with the same role are compared. The exception is a node's memory. Its caches, such as the
unpacked collections, take minutes to fill, and a node may have one role only while they are full.

A node keeps up to 64 MB of freed memory before it returns any to the system, so each slot move can raise its
resident memory by a step. The resident memory may therefore grow by that much, but the allocated memory, in
which a leak shows, may not.

For a program that is killed now and then, the rule finds only growth that survives a restart. The others show
leaks of the process itself, so `Trend.processes` says which kind a program is.
"""

from collections import defaultdict
from statistics import median, quantiles
from typing import Final, NamedTuple

from ironkv.state.commands.admin.process_memory import WORTH_RETURNING
from tests.long_run.recording import FAULTS_BEGIN, FAULTS_END, Recording

MB: Final = 1 << 20
TOLERANCES: Final = {"memory": 1 * MB, "allocated_memory": 1 * MB, "files": 3, "disk": 1 * MB}
"""`memory` is resident. If it grows while a node's `allocated_memory` does not, the heap is fragmented."""
KILLED_MEMORY_TOLERANCE: Final = 3 * MB
"""The memory of a program that is killed also depends on what each of its processes has happened to do."""
SAMPLES_MIN: Final = 20
"""Samples that a role needs in each of the two quarters."""
DURATION_MIN_S: Final = 20 * 60
"""A shorter run is not judged: the replies that nodes keep, and the change feed, fill up for minutes."""


class Trend(NamedTuple):
    """One measure of one program in one role."""

    program: str
    role: str
    measure: str
    before: float
    """90th percentile of the third quarter."""
    after: float
    """Median of the last quarter."""
    processes: int
    """Number of processes that the program had in the second half; 1 if it was not killed."""

    @property
    def is_growth(self) -> bool:
        if self.measure == "memory" and self.role != "proxy":
            return self.after - self.before > WORTH_RETURNING
        if self.measure.endswith("memory") and self.processes > 1:
            return self.after - self.before > KILLED_MEMORY_TOLERANCE
        return self.after - self.before > TOLERANCES[self.measure]

    def __str__(self) -> str:
        change = f"{self.before:g} to {self.after:g}"
        if self.measure != "files":
            change = f"{self.before / MB:.1f} to {self.after / MB:.1f} MB"
        life = "never killed" if self.processes == 1 else f"{self.processes} processes"
        return f"{self.measure} of {self.program} as {self.role} ({life}): {change}"


def trends(recording: Recording) -> list[Trend]:
    """Return the trends in the second half of the time with faults."""
    began = recording.time_of(FAULTS_BEGIN)
    ended = recording.time_of(FAULTS_END)
    quarter_s = (ended - began) / 4
    values: dict[tuple[str, str, str], tuple[list[int], list[int]]] = defaultdict(lambda: ([], []))
    second_half = [sample for sample in recording.samples if ended - 2 * quarter_s <= sample["at"] < ended]
    pids = defaultdict(set)
    for sample in second_half:
        for program, found in sample["programs"].items():
            pids[program].add(found["pid"])
    for sample in second_half:
        is_last_quarter = sample["at"] >= ended - quarter_s
        for program, found in sample["programs"].items():
            for measure in TOLERANCES.keys() & found.keys():
                role = found["role"]
                if measure.endswith("memory") and role != "proxy":
                    role = "leader or follower"
                values[measure, program, role][is_last_quarter].append(found[measure])
    return [
        Trend(program, role, measure, quantiles(third, n=10)[-1], median(last), len(pids[program]))
        for (measure, program, role), (third, last) in sorted(values.items())
        if min(len(third), len(last)) >= SAMPLES_MIN
    ]


def is_long_enough(recording: Recording) -> bool:
    return recording.time_of(FAULTS_END) - recording.time_of(FAULTS_BEGIN) >= DURATION_MIN_S
