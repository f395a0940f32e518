"""Chaos clients: they try every node, and record their requests and the replies."""

import asyncio
import time
from collections import Counter, deque
from itertools import pairwise
from random import Random
from typing import Any, Final

import hiredis

from tests.chaos.caches import CacheRecord, CachingClient
from tests.sim.whole.history import History, Op

ANSWER_S: Final = 1.5
"""Seconds until a client gives up on a reply. The outcome is then unknown."""
EPOCH_S: Final = 3.0
"""Seconds for which operations use the same few keys. This makes their histories long enough to check."""
KEYS: Final = 3
"""Number of keys of each kind that are in use at a time."""
OPEN_MAX: Final = 5
"""Maximum operations with an unknown outcome per key. Each doubles the number of possible histories."""
OPS_MAX: Final = 150
NOT_DONE: Final = (b"NOTLEADER", b"CLUSTERDOWN", b"LOADING", b"TRYAGAIN", b"MISCONF", b"READONLY")
KINDS: Final = {
    "register": ("set", "get", "getset", "getdel", "del", "setnx", "setnx", "get"),
    "text": ("append", "append and get", "get"),
    "number": ("incr", "incr", "get"),
    "list": ("push", "push", "pop", "list"),
    "bag": ("add", "take", "members"),
}
READS: Final = ("get", "list", "members")
APPEND_AND_GET: Final = b"return {redis.call('APPEND', KEYS[1], ARGV[1]), redis.call('GET', KEYS[1])}"
COMMANDS: Final[dict[str, tuple[bytes, ...]]] = {
    "set": (b"SET", b"K", b"V"),
    "get": (b"GET", b"K"),
    "getset": (b"GETSET", b"K", b"V"),
    "getdel": (b"GETDEL", b"K"),
    "del": (b"DEL", b"K"),
    "setnx": (b"SET", b"K", b"V", b"NX"),
    "append": (b"APPEND", b"K", b"V"),
    "append and get": (b"EVAL", APPEND_AND_GET, b"1", b"K", b"V"),
    "incr": (b"INCR", b"K"),
    "push": (b"RPUSH", b"K", b"V"),
    "pop": (b"LPOP", b"K"),
    "list": (b"LRANGE", b"K", b"0", b"-1"),
    "add": (b"SADD", b"K", b"V"),
    "take": (b"SPOP", b"K"),
    "members": (b"SMEMBERS", b"K"),
}  # fmt: skip


class Record:
    """The history, acknowledgements and outcomes of all clients in a run."""

    def __init__(self) -> None:
        self.history = History()
        self.acked: list[float] = []
        """Monotonic time of each write's acknowledgement, in seconds."""
        self.outcomes: Counter[str] = Counter()

    def longest_outage(self, began: float, ended: float) -> float:
        """Return the longest time (s) in which no client had a write acknowledged."""
        moments = [began, *(each for each in self.acked if began <= each <= ended), ended]
        return max(after - before for before, after in pairwise(moments))

    def next_ack(self, moment: float) -> float | None:
        return next((each for each in self.acked if each > moment), None)


