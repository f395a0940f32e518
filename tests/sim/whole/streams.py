"""Connections for forwarded requests (`server.forwarding.channel`): all frames in order, until they break.

A lost frame breaks the connection, as a partition or a crash does. Both sides notice this before anything
arrives on the next connection.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from ironkv.replication.peers import wire

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer

NOTICE_MS = 20.0
"""Mean time until a side notices that the connection broke."""


@dataclass(eq=False)
class Stream:
    """A connection between two processes. A restart of either one ends it."""

    ends: tuple[Computer, Computer]
    lives: tuple[int, int]
    broken: bool = False
    noticed: set[str] = field(default_factory=set)
    arrives_at: dict[str, float] = field(default_factory=dict)
    """Arrival time of the newest frame, by receiver."""


class Streams:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._streams: dict[frozenset[str], Stream] = {}

    def send(self, sender: Computer, to: str, frame: bytes) -> bool:
        """Send a frame. Return False if there is no connection."""
        if to not in self._cluster.computers:  # as `Links.forward` does for a peer that it does not know
            return False
        cluster = self._cluster
        receiver = self._cluster.computers[to]
        stream = self._between(sender, receiver)
        if stream is None:
            return False
        if not stream.broken and (
            (sender.name, to) in cluster.cuts or cluster.chance.random() < cluster.weather.loss / 10
        ):
            self._break(stream)
        if stream.broken:  # the sender does not know it yet
            return True
        now = cluster.world.now
        delay = cluster.chance.expovariate(1 / cluster.weather.delay)
        at = stream.arrives_at[to] = max(now + delay, stream.arrives_at.get(to, 0.0) + 0.001)
        cluster.world.after(at - now, lambda: self._arrive(stream, sender, receiver, frame))
        return True

    def _between(self, one: Computer, other: Computer) -> Stream | None:
        """Return the connection.

        It is a new one if both sides know that the last one ended, or have restarted.
        """
        key = frozenset((one.name, other.name))
        stream = self._streams.get(key)
        if stream is not None:
            if stream.lives == tuple(end.life for end in stream.ends) and not stream.broken:
                return stream
            if not stream.broken:
                self._break(stream)
            if one.name not in stream.noticed and one.life == stream.lives[stream.ends.index(one)]:
                return stream
            ends = zip(stream.ends, stream.lives, strict=True)
            if any(end.name not in stream.noticed and end.life == life for end, life in ends):
                return None
        if other.process is None or {(one.name, other.name), (other.name, one.name)} & self._cluster.cuts:
            return None
        self._streams[key] = Stream((one, other), (one.life, other.life))
        return self._streams[key]

    def gone(self, computer: Computer) -> None:
        """Break all connections of a process that has ended."""
        for key, stream in self._streams.items():
            if computer.name in key and not stream.broken:
                self._break(stream)

    def break_between(self, one: Computer, other: Computer) -> None:
        """Break the connection between two nodes, if they have one."""
        stream = self._streams.get(frozenset((one.name, other.name)))
        if stream is not None and not stream.broken:
            self._break(stream)

    def _break(self, stream: Stream) -> None:
        stream.broken = True
        for end, life, other in zip(stream.ends, stream.lives, reversed(stream.ends), strict=True):
            delay = self._cluster.chance.expovariate(1 / NOTICE_MS)
            self._cluster.world.after(
                delay, lambda end=end, life=life, other=other: self._notice(stream, end, life, other.name)
            )

    @staticmethod
    def _notice(stream: Stream, end: Computer, life: int, other: str) -> None:
        def notice() -> None:
            stream.noticed.add(end.name)
            if end.process is not None:
                end.process.peer_events.on_disconnect(other)
                end.process.peer_events.on_connect(other)

        if end.life == life and end.process is not None:
            end.do(notice)
        else:
            stream.noticed.add(end.name)

    def _arrive(self, stream: Stream, sender: Computer, receiver: Computer, frame: bytes) -> None:
        mail = wire.parse(frame[wire.HEAD.size :], sender.name, receiver.name)
        assert isinstance(mail, wire.Forwarded | wire.Fragment)

        def arrive() -> None:
            if receiver.process is not None and receiver.name not in stream.noticed:
                try:
                    receiver.process.peer_events.on_forwarded(sender.name, mail)
                except wire.WireError as error:
                    # The loss of another connection with this peer has dropped fragments. A link ends then.
                    if not isinstance(error, wire.FragmentsLost):
                        raise
                    self._break(stream)

        if receiver.life == stream.lives[stream.ends.index(receiver)]:
            receiver.do(arrive)
