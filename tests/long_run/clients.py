"""Clients that check every reply, and the reader of the change feed.

Each key has one client that writes it, and that client sends one request at a time. So it knows the only
reply that a linearizable store may give, wherever it asks. A write is never sent again unless its error says
that nothing was done. After an unknown outcome, the key may have the old or the new value, and once a read
has shown the new one, only that.
"""

import contextlib
import threading
import time
import traceback
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import count
from random import Random
from typing import Any, Final, NamedTuple

from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Client, ErrorReply, InvalidReply
from ironkv.admin.client.outcomes import Outcome, has_cost_two_leaders, outcome_of
from ironkv.modules.feeds.client import FeedInfo, FeedReader, FeedRecord, Gap, list_feeds
from ironkv.testing import wait_for
from tests.long_run.recording import DETAIL, Recorder
from tests.long_run.values import FAR_DEADLINE_MS, SHORT_LIFE_MS, Command, ModelKey
from tests.sim.checks import Violation, must

LIMIT_S: Final = 300.0
"""Seconds without progress after which the cluster counts as stuck. Mere slowness stays far below that."""
AVOID_S: Final = 3.0
"""Seconds for which a client avoids an endpoint that has not answered, so that the load goes on."""
REQUESTS_PER_CONNECTION: Final = 300
"""Mean number of requests after which a client connects again, so that a leak of connections would show."""
REFUSALS: Final = ("MISCONF ", "EXECABORT ", "UNBLOCKED ", "OOM ", "ERR Error running script: Script killed")
"""Beginnings of errors that mean "nothing was done", beside those after which a tool would try again.

The last two come from the careless client, which fills the memory and kills any script that is running.
"""


class Endpoint(NamedTuple):
    """A node or a proxy. No two have the same port."""

    name: str
    port: int
    timeout_s: float
    host: str = "127.0.0.1"

    def connect(self, access: Access) -> Client:
        """Connect with the login of `access`. Raises OSError."""
        return replace(access, host=self.host, port=self.port).connect(timeout=self.timeout_s)


class NotDone(Exception):
    """A request that was refused, or was not sent."""


class InDoubt(Exception):
    """A request whose outcome is unknown."""


def failure_of(errors: Sequence[Exception]) -> Exception:
    """Return NotDone, InDoubt or Violation for the errors of one command or of one transaction."""
    text = "; ".join(dict.fromkeys(map(str, errors)))
    outcomes = set()
    for error in errors:
        if isinstance(error, ErrorReply) and (str(error).startswith(REFUSALS) or has_cost_two_leaders(error)):
            outcomes.add(Outcome.NOTHING_DONE)
        else:
            outcomes.add(outcome_of(error))
    if Outcome.FINAL in outcomes or any(isinstance(error, InvalidReply) for error in errors):
        return Violation(f"no fault explains the error {text}")
    if Outcome.UNKNOWN in outcomes:
        return InDoubt(text)
    return NotDone(text)


