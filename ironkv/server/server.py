"""Server: holds the request loop and its components for one Raft group."""

import secrets
from collections.abc import Callable, Iterable, Sequence
from types import FrameType
from typing import Any

from ironkv.config.settings import LIVE
from ironkv.replication.events import Event
from ironkv.replication.group import Group
from ironkv.replication.leadership.survived_terms import SurvivedTerms
from ironkv.replication.leadership.transferred_terms import TransferredTerms
from ironkv.replication.members.member_health import MemberHealth
from ironkv.replication.reads.freshness_checks import FreshnessChecks
from ironkv.replication.reads.startup_catch_up import StartupCatchUp
from ironkv.replication.reads.ticks import Ticks
from ironkv.replication.writes.barriers import Barriers
from ironkv.server.admission import Admission
from ironkv.server.backpressure import Backpressure
from ironkv.server.clients import Clients
from ironkv.server.idle_report import IdleReport
from ironkv.server.live_settings import LiveSettings
from ironkv.server.loading import LoadingGate
from ironkv.server.loop import RequestLoop
from ironkv.server.reads import Reads
from ironkv.server.states import Gate
from ironkv.server.statistics import Statistics
from ironkv.server.writes import Writes
from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.costs.model import UNKNOWN
from ironkv.state.types.write_limits import WriteLimits
from ironkv.system import clock

type Fields = Iterable[tuple[str, object]]
"""Names and values of fields of INFO."""


class Server:
    """The components between the sockets and the Raft group. Features register here (`server.feature`)."""

    def __init__(
        self,
        group: Group,
        statistics: Statistics,
        gate_order: Sequence[type[Gate]],
        wrapper_order: Sequence[type],
    ) -> None:
        """Build the components. `node.node` supplies the orders, as `ALL_GATES` and `ALL_WRAPPERS`."""
        self.group = group
        self.settings = group.settings
        self.statistics = statistics
        self.run_id = secrets.token_hex(20)
        """Random identifier of this run: 40 hex digits, new at every start."""
        self.live_settings = LiveSettings(group.settings)
        self.info: dict[str, list[Callable[[], Fields]]] = {}
        """Sources of the fields of INFO, by the name of their section."""
        self.statistics_reset: Event[[]] = Event()
        """A client has sent CONFIG RESETSTAT."""
        self.blocked: Event[[FrameType]] = Event()
        """Fires with the running stack frame when the event loop has been blocked for two heartbeats.

        The callbacks run in a signal handler (`node.busy_signal`). So an exception that a callback raises
        appears in the interrupted code, and aborts that code.
        """
        self.clients = clients = Clients(group, statistics, gate_order)
        self.command_stats = clients.command_stats
        self.records: list[Callable[[], dict[Any, Any]]] = []
        """Getters of the dicts in which features keep data of past requests, for the defragmenter."""
        self.ticks = Ticks(group)
        self.barriers = Barriers(group)
        self.freshness_checks = FreshnessChecks(group)
        self.catch_up = StartupCatchUp(group, self.freshness_checks)
        self.member_health = MemberHealth(group, self.catch_up)
        self.transferred_terms = TransferredTerms(group)
        self.survived_terms = SurvivedTerms(group, self.transferred_terms)
        self.admission = Admission(group)
        self.backpressure = Backpressure(group)
        self.reads = Reads(clients, self.admission, self.ticks)
        self.writes = Writes(clients, self.admission, self.barriers, self.reads)
        self.loop = RequestLoop(clients, self.reads, self.writes, self.backpressure, wrapper_order)
        LoadingGate(clients, self.catch_up)
        IdleReport(clients)
        group.events.flush.subscribe(self._flush)
        group.cron.every(1.0, self._sample)
        self.live_settings.apply_and_watch(
            self._set_limits,
            "limits.max_write_work_ms",
            "limits.max_json_document_bytes",
        )
        slow_log = [name for name in LIVE if name.startswith("slowlog.")]
        self.live_settings.apply_and_watch(
            self.command_stats.configure, "latency.monitor_threshold_ms", *slow_log
        )

    def _flush(self) -> None:
        if self.ticks.waiting:
            self.ticks.release()
        if self.barriers.waiting:
            self.barriers.release()
        self.clients.flush()
        if self.backpressure.stopped_clients:
            self.backpressure.release()

    def _sample(self) -> None:
        self.statistics.sample(self.group.cron.now_s)
        self.group.stats.sample(clock.wall_s(), self.statistics.commands_processed)

    def _set_limits(self) -> None:
        given = self.settings.limits
        limits = self.admission.limits
        limits.write_ns = 1_000_000 * given.max_write_work_ms or UNKNOWN
        limits.of_writes = WriteLimits(json_document_bytes=given.max_json_document_bytes)
        self.admission.forget()
