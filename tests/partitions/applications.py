"""Applications of the proxies that check every reply.

No check depends on a duration, so an overloaded machine causes no violation. A write is never sent again.
After an unknown outcome it may take effect at any later time, but at most once.
"""

import contextlib
import threading
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import count
from random import Random
from typing import Any, Final

from ironkv.admin.client.connection import Client, ErrorReply, PushMessage
from ironkv.testing import wait_for
from tests.long_run.clients import LIMIT_S, InDoubt, NotDone, failure_of
from tests.long_run.values import Command
from tests.sim.checks import Violation, must

PREFIX: Final = "app:shop:"
TURNS_PER_CONNECTION: Final = 300
"""Mean number of turns after which a client connects again, perhaps to the other proxy."""


class Caller:
    """One client of the proxies, for one thread. It connects when it needs to."""

    def __init__(self, connect: Callable[[], Client], chance: Random) -> None:
        self._connect = connect
        self.chance = chance
        self._client: Client | None = None

    @property
    def is_connected(self) -> bool:
        return self._client is not None

    @contextlib.contextmanager
    def connection(self) -> Iterator[Client]:
        """Yield the connection. Raises NotDone if there is none, and InDoubt if it breaks."""
        try:
            self._client = self._client or self._connect()
        except OSError as error:
            raise NotDone(str(error)) from None
        try:
            yield self._client
        except OSError as error:
            self.close()
            raise InDoubt(str(error)) from None

    def pipeline(self, *commands: Command) -> list[Any]:
        """Return the replies, which may be errors. Raises as `connection` does."""
        with self.connection() as client:
            return client.pipeline(commands)

    def ask(self, *commands: Command) -> Any:
        """Send a command or a transaction, and return the last reply. Raises NotDone, InDoubt, Violation."""
        replies = self.pipeline(*commands)
        if errors := [reply for reply in replies if isinstance(reply, ErrorReply)]:
            must(errors[-1] is replies[-1], f"EXEC has replied {replies[-1]!r:.200} after {errors[0]}")
            raise failure_of(errors)
        return replies[-1]

    def insist(self, *commands: Command) -> Any:
        """Ask until there is a reply. The commands must be safe to repeat. Raises NeverHappened."""

        def replied() -> list[Any]:
            with contextlib.suppress(NotDone, InDoubt):
                return [self.ask(*commands)]
            return []

        return wait_for(replied, f"{commands[0][0]} is answered", LIMIT_S, 0.2)[0]

    def close(self) -> None:
        if self._client is not None:
            self._client.close()
        self._client = None


Turn = Callable[[Caller], None]
"""One step of a client. It raises NotDone or InDoubt after a fault, and Violation."""


