"""Report: measured values, goals and the verdict, as tables for people and JSON for programs."""

import json
import os
import time
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from statistics import median

from bench import (
    busy,
    celery_jobs,
    client_counts,
    commands,
    cost,
    data_sets,
    durable,
    failover,
    headline,
    job_queues,
    job_rates,
    json_documents,
    key_sizes,
    pauses,
    proxy_connections,
    read_modes,
    regression,
    spare_followers,
    throughput,
    ways,
    workloads,
)
from bench.connections import Crowd
from bench.failover import Pauses
from bench.faults import outcomes
from bench.goals import Goal
from bench.join_under_load import Growth
from bench.machine import Machine
from bench.overload import Limits
from bench.restart import Replay
from bench.search import SearchFigures

KILLED = Goal("leader killed: to the next acknowledged write", 0.35, " s")
KILLED_WORST = Goal("leader killed: the worst case", 1.0, " s")
ASKED_TO_GO = Goal("leader stopped: pause in writes", 0.05, " s")
HANDED_OVER = Goal("RAFT TRANSFER: pause in writes", 0.02, " s")
JOINED = Goal("write throughput lost while a node joins three at half load, as a fraction", 0.1)
REPLAYED = Goal("restart with a log of {:,} SETs", 4, " s")


@dataclass(slots=True)
class Report:
    """Measured values. A section that did not run is empty."""

    machine: Machine
    rounds: int
    quick: bool
    load: float = field(default_factory=lambda: os.getloadavg()[0])
    """Load average of the machine before the run."""
    regression: regression.Comparison | None = None
    headline: dict[str, durable.Rates] = field(default_factory=dict)
    reads: read_modes.Results = field(default_factory=dict)
    workloads: workloads.Results = field(default_factory=dict)
    ways: ways.Results = field(default_factory=dict)
    durable: dict[int, durable.Rates] = field(default_factory=dict)
    jobs: dict[str, job_queues.JobCosts] = field(default_factory=dict)
    celery: celery_jobs.CeleryFigures | None = None
    jitter: dict[str, spare_followers.JitterResult] = field(default_factory=dict)
    rates: job_rates.Curves = field(default_factory=dict)
    proxy: proxy_connections.ConnectionCosts | None = None
    memory: dict[str, data_sets.Sizes] = field(default_factory=dict)
    pauses: pauses.Latencies | None = None
    commands: list[commands.Result] = field(default_factory=list)
    key_sizes: list[key_sizes.Result] = field(default_factory=list)
    client_counts: list[client_counts.Result] = field(default_factory=list)
    cost: dict[throughput.Workload, cost.Cost] = field(default_factory=dict)
    failover: Pauses | None = None
    faults: outcomes.Results | None = None
    growth: list[Growth] = field(default_factory=list)
    replay: Replay | None = None
    connections: list[Crowd] = field(default_factory=list)
    json: list[tuple[Goal, float]] = field(default_factory=list)
    documents: list[json_documents.SizeCosts] = field(default_factory=list)
    queues: list[tuple[Goal, float]] = field(default_factory=list)
    search: SearchFigures | None = None
    limits: Limits | None = None
    busy: dict[str, busy.Outcome] = field(default_factory=dict)

    def goals(self) -> list[tuple[Goal, float]]:
        """Return each goal that this run has measured, with its value."""
        found = workloads.goals(self.workloads) + ways.goals(self.ways) + durable.goals(self.durable)
        found += data_sets.goals(self.memory) + commands.goals(self.commands)
        found += key_sizes.goals(self.key_sizes) + client_counts.goals(self.client_counts)
        if self.pauses is not None:
            found += pauses.goals(self.pauses)
        found += cost.goals(self.cost) + read_modes.goals(self.reads)
        if self.celery is not None:
            found += celery_jobs.goals(self.celery)
        found += spare_followers.goals(self.jitter)
        if self.failover is not None:
            found.append((KILLED, median(self.failover.killed)))
            found.append((KILLED_WORST, max(self.failover.killed)))
            found.append((ASKED_TO_GO, median(self.failover.asked_to_go)))
            found.append((HANDED_OVER, median(self.failover.handed_over)))
        if self.growth:
            found.append((JOINED, median(each.dip for each in self.growth if each.steady)))
        if self.replay is not None:
            named = REPLAYED.name.format(self.replay.writes)
            found.append((replace(REPLAYED, name=named), self.replay.one_node_s))
        found += self.json + self.queues
        if self.search is not None:
            found += self.search.figures
        if self.limits is not None:
            found += self.limits.goals()
        if self.busy:
            found.append((busy.ELECTIONS, sum(each.elections for each in self.busy.values())))
        return found

    def failures(self) -> list[str]:
        """Return the reasons for which the run fails: regressions, errors, and lost or doubled writes.

        The sections that are not named here end the program at their first error.
        """
        found = self.regression.regressions() if self.regression else []
        for crowd in self.connections:
            if not crowd.is_clean:
                found.append(f"errors with {crowd.asked:,} connections: {'; '.join(crowd.errors[:3])}")
        for name, outcome in self.busy.items():
            if outcome.errors:
                found.append(f"errors during {name}: {'; '.join(outcome.errors[:3])}")
        if self.faults is not None:
            found += self.faults.failures()
        return found

    def text(self) -> str:
        """Return the whole report as Markdown."""
        parts = [
            f"Machine: {self.machine}",
            f"Rounds: {self.rounds}{' (quick)' if self.quick else ''}; medians.",
        ]
        for heads, found in (
            headline.answers(self.headline),
            read_modes.answers(self.reads),
            workloads.answers(self.workloads),
            *ways.answers(self.ways),
            durable.answers(self.durable),
            job_queues.answers(self.jobs, _median),
            *([celery_jobs.answers(self.celery, _median, with_previous=True)] if self.celery else ()),
            spare_followers.answers(self.jitter),
            job_rates.answers(self.rates, _median),
            *(proxy_connections.answers(self.proxy, _median) if self.proxy else ()),
            json_documents.answers(self.documents),
            data_sets.answers(self.memory),
            commands.answers(self.commands),
            key_sizes.answers(self.key_sizes),
            client_counts.answers(self.client_counts),
        ):
            if found:
                parts += ["", *table(heads, found)]
        if self.pauses is not None:
            parts += ["", *table(*pauses.answers(self.pauses))]
        if self.cost:
            parts += ["", *table(*cost.answers(self.cost))]
        if self.failover is not None:
            parts += ["", *table(*failover.answers(self.failover))]
        if self.faults is not None:
            parts += ["", *table(*self.faults.table(_median))]
        if self.growth:
            parts += ["", *_growth_table(self.growth)]
        if self.replay is not None:
            parts += ["", *_replay_table(self.replay)]
        if self.connections:
            parts += ["", *_connections_table(self.connections)]
        if self.search is not None:
            parts += ["", *table(*self.search.answers())]
        if self.limits is not None:
            parts += ["", *table(["limits", "found"], self.limits.answers())]
        if self.busy:
            rows = [[name, busy.answers(outcome)] for name, outcome in self.busy.items()]
            parts += ["", *table(["heavy command, all cores busy", "found"], rows)]
        rows = [
            [goal.name, _figure(figure, goal.unit), _bound(goal), "yes" if goal.is_reached(figure) else "no"]
            for goal, figure in self.goals()
        ]
        if rows:
            parts += ["", *table(["goals, which fail no run", "measured", "goal", "reached"], rows)]
        if self.regression is not None:
            parts += ["", *table(*self.regression.answers())]
        parts += ["", *([f"FAILED: {reason}" for reason in self.failures()] or [self._success()])]
        return "\n".join(parts)

    def _success(self) -> str:
        if self.regression is None:
            return "Passed: no error. Only the section regression judges speed and memory."
        return "Passed: no error, and no regression beyond the noise of this run."

    def write_json(self, path: Path) -> None:
        document = {
            "when": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
            "machine": self.machine.as_dict(),
            "rounds": self.rounds,
            "quick": self.quick,
            "headline": {name: asdict(rates) for name, rates in self.headline.items()},
            "reads": {
                name: {mode: [each._asdict() for each in samples] for mode, samples in modes.items()}
                for name, modes in self.reads.items()
            },
            "workloads_us": {
                name: {style: asdict(times) for style, times in styles.items()}
                for name, styles in self.workloads.items()
            },
            "ways": {
                name: {style: ways.plain(costs) for style, costs in styles.items()}
                for name, styles in self.ways.items()
            },
            "durable": {clients: asdict(rates) for clients, rates in self.durable.items()},
            "jobs": {name: asdict(costs) for name, costs in self.jobs.items()},
            "celery": asdict(self.celery) if self.celery else None,
            "jitter": {name: [each._asdict() for each in both] for name, both in self.jitter.items()},
            "rates": {kind: [*map(asdict, steps)] for kind, steps in self.rates.items()},
            "proxy": asdict(self.proxy) if self.proxy else None,
            "memory_bytes": {name: sizes._asdict() for name, sizes in self.memory.items()},
            "pauses_ms": pauses.plain(self.pauses) if self.pauses else None,
            "commands_us": {each.case.request: each.us for each in self.commands},
            "key_sizes_us": [
                [each.case.request, each.is_scripted, each.own, each.redis] for each in self.key_sizes
            ],
            "client_counts_us": [
                [each.crowd, each.probe.requests, each.own, each.redis] for each in self.client_counts
            ],
            "cost": {str(workload): asdict(each) for workload, each in self.cost.items()},
            "failover_s": asdict(self.failover) if self.failover else None,
            "faults": self.faults.plain() if self.faults else None,
            "growth": [each._asdict() for each in self.growth],
            "replay": asdict(self.replay) if self.replay else None,
            "connections": [asdict(crowd) for crowd in self.connections],
            "documents": [each._asdict() for each in self.documents],
            "search": [each._asdict() for each in self.search.indexes] if self.search else None,
            "limits": dict(self.limits.answers()) if self.limits else None,
            "busy": {name: asdict(outcome) for name, outcome in self.busy.items()},
            "goals": [
                {
                    "name": goal.name,
                    "measured": figure,
                    "goal": goal.value,
                    "reached": goal.is_reached(figure),
                }
                for goal, figure in self.goals()
            ],
            "regression": asdict(self.regression) if self.regression else None,
            "failures": self.failures(),
        }
        path.write_text(json.dumps(document, indent=1) + "\n")


