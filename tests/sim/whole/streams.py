"""Connections for forwarded requests (`replication.peers.channel`): all frames in order, until they break.

Each node sends on a connection of its own, as in `replication.peers.links`. A lost frame breaks that
connection, as a partition or a crash does, while the one in the other direction may go on. The two ends
notice this at different times. The receiver is told again when the sender's next connection begins.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from ironkv.replication.peers import connections, wire

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer

NOTICE_MS = 20.0
"""Mean time until a side notices that the connection broke."""


@dataclass(eq=False)
class Stream:
    """A connection from one process to another. A restart of either one ends it."""

    sender: Computer
    receiver: Computer
    sender_life: int
    receiver_life: int
    is_broken: bool = False
    has_sender_noticed: bool = False
    has_receiver_noticed: bool = False
    arrives_at: float = 0.0
    """Arrival time of the newest frame."""


class Streams:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._streams: dict[tuple[str, str], Stream] = {}
        """Newest connection for each (sender, receiver)."""

    def send(self, sender: Computer, to: str, frame: bytes) -> bool:
        """Send a frame. Return False if there is no connection."""
        cluster = self._cluster
        if to not in cluster.computers:  # as `Links.forward` does for a peer that it does not know
            return False
        stream = self._connect(sender, cluster.computers[to])
        if stream is None:
            return False
        if (sender.name, to) in cluster.cuts or cluster.chance.random() < cluster.weather.loss / 10:
            self._break(stream)
        if not stream.is_broken:  # otherwise the sender does not know it yet
            self._carry(stream, partial(self._arrive, stream, frame))
        elif stream.receiver.process is not None and stream.receiver.life != stream.receiver_life:
            # Raft's messages do not use the streams, so they may already reach the restarted process. A real
            # process gets them on this connection, and would notice its loss.
            stream.receiver_life = stream.receiver.life
            stream.has_receiver_noticed = False
        return True

    def _connect(self, sender: Computer, receiver: Computer) -> Stream | None:
        """Return the sender's connection, which is a new one if the sender knows that the last one ended."""
        key = sender.name, receiver.name
        previous = self._streams.get(key)
        if previous is not None and previous.sender_life == sender.life and not previous.has_sender_noticed:
            return previous
        if receiver.process is None or {key, key[::-1]} & self._cluster.cuts:
            return None
        stream = self._streams[key] = Stream(sender, receiver, sender.life, receiver.life)
        if previous is not None and previous.receiver_life == receiver.life:
            self._carry(stream, partial(self._tell_receiver, previous))
        return stream

    def _carry(self, stream: Stream, arrive: Callable[[], None]) -> None:
        """Run `arrive` in the receiver, behind all that the connection has carried before."""
        world = self._cluster.world
        delay = self._cluster.chance.expovariate(1 / self._cluster.weather.delay)
        stream.arrives_at = max(world.now + delay, stream.arrives_at + 0.001)

        def unless_ended() -> None:
            if not stream.has_receiver_noticed:
                arrive()

        def unless_restarted() -> None:
            if stream.receiver.life == stream.receiver_life:
                stream.receiver.do(unless_ended)

        world.after(stream.arrives_at - world.now, unless_restarted)

    def _arrive(self, stream: Stream, frame: bytes) -> None:
        mail = wire.parse(frame[wire.HEAD.size :], stream.sender.name, stream.receiver.name)
        assert isinstance(mail, wire.Forwarded | wire.Fragment)
        assert stream.receiver.process is not None
        try:
            stream.receiver.process.peer_events.on_forwarded(stream.sender.name, mail)
        except wire.FragmentsLost:  # the loss of the other connection with this peer has dropped fragments
            self._break(stream)

    def gone(self, computer: Computer) -> None:
        """Break all connections of a process that has ended."""
        for key, stream in self._streams.items():
            if computer.name in key:
                self._break(stream)

    def break_between(self, one: Computer, other: Computer) -> None:
        """Break one or both of the connections between two nodes."""
        keys = [(one.name, other.name), (other.name, one.name)]
        for key in self._cluster.chance.sample(keys, self._cluster.chance.choice((1, 2))):
            if key in self._streams:
                self._break(self._streams[key])

    def _break(self, stream: Stream) -> None:
        if stream.is_broken:
            return
        stream.is_broken = True
        delay = partial(self._cluster.chance.expovariate, 1 / NOTICE_MS)
        if stream.sender.life == stream.sender_life:
            stream.sender.later(delay(), partial(self._sender_notices, stream))
        if stream.receiver.life == stream.receiver_life:
            stream.receiver.later(delay(), partial(self._receiver_notices, stream))

    def _sender_notices(self, stream: Stream) -> None:
        stream.has_sender_noticed = True
        _report_loss(stream.sender, stream.receiver)
        self._dial(stream.sender, stream.receiver)

    def _dial(self, sender: Computer, receiver: Computer) -> None:
        """Connect again. In a real cluster, Raft's messages begin the connection even without a request."""
        if self._connect(sender, receiver) is None:
            sender.later(connections.RETRY_MAX_S * 1000, partial(self._dial, sender, receiver))

    def _receiver_notices(self, stream: Stream) -> None:
        if not stream.has_receiver_noticed:
            self._tell_receiver(stream)

    @staticmethod
    def _tell_receiver(stream: Stream) -> None:
        stream.has_receiver_noticed = True
        _report_loss(stream.receiver, stream.sender)


def _report_loss(computer: Computer, peer: Computer) -> None:
    assert computer.process is not None
    computer.process.peer_events.on_disconnect(peer.name)
    computer.process.peer_events.on_connect(peer.name)