class Application(ABC):
    """Some clients that share keys, and what they know about these."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self._lock = threading.Lock()

    def _count(self, name: str, amount: int = 1) -> None:
        with self._lock:
            self.counts[name] += amount

    @abstractmethod
    def start(self, caller: Caller) -> list[Turn]:
        """Create the keys, and return the turn of each client."""

    @abstractmethod
    def check_at_rest(self, caller: Caller) -> None:
        """Check the keys after the last fault, when no client runs any more. Raises Violation."""

    def run(self, turn: Turn, caller: Caller, rate: float, over: threading.Event) -> None:
        """Take about `rate` turns a second until `over` is set. Raises Violation."""
        with contextlib.closing(caller):
            while not over.wait(caller.chance.expovariate(rate)):
                if caller.chance.randrange(TURNS_PER_CONNECTION) == 0:
                    caller.close()
                try:
                    turn(caller)
                except NotDone:
                    self._count("turns refused")
                except InDoubt:
                    self._count("turns in doubt")


@dataclass
class Bank:
    """Accounts of one slot, and two counters of their transfers.

    A transfer sets the first counter from the value that it has read, and increments the second one. So the
    two differ as soon as a transaction runs although a watched key has changed, or runs twice.
    """

    tag: str
    newest: int = 0
    """Highest number of an acknowledged transfer."""
    acknowledged: int = 0
    in_doubt: int = 0

    @property
    def keys(self) -> list[str]:
        return [f"{PREFIX}{{{self.tag}}}{name}" for name in ("set", "incremented", *"abcd")]


class Transfers(Application):
    """Clients that compete for a few accounts with WATCH."""

    BALANCE: Final = 1000

    def __init__(self) -> None:
        super().__init__()
        self._banks = [Bank(f"bank{number}") for number in range(4)]

    def start(self, caller: Caller) -> list[Turn]:
        for bank in self._banks:
            for key, value in zip(bank.keys, [0, 0, *[self.BALANCE] * 4], strict=True):
                caller.insist(["SET", key, value, "NX"])
        return [self._transfer] * 3

    def _checked(self, bank: Bank, reply: Any, newest: int) -> list[int]:
        values = [int(each) for each in reply]
        must(values[0] == values[1], f"{bank.tag} has lost an update, or has applied one twice: {values}")
        must(sum(values[2:]) == 4 * self.BALANCE, f"the sum of {bank.tag} has changed: {values}")
        must(values[0] >= newest, f"{bank.tag} shows transfer {values[0]} after {newest} was acknowledged")
        return values

    def _transfer(self, caller: Caller) -> None:
        chance = caller.chance
        bank = chance.choice(self._banks)
        keys = bank.keys
        newest = bank.newest
        try:
            # Like many applications, this one ignores the reply to WATCH.
            _, reply = caller.pipeline(["WATCH", *keys], ["MGET", *keys])
            if isinstance(reply, ErrorReply):
                raise failure_of([reply])
            values = self._checked(bank, reply, newest)
            time.sleep(chance.uniform(0.0, 0.2))
            amount = chance.randint(1, 50)
            payer, payee = chance.sample(range(2, len(keys)), 2)
            self._commit(
                caller, bank, values[0] + 1,
                ["SET", keys[payer], values[payer] - amount], ["SET", keys[payee], values[payee] + amount],
            )  # fmt: skip
        except NotDone, InDoubt:
            caller.close()  # the connection may still watch the keys of this slot
            raise

    def _commit(self, caller: Caller, bank: Bank, number: int, *changes: Command) -> None:
        keys = bank.keys
        try:
            reply = caller.ask(["MULTI"], *changes, ["SET", keys[0], number], ["INCR", keys[1]], ["EXEC"])
        except InDoubt:
            with self._lock:
                bank.in_doubt += 1
            raise
        if reply is None:
            self._count("transfers aborted by WATCH")
            return
        must(reply == ["OK", "OK", "OK", number], f"transfer {number} of {bank.tag} has replied {reply}")
        with self._lock:
            bank.newest = max(bank.newest, number)
            bank.acknowledged += 1
        self._count("transfers")

    def check_at_rest(self, caller: Caller) -> None:
        for bank in self._banks:
            done = self._checked(bank, caller.insist(["MGET", *bank.keys]), bank.newest)[0]
            must(0 <= done - bank.acknowledged <= bank.in_doubt, f"{done} transfers have happened in {bank}")


@dataclass
class Tally:
    """A counter as the only client that increments it knows it."""

    key: str
    value: int = 0
    in_doubt: int = 0
    """Increments with an unknown outcome that no reply has shown yet."""

    def observe(self, reply: Any, *, added: int = 0) -> None:
        """Check the reply to a GET, or with `added=1` to an INCR. Raises Violation."""
        unexplained = int(reply or 0) - added - self.value
        must(0 <= unexplained <= self.in_doubt, f"the reply {reply!r} does not fit {self}")
        self.in_doubt -= unexplained
        self.value = int(reply or 0)


class Pipelines(Application):
    """A client whose pipelines increment and read counters of all shards."""

    def __init__(self) -> None:
        super().__init__()
        self._tallies = [Tally(f"{PREFIX}counter:{number}") for number in range(200)]

    def start(self, caller: Caller) -> list[Turn]:
        return [self._send]

    def _send(self, caller: Caller) -> None:
        chance = caller.chance
        some = chance.sample(self._tallies, 6)
        steps = [(chance.choice(("INCR", "GET")), chance.choice(some)) for _ in range(16)]
        commands: list[Command] = [[name, tally.key] for name, tally in steps]
        try:
            *replies, values = caller.pipeline(*commands, ["MGET", *(tally.key for tally in some)])
        except InDoubt:
            for name, tally in steps:
                tally.in_doubt += name == "INCR"
            raise
        for (name, tally), reply in zip(steps, replies, strict=True):
            if not isinstance(reply, ErrorReply):
                tally.observe(reply, added=name == "INCR")
                self._count("replies in pipelines")
            elif isinstance(failure := failure_of([reply]), Violation):
                raise failure
            elif isinstance(failure, InDoubt):
                tally.in_doubt += name == "INCR"
        if isinstance(values, ErrorReply):
            raise failure_of([values])
        for tally, value in zip(some, values, strict=True):
            tally.observe(value)

    def check_at_rest(self, caller: Caller) -> None:
        for tally in self._tallies:
            tally.observe(caller.insist(["GET", tally.key]))


class Sent:
    """Consecutive numbers that one client sends, and the outcome of each. Any thread may read them."""

    def __init__(self) -> None:
        self.last = 0
        """Number that is being sent, or was sent last."""
        self.acknowledged: set[int] = set()
        self.refused: set[int] = set()

    def send(self, caller: Caller, *words: str) -> None:
        """Send a command with the next number as its last argument. Raises as `Caller.ask` does."""
        self.last += 1
        try:
            caller.ask([*words, self.last])
        except NotDone:
            self.refused.add(self.last)
            raise
        self.acknowledged.add(self.last)

    def check_arrived(self, numbers: set[int], where: str) -> None:
        wrong = {number for number in numbers if number in self.refused or not 0 < number <= self.last}
        must(not wrong, f"{where} has got {sorted(wrong)[:20]}, which were refused or never sent")


class Queue(Application):
    """A producer, and workers that come and go. Each job reaches at most one worker, and none is lost.

    Only a worker that uses BLMOVE leaves while it waits. As in Redis, BLPOP may lose a job if its connection
    breaks, so each such break excuses one job.
    """

    def __init__(self, tag: str) -> None:
        super().__init__()
        self._waiting = f"{PREFIX}{{{tag}}}waiting"
        self._claimed = f"{PREFIX}{{{tag}}}claimed"
        self._jobs = Sent()
        self._received: set[int] = set()
        self._finished: set[int] = set()
        self._pops_in_doubt = 0

    def start(self, caller: Caller) -> list[Turn]:
        return [self._produce, self._pop, self._move]

    def _produce(self, caller: Caller) -> None:
        self._jobs.send(caller, "RPUSH", self._waiting)

    def _receive(self, job: int) -> None:
        with self._lock:
            must(job not in self._received, f"job {job} of {self._waiting} has reached two workers")
            self._received.add(job)
        self._count("jobs")

    def _pop(self, caller: Caller) -> None:
        try:
            reply = caller.ask(["BLPOP", self._waiting, 2])
        except InDoubt:
            self._pops_in_doubt += 1
            raise
        if reply is not None:
            self._receive(int(reply[1]))
            self._finished.add(int(reply[1]))

    def _move(self, caller: Caller) -> None:
        command: Command = ["BLMOVE", self._waiting, self._claimed, "LEFT", "RIGHT"]
        if caller.chance.random() < 0.1:
            with caller.connection() as client:
                client.send([*command, 0])
            time.sleep(caller.chance.uniform(0.0, 0.5))
            caller.close()
            self._count("workers that left")
        elif (job := caller.ask([*command, 2])) is not None:
            self._receive(int(job))
            removed = caller.ask(["LREM", self._claimed, 0, job])
            must(removed == 1, f"{self._claimed} had job {job!r} {removed} times")
            self._finished.add(int(job))

    def check_at_rest(self, caller: Caller) -> None:
        reads: list[Command] = [["LRANGE", key, 0, -1] for key in (self._waiting, self._claimed)]
        waiting, claimed = ([*map(int, each)] for each in caller.insist(["MULTI"], *reads, ["EXEC"]))
        stored = {*waiting, *claimed}
        must(len(stored) == len(waiting) + len(claimed), f"{self._waiting} has a job twice")
        returned = self._received.intersection(waiting) | self._finished.intersection(claimed)
        must(not returned, f"the jobs {sorted(returned)[:20]} have returned to {self._waiting}")
        self._jobs.check_arrived(stored | self._received, self._waiting)
        lost = self._jobs.acknowledged - stored - self._received
        must(len(lost) <= self._pops_in_doubt, f"{self._waiting} has lost the jobs {sorted(lost)[:20]}")
        self._count("jobs lost with a broken BLPOP", len(lost))


class ClientCache(Application):
    """A writer of counters, and a reader with CLIENT TRACKING that compares each reply with its cache.

    If a value differs from the cached one, its invalidation must have arrived before the reply.
    """

    def __init__(self) -> None:
        super().__init__()
        self._tallies = [Tally(f"{PREFIX}cached:{number}") for number in range(12)]
        self._cache: dict[bytes, Any] = {}

    def start(self, caller: Caller) -> list[Turn]:
        return [self._write, self._read]

    def _write(self, caller: Caller) -> None:
        tally = caller.chance.choice(self._tallies)
        try:
            tally.observe(caller.ask(["INCR", tally.key]), added=1)
        except InDoubt:
            tally.in_doubt += 1
            raise

    def _read(self, caller: Caller) -> None:
        if not caller.is_connected:
            self._cache.clear()
            for command in (["HELLO", "3"], ["CLIENT", "TRACKING", "ON"]):
                try:
                    self._call(caller, command)
                except NotDone, InDoubt:
                    caller.close()
                    raise
        for tally in caller.chance.sample(self._tallies, 3):
            key = tally.key.encode()
            acknowledged = tally.value
            value = int(self._call(caller, ["GET", tally.key]) or 0)
            must(value >= acknowledged, f"{tally.key} is {value} after {acknowledged} was acknowledged")
            if key in self._cache:
                must(self._cache[key] == value, f"{tally.key} is {value}, the cache has {self._cache[key]}")
                self._count("cached values compared")
            self._cache[key] = value

    def _call(self, caller: Caller, command: Sequence[str]) -> Any:
        """Return a reply, and follow the invalidations in front of it."""
        with caller.connection() as client:
            client.send(command)
            reply: Any = client.read()
            while isinstance(reply, PushMessage):
                self._count("invalidations")
                keys: Any = reply[1]
                for key in [*self._cache] if keys is None else keys:
                    self._cache.pop(key, None)
                reply = client.read()
        if isinstance(reply, ErrorReply):
            raise failure_of([reply])
        return reply

    def check_at_rest(self, caller: Caller) -> None:
        for tally in self._tallies:
            tally.observe(caller.insist(["GET", tally.key]))


class Channel(Application):
    """A publisher, and subscribers that get each acknowledged message once and in order, or are closed."""

    NAME: Final = f"{PREFIX}news"
    MESSAGES_PER_SUBSCRIPTION: Final = 500

    def __init__(self, over: threading.Event) -> None:
        super().__init__()
        self._over = over
        self._messages = Sent()
        self._received: set[int] = set()

    def start(self, caller: Caller) -> list[Turn]:
        return [self._publish, self._listen, self._listen]

    def _publish(self, caller: Caller) -> None:
        self._messages.send(caller, "PUBLISH", self.NAME)

    def _listen(self, caller: Caller) -> None:
        """Subscribe, and check some hundred messages."""
        messages = self._messages
        with contextlib.closing(caller):
            caller.ask(["SUBSCRIBE", self.NAME])
            self._count("subscriptions")
            passed = messages.last  # each later message is sent after the confirmation
            seen: set[int] = set()

            def is_owed() -> bool:
                return any(number in messages.acknowledged for number in range(passed + 1, messages.last + 1))

            def keeps_waiting(silent_s: float) -> bool:
                must(silent_s < LIMIT_S or not is_owed(), f"a subscriber gets nothing after message {passed}")
                return not self._over.is_set() or is_owed()

            with caller.connection() as client, contextlib.suppress(TimeoutError):
                client.wait_while(keeps_waiting, 1.0)
                for _ in range(caller.chance.randrange(2 * self.MESSAGES_PER_SUBSCRIPTION)):
                    message: Any = client.read()
                    number = int(message[2])
                    must(number not in seen, f"a subscriber has got message {number} twice")
                    skipped = messages.acknowledged.intersection(range(passed + 1, number))
                    must(not skipped, f"a subscriber has got message {number} before {sorted(skipped)[:20]}")
                    seen.add(number)
                    self._received.add(number)
                    passed = max(passed, number)
                    self._count("messages")

    def check_at_rest(self, caller: Caller) -> None:
        self._messages.check_arrived(self._received, "a subscriber")


class Scans(Application):
    """A client that walks all keys. It must find each lasting key, while other keys come and go."""

    def __init__(self) -> None:
        super().__init__()
        self._lasting = {f"{PREFIX}scanned:{number}".encode() for number in range(300)}
        self._passing = count()
        self._cursor = b"0"
        self._found: set[bytes] = set()

    def start(self, caller: Caller) -> list[Turn]:
        caller.insist(["MSET", *(word for key in self._lasting for word in (key, 1))])
        return [self._step]

    def _step(self, caller: Caller) -> None:
        """Take one step of a walk. So a walk takes seconds, and meets moves, new leaders and new proxies."""
        self._cursor, keys = caller.ask(["SCAN", self._cursor, "MATCH", f"{PREFIX}scanned:*", "COUNT", 50])
        self._found.update(keys)
        if self._cursor == b"0":
            self._check(self._found)
            self._found = set()
            self._count("complete scans")
        caller.ask(["SET", f"{PREFIX}passing:{next(self._passing)}", 1, "PX", 5000])

    def _check(self, found: set[bytes]) -> None:
        must(found == self._lasting, f"SCAN misses or invents {sorted(found ^ self._lasting)[:20]}")

    def check_at_rest(self, caller: Caller) -> None:
        self._check({*caller.insist(["KEYS", f"{PREFIX}scanned:*"])})
