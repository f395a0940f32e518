"""Private redis-server. Its replies are the expected ones, except for the differences in `compare`.

It listens on a unix socket in its own directory, keeps nothing on disk, and ends with its test.
By default, its recorded answers stand in for it (`tests.recording`).
"""

import contextlib
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from functools import cached_property
from pathlib import Path
from typing import Any

import pytest

from tests.programs import REDIS, Release
from tests.recording import exchange
from tests.state.commands.wire import read_reply

PROGRAM = "redis-server"
TIMEOUT_S = 10.0
END = b"end of what was heard"


class Oracle:
    """Two connections to one server, one for RESP2 and one for RESP3.

    The server starts with the first request that no recording answers.
    """

    def __init__(self, dump: bytes | None, wanted: Release) -> None:
        self._dump = dump
        self._wanted = wanted
        self._cleanup = contextlib.ExitStack()

    @cached_property
    def path(self) -> Path:
        """Socket of the running server. If Redis is not installed, the test is skipped, or fails in CI."""
        program = self._wanted.require().program("server")
        # Not pytest's tmp_path: the path of a unix socket may have no more than 107 bytes.
        directory = Path(self._cleanup.enter_context(tempfile.TemporaryDirectory(prefix="oracle-")))
        if self._dump is not None:
            (directory / "dump.rdb").write_bytes(self._dump)
        path = directory / "socket"
        _wait_until_ready(self._cleanup.enter_context(_server(program, path)), path)
        _wait_until_loaded(path)
        return path

    @cached_property
    def _streams(self) -> dict[int, Any]:
        streams = {proto: self._cleanup.enter_context(_connect(self.path)) for proto in (2, 3)}
        _converse(streams[3], _request([b"HELLO", b"3"]), 1)
        return streams

    def ask(self, args: list[bytes], proto: int = 2) -> bytes:
        """Return the bytes of the reply to a command."""
        return self.ask_all([args], proto)[0]

    def ask_all(self, requests: list[list[bytes]], proto: int = 2) -> list[bytes]:
        """Return the bytes of the replies to commands that are sent in one pipeline."""
        data = b"".join(map(_request, requests))
        # The answers also depend on the file that the server has loaded.
        described = b"RESP%d %b%b" % (proto, data, self._dump or b"")
        return exchange(described, lambda: _converse(self._streams[proto], data, len(requests)))

    def listener(self, pattern: bytes) -> Listener:
        """Subscribe to the channels that match."""
        return Listener(self, pattern)

    def close(self) -> None:
        self._cleanup.close()


class Listener:
    """Subscribed connection."""

    def __init__(self, oracle: Oracle, pattern: bytes) -> None:
        self._stream: Any = None
        request = _request([b"PSUBSCRIBE", pattern, END])

        def subscribe() -> None:
            self._stream = _connect(oracle.path)
            _converse(self._stream, request, 2)

        exchange(request, subscribe)

    def heard(self, oracle: Oracle) -> list[tuple[int, bytes, bytes]]:
        """Return (database, event, key) of each event that `oracle` caused since the last call."""
        oracle.ask([b"PUBLISH", END, b""])
        return exchange(b"events", self._read_events)

    def _read_events(self) -> list[tuple[int, bytes, bytes]]:
        found = []
        while (message := read_reply(self._stream)[1])[2] != END:
            channel, key = message[2:]
            index, _, event = channel.removeprefix(b"__keyevent@").partition(b"__:")
            found.append((int(index), event, key))
        return found

    def close(self) -> None:
        if self._stream is not None:
            self._stream.close()


def _converse(stream: Any, data: bytes, replies: int) -> list[bytes]:
    stream.write(data)
    stream.flush()
    return [read_reply(stream)[0] for _ in range(replies)]


def _request(args: list[bytes]) -> bytes:
    return b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%b\r\n" % (len(arg), arg) for arg in args)


def _connect(path: Path) -> Any:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(TIMEOUT_S)
        connection.connect(str(path))
        return connection.makefile("rwb")


def running_oracle(dump: bytes | None = None, wanted: Release = REDIS) -> contextlib.closing[Oracle]:
    """Return an oracle for a `with` block, at whose end its server stops.

    `dump` is an RDB file that the server loads first.
    """
    return contextlib.closing(Oracle(dump, wanted))


# Outside of a class, the scope `class` lasts for one test, as the scope `function` does. But hypothesis
# accepts it, whereas it refuses a `function` fixture that several examples share.
@pytest.fixture(scope="class")
def oracle() -> Iterator[Oracle]:
    """Return an empty Redis that belongs to this test alone."""
    with running_oracle() as running:
        yield running


@contextlib.contextmanager
def _server(program: str, path: Path) -> Iterator[subprocess.Popen[bytes]]:
    settings = {"port": "0", "unixsocket": str(path), "save": "", "appendonly": "no", "dir": str(path.parent)}
    # Otherwise Redis 8 replies to FLUSHALL only after a thread has freed the memory.
    settings["lazyfree-lazy-user-flush"] = "yes"
    options = [word for name, value in settings.items() for word in (f"--{name}", value)]
    # INFO shows the name under which Redis was started. A recording must not show where Redis is installed.
    server = subprocess.Popen(
        [PROGRAM, *options],
        executable=program,
        cwd=path.parent,
        stdout=subprocess.DEVNULL,
        stdin=subprocess.DEVNULL,
    )
    try:
        yield server
    finally:
        server.kill()
        server.wait()


def _wait_until_ready(server: subprocess.Popen[bytes], path: Path) -> None:
    give_up = time.monotonic() + TIMEOUT_S
    while time.monotonic() < give_up:
        if server.poll() is not None:
            pytest.fail(f"{PROGRAM} ended at once with status {server.returncode}")
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(path))
            return
        time.sleep(0.002)
    pytest.fail(f"{PROGRAM} does not listen after {TIMEOUT_S} s")


def _wait_until_loaded(path: Path) -> None:
    give_up = time.monotonic() + TIMEOUT_S
    with _connect(path) as stream:
        while _converse(stream, _request([b"PING"]), 1)[0].startswith(b"-LOADING"):
            assert time.monotonic() < give_up, f"{PROGRAM} is still loading"
            time.sleep(0.002)
