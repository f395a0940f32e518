"""Sessions with a source that the test plays: both forms of the transfer, and broken ones."""

import contextlib
import io
import socket
import threading
from collections.abc import Callable

import hiredis
import pytest

from ironkv.admin.client.connection import encode
from ironkv.modules.migration.commands.follow import EffectKind
from ironkv.modules.migration.node import source
from ironkv.modules.migration.node.source import Received, SourceLink
from ironkv.modules.migration.state.migration import Migration, Phase
from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.rdb import file

pytestmark = pytest.mark.system

REPLID = "0123456789" * 4
MARK = b"m" * 40
MB = 1 << 20


def rdb(count: int = 3, size: int = 5) -> bytes:
    stream = io.BytesIO()
    file.write(stream, [(n % 2, b"key %d" % n, b"v" * size, None) for n in range(count)])
    return stream.getvalue()


class Play:
    """A source that answers the handshake and then sends `data` to PSYNC, and the link that meets it."""

    def __init__(self, data: bytes, *, state: Migration | None = None, closes: bool = False) -> None:
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._data = data
        self._closes = closes
        self.heard: list[list[bytes]] = []
        self.is_kept_alive = threading.Event()
        self.received: list[Received] = []
        self.end: tuple[str, bool] | None = None
        self.until: Callable[[], bool] = lambda: False
        port = self._listener.getsockname()[1]
        threading.Thread(target=self._serve, daemon=True).start()
        default = Migration(1, "127.0.0.1", port, "me", "secret")
        self.link = SourceLink(
            default if state is None else state, None, 7000, b"token678", self._post, self._ended, MB
        )
        if state is not None:
            object.__setattr__(self.link.state, "port", port)

    def _serve(self) -> None:
        with contextlib.suppress(OSError), self._listener, self._listener.accept()[0] as peer:
            reader = hiredis.Reader()
            while data := peer.recv(65536):
                if data.startswith(b"\n"):
                    self.is_kept_alive.set()
                reader.feed(data.lstrip(b"\n"))
                while (words := reader.gets()) is not False:
                    self.heard.append(words)
                    if words[0] == b"INFO":
                        peer.sendall(b"$19\r\ndb0:keys=3,expires=\r\n")
                    elif words[0] == b"FT._LIST":
                        peer.sendall(b"-ERR unknown command 'FT._LIST'\r\n")
                    elif words[0] == b"PSYNC":
                        peer.sendall(self._data)
                        if self._closes:
                            return
                    elif words[1:2] != [b"ACK"]:
                        peer.sendall(b"+OK\r\n")

    def _post(self, link: SourceLink, received: Received) -> None:
        self.received.append(received)
        link.applied(received.end)
        if self.until():
            link.close()

    def _ended(self, link: SourceLink, why: str, is_final: bool) -> None:
        self.end = why, is_final

    def run(self, until: Callable[[], bool] = lambda: False) -> Play:
        self.until = until
        self.link.run()
        return self

    def kinds(self) -> list[EffectKind]:
        return [received.kind for received in self.received]

    def keys(self) -> list[bytes]:
        parts = [
            part for kind, (*_, part), *_ in self.received if kind is EffectKind.KEYS for part in part[1::2]
        ]
        return [key for records in parts for key in records[::3]]


def full(data: bytes, *, marked: bool) -> bytes:
    head = f"+FULLRESYNC {REPLID} 500\r\n\n\n".encode()
    return head + (b"$EOF:%b\r\n%b%b" % (MARK, data, MARK) if marked else b"$%d\r\n%b" % (len(data), data))


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source, "SILENCE_S", 0.5)


@pytest.mark.smoke
@pytest.mark.parametrize("marked", [False, True])
def test_both_forms_of_the_transfer(marked: bool) -> None:
    stream = b"" if marked else encode(["SET", "a", "1"])
    play = Play(full(rdb(5_000), marked=marked) + stream)
    last = EffectKind.FOLLOW if marked else EffectKind.COMMANDS
    play.run(lambda: play.kinds()[-1] is last)
    assert play.kinds()[0] is EffectKind.BEGIN
    assert len(play.keys()) == len({*play.keys()}) == 5_000
    follow = next(received for received in play.received if received.kind is EffectKind.FOLLOW)
    assert follow.values == [5_000, REPLID.encode(), 500, [], 0]
    assert play.end == ("", False)
    assert [words[:2] for words in play.heard[:8]] == [
        [b"AUTH", b"me"], [b"PING"], [b"INFO", b"keyspace"], [b"REPLCONF", b"listening-port"],
        [b"REPLCONF", b"capa"], [b"REPLCONF", b"version"], [b"FT._LIST"], [b"PSYNC", b"?"],
    ]  # fmt: skip


