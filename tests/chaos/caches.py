"""Chaos clients that cache what they read (CLIENT TRACKING), and check that no cached value is stale.

All values are counters, so a higher value is a newer one. A cached value is stale in two cases:

- The client's node replies with another value, and has not invalidated the cached one before. With BCAST the
  invalidation may be directly behind the reply, as in Redis.
- The client uses the value more than `STALE_S` after a newer one was acknowledged to any client.
"""

import asyncio
import math
import time
from bisect import bisect, insort
from collections import deque
from contextlib import suppress
from random import Random
from typing import Any, Final

import hiredis

from ironkv.admin.client.connection import Argument, encode
from tests.sim.checks import Violation

ANSWER_S: Final = 1.5
"""Seconds until a client closes a connection that does not answer, and drops its cache."""
TRUSTED_S: Final = 1.0
"""Seconds for which a client uses its cache without a sign of life of its node."""
STALE_S: Final = 5.0
"""Maximum age of a cached value in seconds. A follower whose syncs take 1.5 s may be 3 s behind."""
KEYS: Final = 30
PREFIX: Final = b"cached "
MODES: Final = ((), ("BCAST", "PREFIX", PREFIX), ("NOLOOP",), ("OPTOUT",))


class CacheRecord:
    """Acknowledged values of all counters, and how the caches of all clients were used."""

    def __init__(self) -> None:
        self.hits = self.compared = self.invalidated = 0
        self.oldest_s = 0.0
        """Longest time (s) between the acknowledgement of a value and the use of an older one."""
        self._acked: dict[bytes, list[tuple[int, float]]] = {}
        """By key: each acknowledged value and its monotonic time (s), in the order of the values."""

    def __str__(self) -> str:
        return (
            f"{self.hits:,} used, {self.compared:,} compared, {self.invalidated:,} invalidations; "
            f"used at most {self.oldest_s:.2f} s after a newer one was acknowledged"
        )

    def acknowledged(self, key: bytes, value: int) -> None:
        insort(self._acked.setdefault(key, []), (value, time.monotonic()))

    def used(self, key: bytes, value: int) -> None:
        """Check a value that a client takes from its cache."""
        self.hits += 1
        acked = self._acked.get(key, [])
        newer = acked[bisect(acked, (value, math.inf)) :]
        if not newer:
            return
        age_s = time.monotonic() - min(moment for _, moment in newer)
        self.oldest_s = max(self.oldest_s, age_s)
        if age_s > STALE_S:
            raise Violation(
                f"{key!r}: a cache has {value}, {age_s:.1f} s after {newer[0][0]} was acknowledged"
            )


class Cache(asyncio.Protocol):
    """One connection, and the values that it has read and the node has not invalidated."""

    def __init__(self, name: str, record: CacheRecord) -> None:
        self._name = name
        self.values: dict[bytes, int] = {}
        self.alive_s = 0.0
        """Monotonic time (s) at which the newest answered request was sent."""
        self._record = record
        self._parser = hiredis.Reader()
        self._waiting: deque[tuple[asyncio.Future[Any], bytes | None, float]] = deque()
        self._transport: asyncio.Transport

    async def call(self, *words: Argument, cached: bytes | None = None) -> Any:
        """Return the reply to a request, which may be an error. The reply to a GET of `cached` is cached.

        Raises OSError, TimeoutError, Violation.
        """
        reply: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self._waiting.append((reply, cached, time.monotonic()))
        self._transport.write(encode(words))
        async with asyncio.timeout(ANSWER_S):
            return await reply

    async def read(self, key: bytes) -> None:
        """Read a key from the node, even if its value is cached."""
        await self.call("GET", key, cached=key)

    def close(self) -> None:
        self._transport.abort()

    # -- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    def connection_lost(self, exc: Exception | None) -> None:
        for reply, _, _ in self._waiting:
            if not reply.done():
                reply.set_exception(ConnectionResetError())

    def data_received(self, data: bytes) -> None:
        self._parser.feed(data)
        messages: list[Any] = []
        while (message := self._parser.gets()) is not False:
            messages.append(message)
        for place, message in enumerate(messages):
            if isinstance(message, hiredis.PushNotification):
                self._invalidate(message[1])
            else:
                self._answered(message, messages[place + 1 :])

    def _invalidate(self, keys: list[bytes] | None) -> None:
        self._record.invalidated += 1
        if keys is None:
            self.values.clear()
        for key in keys or ():
            self.values.pop(key, None)

    def _answered(self, reply: Any, behind: list[Any]) -> None:
        """Handle a reply and cache its value. `behind` are the messages that have arrived with it."""
        future, key, self.alive_s = self._waiting.popleft()
        error: Violation | None = None
        if key is not None and not isinstance(reply, hiredis.ReplyError):
            value = int(reply or 0)
            cached = self.values.get(key)
            self._record.compared += cached is not None
            if cached not in (None, value) and not ("BCAST" in self._name and _invalidates(behind, key)):
                error = Violation(f"{self._name}: {key!r} is {value}, the cache has {cached}")
            self.values[key] = value
        if future.done():
            return
        if error is not None:
            future.set_exception(error)
        else:
            future.set_result(reply)


def _invalidates(messages: list[Any], key: bytes) -> bool:
    pushes = [message for message in messages if isinstance(message, hiredis.PushNotification)]
    return any(push[1] is None or key in push[1] for push in pushes)


class CachingClient:
    """A client with a cache. It stays with a node until the connection breaks or too much is refused."""

    def __init__(self, number: int, addresses: list[str], record: CacheRecord, seed: int) -> None:
        self._mode = MODES[number % len(MODES)]
        self._at = number % len(addresses)
        self._addresses = addresses
        self._record = record
        self._chance = Random(seed)

    async def run(self, over: asyncio.Event) -> None:
        while not over.is_set():
            with suppress(OSError, TimeoutError):
                await self._use(self._addresses[self._at], over)
            self._at = (self._at + 1) % len(self._addresses)
            await asyncio.sleep(0.02)

    async def _use(self, address: str, over: asyncio.Event) -> None:
        loop = asyncio.get_running_loop()
        name = " ".join(map(str, [address, *self._mode]))
        async with asyncio.timeout(0.5):
            _, cache = await loop.create_connection(lambda: Cache(name, self._record), address, 6379)
        try:
            await cache.call("HELLO", 3)
            if await cache.call("CLIENT", "TRACKING", "ON", *self._mode) != b"OK":
                return
            while not over.is_set():
                if isinstance(await self._one(cache), hiredis.ReplyError) and self._chance.random() < 0.02:
                    return
                await asyncio.sleep(self._chance.expovariate(1 / 0.01))
            for key in [*cache.values]:
                await cache.read(key)
        finally:
            cache.close()

    async def _one(self, cache: Cache) -> Any:
        """Use one counter, and return the node's reply if it was asked."""
        chance = self._chance
        key = PREFIX + b"%d" % min(chance.randrange(KEYS), chance.randrange(KEYS))  # some change rarely
        if chance.random() < 0.1:
            if "NOLOOP" in self._mode:
                cache.values.pop(key, None)
            reply = await cache.call("INCR", key)
            if isinstance(reply, int):
                self._record.acknowledged(key, reply)
            return reply
        if time.monotonic() - cache.alive_s > TRUSTED_S:
            await cache.call("PING")
        if key in cache.values and chance.random() < 0.8:
            return self._record.used(key, cache.values[key])
        return await cache.call("GET", key, cached=key)
