"""Thousands of clients that mostly wait, and clients that connect for each request.

Each member of a crowd has a connection and a name of its own. After an error, a new member with a new name
takes its place, so that a message which arrives late cannot be mistaken for the next one.
"""

import contextlib
from abc import abstractmethod
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, NamedTuple

import redis

from tests.long_run.applications import Tally, WebPart
from tests.long_run.programs import TIMEOUT_S
from tests.sim.checks import must

CROWD: Final = 3_500
"""Default number of waiting clients. Four in seven are subscribers, and the others are blocked readers."""


class Member(NamedTuple):
    name: str
    connection: redis.Connection


class Crowd(WebPart):
    """Clients that wait for messages. A turn sends one to a few of them, and now and then to all."""

    rest_s = 0.5
    TURNS_PER_BROADCAST: Final = 200
    JOINING_MAX: Final = 16
    """Members that connect at the same time. One by one, they would need a quarter of an hour under load."""

    def __init__(self, size: int, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._size = size
        self._pool = redis.ConnectionPool.from_url(self._url, socket_timeout=TIMEOUT_S, protocol=2)
        self._members: dict[str, Member] = {}

    def run(self, over: Any) -> None:
        try:
            super().run(over)
        finally:
            self._dismiss([*self._members.values()])

    def take_turn(self, client: redis.Redis) -> None:
        names = [f"{self.name}:{self._new_name()}" for _ in range(self._size - len(self._members))]
        with ThreadPoolExecutor(self.JOINING_MAX) as pool:
            for _ in pool.map(self._add_member, names):  # after an error, the other names are dropped
                pass
        members = [*self._members.values()]
        if self.turns % self.TURNS_PER_BROADCAST:
            members = self._chance.sample(members, min(3, self._size))
        with self._dismissed_after_error(members):
            self._deliver(client, members, self._new_name().encode())

    def _add_member(self, name: str) -> None:
        member = Member(name, self._pool.connection_class(**self._pool.connection_kwargs))
        self._members[name] = member
        with self._dismissed_after_error([member]):
            self._join(member)

    @contextlib.contextmanager
    def _dismissed_after_error(self, members: Sequence[Member]) -> Iterator[None]:
        try:
            yield
        except redis.RedisError:
            self._dismiss(members)
            raise

    def _dismiss(self, members: Sequence[Member]) -> None:
        for member in members:
            self._members.pop(member.name).connection.disconnect()

    @abstractmethod
    def _join(self, member: Member) -> None:
        """Make a new member wait for its first message."""

    @abstractmethod
    def _deliver(self, client: redis.Redis, members: Sequence[Member], message: bytes) -> None:
        """Send a message to these members, and require that it is the next one that each receives."""


class Subscribers(Crowd):
    """Subscribers with a channel each, as the users of a chat have."""

    def _join(self, member: Member) -> None:
        member.connection.send_command("SUBSCRIBE", member.name)
        member.connection.read_response()

    def _deliver(self, client: redis.Redis, members: Sequence[Member], message: bytes) -> None:
        pipeline = client.pipeline(transaction=False)
        for member in members:
            pipeline.publish(member.name, message)
        pipeline.execute()
        for member in members:
            found = member.connection.read_response()
            must(found == [b"message", member.name.encode(), message], f"{member.name} has received {found}")


class BlockedReaders(Crowd):
    """Workers that each block on a key of their own without a timeout: half in BLPOP, and half in XREAD."""

    @staticmethod
    def _reads_stream(member: Member) -> bool:
        return int(member.name[-1], 16) % 2 == 0

    def _join(self, member: Member, last_id: bytes = b"0") -> None:
        if self._reads_stream(member):
            member.connection.send_command("XREAD", "BLOCK", 0, "STREAMS", member.name, last_id)
        else:
            member.connection.send_command("BLPOP", member.name, 0)

    def _deliver(self, client: redis.Redis, members: Sequence[Member], message: bytes) -> None:
        pipeline = client.pipeline(transaction=False)
        for member in members:
            if self._reads_stream(member):
                pipeline.xadd(member.name, {"text": message}, maxlen=1, approximate=False)
            else:
                pipeline.rpush(member.name, message)
        for member, reply in zip(members, pipeline.execute(), strict=True):
            key = member.name.encode()
            expected: list[Any] = [key, message]
            if self._reads_stream(member):
                expected = [[key, [[reply, [b"text", message]]]]]
            found = member.connection.read_response()
            must(found == expected, f"{member.name} has received {found} instead of {expected}")
            self._join(member, reply)


class ShortConnections(WebPart):
    """A counter whose client connects and logs in for each request, as PHP does."""

    rest_s = 0.1

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._requests = Tally()

    def take_turn(self, client: redis.Redis) -> None:
        client.connection_pool.disconnect()
        self._requests.sent += 1
        counted = client.incr("short connections")
        self._requests.acknowledged += 1
        self._requests.check(counted, "the number of short connections")
