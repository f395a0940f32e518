"""Runs search indexing in the background, and makes queries wait until their index is ready.

A write only marks its key as *dirty*, which means not indexed yet. The node indexes dirty keys, and builds
new indexes, in *slices* of a few milliseconds on the event loop.

A query is an ordinary read, but first waits for two things:

- The client's earlier writes must have been applied.
- Its index must be *ready*, which means that the index is built, and has so few dirty keys that the query can
  index them itself. An index that is broken by an indexing error also counts as ready: waiting would not
  repair it, so the query fails immediately.

Other reads, such as GET, do not wait for earlier writes in their pipeline, but run in the middle of the log
entry that holds those writes. That would not suit a query, for two reasons. It could not pause there until an
index that the same entry creates is built. And for a request from a proxy or follower, the leader computes
such reads before it logs the entry, so each query would have to index the uncommitted documents anew.

EXEC of a transaction with queries waits like a query, and so does FT.DROPINDEX DD.

This waiting only keeps queries from failing or running long. Results would be correct without it, because
each query corrects for the keys that are not indexed yet (`modules.search.commands.views`).
"""

import contextlib
import logging
import math
from collections.abc import Iterable
from types import FrameType
from typing import Any, Final, NamedTuple

from ironkv.errors import CommandError
from ironkv.features.memory import machine_memory
from ironkv.features.memory.machine_memory import free_for_query
from ironkv.modules.search.commands.drop import deletes_documents
from ironkv.modules.search.commands.views import DOCUMENT_NS, NotBuilt
from ironkv.modules.search.node.backlog import IndexBacklog
from ironkv.modules.search.state.extraction_timer import running_timer
from ironkv.modules.search.state.indexer import LocalIndex, import_engine, indexer_of, is_engine_imported
from ironkv.modules.search.state.indexes import INDEXES
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server
from ironkv.server.states import Executor, State
from ironkv.state.commands.admin.process_memory import process_memory
from ironkv.state.commands.table import WRITE, Args, Command
from ironkv.state.commands.traits import OwnTrait
from ironkv.state.keyspace.observers import Observer
from ironkv.state.tables.table import Table
from ironkv.system import clock

log = logging.getLogger(__name__)

SLICE_NS: Final = 5_000_000
"""Duration of one slice. A slice never stops inside a document, so a large document makes it longer."""
HURRIED_SLICE_NS: Final = 25_000_000
"""Duration of a slice on a node that is behind but cannot delay the writers, such as a follower.

Longer slices make the node apply log entries more slowly instead.
"""
SLICE_STEPS: Final = 1_000
"""Maximum steps of one slice."""
PAUSE_S: Final = 0.0
"""Seconds between two slices. The event loop serves its sockets and timers even in a pause of 0."""
RETRY_S: Final = 1.0
"""Seconds after a slice that has raised an exception, or has lacked memory."""
MEMORY_CHECK_NS: Final = 25_000_000
"""Indexing time between two checks of free memory. The indexes grow by a few megabytes in that time."""
RESERVE_SHARE: Final = 0.25
"""Share of the machine's memory reserve that indexing may use.

Writes are rejected before they touch the reserve, so the keys of accepted writes can still be indexed.
"""
BACKLOG_NS: Final = 50_000_000
"""Estimated time to index all dirty keys above which writes and queries must wait."""
BACKLOG_KEYS: Final = 2_000
"""Number of dirty keys above which they wait, however fast indexing has been."""
STEP_MIN_NS: Final = 1_000
"""Time that a step counts at least, even if the clock is too coarse to show it."""

SHOWS_PROGRESS: Final = OwnTrait("shows_progress")
"""Marks a command, such as FT.INFO, that waits for dirty keys but not for its index to be built."""


class IndexStatus(NamedTuple):
    """Figures of one index on this node."""

    name: str
    """Its name, with escapes for bytes that are not printable ASCII."""
    documents: int
    failed_documents: int
    """Keys with its prefix and type that are left out now, because a value does not fit its field."""
    dirty_keys: int
    size_bytes: int
    built_share: float
    """Progress of the scan, from 0 to 1."""
    is_broken: bool


class SearchStatus(NamedTuple):
    """Figures of all indexes on this node."""

    indexes: list[IndexStatus]
    index_count: int
    building: int
    """Number of indexes that are not built yet."""
    broken: int
    """Number of indexes that are broken on this node. They do not count as building."""
    documents: int
    failed_documents: int
    dirty_keys: int
    size_bytes: int
    indexing_s: float
    """Seconds of all slices since the node's start."""
    waiting_queries: int
    timed_out_queries: int
    writers_slowed: bool


