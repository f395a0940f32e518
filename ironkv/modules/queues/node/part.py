"""Connects the queues to a node, and reports them in INFO, the metrics and the web console."""

from math import ceil, inf
from typing import Any, Final

import msgspec
from msgspec.structs import asdict

from ironkv.modules.queues.checks import advice_for
from ironkv.modules.queues.node.drain import Drain
from ironkv.modules.queues.node.watch import QueueWatch, SampledQueues
from ironkv.modules.queues.state.backlog import has_backlog, is_long
from ironkv.modules.queues.state.largest_keys import largest_group
from ironkv.modules.queues.state.table import QueueTable
from ironkv.node.features import Features
from ironkv.node.module_part import ModulePart, ModuleParts
from ironkv.resp.quoting import readable
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server
from ironkv.system.fill import FULL

FINDINGS_MAX: Final = 5
METRICS_MAX: Final = 100
CONSOLE_MAX: Final = 200
"""Maximum queues that the doctor, the metrics and the console name. Each gets the most urgent ones."""


class QueueReports(Feature):
    """The fields of INFO."""

    def __init__(self, server: Server, watch: QueueWatch, drain: Drain) -> None:
        super().__init__(server)
        self._watch = watch
        self._drain = drain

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
            dead = {at: each.dead_holders for at, each in enumerate(sampled.queues) if each.dead_holders}
            yield "queue_dead_holders", msgspec.json.encode(dead).decode()  # by the index of the row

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
        yield from self._shortage(sampled)
        if sampled.failing:
            yield "queues_failing", msgspec.json.encode(sampled.failing).decode()
        for number, each in enumerate(sampled.queues[: min(sampled.stuck, FINDINGS_MAX)]):
            yield f"queues_stuck{number}", msgspec.json.encode(each.row).decode()

    def _shortage(self, sampled: SampledQueues) -> Fields:
        """Report what the backlogs have to do with a lack of memory or disk space."""
        yield "queues_backlog_bytes", sampled.backlog_bytes
        triage = self.server.admission.triage
        scarcity = triage.room.scarcity
        is_short = triage.has_queues
        if is_short:
            yield "queues_limit", scarcity.limit.name
            if (group := largest_group(self.keyspace)) is not None:
                largest = readable(group.prefix), group.size
                yield "queues_largest_keys", msgspec.json.encode(largest).decode()
        # A follower does not judge its memory, but the doctor advises about it, too.
        capacity = scarcity.capacity if is_short else self.keyspace.size_bytes()
        is_backlogged = has_backlog(sampled.backlog_bytes, capacity)
        is_backlogged &= is_long(sampled.longest_bytes, capacity)
        if (hold := self._drain.hold(triage.room)) is not None:
            yield "queues_held", hold.title
            yield "queues_held_kind", hold.kind
            if hold.wait_s < inf:
                yield "queues_held_s", ceil(hold.wait_s)
        elif is_backlogged:
            yield "queues_longest", sampled.longest
        if is_short and (is_backlogged or scarcity.fill >= FULL):
            yield "queues_are_refused", 1


class QueuesPart(ModulePart):
    """The sampling of the queues, and their reports."""

    def __init__(self, server: Server, features: Features, earlier: ModuleParts) -> None:
        self.watch = QueueWatch(server, features.blocking, features.pubsub.counts)
        self.drain = Drain(self.watch)
        server.admission.triage.rule.provide(self.drain)
        self._room = server.admission.triage.room
        self.reports = QueueReports(server, self.watch, self.drain)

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
        is_held = self.drain.hold(self._room) is not None
        return {
            "queues": {
                "sampled_ms": sampled.sampled_ms,
                "is_complete": sampled.is_complete,
                "total": len(sampled.queues),
                "rows": [
                    {**asdict(each.row), "remark": each.row.remark, "history": each.history}
                    | {"place": each.place, "dead_holders": each.dead_holders}
                    | {"advice": advice_for(each.row, is_held=is_held)}
                    for each in sampled.queues[:CONSOLE_MAX]
                ],
            }
        }
