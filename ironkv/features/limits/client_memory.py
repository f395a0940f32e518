"""Client eviction: closes clients when all client buffers together exceed `maxmemory-clients`, as Redis does.

Adding up the buffers takes time in proportion to the number of clients, so the node cannot do it for each
request. Instead, it keeps an estimate of how much the buffers may have grown since it last added them up, and
adds them up again only when that growth could exceed the limit.

A client that is closed learns neither why, nor which of its requests have run. So most unsent replies do not
count (`spared_replies`), and a client with a large transaction only loses that transaction.

Fragmentation can take the memory that was meant for the buffers. So they are also added up before their
growth could exceed the free memory, and without free memory, large requests that are still arriving get OOM.
"""

import logging
from typing import Final

from ironkv.errors import CommandError
from ironkv.features.limits.spared_replies import SparedReplies
from ironkv.features.memory import machine_memory
from ironkv.features.transactions.queue import TransactionQueue
from ironkv.request_rules.buffer_limits import eviction_rank
from ironkv.resp.request_limits import crowded_out
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server
from ironkv.system.cgroups import clients_share_of_process, default_maxmemory_clients

log = logging.getLogger(__name__)

PARSED_FACTOR: Final = 10
"""Memory of small parsed requests, as a multiple of their size on the wire."""
SLACK: Final = 16
"""The buffers may grow by at least 1/SLACK of the limit between two checks."""
SAMPLE_EVERY_S: Final = 0.2
ALWAYS_READ_BYTES: Final = 8 << 20
"""Bytes of incomplete requests that a node keeps even without free memory, because they may be deletes."""
NO_MEMORY: Final = CommandError("OOM the request was discarded, because this node has too little free memory")


class ClientMemory(Feature):
    """Limit on the buffers of this node's clients, and of the clients that other nodes forward to it."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self._clients = server.clients
        self._default = self._traffic = 0
        self._spared = SparedReplies()
        self._is_exceeded = False
        """Whether the buffers exceeded the limit at the last check. A spared client may stall at any time."""
        self.evicted = 0
        """Number of clients that were closed for this limit."""
        self._clients.buffers_grown.subscribe(self._check)
        server.statistics_reset.subscribe(self._reset_statistics)
        server.live_settings.apply_and_watch(self._limit_buffers, "limits.maxmemory_clients")
        server.live_settings.on_change(
            self._limit_requests, "limits.proto_max_bulk_len", "limits.client_query_buffer_limit"
        )
        self.group.cron.every(SAMPLE_EVERY_S, self.sample)

    @property
    def maximum(self) -> int:
        """Bytes that the buffers of all clients may take."""
        return self._clients.bytes_max

    def _limit_buffers(self) -> None:
        """Apply the limit from the next `sample` on."""
        self._default = default_maxmemory_clients()
        self._refresh_maximum()
        self._clients.allow_growth(-1)

    def _refresh_maximum(self) -> None:
        """Recompute the limit. Its default depends on the process's rlimits, which `prlimit` can change."""
        given = self.settings.limits.maxmemory_clients
        maximum = given or min(self._default, clients_share_of_process() or self._default)
        self._clients.limit_buffers(maximum)
        self.server.admission.limit_replies(maximum)

    def _limit_requests(self) -> None:
        limits = self.settings.limits
        for client in self._clients.by_id.values():
            client.parser.set_limits(limits.proto_max_bulk_len, limits.client_query_buffer_limit)

    def _check(self) -> None:
        if machine_memory.free_for_query() < 0:
            self._refuse_incomplete()
        self.reduce_to(self.maximum)
        self._limit_growth()

    def _limit_growth(self) -> None:
        """Let the next check come before the buffers have taken the free memory."""
        free = max(machine_memory.free_for_query(), ALWAYS_READ_BYTES)
        self._clients.allow_growth(min(self._clients.free_bytes, free))

    def _refuse_incomplete(self) -> None:
        """Refuse the largest incomplete requests, until the rest take at most `ALWAYS_READ_BYTES`."""
        parsers = [client.parser for client in self._clients.all if not client.no_evict]
        kept = 0
        for parser in sorted(parsers, key=lambda each: each.refusable_bytes):
            kept += parser.refusable_bytes
            if kept > ALWAYS_READ_BYTES:
                parser.refuse(NO_MEMORY)

    def reduce_to(self, size: int) -> None:
        """Close the clients with the largest buffers, until all buffers need at most `size` bytes."""
        sizes = {client: client.memory for client in self._clients.all}
        used = sum(sizes.values())
        spared = {}
        if used > size:
            is_default = not self.settings.limits.maxmemory_clients
            spared = self._spared.among(sizes, self.group.cron.now_s, self.maximum, is_default=is_default)
            for client, unsent in spared.items():
                sizes[client] -= unsent
            evicted, counted = evict(sizes, size)
            self.evicted += evicted
            used = counted + sum(spared.values())
        else:
            self._spared.forget()
        self._is_exceeded = bool(spared)
        self._clients.allow_growth(max(self.maximum - used, self.maximum // SLACK))

    def sample(self) -> None:
        """Add the network traffic since the last call to the estimated growth of the buffers.

        This accounts for small requests and replies, which do not call `Clients.charge_buffer` themselves.
        """
        self._refresh_maximum()
        if self._is_exceeded:
            self._clients.allow_growth(-1)
        statistics = self.server.statistics
        before = self._traffic
        self._traffic = PARSED_FACTOR * statistics.bytes_in + statistics.bytes_out
        if self._traffic != before:  # a short request such as COPY may have taken much memory
            self._limit_growth()
        self._clients.charge_buffer(abs(self._traffic - before))  # CONFIG RESETSTAT lowers the counters

    def _reset_statistics(self) -> None:
        self.evicted = 0

    @reports("stats")
    def _info(self) -> Fields:
        yield "evicted_clients", self.evicted


def evict(sizes: dict[Client, int], maximum: int) -> tuple[int, int]:
    """Close the clients with the largest buffers, until all buffers together need at most `maximum` bytes.

    `sizes` has the bytes that count for each client. Clients with CLIENT NO-EVICT or with empty buffers are
    never closed, and `eviction_rank` orders the others. Return the number of closed clients, and the bytes
    that count afterwards. A client whose buffers are mostly one incomplete request loses only that request.
    """
    used = sum(sizes.values())
    evicted = 0

    def rank(client: Client) -> tuple[bool, int]:
        return eviction_rank(sizes[client], is_logged_in=client.authenticated)

    for client in sorted(sizes, key=rank, reverse=True) if used > maximum else ():
        if used > maximum and sizes[client] and not client.no_evict:
            if 2 * (refusable := client.parser.refusable_bytes) > sizes[client]:
                used -= refusable
                client.parser.refuse(crowded_out("maxmemory-clients"))
                continue
            queue = client.state(TransactionQueue)
            if queue is not None and client.authenticated and 2 * queue.bytes > sizes[client]:
                used -= queue.bytes
                queue.drop(
                    "OOM the queued commands exceed maxmemory-clients: split them, or raise the setting"
                )
                continue
            if client.authenticated:  # strangers must not be able to fill the log
                log.warning(
                    "closing client %s: the buffers of all clients together exceed maxmemory-clients",
                    client.address,
                )
            client.kill()
            used -= sizes[client]
            evicted += 1
    return evicted, used