@pytest.mark.smoke
def test_link_continues_at_the_offset_of_the_state() -> None:
    state = Migration(1, "127.0.0.1", 1, phase=Phase.FOLLOWING, replid=REPLID, offset=99, database=2)
    play = Play(b"+CONTINUE " + b"f" * 40 + b"\r\n" + encode(["INCR", "a"]), state=state)
    play.run(lambda: len(play.received) == 2)
    assert [b"PSYNC", REPLID.encode(), b"100"] in play.heard
    assert play.received[0][:2] == (EffectKind.RENAME, [b"f" * 40])
    assert play.received[1].values == [99, 99 + len(encode(["INCR", "a"])), 2, [[b"INCR", b"a"]]]


@pytest.mark.smoke
@pytest.mark.parametrize(
    ("data", "why"),
    [
        (b"+WHAT\r\n", "replied b'WHAT' to PSYNC"),
        (b"+FULLRESYNC %b 5\r\n" % (b"\xff" * 40), "instead of a replication id"),
        (b"x" * 9_000, "like a Redis server"),
        (full(b"", marked=False)[:-4] + b"$x\r\n", "b'x' instead of a length"),
        (full(b"REDIS0099", marked=False), "RDB version 99"),
        (full(rdb()[:-30], marked=False), "at byte"),
        (full(rdb()[:-30], marked=True), "at byte"),
        (full(rdb().replace(b"vvv", b"vvw", 1), marked=False), "checksum"),
        (full(rdb() + b"more", marked=False), "extra data after its end"),
    ],
)
def test_unusable_transfer_is_final_and_says_why(data: bytes, why: str) -> None:
    play = Play(data).run()
    assert play.end is not None
    assert why in play.end[0]
    assert play.end[1]


@pytest.mark.parametrize("cut", [20, 70, 200, 30_000])
def test_broken_connection_is_not_final(cut: int) -> None:
    play = Play(full(rdb(5_000), marked=False)[:cut], closes=True).run()
    assert play.end == ("the source closed the connection", False)
    assert EffectKind.FOLLOW not in play.kinds()


def test_silent_source_is_not_final() -> None:
    play = Play(full(rdb(5_000), marked=False)[:-9]).run()
    assert play.end == ("timed out", False)


def test_endless_value_needs_bounded_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source, "VALUE_BYTES", MB)
    head = b"REDIS0010\x00\x01k\x81" + (1 << 29).to_bytes(8, "big")
    play = Play(b"+FULLRESYNC %b 5\r\n$%d\r\n" % (REPLID.encode(), 1 << 51) + head + b"x" * 3 * MB).run()
    assert play.end is not None
    assert "a key at byte 0 of the source's RDB file is larger than 1 MB" in play.end[0]
    assert play.link.received < 2 * MB


def test_the_time_for_a_huge_key_is_no_silence_of_the_source() -> None:
    play = Play(full(rdb(), marked=False) + encode(["SET", "a", "1"]))
    is_alive: dict[EffectKind, bool] = {}

    def look_much_later() -> bool:
        is_alive[play.kinds()[-1]] = play.link.is_alive(play.link.heard_s + 100)
        return EffectKind.COMMANDS in is_alive

    play.run(look_much_later)
    assert is_alive[EffectKind.KEYS]
    assert not is_alive[EffectKind.COMMANDS]


def test_the_source_hears_from_a_link_that_is_still_loading(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source, "ACK_S", 0.0)
    play = Play(full(rdb(), marked=True))
    play.run(lambda: play.kinds()[-1] is EffectKind.FOLLOW)
    assert play.is_kept_alive.wait(10)
