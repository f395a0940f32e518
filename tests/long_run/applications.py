"""The parts of a web application, which use real libraries and check every reply.

No write is sent again. After an error it may take effect at any later time, but at most once. So each part
can go on through the phases that allow errors, and still notices a lost write.
"""

import contextlib
import heapq
import math
import threading
from abc import ABC, abstractmethod
from collections import defaultdict
from dataclasses import dataclass
from random import Random
from typing import Any, Final

import redis

from ironkv.system import clock
from tests.long_run.clients import InDoubt
from tests.long_run.clocks import JITTER_S, Clocks
from tests.long_run.library import LibraryProcess
from tests.long_run.programs import TIMEOUT_S
from tests.long_run.recording import Recorder
from tests.sim.checks import Violation, must


@dataclass(slots=True)
class Tally:
    """The bounds of a counter that one client increments."""

    sent: int = 0
    acknowledged: int = 0

    def check(self, found: float, what: str) -> None:
        is_possible = self.acknowledged <= found <= self.sent
        must(is_possible, f"{what} is {found:g} after {self.acknowledged} of {self.sent} increments")


class WebPart(ABC):
    """One part, for one thread at a time. It keeps what it knows from one `run` to the next."""

    rest_s = 0.25
    """Seconds between two turns."""

    def __init__(self, url: str, recorder: Recorder, clocks: Clocks, chance: Random) -> None:
        self.name = type(self).__name__
        self.turns = 0
        """Number of turns that have ended without an error."""
        self._url = url
        self._recorder = recorder
        self._clocks = clocks
        self._chance = chance

    def run(self, over: threading.Event) -> None:
        """Take turns until `over` is set or a reply is wrong, and at least one."""
        with contextlib.closing(self._connect()) as client:
            while True:
                try:
                    self.take_turn(client)
                    self.turns += 1
                except (redis.RedisError, InDoubt) as error:
                    self._recorder.error(self.name, f"{type(error).__name__}: {error}")
                except Violation as error:
                    self._recorder.violation(f"{self.name}: {error}")
                    return
                if over.wait(self.rest_s):
                    return

    def _connect(self) -> Any:
        """Return a client. That of `from_url` repeats no request, so it hides no error."""
        return redis.from_url(self._url, socket_timeout=TIMEOUT_S)

    def _new_name(self) -> str:
        return self._chance.randbytes(8).hex()

    @abstractmethod
    def take_turn(self, client: Any) -> None:
        """Send some requests. Raises Violation, and the errors of the library."""


class ExpressPart(WebPart):
    """A part whose library runs in Node.js."""

    def _connect(self) -> LibraryProcess:
        return LibraryProcess("web.cjs", self.name, self._url, self._recorder)