class Connections:
    """One client's connections to all nodes and proxies."""

    def __init__(self, access: Access, endpoints: Callable[[], Sequence[Endpoint]], chance: Random) -> None:
        self._access = access
        self._endpoints = endpoints
        self._chance = chance
        self._open: dict[Endpoint, Client] = {}
        self._avoided_until: dict[Endpoint, float] = {}
        self.endpoint = endpoints()[0]
        """Where the next request goes."""
        self.times_ms: deque[float] = deque(maxlen=10_000)
        """Durations of the newest requests, whatever their outcome. The sampler takes them out."""

    def switch(self) -> None:
        """Choose the endpoint of the next requests at random."""
        endpoints = self._endpoints()
        usable = [each for each in endpoints if self._avoided_until.get(each, 0.0) < time.monotonic()]
        self.endpoint = self._chance.choice(usable or endpoints)

    def ask(self, *commands: Command) -> Any:
        """Send a command or a transaction, and return the last reply. Raises NotDone, InDoubt, Violation."""
        for _ in range(3):
            replies = self.pipeline(commands)
            errors = [reply for reply in replies if isinstance(reply, ErrorReply)]
            if not errors:
                return replies[-1]
            must(errors[-1] is replies[-1], f"EXEC has replied {replies[-1]!r:.200} after {errors[0]}")
            failure = failure_of(errors)
            if not isinstance(failure, NotDone) or not self._follow(errors[0]):
                break
        raise failure

    def _follow(self, error: ErrorReply) -> bool:
        """Turn to the node that MOVED names. Return False after any other error."""
        for endpoint in self._endpoints():
            if error.code == "MOVED" and str(error).endswith(f":{endpoint.port}"):
                self.endpoint = endpoint
                return True
        return False

    def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        """Send commands, and return their replies, including errors. Raises NotDone, InDoubt, Violation."""
        endpoint = self.endpoint
        if self._chance.randrange(REQUESTS_PER_CONNECTION) == 0:
            self._disconnect(endpoint)
        began = time.monotonic()
        try:
            if endpoint not in self._open:
                self._open[endpoint] = endpoint.connect(self._access)
            return self._open[endpoint].pipeline(commands)
        except (OSError, InvalidReply) as error:
            self._disconnect(endpoint)
            self._avoided_until[endpoint] = time.monotonic() + AVOID_S
            raise failure_of([error]) from None
        finally:
            self.times_ms.append(1000 * (time.monotonic() - began))

    def _disconnect(self, endpoint: Endpoint) -> None:
        if endpoint in self._open:
            self._open.pop(endpoint).close()

    def close(self) -> None:
        for endpoint in [*self._open]:
            self._disconnect(endpoint)


