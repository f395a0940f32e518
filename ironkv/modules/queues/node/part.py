"""Connects the queues to a node, and reports them in INFO, the metrics and the web console."""

from typing import Any, Final

import msgspec
from msgspec.structs import asdict

from ironkv.modules.queues.checks import advice_for
from ironkv.modules.queues.node.watch import QueueWatch
from ironkv.modules.queues.state.table import QueueTable
from ironkv.node.features import Features
from ironkv.node.module_part import ModulePart, ModuleParts
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server

FINDINGS_MAX: Final = 5
METRICS_MAX: Final = 100
CONSOLE_MAX: Final = 200
"""Maximum queues that the doctor, the metrics and the console name. Each gets the most urgent ones."""


class QueueReports(Feature):
    """The fields of INFO."""

    def __init__(self, server: Server, watch: QueueWatch) -> None:
        super().__init__(server)
        self._watch = watch

    @reports("queues")
    def _table(self) -> Fields:
        yield "queue_cpu_usec", int(self._watch.cpu_s * 1e6)
        yield "queue_step_max_usec", int(self._watch.step_max_s * 1e6)
        if (sampled := self._watch.current) is not None:
            rows = [each.row for each in sampled.queues]
            table = QueueTable(sampled.sampled_ms, sampled.is_complete, rows)
            yield "queue_table", msgspec.json.encode(table).decode()
            # One for each row. With these, `ironkv queues NAME` finds the keys that hold the jobs.
            yield "queue_places", msgspec.json.encode([each.place for each in sampled.queues]).decode()

    @reports("health")
    def _summary(self) -> Fields:
        sampled = self._watch.current
        if sampled is None or not sampled.queues:
            return
        yield "queues_count", len(sampled.queues)
        yield "queues_waiting", sampled.waiting
        yield "queues_stuck", sampled.stuck
        yield "queues_growth_bytes_per_s", sampled.growth_bytes_per_s
        if sampled.fastest:
            yield "queues_fastest", sampled.fastest
        for number, each in enumerate(sampled.queues[: min(sampled.stuck, FINDINGS_MAX)]):
            yield f"queues_stuck{number}", msgspec.json.encode(each.row).decode()


class QueuesPart(ModulePart):
    """The sampling of the queues, and their reports."""

    def __init__(self, server: Server, features: Features, earlier: ModuleParts) -> None:
        self.watch = QueueWatch(server, features.blocking, features.pubsub.counts)
        self.reports = QueueReports(server, self.watch)

    def stats(self) -> dict[str, Any]:
        """Return the totals. Only a leader has them, so that a sum over all nodes counts each shard once."""
        sampled = self.watch.current
        if sampled is None or not self.watch.group.leading:
            return {"queue_totals": None}
        return {
            "queue_totals": {
                "queues": len(sampled.queues),
                "waiting": sampled.waiting,
                "stuck": sampled.stuck,
                "growth_bytes_per_s": sampled.growth_bytes_per_s,
            }
        }

    def stats_with_names(self) -> dict[str, Any]:
        sampled = self.watch.current
        if sampled is None or not self.watch.group.leading:
            return {}
        rows = [each.row for each in sampled.queues[:METRICS_MAX]]
        return {"named_queues": [{**asdict(each), "is_stuck": each.state == "stuck"} for each in rows]}

    def console_data(self) -> dict[str, Any]:
        if (sampled := self.watch.current) is None:
            return {"queues": None}
        return {
            "queues": {
                "sampled_ms": sampled.sampled_ms,
                "is_complete": sampled.is_complete,
                "total": len(sampled.queues),
                "rows": [
                    {**asdict(each.row), "remark": each.row.remark, "history": each.history}
                    | {"place": each.place, "advice": advice_for(each.row)}
                    for each in sampled.queues[:CONSOLE_MAX]
                ],
            }
        }