class Sessions(ExpressPart):
    """Sessions that are read shortly before they expire, and again afterwards."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._reads: list[tuple[float, str, float, float, dict[str, Any]]] = []
        """Heap of (time of the read, id, time of the write, time from which it must be gone, contents)."""

    def take_turn(self, client: LibraryProcess) -> None:
        while self._reads and self._reads[0][0] < clock.boot_s():
            self._read(client, *heapq.heappop(self._reads)[1:])
        name = self._new_name()
        seconds = self._chance.choice((5, 15, 30, 120, 600))
        session = {"seconds": seconds, "cart": self._chance.randbytes(self._chance.randrange(500)).hex()}
        sent_at = clock.boot_s()
        client.call("save", name, session)
        gone_at = clock.boot_s() + seconds / clock.SLOW_RATE + JITTER_S
        for read_at in (sent_at, sent_at + seconds - 2 * JITTER_S, gone_at):
            heapq.heappush(self._reads, (read_at, name, sent_at, gone_at, session))

    def _read(
        self, client: LibraryProcess, name: str, sent_at: float, gone_at: float, session: dict[str, Any]
    ) -> None:
        is_overdue = clock.boot_s() > gone_at
        found = client.call("load", name)
        age_s = self._clocks.greatest_age_s(sent_at)
        seconds = session["seconds"]
        if found is None:
            must(age_s >= seconds, f"the session {name} of {seconds} s is gone after at most {age_s:.1f} s")
        else:
            must(found == session, f"the session {name} is {found!r:.200}")
            must(not is_overdue, f"the session {name} has outlived its {seconds} s")


class RateLimiter(ExpressPart):
    """Visitors who exceed their limit. Each request within a window must count once."""

    rest_s = 2.0
    WINDOW_S: Final = 60

    def take_turn(self, client: LibraryProcess) -> None:
        visitor = self._new_name()
        sent_at = clock.boot_s()
        for requests in range(1, 13):
            counted = client.call("consume", visitor, self.WINDOW_S)
            if self._clocks.greatest_age_s(sent_at) < self.WINDOW_S:
                must(counted == requests, f"{counted} of {requests} requests of {visitor} were counted")


class Locks(WebPart):
    """The locks of redis-py. One is always held, so each change of leader meets one."""

    rest_s = 0.5
    LIFE_S: Final = 60

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._held: list[tuple[str, float]] = []
        """Name of each lock, which is also its token, and the time at which it was requested."""

    def take_turn(self, client: redis.Redis) -> None:
        name = f"lock:{self._new_name()}"
        sent_at = clock.boot_s()
        must(client.lock(name, self.LIFE_S).acquire(blocking=False, token=name), f"{name} is not free")
        self._held.append((name, sent_at))
        while len(self._held) > 1:
            self._release(client, *self._held.pop(0))

    def _release(self, client: redis.Redis, name: str, sent_at: float) -> None:
        lock = client.lock(name, self.LIFE_S)
        lock.acquire(blocking=False)  # a rival: if it succeeds, the holder cannot release the lock
        try:
            lock.do_release(name)
        except redis.exceptions.LockNotOwnedError:
            must(self._clocks.greatest_age_s(sent_at) >= self.LIFE_S, f"{name} was taken from its holder")


class Board(WebPart):
    """A leaderboard, and now and then a report that reads its top 2,000 times in one transaction."""

    rest_s = 0.5
    PLAYERS: Final = 1_000

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._scores: dict[bytes, Tally] = defaultdict(Tally)

    def take_turn(self, client: redis.Redis) -> None:
        players = [b"player%d" % number for number in self._chance.sample(range(self.PLAYERS), 50)]
        pipeline = client.pipeline(transaction=False)
        for player in players:
            self._scores[player].sent += 1
            pipeline.zincrby("board", 1, player)
        for player, score in zip(players, pipeline.execute(), strict=True):
            self._scores[player].acknowledged += 1
            self._scores[player].check(score, f"the score of {player!r}")
        if self._chance.randrange(30) == 0:
            self._report(client)

    def _report(self, client: redis.Redis) -> None:
        pipeline = client.pipeline()
        pipeline.zrange("board", 0, -1, withscores=True)
        for _ in range(2_000):
            pipeline.zrevrange("board", 0, 9)
        pairs, *tops = pipeline.execute()
        scores = dict(pairs)
        for player in {*scores, *self._scores}:
            self._scores[player].check(scores.get(player, 0), f"the score of {player!r}")
        best = sorted(scores, key=lambda player: (scores[player], player), reverse=True)[:10]
        must(all(top == best for top in tops), f"the top of the board is not always {best}")


class ActiveUsers(WebPart):
    """A bitmap of 5 MB with one bit for each user, and now and then an import of thousands of them."""

    rest_s = 1.0
    USERS: Final = 40_000_000
    STRIDE: Final = 15_485_863
    """A prime, so that its multiples name no user twice."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._bits = Tally()

    def take_turn(self, client: redis.Redis) -> None:
        count = 5
        if self._chance.randrange(20) == 0:
            count = 2_000
        pipeline = client.pipeline()
        for _ in range(count):
            self._bits.sent += 1
            pipeline.setbit("active", self._bits.sent * self.STRIDE % self.USERS, 1)
        must(not any(pipeline.execute()), "the bit of a new user was already set")
        self._bits.acknowledged += count
        self._bits.check(client.bitcount("active"), "the number of bits")


class Purge(WebPart):
    """Rendered pages, which a script deletes by their pattern."""

    rest_s = 15.0
    SCRIPT: Final = """
        local deleted = 0
        for _, key in ipairs(redis.call('KEYS', ARGV[1])) do deleted = deleted + redis.call('DEL', key) end
        return deleted
    """

    def take_turn(self, client: redis.Redis) -> None:
        prefix = f"page:{self._new_name()}:"
        pages = {f"{prefix}{number}": "<html>" for number in range(self._chance.choice((10, 500, 5_000)))}
        client.mset(pages)
        deleted = client.register_script(self.SCRIPT)(args=[f"{prefix}*"])
        must(deleted == len(pages), f"the script has deleted {deleted} of {len(pages)} keys")
        must(client.exists(*pages) == 0, f"keys of {prefix} have survived the script")


