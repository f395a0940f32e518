"""The write load of tests with real nodes: writers that record the outcome of each write, and a check.

Each writer sends SETs of new keys, and every fourth time an INCR of its own counter. A write of unknown
outcome is never sent again. Afterwards:

    L1  every acknowledged SET is present with its value
    L2  a key whose SET was refused is absent
    L3  the replies of a counter increase; its final value is at least the number of acknowledged INCRs, and
        exceeds it by at most the INCRs of unknown outcome

L2 and L3 also detect a write that took effect although its error said that nothing was done.

Other loads exist only where a test needs something else: a client library (`tests.clients.failover`), a
history for the check of linearizability (`tests.chaos.clients`), values of all types beside a real Redis
(`tests.modules.shards.campaign.growth`, `tests.modules.migration.workload`), or a high and steady
throughput (`bench.loads`).
"""

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from typing import NamedTuple, Protocol, Self

from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Argument, Client, ErrorReply, InvalidReply, Reply
from ironkv.admin.client.outcomes import Outcome, outcome_of
from ironkv.admin.local.nodes import Node
from tests.profiles import PROFILE

REST_S = 0.0 if PROFILE == "full" else 0.02
"""Seconds between two writes while a test waits for something else. Full speed takes a whole core."""
RUSH_S = 0.3
"""Seconds of full speed after `wait_acknowledged`, so that the fault which follows meets writes in flight."""
PAUSE_AFTER_ERROR_S = 0.02
"""At 5 ms, eight writers without a leader use 0.4 of a core."""
SEARCH_S = 0.2
"""Seconds for which one write follows redirects. Then it counts as refused, and the next write begins."""
_ERRORS = (OSError, ErrorReply, InvalidReply)
_CHUNK = 500


class WriterConnection(Protocol):
    """Connection of a writer. `call` must not repeat a command of unknown outcome, and raises each error."""

    def call(self, *command: Argument) -> Reply: ...

    def close(self) -> None: ...


Connect = Callable[[], WriterConnection]
"""Opens a writer's connection. The writer calls it again after each error."""


class Following:
    """Connection that follows the leader and MOVED. After an error, it continues at the next node."""

    def __init__(self, members: Sequence[Access]) -> None:
        self._client = ClusterClient(members[0], members, patience_s=SEARCH_S, any_node=True)

    def connect(self) -> Self:
        return self

    def call(self, *command: Argument) -> Reply:
        return self._client.call(*command, repeatable=False)

    def close(self) -> None:
        self._client.close()


class Failure(NamedTuple):
    """An error that a writer has met, in a write or while it connected."""

    at_s: float
    """Monotonic time."""
    error: Exception


@dataclass(slots=True)
class Count:
    """Outcomes of the INCRs of one counter."""

    acknowledged: int = 0
    unknown: int = 0
    last_reply: int = 0


@dataclass(slots=True)
class Ledger:
    """Outcomes of one writer's writes."""

    counts: dict[str, Count]
    acknowledged: dict[str, str] = field(default_factory=dict)
    """Values of the acknowledged SETs, by key."""
    unknown: list[str] = field(default_factory=list)
    refused: list[str] = field(default_factory=list)
    failures: list[Failure] = field(default_factory=list)
    complaints: list[str] = field(default_factory=list)
    """Violations of L3 that the replies themselves have shown."""

    def check(self, client: Client, *, exact: bool) -> list[str]:
        """Return the violations of L1, L2 and L3. See `WriteLoad.check`."""
        wrong = list(self.complaints)
        absent = self.refused + self.unknown if exact else self.refused
        expected = {key: value.encode() for key, value in self.acknowledged.items()} | dict.fromkeys(absent)
        for key, found in zip(expected, _read(client, list(expected)), strict=True):
            if found != expected[key]:
                wrong.append(f"{key}: expected {expected[key]!r}, found {found!r}")
        for key, found in zip(self.counts, _read(client, list(self.counts)), strict=True):
            count = self.counts[key]
            value = int(found) if isinstance(found, bytes) else 0
            highest = count.acknowledged if exact else count.acknowledged + count.unknown
            if not max(count.acknowledged, count.last_reply) <= value <= highest:
                wrong.append(f"{key}: ended at {value}, after {count}")
        return wrong


@dataclass(frozen=True, slots=True)
class Pattern:
    """What each writer of a load sends, and how fast."""

    counters: int = 1
    """Number of counters, which the writer increments in turn."""
    sets: int = 3
    """Number of SETs between two INCRs."""
    rest_s: float = REST_S
    writes_per_connection: int = 1 << 62
    """Number of writes after which the writer connects again, as a client behind a load balancer would."""


USUAL = Pattern()