class WaitingQuery(State):
    """State of a client whose request waits for an index, from its first wait until it runs."""

    def __init__(self, request: Args, began_ms: float, waiting: dict[Client, WaitingQuery]) -> None:
        self.request = request
        self.began_ms = began_ms
        self.name = b""
        """Name of the index for which the request waits now."""
        self.until_ms = math.inf
        self._waiting = waiting

    def on_leave(self, client: Client) -> None:
        self._waiting.pop(client, None)


class Indexing(Feature, Observer):
    """Schedules background indexing, and suspends waiting queries. It is idle while there is no index."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self.indexer = indexer_of(self.keyspace)
        self.indexer.limit_queries(free_for_query)
        self._gate = IndexBacklog(self.indexer)
        self._waiting: dict[Client, WaitingQuery] = {}
        """The clients that are suspended for an index."""
        self._is_scheduled = False
        """Whether a slice is about to run, or the engine is being imported for it."""
        self._step_ns = float(DOCUMENT_NS)
        """Average time of the recent steps."""
        self._spent_ns = 0
        self._memory_check_ns = 0
        """Value of `_spent_ns` from which the next slice first looks at the machine's memory."""
        self._lacks_memory = False
        self._timeouts = 0
        self.keyspace.observers.add(self, tables=[INDEXES])
        self.route(self._run_query, lambda command: command.queries_index)
        server.reads.may_query.provide(self.may_query)
        server.blocked.subscribe(self._on_blocked)

    def _on_blocked(self, frame: FrameType) -> None:
        """Abort the extraction of a document if it takes too long. This runs in a signal handler."""
        if (extraction := running_timer(frame)) is not None:
            # Every other leader would have to index the same document.
            self.group.links.send_busy_heartbeat()
            extraction.check(clock.cpu_s())

    def table_changed(self, table: Table[Any]) -> None:
        if INDEXES.of(self.keyspace).definitions:
            self.group.events.flush.subscribe(self._after_turn)

    # -- slices

    def _after_turn(self) -> None:
        """Start or stop delaying writes, resume queries whose index is ready, and schedule the next slice.

        Writes to indexed keys are delayed while there are too many dirty keys. This method is called after
        log entries were applied, after each slice, and at each tick of the Raft timer.
        """
        self._slow_writers()
        if self._waiting:
            self._resume_queries()
        if not self.indexer.indexes:
            self.group.events.flush.unsubscribe(self._after_turn)
        elif self.indexer.unfinished and self._may_index and not self._is_scheduled:
            if is_engine_imported():
                self.group.scheduler.call_later(PAUSE_S, self._run_slice)
            else:  # on the event loop, the import would stop the node for longer than many slices
                self.group.scheduler.run_in_thread(_try_import, lambda _: self._run_slice_soon(0.0))
            self._is_scheduled = True

    @property
    def _may_index(self) -> bool:
        """Whether background indexing is allowed right now.

        It pauses while the node replays its log at startup, because the same keys would be indexed many
        times. It also pauses while a transaction runs in the script thread, because that transaction's
        queries read the indexes.
        """
        return self.group.is_serving and self.group.abort_pin is None

    def _run_slice_soon(self, delay_s: float) -> None:
        self.group.scheduler.call_later(delay_s, self._run_slice)
        self._is_scheduled = True

    def _run_slice(self) -> None:
        self._is_scheduled = False
        if self._may_index and self.indexer.unfinished:
            try:
                if self._has_memory():
                    self._index_for_a_while()
                else:
                    self._run_slice_soon(RETRY_S)
            except Exception:
                self._run_slice_soon(RETRY_S)
                raise
        self._after_turn()

    def _has_memory(self) -> bool:
        """Return whether the machine has enough free memory to continue indexing.

        The size of an index cannot be predicted when a write is accepted: a text of distinct words needs ten
        times its own size, and any number of indexes may cover one key. Without this check, every node would
        be OOM-killed, and again after each restart.
        """
        if self._spent_ns < self._memory_check_ns:
            return True
        available = machine_memory.available_bytes(process_memory.unused) - self.indexer.growth_bytes
        lacks_memory = available < -RESERVE_SHARE * machine_memory.RESERVE
        if lacks_memory and not self._lacks_memory:
            log.warning(
                "indexing is paused and queries must wait, because this machine has too little free memory: "
                "drop an index with FT.DROPINDEX, delete keys, or give the node more memory"
            )
        self._lacks_memory = lacks_memory
        if not lacks_memory:
            self._memory_check_ns = self._spent_ns + MEMORY_CHECK_NS
        return not lacks_memory

    def _index_for_a_while(self) -> None:
        indexer = self.indexer
        # The writers of a migration are the source's clients. Holding back its stream would fill the source's
        # buffer, and cause a new transfer.
        upstream = self.keyspace.upstream
        slows_writers = self.group.leading and (upstream is None or upstream.has_stopped)
        is_hurried = not slows_writers and indexer.backlog > self._backlog_max
        limit_ns = HURRIED_SLICE_NS if is_hurried else SLICE_NS
        began_ns = clock.stopwatch_ns()
        steps = 0
        took_ns = 0
        while indexer.unfinished and steps < SLICE_STEPS and took_ns < limit_ns:
            indexer.step()
            steps += 1
            took_ns = clock.stopwatch_ns() - began_ns
        self._spent_ns += took_ns
        self._step_ns += (max(took_ns / steps, STEP_MIN_NS) - self._step_ns) / 4

    # -- writers

    @property
    def _backlog_max(self) -> int:
        """Number of dirty keys above which writers and queries wait."""
        return min(BACKLOG_KEYS, int(BACKLOG_NS / self._step_ns))

    def _slow_writers(self) -> None:
        """Start or stop delaying writes to indexed keys, depending on the number of dirty keys.

        Writes resume only once the backlog has fallen to half the limit. This avoids frequent switching,
        which is expensive because each switch visits all clients.
        """
        # Without memory the backlog does not shrink, and the gate would also hold the deletes that free some.
        backlog = self.indexer.backlog if self.group.leading and not self._lacks_memory else 0
        if backlog > self._backlog_max:
            self.server.clients.close_gate(self._gate)
        elif backlog <= self._backlog_max // 2:
            self.server.clients.open_gate(self._gate)

    # -- queries

    def _run_query(self, client: Client, command: Command, args: Args) -> bool:
        """Run a command that `queries_index`. This is an `Executor`."""
        reads = self.server.reads
        run: Executor = reads.run
        if command.route is WRITE:
            run = self.server.writes.run
            if not (self.group.leading and _is_query(command, args)):
                return run(client, command, args)
        # Only the current state tells which indexes there are.
        if client.pending or not reads.is_current_for(client):
            return False
        try:
            if not self.may_query(client, args, [(command, args)]):
                return False
        except CommandError as error:
            client.refuse(command, args, error.as_reply())
            return True
        return run(client, command, args)

    def may_query(self, client: Client, request: Args, commands: Iterable[tuple[Command, Args]]) -> bool:
        """Return whether a request may run now, or must wait for earlier replies or for an index.

        `commands` has the request's single command, or the queued commands for EXEC. If the result is False,
        the client is resumed later and the request is checked again. Raises NotBuilt once the request has
        waited for longer than its timeout.
        """
        if client.pending:
            return False
        catalog = INDEXES.of(self.keyspace)
        for command, args in commands:
            definition = catalog.get(args[1]) if _is_query(command, args) else None
            if definition is not None:
                index = self.indexer.indexes[definition.name]
                if SHOWS_PROGRESS in command.own_traits and not index.is_built:
                    continue
                if not self._is_ready(index):
                    timeout_ms = _timeout_ms(args, self.settings.search.timeout_ms)
                    self._suspend(client, request, definition.name, timeout_ms or math.inf)
                    return False
        client.leave(WaitingQuery)
        return True

    def _is_ready(self, index: LocalIndex) -> bool:
        if index.breakage is not None:
            return index.breakage.key not in self.indexer.shared.keys  # otherwise it is about to begin again
        backlog = len(index.dirty) + index.count_expired() + self.indexer.shared.backlog_before(index)
        return index.is_built and backlog <= self._backlog_max

    def _suspend(self, client: Client, request: Args, name: bytes, timeout_ms: float) -> None:
        """Suspend a client until an index is ready. Raises NotBuilt if its request has waited long enough."""
        now_ms = self.group.scheduler.monotonic_ms()
        waiting = client.state(WaitingQuery)
        if waiting is None or waiting.request is not request:
            waiting = client.enter(WaitingQuery(request, now_ms, self._waiting))
        waiting.name = name
        waiting.until_ms = waiting.began_ms + timeout_ms
        if now_ms >= waiting.until_ms:
            client.leave(WaitingQuery)
            self._timeouts += 1
            raise NotBuilt(name)
        self._waiting[client] = waiting
        client.suspend(waiting)
        self.group.wake()  # `count_expired` may have found work

    def _resume_queries(self) -> None:
        """Resume each client whose index is ready or dropped, or that has timed out, to retry its request."""
        now_ms = self.group.scheduler.monotonic_ms()
        for client, waiting in [*self._waiting.items()]:
            index = self.indexer.indexes.get(waiting.name)
            if index is None or self._is_ready(index) or now_ms >= waiting.until_ms:
                if client.waits_for is waiting:
                    client.resume()
                del self._waiting[client]

    # -- reports

    def builds(self) -> str:
        """Return a phrase such as `building 2 search indexes`, or an empty string if none is being built."""
        count = sum(each.is_building for each in self.indexer.indexes.values())
        if not count:
            return ""
        return "building 1 search index" if count == 1 else f"building {count:,} search indexes"

    def build_progress(self) -> list[tuple[int, int]]:
        """Return how far each build in progress has come."""
        return [each.scan_position for each in self.indexer.indexes.values() if each.is_building]

    def status(self) -> SearchStatus:
        """Return the figures for INFO, the metrics and the console."""
        indexes = [_status_of(index) for index in self.indexer.indexes.values()]
        return SearchStatus(
            indexes=indexes,
            index_count=len(indexes),
            building=sum(each.is_building for each in self.indexer.indexes.values()),
            broken=sum(each.is_broken for each in indexes),
            documents=sum(each.documents for each in indexes),
            failed_documents=sum(each.failed_documents for each in indexes),
            dirty_keys=self.indexer.backlog,
            size_bytes=sum(each.size_bytes for each in indexes),
            indexing_s=self._spent_ns / 1e9,
            waiting_queries=len(self._waiting),
            timed_out_queries=self._timeouts,
            writers_slowed=self._gate in self.server.clients.gates,
        )

    @reports("search")
    def _info(self) -> Fields:
        status = self.status()
        yield "search_number_of_indexes", status.index_count
        yield "search_indexes_building", status.building
        yield "search_broken_indexes", status.broken
        yield "search_documents", status.documents
        yield "search_failed_documents", status.failed_documents
        yield "search_dirty_keys", status.dirty_keys
        yield "search_used_memory_indexes", status.size_bytes
        yield "search_total_indexing_time", int(1000 * status.indexing_s)
        yield "search_waiting_queries", status.waiting_queries
        yield "search_timed_out_queries", status.timed_out_queries
        yield "search_writers_slowed", int(status.writers_slowed)
        # Only FT.INFO shows the keys, because ACL rules for keys do not apply to INFO.
        worst = max(status.indexes, key=lambda each: each.failed_documents, default=None)
        if worst is not None and worst.failed_documents:
            yield "search_most_failures_in", worst.name
        if self.indexer.engine_problem:
            yield "search_engine_problem", self.indexer.engine_problem
        if status.broken:
            yield "search_first_broken_index", next(each.name for each in status.indexes if each.is_broken)