class Exporter(WebPart):
    """The requests of a scrape by redis_exporter, with its options for clients and single keys."""

    rest_s = 5.0
    REQUESTS: Final = (
        "CLIENT SETNAME redis_exporter", "CONFIG GET *", "LATENCY LATEST", "LATENCY HISTOGRAM", "SLOWLOG LEN",
        "SLOWLOG GET 1", "CLIENT LIST", "SCAN 0 MATCH rq:queue:* COUNT 1000", "TYPE celery", "LLEN celery",
        "MEMORY USAGE celery", "XLEN events",
    )  # fmt: skip

    def take_turn(self, client: redis.Redis) -> None:
        client.connection_pool.disconnect()  # the exporter connects for each scrape
        fields = client.info("all")
        must(fields["used_memory"] > 0 and fields["connected_clients"] > 0, f"INFO says {fields}")
        for request in self.REQUESTS:
            client.execute_command(*request.split())


class DriftingCache(WebPart):
    """A cache whose values drift between 300 bytes and 120 kB. A third of its keys share one hash tag.

    Any key may be evicted, but only from a full cache.
    """

    TURN_BYTES: Final = 1_500_000
    """Bytes that a turn writes, unless that takes more than 100 keys."""
    TURNS_PER_DRIFT: Final = 400
    FULL: Final = 0.5
    """Least part of `maxmemory` in use after an eviction. A cache may give up a third, and queues drain."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._sizes: list[int] = []
        """Bytes of each value that was sent, by the number of its key."""
        self._stored = 0
        self.evicted = 0

    def _key(self, number: int) -> str:
        return f"{{catalog}}:{number}" if number % 3 == 0 else f"view:{number}"

    def _value(self, number: int) -> bytes:
        return Random(number).randbytes(self._sizes[number] // 8) * 8

    def take_turn(self, client: redis.Redis) -> None:
        self._write(client)
        newest = range(len(self._sizes))[-5_000:]
        numbers = self._chance.choices(newest, k=10)
        for number, value in zip(numbers, client.mget([*map(self._key, numbers)]), strict=True):
            must(value is None or value == self._value(number), f"{self._key(number)} has a wrong value")
        missing = self._stored - client.dbsize()
        if missing > self.evicted:
            memory = client.info("memory")
            used = memory["used_memory"] / memory["maxmemory"]
            must(used >= self.FULL, f"{missing - self.evicted} keys have gone, at {used:.0%} of maxmemory")
            self.evicted = missing
            self.rest_s = 1.0  # a warm cache has fewer misses

    def _write(self, client: redis.Redis) -> None:
        drift = math.sin(2 * math.pi * self.turns / self.TURNS_PER_DRIFT)
        typical_bytes = 6_000 * 20**drift
        count = min(round(self.TURN_BYTES / typical_bytes), 100)
        pipeline = client.pipeline(transaction=False)
        for number in range(len(self._sizes), len(self._sizes) + count):
            self._sizes.append(round(typical_bytes * self._chance.uniform(0.5, 1.5)))
            pipeline.set(self._key(number), self._value(number))
        pipeline.execute()
        self._stored += count


class Visits(WebPart):
    """A counter. Unless a long script runs, a write that takes longer than a failover counts as an error."""

    WAIT_MAX_S: Final = 15
    """From docs/guarantees.md."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._visits = Tally()

    def take_turn(self, client: redis.Redis) -> None:
        sent_at = clock.boot_s()
        self._visits.sent += 1
        visits = client.incr("visits")
        self._visits.acknowledged += 1
        self._visits.check(visits, "the number of visits")
        waited_s = clock.boot_s() - sent_at
        if waited_s > self.WAIT_MAX_S and self._recorder.script_ends_at < sent_at:
            raise InDoubt(f"a write has taken {waited_s:.1f} s")


PARTS: Final = (Visits, Sessions, RateLimiter, Locks, Board, ActiveUsers, Purge)
"""The parts that run in all phases, and need no rights of an administrator."""
