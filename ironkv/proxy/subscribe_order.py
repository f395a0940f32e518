"""Makes the writes of all clients wait for a SUBSCRIBE that has reached the proxy before them.

Celery subscribes to the result of a task, and sends the task on another connection without waiting for the
confirmation. With Redis, that is safe in practice. Through the proxy, a subscription takes several round
trips, so the result could be published first, and Celery would wait for it forever.
"""

import re
from collections import Counter
from collections.abc import Callable, Sequence
from itertools import chain, islice
from math import inf
from typing import Any, Final, NamedTuple

from ironkv.proxy.cluster.known_shards import KnownShards
from ironkv.proxy.requests import plan_group
from ironkv.request_rules.refusals import QueuedCommands
from ironkv.state.commands.table import Args

SUBSCRIBING_MAX_S: Final = 3.0
"""Maximum seconds for which a SUBSCRIBE delays the writes of other clients, once a leader is reached."""
_find_channels: Final = re.compile(rb"\r\nsubscribe\r\n\$\d+\r\n([^\r]*)", re.IGNORECASE).findall
"""Returns the first channel of each SUBSCRIBE in a chunk of unparsed requests."""


class _PendingSubscribe(NamedTuple):
    number: int
    arrived_at: float
    channels: list[bytes]


class SubscribeOrder:
    """Subscriptions that are not in effect yet, and the requests that wait for them."""

    def __init__(
        self, shards: KnownShards, now: Callable[[], float], wake: Callable[[list[Any]], None]
    ) -> None:
        """`now` returns `ProxyCore.now`. `wake` is called with the clients whose requests may continue."""
        self._shards = shards
        self._now = now
        self._wake = wake
        self.pending: dict[object, _PendingSubscribe] = {}
        """Clients whose SUBSCRIBE is not in effect yet, in the order of its arrival."""
        self._arrivals = 0
        """Number of the latest of them. `now` could not order them, because it moves only at each tick."""
        self.channels: Counter[bytes] = Counter()
        """Those channels of all clients."""
        self._held: dict[object, tuple[Args, int]] = {}
        """Clients that wait, each with (its first request, `_arrivals` when that request began to wait)."""

    def begin(self, client: object, data: bytes) -> None:
        """Record that `data` has brought a SUBSCRIBE. Other clients' writes wait for `end`."""
        now = self._now()
        if client not in self.pending:
            self._arrivals += 1
            self.pending[client] = _PendingSubscribe(self._arrivals, now, [])
        _, arrived_at, channels = self.pending[client]
        if now - arrived_at < SUBSCRIBING_MAX_S:  # a client that keeps subscribing must not fill memory
            found = _find_channels(data)
            channels += found
            self.channels.update(found)

    def end(self, client: object) -> None:
        """Release the writes that wait for this client's subscriptions, if there are any."""
        if client not in self.pending:
            return
        for channel in self.pending.pop(client).channels:
            self.channels[channel] -= 1
            if not self.channels[channel]:
                del self.channels[channel]
        oldest = next((each.number for each in self.pending.values()), inf)
        if released := [each for each, (_, last) in self._held.items() if last < oldest]:
            self._wake(released)  # each tick wakes the others, in case their time is up

    def forget(self, client: object) -> None:
        """Remove a client that has been closed."""
        self._held.pop(client, None)
        self.end(client)

    def involves(self, client: object) -> bool:
        """Return whether a client is subscribing, or waits for one that is."""
        return client in self.pending or (bool(self.pending) and client in self._held)

    def holds_back(
        self, client: object, requests: Sequence[Args], size: int, transaction: QueuedCommands | None = None
    ) -> bool:
        """Return whether a client's first `size` requests must wait. If so, the caller must ask again.

        Reads wait only if one of their arguments is the name of the channel. To wait for tasks that are
        already running, Celery subscribes, and then checks with GET or MGET whether the results are stored.
        If the read came first, a worker behind another proxy could store and publish a result in between.
        """
        held = self._held.pop(client, None)
        # A client that is subscribing itself never waits, or two such clients would wait for each other.
        if not self.pending or client in self.pending:
            return False
        _, recorded, _ = plan_group(islice(requests, size), transaction)
        if not recorded and self.channels.keys().isdisjoint(chain.from_iterable(islice(requests, size))):
            return False
        if held is None or held[0] is not requests[0]:
            held = requests[0], self._arrivals
        if not self._has_earlier_subscribe(held[1]):
            return False
        self._held[client] = held
        return True

    def _has_earlier_subscribe(self, last: int) -> bool:
        """Return whether a SUBSCRIBE with a number up to `last` still delays requests.

        A later one does not count, or a steady stream of new subscribers could hold back all writes.
        """
        # No subscription can take effect while the proxy reaches no leader, so the time then begins anew.
        leader_found_at = max(shard.tracker.found_at for shard in self._shards.all)
        now = self._now()
        return any(
            number <= last and now - max(arrived_at, leader_found_at) < SUBSCRIBING_MAX_S
            for number, arrived_at, _ in self.pending.values()
        )