def table(heads: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the lines of an aligned Markdown table. All columns but the first are right-aligned."""
    widths = [max(len(row[i]) for row in (heads, *rows)) for i in range(len(heads))]

    def line(cells: Sequence[str]) -> str:
        first, *rest = zip(cells, widths, strict=True)
        return "| " + " | ".join([first[0].ljust(first[1]), *(c.rjust(w) for c, w in rest)]) + " |"

    rule = "|" + "|".join(["-" * (widths[0] + 2), *("-" * (w + 1) + ":" for w in widths[1:])]) + "|"
    return [line(heads), rule, *(line(row) for row in rows)]


def _median(values: Iterable[float], digits: int) -> str:
    return f"{round(median(values), digits):,.{max(digits, 0)}f}"


def _growth_table(growth: Sequence[Growth]) -> list[str]:
    rows = [
        [
            "half load" if each.steady else "full load",
            f"{each.before:,.0f}/s",
            f"{each.during:,.0f}/s for {each.took:.1f} s",
            f"{each.after:,.0f}/s",
        ]
        for each in growth
    ]
    return table(["SETs", "three nodes", "while a fourth joins", "four nodes"], rows)


def _replay_table(replay: Replay) -> list[str]:
    rows = [
        ["one node, empty", f"{replay.empty_start_s:.2f} s"],
        [
            f"one node, {replay.writes:,} SETs ({replay.log_bytes / 2**20:,.0f} MiB)",
            f"{replay.one_node_s:.2f} s",
        ],
        ["all three nodes at once, until a leader serves", f"{replay.all_nodes_s:.2f} s"],
    ]
    return table(["restart", "until everything is applied"], rows)


def _connections_table(crowds: Sequence[Crowd]) -> list[str]:
    rows = [
        [
            f"{c.asked:,}",
            f"{c.connected:,} in {c.connect_s:.1f} s",
            f"{c.round_s:.2f} s",
            f"{c.served:,}",
            f"{len(c.errors):,}",
        ]
        for c in crowds
    ]
    return table(["connections", "connected", "one SET and GET each", "commands served", "errors"], rows)


def _figure(figure: float, unit: str) -> str:
    return f"{figure:,.0f}" if figure >= 100 else f"{figure:.3g}{unit}"


def _bound(goal: Goal) -> str:
    return f"{'≥' if goal.is_minimum else '≤'} {goal.value:g}{goal.unit}"
