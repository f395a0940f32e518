"""Connections in memory between two asyncio protocols, for virtual nodes and for the simulation."""

from collections import deque
from collections.abc import Callable
from typing import Any

from ironkv.system.hangup import has_accepted_output, has_hung_up, has_unsent_output, is_delivering
from ironkv.system.keepalive import unacknowledged_s
from ironkv.system.local_peers import unread_by_peer
from tests.support.virtual_cluster import Socket

KERNEL_BYTES = 128 << 10
"""Unread bytes that have arrived at the other end. Any further ones have not left the sender."""
Post = Callable[[Callable[[], None]], None]
"""Runs work later in the process at one end."""


class End:
    """Transport at one end of a connection. What the other end has not read counts as its write buffer."""

    peer: End

    def __init__(self, protocol: Any, post: Post, host: str = "127.0.0.1", port: int = 7000) -> None:
        self.protocol = protocol
        self._post = post
        self._host = host
        self._port = port
        self.is_open = True
        self.is_cut = False
        """Whether nothing arrives here, as in a partition."""
        self.forgotten_s: Callable[[], float] | None = None
        """Returns the seconds since a firewall has forgotten the connection; None if it has not."""
        self.piece: Callable[[], int] = lambda: 1 << 18
        """Returns the maximum bytes of the next chunk."""
        self._arriving: deque[bytes | None] = deque()
        """Unread chunks. An empty one is the end of the stream, and None the peer's close."""
        self._delay: Post | None = None
        self._unread = 0
        self._high = 1 << 62
        self._is_reading = True
        self._is_full = self._has_ended = self._is_posted = False

    def get_extra_info(self, name: str) -> Any:
        known = {"socket": Socket(), "peername": (self._host, 5555), "sockname": ("10.0.0.1", self._port)}
        return known.get(name)

    def set_protocol(self, protocol: Any) -> None:
        self.protocol = protocol

    # -- writing

    def set_write_buffer_limits(self, high: int) -> None:
        self._high = high

    def get_write_buffer_size(self) -> int:
        return self.peer._unread

    def write(self, data: bytes) -> None:
        assert not self._has_ended, "written after close or write_eof"
        if not self.is_open:  # the protocol does not know it yet
            return
        if data:
            self.peer._take(bytes(data))
        if self.peer._unread > self._high and not self._is_full:
            self._is_full = True
            self.protocol.pause_writing()

    def _check_drained(self) -> None:
        if self._is_full and self.is_open and not self.peer._unread:
            self._is_full = False
            self.protocol.resume_writing()

    def can_write_eof(self) -> bool:
        return True

    def is_closing(self) -> bool:
        return not self.is_open

    def write_eof(self) -> None:
        self._has_ended = True
        self.peer._take(b"")

    def close(self) -> None:
        self._has_ended = True
        self._end()

    abort = close

    def _end(self) -> None:
        if self.is_open:
            self.vanish()
            self._post(lambda: self.protocol.connection_lost(None))

    def vanish(self) -> None:
        """Close the connection without a word to the protocol, as the end of its process does."""
        if self.is_open:
            self.is_open = False
            self.peer._take(None)

    def reset(self, error: Exception) -> None:
        """Fail the connection at this end alone."""
        if self.is_open:
            self.is_open = False
            self._post(lambda: self.protocol.connection_lost(error))

    def forget(self, now: Callable[[], float]) -> None:
        """Let nothing more arrive at either end, without any error. `now` returns the time in seconds."""
        since = now()
        for end in (self, self.peer):
            end.forgotten_s = lambda: now() - since

    def unacknowledged_s(self) -> float:
        """Return for how long the peer has acknowledged nothing, if bytes are on their way there."""
        if self.forgotten_s is None or not self.peer._unread:
            return 0.0
        return self.forgotten_s()

    # -- reading

    def is_hung_up(self) -> bool:
        """Return whether the end of the stream waits behind the unread chunks."""
        return not (self.is_cut or self.forgotten_s or all(self._arriving))

    def has_accepted_output(self) -> bool | None:
        """Return what the peer's kernel has answered to the last write. A closed socket sends a reset."""
        if self.is_open and (self.is_cut or self.forgotten_s or self.peer.is_cut):
            return None
        return self.is_open and self.peer.is_open

    def unread_by_peer(self) -> int | None:
        """Return what the peer has left unread, if its socket exists and is on this machine."""
        return self.peer._unread if self.peer.is_open and self._host == "127.0.0.1" else None

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        self.wake()

    def lose_unread(self) -> None:
        """Drop the bytes that are on their way here."""
        self._arriving = deque(each for each in self._arriving if not each)
        self._unread = 0

    def delay(self, post: Post) -> None:
        """Let all further chunks arrive only when `post` runs their delivery, as over a congested path."""
        self._delay = post

    def _take(self, data: bytes | None) -> None:
        if self._delay is None:
            self._arrive(data)
        else:
            self._delay(lambda: self._arrive(data))

    def _arrive(self, data: bytes | None) -> None:
        if self.is_open:
            self._arriving.append(data)
            self._unread += len(data or b"")
            self.wake()

    def wake(self) -> None:
        if self._arriving and not self._is_posted:
            self._is_posted = True
            self._post(self._read)

    def _read(self) -> None:
        self._is_posted = False
        if not (self._arriving and self.is_open and self._is_reading) or self.is_cut or self.forgotten_s:
            return
        data = self._arriving.popleft()
        if data:
            size = self.piece()
            if len(data) > size:
                self._arriving.appendleft(data[size:])
            self._unread -= min(size, len(data))
            self.protocol.data_received(data[:size])
            if self.peer._is_full:
                self.peer._post(self.peer._check_drained)
        elif not self._has_eof(data):
            self._end()
        self.wake()

    def _has_eof(self, data: bytes | None) -> bool:
        """Tell the protocol of the end of the stream. Return whether the connection stays open."""
        return bool(self.protocol.eof_received()) and data is not None


has_hung_up.register(End, End.is_hung_up)
has_accepted_output.register(End, End.has_accepted_output)
has_unsent_output.register(End, lambda end: end.get_write_buffer_size() > KERNEL_BYTES)
unacknowledged_s.register(End, End.unacknowledged_s)
unread_by_peer.register(End, End.unread_by_peer)
is_delivering.register(End, lambda end: end.get_write_buffer_size() > 0)


def joined(one: End, other: End) -> None:
    one.peer = other
    other.peer = one
