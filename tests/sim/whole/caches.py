"""Client-side caches: each client keeps what it has read (CLIENT TRACKING), and checks that it is not stale.

A cached value is stale if the client's node replies with another one, and does not invalidate the cached one
in the same output. A large output takes several writes.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from tests.sim.checks import must
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.whole.callers import Request
    from tests.sim.whole.clients import Client

READS = ("get", "members", "list", "holder", "field")


class Cache:
    def __init__(self, client: Client) -> None:
        self._client = client
        self.broadcast = client.number % 3 == 2
        """Whether the client uses BCAST. It hears of an expired key only when the key is freed."""
        self.values: dict[bytes, list[Any]] = {}
        """Key -> its value, in a list of its own. So a value that was cached again is another object."""
        self._stale: dict[bytes, str] = {}

    def note(self, requests: Iterable[Request]) -> None:
        """Note what is cached when requests are sent. The client would use that instead."""
        for request in requests:
            request.cached = self.values.get(request.op.key) if request.op else None

    def replied(self, request: Request, reply: Any) -> None:
        """Cache a reply, and compare it with the cached value. The client drops what it changes itself."""
        op = request.op
        cluster = self._client.cluster
        assert op is not None
        cached = self.values.pop(op.key, None)
        if not cluster.caching or isinstance(reply, Error) or op.kind not in READS:
            return
        if self.broadcast and op.kind in ("holder", "field"):
            return
        if cached is None or cached is not request.cached:
            cached = [reply]
        self.values[op.key] = cached
        cluster.cache_hits += cached is request.cached
        if cached[0] != reply:
            self._stale[op.key] = f"{self._client.name} has cached {cached[0]!r} of {op.key!r}, not {reply!r}"

    def drop(self, keys: list[bytes] | None) -> None:
        """Drop keys that were invalidated; None for all."""
        for key in [*self.values] if keys is None else keys:
            self.values.pop(key, None)
            self._stale.pop(key, None)

    def check(self) -> None:
        for reason in self._stale.values():
            must(False, reason)