class Writer(threading.Thread):
    """Thread that writes over one connection at a time."""

    def __init__(self, connect: Connect, prefix: str, pattern: Pattern, stop: threading.Event) -> None:
        super().__init__(name=f"writer of {prefix}", daemon=True)
        self._counters = [f"{prefix}count{number}" for number in range(pattern.counters)]
        self.ledger = Ledger({key: Count() for key in self._counters})
        self._connect = connect
        self._prefix = prefix
        self._pattern = pattern
        self._stop_asked = stop
        self._turn = 0
        self.rush_until = 0.0
        """Monotonic time in seconds up to which this writer does not rest."""

    def run(self) -> None:
        while not self._stop_asked.is_set():
            try:
                with closing(self._connect()) as connection:
                    self._write_to(connection)
            except _ERRORS as error:
                self.ledger.failures.append(Failure(time.monotonic(), error.with_traceback(None)))
                self._stop_asked.wait(PAUSE_AFTER_ERROR_S)

    def _write_to(self, connection: WriterConnection) -> None:
        for _ in range(self._pattern.writes_per_connection):
            is_rushing = time.monotonic() < self.rush_until
            if self._stop_asked.wait(0 if is_rushing else self._pattern.rest_s):
                return
            self._turn += 1
            increments, sets = divmod(self._turn, self._pattern.sets + 1)
            if sets:
                self._set(connection, f"{self._prefix}{self._turn}")
            else:
                self._increment(connection, self._counters[increments % len(self._counters)])

    def _set(self, connection: WriterConnection, key: str) -> None:
        value = f"value of {key}"
        try:
            connection.call("SET", key, value)
        except _ERRORS as error:
            if outcome_of(error) is Outcome.NOTHING_DONE:
                self.ledger.refused.append(key)
            else:
                self.ledger.unknown.append(key)
            raise
        self.ledger.acknowledged[key] = value

    def _increment(self, connection: WriterConnection, key: str) -> None:
        count = self.ledger.counts[key]
        try:
            reply = connection.call("INCR", key)
        except _ERRORS as error:
            if outcome_of(error) is not Outcome.NOTHING_DONE:
                count.unknown += 1
            raise
        count.acknowledged += 1
        if isinstance(reply, int) and count.last_reply < reply <= count.acknowledged + count.unknown:
            count.last_reply = reply
        else:
            self.ledger.complaints.append(f"INCR {key} said {reply!r} after {count}")


class WriteLoad:
    """Concurrent writers, one for each of `connects`.

    `with WriteLoad.on(cluster.nodes) as load: …`, and then `assert load.check(client) == []`.
    """

    def __init__(self, connects: Sequence[Connect], prefix: str = "load:", pattern: Pattern = USUAL) -> None:
        self._stop_asked = threading.Event()
        self.writers = [
            Writer(connect, f"{prefix}{number}:", pattern, self._stop_asked)
            for number, connect in enumerate(connects)
        ]

    @classmethod
    def on(
        cls, nodes: Sequence[Node], writers: int = 8, prefix: str = "load:", pattern: Pattern = USUAL
    ) -> Self:
        """Return a load whose writers begin at these nodes in turn, and then go where writes are accepted."""
        members = [replace(node.access, checks_name=False) for node in nodes]  # as `Node.connect`
        firsts = [number % len(members) for number in range(writers)]
        connects = [Following(members[first:] + members[:first]).connect for first in firsts]
        return cls(connects, prefix, pattern)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        for writer in self.writers:
            writer.start()

    def stop(self) -> None:
        """End the writers, and wait for their writes in flight."""
        self._stop_asked.set()
        for writer in self.writers:
            writer.join(60)
        assert not self.is_running

    @property
    def is_running(self) -> bool:
        return any(writer.is_alive() for writer in self.writers)

    @property
    def acknowledged(self) -> int:
        """Number of acknowledged writes."""
        sets = sum(len(writer.ledger.acknowledged) for writer in self.writers)
        return sets + sum(count.acknowledged for count in self._counts().values())

    @property
    def unknown(self) -> int:
        """Number of writes of unknown outcome."""
        sets = sum(len(writer.ledger.unknown) for writer in self.writers)
        return sets + sum(count.unknown for count in self._counts().values())

    @property
    def errors(self) -> list[Exception]:
        """All errors that the writers have met, including those after which nothing was done."""
        return [failure.error for writer in self.writers for failure in writer.ledger.failures]

    def written_keys(self) -> list[str]:
        """Return the keys of all SETs that are acknowledged by now."""
        return [key for writer in self.writers for key in list(writer.ledger.acknowledged)]

    def counter_values(self) -> dict[str, int]:
        """Return the last acknowledged value of each counter; 0 if there is none."""
        return {key: count.last_reply for key, count in self._counts().items()}

    def _counts(self) -> dict[str, Count]:
        return {key: count for writer in self.writers for key, count in writer.ledger.counts.items()}

    def wait_acknowledged(self, count: int, timeout: float = 60.0) -> None:
        """Wait until `count` more writes are acknowledged. Raises AssertionError after `timeout` seconds."""
        goal = self.acknowledged + count
        deadline = time.monotonic() + timeout
        while self.acknowledged < goal:
            for writer in self.writers:
                writer.rush_until = time.monotonic() + RUSH_S
            if time.monotonic() > deadline:
                missing = goal - self.acknowledged
                raise AssertionError(f"{missing} of {count} writes are not acknowledged: {self.errors[-3:]}")
            time.sleep(0.005)

    def check(self, client: Client, *, exact: bool = False) -> list[str]:
        """Return the violations of L1, L2 and L3. Raises ErrorReply if a read fails.

        With `exact`, a write of unknown outcome must not have happened either.
        """
        return [
            complaint for writer in self.writers for complaint in writer.ledger.check(client, exact=exact)
        ]


def _read(client: Client, keys: Sequence[str]) -> list[Reply]:
    """Return the values of these keys. Raises ErrorReply."""
    values: list[Reply] = []
    for start in range(0, len(keys), _CHUNK):
        values += client.pipeline([("GET", key) for key in keys[start : start + _CHUNK]])
    for value in values:
        if isinstance(value, ErrorReply):
            raise value
    return values