class CheckingClient:
    """A client with its keys. Other threads may give it keys and indexes, and read its counts."""

    def __init__(self, name: str, connections: Connections, recorder: Recorder, chance: Random) -> None:
        self.name = name
        self.connections = connections
        self._recorder = recorder
        self._chance = chance
        self.keys: list[ModelKey] = []
        self.uncreated: deque[ModelKey] = deque()
        self._has_indexes = False
        self._short_lived = count()
        self.counts = Counter(writes=0, reads=0, queries=0, refused=0, in_doubt=0)

    def adopt(self, keys: Iterable[ModelKey]) -> None:
        """Create these keys, and use them from then on."""
        self.uncreated.extend(keys)

    def use_indexes(self) -> None:
        self._has_indexes = True

    def run(self, rest_s: float, over: threading.Event) -> None:
        """Take a turn every `rest_s` seconds on average, until `over` is set."""
        with contextlib.closing(self.connections):
            due = time.monotonic()
            while not over.wait(max(due - time.monotonic(), 0.0)):
                if self.uncreated:
                    self._create(self.uncreated[0])
                elif self.keys:
                    self.take_turn(self._chance.choice(self.keys))
                if not self.uncreated:  # after a pause, the client makes up for a second at most
                    due = max(due, time.monotonic() - 1.0) + self._chance.expovariate(1 / rest_s)

    def _create(self, key: ModelKey) -> None:
        self.connections.switch()
        with self._checking(key):
            self._write(key, 1)
        if key.step or key.step_in_doubt or key.is_spoiled:
            self.keys.append(key)
            self.uncreated.popleft()
        else:
            time.sleep(0.05)

    def take_turn(self, key: ModelKey) -> None:
        """Read a key and write it at one endpoint, and then query and read it at others."""
        if key.is_spoiled:
            return
        chance = self._chance
        with self._checking(key):
            self.connections.switch()
            self._read(key)
            if key.step_in_doubt is not None:
                return
            self._write(key, key.step + chance.choice((1, 1, 1, 2)))
            if self._has_indexes and key.kind.index:
                self.connections.switch()
                self._query(key)
            self.connections.switch()
            self._read(key)
            if chance.random() < 0.2:  # the end of the run requires that all of these keys are gone
                name = f"app:short-lived:{self.name}:{next(self._short_lived)}"
                self.connections.ask(["SET", name, key.element(0), "PX", SHORT_LIFE_MS])

    @contextlib.contextmanager
    def _checking(self, key: ModelKey) -> Iterator[None]:
        """Record the failure of a request for this key, and go on."""
        try:
            yield
        except (NotDone, InDoubt) as error:
            where = self.connections.endpoint.name
            self._recorder.error(self.name, f"{type(error).__name__}: {error} ({key.name} at {where})")
        except Violation as error:
            key.is_spoiled = True
            self._recorder.violation(f"{key.name} at {self.connections.endpoint.name}: {error}")

    def _write(self, key: ModelKey, goal: int) -> None:
        """Take a key to a later step, with one command or one transaction."""
        changes = [change for step in range(key.step + 1, goal + 1) for change in key.changes(step)]
        commands = [change.command for change in changes]
        expected: Any = [change.reply for change in changes]
        if len(changes) == 1:
            expected = expected[0]
        else:
            commands = [["MULTI"], *commands, ["EXEC"]]
        if key.is_in_feed:  # the record may reach its reader before the reply reaches this client
            key.unrecorded.append(goal)
        with self._writing(key, goal):
            self._require_reply(goal, self.connections.ask(*commands), expected)
        self.counts["writes"] += 1

    @staticmethod
    def _require_reply(goal: int, reply: Any, expected: Any) -> None:
        must(reply == expected, f"step {goal} has replied {reply!r:.300}, not {expected!r:.300}")

    @contextlib.contextmanager
    def _writing(self, key: ModelKey, goal: int) -> Iterator[None]:
        """Note in the key whether the block has taken it to the step `goal`, or may have."""
        try:
            yield
        except NotDone:
            self.counts["refused"] += 1
            with contextlib.suppress(ValueError):
                key.unrecorded.remove(goal)
            raise
        except InDoubt:
            self.counts["in_doubt"] += 1
            key.step_in_doubt = goal
            raise
        key.step = goal

    def _read(self, key: ModelKey) -> None:
        found = key.kind.decode(self.connections.ask(key.kind.read(key)))
        self.counts["reads"] += 1
        if found == key.value(key.step):
            return
        if key.step_in_doubt is not None and found == key.value(key.step_in_doubt):
            key.step = key.step_in_doubt
            key.step_in_doubt = None
            return
        for step in range(key.step + 5):
            must(found != key.value(step), f"the value is that of step {step}, not {key.step}")
        raise Violation(f"no step has this value, and {key.step} was expected: {found!r}")

    def _query(self, written: ModelKey) -> None:
        """Require that an index finds exactly this client's keys with the same newest number as this one."""
        newest = written.numbers(written.step)[-1]
        condition = self._chance.choice((f"@newest:[{newest} {newest}]", f"@words:n{newest}"))
        query = f"@owner:{{{self.name}}} {condition}"
        total, *names = self.connections.ask(
            ["FT.SEARCH", written.kind.index, query, "NOCONTENT", "LIMIT", 0, 1000, "TIMEOUT", 0]
        )
        self.counts["queries"] += 1
        found = {name.decode() for name in names}
        must(total == len(names) == len(found), f"{query} counts {total} keys, and returns {names}")
        for key in self.keys:
            if key.kind is written.kind and not key.is_spoiled:
                steps = [step for step in (key.step, key.step_in_doubt) if step is not None]
                is_found = key.name in found
                if not any((key.numbers(step).stop == newest + 1) == is_found for step in steps):
                    raise Violation(f"{query} {'returns' if is_found else 'misses'} {key.name} at {steps}")
        strangers = found - {key.name for key in self.keys if key.kind is written.kind}
        must(not strangers, f"{query} returns {strangers}")

    def check_at_rest(self) -> None:
        """Read every key and its deadline, and require that writes are accepted. Raises NeverHappened."""
        for number, key in enumerate(self.keys):

            def is_checked(key: ModelKey = key, writes: bool = number % 20 == 0) -> bool:
                self.connections.switch()
                with self._checking(key):
                    self._read(key)
                    if key.step:
                        deadline = self.connections.ask(["PEXPIRETIME", key.name])
                        must(deadline == (FAR_DEADLINE_MS if key.has_deadline else -1), f"ends at {deadline}")
                    if writes and key.step_in_doubt is None:
                        self._write(key, key.step + 2)
                    return True
                return key.is_spoiled

            if not key.is_spoiled:
                wait_for(is_checked, f"{key.name} is served", LIMIT_S, 0.1)
        self.connections.close()


