"""Plain clients, which never repeat a request, and fail at the first reply that is not exact."""

import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack
from itertools import count
from typing import Any, Final, NamedTuple
from unittest.mock import ANY

from ironkv.admin.client.connection import Argument, Client
from ironkv.state.slots import SLOTS, slot_of
from tests.applications.campaign import PATIENCE_S
from tests.modules.shards.campaign.router import tag_of

COUNTED_SLOTS: Final = range(100, SLOTS, 256)
"""Slots of the counters. They are so close together that nearly every move takes one along."""
REST_S: Final = 0.05
"""Seconds between two turns of a client, which leave the processors to the nodes."""
END: Final = b"end"


class RoundTrip(NamedTuple):
    """Monotonic times in seconds at which a pipeline was sent and answered, and the slots of its keys."""

    began: float
    ended: float
    slots: Collection[int]

    @property
    def seconds(self) -> float:
        return self.ended - self.began


class PlainClients:
    """Clients that write through the proxy at `port`. Their jobs and messages arrive at `other_port`."""

    def __init__(self, name: str, port: int, other_port: int) -> None:
        self._name = name.encode()
        self._counters = [tag_of(slot) + self._name for slot in COUNTED_SLOTS]
        self._count = b"count:" + self._name
        self._jobs = b"jobs:" + self._name
        self.turns = Counter[str]()
        """Number of finished turns of each kind."""
        self.round_trips: list[RoundTrip] = []
        self.problems: list[str] = []
        self._is_over = threading.Event()
        self._stack = ExitStack()
        self._subscriber = self._connect(other_port)
        self._subscriber.call("SUBSCRIBE", self._name)
        self._producer = self._connect(port)
        self._writers = [
            self._begin(self._pipeline, self._connect(port)),
            self._begin(self._transaction, self._connect(port)),
            self._begin(self._push, self._producer),
        ]
        self._worker = self._begin(self._pop, self._connect(other_port))

    def _connect(self, port: int) -> Client:
        return self._stack.enter_context(Client("127.0.0.1", port, PATIENCE_S))

    def _begin(self, turn: Callable[[Client, int], bool], client: Client) -> threading.Thread:
        """Start a thread that calls `turn` with the numbers from 1 on, until that returns False."""
        kind = turn.__name__.removeprefix("_")

        def repeat() -> None:
            try:
                for number in count(1):
                    if not turn(client, number):
                        return
                    self.turns[kind] = number
            except Exception as error:
                self.problems.append(f"{kind} {self.turns[kind] + 1}: {error!r:.500}")

        thread = threading.Thread(target=repeat, daemon=True)
        thread.start()
        return thread

    def _ask(self, client: Client, slots: Collection[int], *requests: Sequence[Argument]) -> Any:
        """Send a pipeline, record its time, and return its replies. An error is among the replies."""
        began = time.monotonic()
        replies = client.pipeline(requests)
        self.round_trips.append(RoundTrip(began, time.monotonic(), slots))
        return replies

    def _pipeline(self, client: Client, number: int) -> bool:
        """Increment counters on all shards, and read them by a request that the proxy splits."""
        if self._is_over.wait(2 * REST_S):
            return False
        keys = self._counters
        replies = self._ask(client, COUNTED_SLOTS, *(("INCR", key) for key in keys), ("MGET", *keys))
        assert replies == [*[number] * len(keys), [b"%d" % number] * len(keys)], replies
        return True

    def _transaction(self, client: Client, number: int) -> bool:
        """Send a transaction one request at a time, so that its slot can move in between."""
        if self._is_over.wait(REST_S):
            return False
        replies = []
        for request in (["MULTI"], ["PUBLISH", self._name, number], ["INCR", self._count], ["EXEC"]):
            replies += self._ask(client, [slot_of(self._count)], request)
        # PUBLISH counts only the subscribers at the shard that runs it.
        assert replies == ["OK", "QUEUED", "QUEUED", [ANY, number]], replies
        return True

    def _push(self, client: Client, number: int) -> bool:
        if self._is_over.wait(REST_S):
            return False
        [length] = self._ask(client, [slot_of(self._jobs)], ("RPUSH", self._jobs, number))
        assert isinstance(length, int), length
        return True

    def _pop(self, client: Client, number: int) -> bool:
        _, job = client.call("BLPOP", self._jobs, 0)
        assert job in (b"%d" % number, END), job
        return job != END

    def finish(self) -> None:
        """Let the writers end, and check that each job and each message has arrived once."""
        self._is_over.set()
        for thread in self._writers:
            thread.join()
        if self.problems:
            return
        self._producer.call("RPUSH", self._jobs, END)
        self._worker.join()
        if self.turns["pop"] != self.turns["push"]:
            self.problems.append(f"{self.turns['pop']} of {self.turns['push']} jobs have arrived")
        published = self.turns["transaction"]
        try:
            # Messages from different shards have no common order.
            numbers = sorted(int(self._subscriber.read()[2]) for _ in range(published))
            assert numbers == [*range(1, published + 1)], "a message is doubled"
            assert self._subscriber.call("PING") == [b"pong", b""], "a message is doubled"
        except (AssertionError, OSError) as error:
            self.problems.append(f"subscriber: {error!r}")

    def close(self) -> None:
        self._is_over.set()
        self._stack.close()
