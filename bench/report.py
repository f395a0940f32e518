"""Report: measured values compared with targets, as tables for people and JSON for programs."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from statistics import median

from bench import (
    busy,
    client_counts,
    commands,
    cost,
    data_sets,
    durable,
    failover,
    headline,
    job_queues,
    json_documents,
    key_sizes,
    pauses,
    proxy_connections,
    throughput,
    ways,
    workloads,
)
from bench.connections import Crowd
from bench.failover import Pauses
from bench.faults import outcomes
from bench.join_under_load import Growth
from bench.machine import Machine
from bench.overload import Limits
from bench.restart import Replay
from bench.search import SearchFigures
from bench.targets import Target

KILLED = Target("leader killed: to the next acknowledged write", 0.8, 0.35, " s", smaller_is_better=True)
KILLED_WORST = Target("leader killed: the worst case", 2.5, 1.0, " s", smaller_is_better=True)
ASKED_TO_GO = Target("leader stopped: pause in writes", 0.2, 0.05, " s", smaller_is_better=True)
HANDED_OVER = Target("RAFT TRANSFER: pause in writes", 0.1, 0.02, " s", smaller_is_better=True)
JOINED = Target("writes lost while a node joins three at half load, as a fraction", 0.3, 0.1, "", True)
REPLAYED = Target("restart with a log of {:,} SETs", 10, 4, " s", smaller_is_better=True)
CONNECTED = Target("connections served at once without an error", 1_000, 10_000)


@dataclass(slots=True)
class Report:
    """Measured values. A section that did not run is empty."""

    machine: Machine
    rounds: int
    quick: bool
    load: float = field(default_factory=lambda: os.getloadavg()[0])
    """Load average of the machine before the run."""
    headline: dict[str, durable.Rates] = field(default_factory=dict)
    workloads: workloads.Results = field(default_factory=dict)
    ways: ways.Results = field(default_factory=dict)
    durable: dict[int, durable.Rates] = field(default_factory=dict)
    jobs: dict[str, job_queues.JobCosts] = field(default_factory=dict)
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
    json: list[tuple[Target, float]] = field(default_factory=list)
    documents: list[json_documents.SizeCosts] = field(default_factory=list)
    search: SearchFigures | None = None
    limits: Limits | None = None
    busy: dict[str, busy.Outcome] = field(default_factory=dict)

    def stats(self) -> list[tuple[Target, float]]:
        """Return each target that this run has measured, with its value."""
        found = workloads.stats(self.workloads) + ways.stats(self.ways) + durable.stats(self.durable)
        found += data_sets.stats(self.memory) + commands.stats(self.commands)
        found += key_sizes.stats(self.key_sizes) + client_counts.stats(self.client_counts)
        if self.pauses is not None:
            found += pauses.stats(self.pauses)
        found += cost.stats(self.cost)
        if self.failover is not None:
            found.append((KILLED, median(self.failover.killed)))
            found.append((KILLED_WORST, max(self.failover.killed)))
            found.append((ASKED_TO_GO, median(self.failover.asked_to_go)))
            found.append((HANDED_OVER, median(self.failover.handed_over)))
        if self.growth:
            found.append((JOINED, median(each.dip for each in self.growth if each.steady)))
        if self.replay is not None:
            named = REPLAYED.name.format(self.replay.writes)
            found.append((Target(named, REPLAYED.at_least, REPLAYED.aim, " s", True), self.replay.one_node_s))
        if self.connections:
            found.append((CONNECTED, max((c.asked for c in self.connections if c.is_clean), default=0)))
        found += self.json
        if self.search is not None:
            found += self.search.figures
        if self.limits is not None:
            found += self.limits.stats()
        if self.busy:
            found.append((busy.ELECTIONS, sum(each.elections for each in self.busy.values())))
            found.append((busy.ERRORS, sum(len(each.errors) for each in self.busy.values())))
        return found

    def is_met(self) -> bool:
        return all(target.is_met(figure) for target, figure in self.stats())

    def text(self) -> str:
        """Return the whole report as Markdown."""
        parts = [
            f"Machine: {self.machine}",
            f"Rounds: {self.rounds}{' (quick)' if self.quick else ''}; medians.",
        ]
        for heads, found in (
            headline.answers(self.headline),
            workloads.answers(self.workloads),
            *ways.answers(self.ways),
            durable.answers(self.durable),
            job_queues.answers(self.jobs, _median),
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
            [t.name, _figure(f, t.unit), _bound(t, t.at_least), _bound(t, t.aim), t.mark(f)]
            for t, f in self.stats()
        ]
        if rows:
            parts += ["", *table(["target", "measured", "at least", "aim", ""], rows)]
        return "\n".join(parts)

    def write_json(self, path: Path) -> None:
        document = {
            "when": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
            "machine": self.machine.as_dict(),
            "rounds": self.rounds,
            "quick": self.quick,
            "headline": {name: asdict(rates) for name, rates in self.headline.items()},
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
            "targets": [
                {"name": t.name, "measured": f, "at_least": t.at_least, "aim": t.aim, "met": t.is_met(f)}
                for t, f in self.stats()
            ],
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
    return f"{median(values):,.{digits}f}"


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


def _bound(target: Target, bound: float) -> str:
    sign = "≤" if target.smaller_is_better else "≥"
    return f"{sign} {bound:,.0f}" if bound >= 100 else f"{sign} {bound:g}{target.unit}"