class FeedChecker:
    """Reader that requires one record for each write that has happened: in order, and with its value."""

    def __init__(
        self, client: ClusterClient, feed: FeedInfo, keys: Iterable[ModelKey], recorder: Recorder
    ) -> None:
        self._client = client
        self._feed = feed
        self._reader = FeedReader(client, feed, feed.last_id)
        self._keys = {key.name.encode(): key for key in keys}
        self._recorder = recorder
        self.records = 0

    def run(self, over: threading.Event) -> None:
        while not over.wait(0.2):
            self._read()

    def _read(self) -> None:
        try:
            records = self._reader.read()
        except (OSError, ErrorReply) as error:
            failure = failure_of([error])
            if isinstance(failure, Violation):
                raise failure from error
            self._recorder.event(DETAIL, f"the reader of the feed: {error}")
            return
        for record in records:
            if isinstance(record, Gap):
                self._recorder.violation(f"the feed has {record}")
            else:
                self.check(record)

    def check(self, record: FeedRecord) -> None:
        self.records += 1
        key = self._keys.get(record.key)
        if key is not None and key.is_spoiled:
            return
        if key is None or not key.unrecorded:
            self._recorder.violation(f"no write explains {record}")
            return
        step = key.unrecorded.popleft()
        found = None if record.value is None else key.kind.decode(record.value)
        value = key.value(step) if key.kind.is_in_records else None
        deadline_ms = FAR_DEADLINE_MS if key.has_deadline else None
        if (record.type, found, record.deadline_ms, record.left) != (key.kind.type, value, deadline_ms, 0):
            key.is_spoiled = True
            self._recorder.violation(f"the record of step {step} is {record}")

    def check_at_rest(self) -> None:
        """Read the remaining records. Only a write in doubt that no read has seen must lack its record."""

        def has_all() -> bool:
            self._read()
            (feed,) = list_feeds(self._client, near=self._feed.stream)
            return feed.last_id == self._reader.last_id

        with self._client:
            wait_for(has_all, "the reader has all records", LIMIT_S)
        for key in self._keys.values():
            expected = [] if key.step_in_doubt is None else [key.step_in_doubt]
            if not key.is_spoiled and [*key.unrecorded] != expected:
                self._recorder.violation(f"the records of {key.name} do not match its writes: {key}")


def start_thread(name: str, work: Callable[[], None], recorder: Recorder) -> threading.Thread:
    """Start a thread. An exception in it is a violation, because its checks would be missing."""

    def guarded() -> None:
        try:
            work()
        except Exception:
            recorder.violation(f"{name} has failed: {traceback.format_exc()}")

    thread = threading.Thread(target=guarded, name=name, daemon=True)
    thread.start()
    return thread


@contextlib.contextmanager
def working(tasks: Mapping[str, Callable[[threading.Event], None]], recorder: Recorder) -> Iterator[None]:
    """Run each task in a thread. At the end of the block, set the event that it has got, and wait for it."""
    over = threading.Event()
    threads = [start_thread(name, partial(task, over), recorder) for name, task in tasks.items()]
    try:
        yield
    finally:
        over.set()
    for thread in threads:  # not after an exception, because a backlog may take an hour to drain
        thread.join()