class Client:
    """A client that sends one operation after the other, over one connection at a time."""

    def __init__(self, number: int, addresses: list[str], record: Record, seed: int) -> None:
        self._number = number
        self._addresses = addresses
        self._record = record
        self._chance = Random(seed)
        self._at = number % len(addresses)
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._made = 0

    async def run(self, over: asyncio.Event) -> None:
        while not over.is_set():
            await self._one()
            await asyncio.sleep(self._chance.expovariate(1 / 0.004))
        await self.hang_up()

    async def read_all(self, keys: list[bytes]) -> None:
        """Read each key once more, after the faults have ended."""
        for key in keys:
            kind = key.split(b" ")[0].decode()
            while not await self._do(Op(KINDS[kind][-1], key, b"", now_ms())):  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        await self.hang_up()

    async def _one(self) -> None:
        op = self._draw()
        if op is not None:
            await self._do(op)

    def _draw(self) -> Op | None:
        chance = self._chance
        history = self._record.history
        kind = chance.choice(list(KINDS))
        key = b"%s %d %d" % (kind.encode(), time.monotonic() // EPOCH_S, chance.randrange(KEYS))
        if history.open_of(key) > OPEN_MAX or history.size_of(key) > OPS_MAX:
            return None
        self._made += 1
        return Op(chance.choice(KINDS[kind]), key, b"%d.%d;" % (self._number, self._made), now_ms())

    async def _do(self, op: Op) -> bool:
        """Send an operation, and return whether it was answered."""
        record = self._record
        parts = request_of(op)
        request = b"*%d\r\n" % len(parts) + b"".join([b"$%d\r\n%b\r\n" % (len(p), p) for p in parts])
        if self._streams is None and not await self._connect():
            return False
        assert self._streams is not None
        op.began = now_ms()
        record.history.began(op)
        try:
            async with asyncio.timeout(ANSWER_S):
                reply = await self._ask(request)
        except OSError, EOFError, TimeoutError:
            await self._turn_to_another()
            return self._unanswered(op, "no answer")
        if isinstance(reply, hiredis.ReplyError):
            await self._turn_to_another()
            code = str(reply).split(" ", 1)[0].encode()
            if code in NOT_DONE:
                record.history.did_not_happen(op)
                record.outcomes["refused"] += 1
                return False
            if code != b"UNKNOWN":
                raise AssertionError(f"{op}: {reply}")
            return self._unanswered(op, "unknown")
        op.ended, op.reply = now_ms(), meaning(op.kind, reply)
        record.outcomes["answered"] += 1
        if op.kind not in READS:
            record.acked.append(time.monotonic())
        return True

    def _unanswered(self, op: Op, outcome: str) -> bool:
        self._record.outcomes[outcome] += 1
        if op.kind in READS:
            self._record.history.did_not_happen(op)
        return False

    async def _ask(self, request: bytes) -> Any:
        assert self._streams is not None
        reader, writer = self._streams
        writer.write(request)
        parser = hiredis.Reader()
        while (reply := parser.gets()) is False:
            data = await reader.read(65536)
            if not data:
                raise EOFError
            parser.feed(data)
        return reply

    async def _connect(self) -> bool:
        try:
            async with asyncio.timeout(0.5):
                self._streams = await asyncio.open_connection(self._addresses[self._at], 6379)
        except OSError, TimeoutError:
            self._at = (self._at + 1) % len(self._addresses)
            await asyncio.sleep(0.01)
            return False
        return True

    async def _turn_to_another(self) -> None:
        await self.hang_up()
        self._at = (self._at + 1) % len(self._addresses)
        await asyncio.sleep(0.01)

    async def hang_up(self) -> None:
        if self._streams is not None:
            self._streams[1].transport.abort()
            self._streams = None


def request_of(op: Op) -> list[bytes]:
    return [{b"K": op.key, b"V": op.value}.get(part, part) for part in COMMANDS[op.kind]]


def meaning(kind: str, reply: Any) -> Any:
    return frozenset(reply) if kind == "members" else reply


def now_ms() -> float:
    return time.monotonic() * 1000.0


class Load:
    """All clients of a run, in the event loop of a separate thread."""

    def __init__(self, clients: int, caches: int, addresses: list[str], seed: int) -> None:
        self.record = Record()
        self.cache_record = CacheRecord()
        self._caching = [
            CachingClient(number, addresses, self.cache_record, seed - number) for number in range(caches)
        ]
        self._clients = [Client(number, addresses, self.record, seed + number) for number in range(clients)]
        self._over: asyncio.Event | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self.failures: deque[BaseException] = deque()

    def run(self) -> None:
        """Run the clients until `stop` is called."""
        try:
            asyncio.run(self._run())
        except BaseException as error:
            self.failures.append(error)

    async def _run(self) -> None:
        self._over, self._loop = asyncio.Event(), asyncio.get_running_loop()
        async with asyncio.TaskGroup() as group:
            for client in [*self._clients, *self._caching]:
                group.create_task(client.run(self._over))

    def stop(self) -> None:
        if self._loop is not None and self._over is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._over.set)

    def read_all(self) -> None:
        """Read every key once more, with one client."""
        asyncio.run(self._clients[0].read_all(self.record.history.keys()))