def _is_query(command: Command, args: Args) -> bool:
    """Return whether a request reads the contents of an index. A drop does so only to delete documents."""
    return command.queries_index and (command.route is not WRITE or deletes_documents(args))


def _status_of(index: LocalIndex) -> IndexStatus:
    contents = index.contents
    return IndexStatus(
        name=repr(index.definition.name)[2:-1],
        documents=0 if contents is None else len(contents),
        failed_documents=0 if contents is None else len(contents.failures),
        dirty_keys=len(index.dirty),
        size_bytes=0 if contents is None else contents.size_bytes,
        built_share=index.scanned_share,
        is_broken=index.breakage is not None,
    )


def _try_import() -> None:
    """Import the engine in a thread. If that fails, the next slice fails, too, and reports why."""
    with contextlib.suppress(Exception):
        import_engine()


def _timeout_ms(args: Args, default_ms: int) -> int:
    """Return the option TIMEOUT of a query, where 0 means no limit. The handler checks it later."""
    position = 3
    while position < len(args) - 1:
        option = args[position][:8].upper()
        following = args[position + 1]
        if following.isdigit() and len(following) < 19:
            if option == b"TIMEOUT":
                return int(following)
            if option == b"PARAMS":  # a parameter may be named `timeout`
                position += 1 + int(following)
        position += 1
    return default_ms
