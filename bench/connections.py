"""Connections: thousands of clients that stay connected and send commands at the same time."""

import asyncio
import contextlib
import resource
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from ironkv.admin.client.connection import encode
from ironkv.testing import Cluster

ROUNDS = 3
DIALLING_AT_ONCE = 200
REPLY_LIMIT_S = 60.0
DESCRIPTORS_BESIDE = 200  # open files that both ends need besides the connections
# The default is 10,000, as in Redis. The benchmark's own queries would take some of these.
ROOM_FOR_ALL = {"limits": {"maxclients": 12_000}}


@dataclass(slots=True)
class Crowd:
    asked: int
    connected: int = 0
    served: int = 0  # commands with the expected reply
    errors: list[str] = field(default_factory=list)
    connect_s: float = 0.0
    round_s: float = 0.0

    @property
    def is_clean(self) -> bool:
        return not self.errors and self.connected == self.asked


def descriptors() -> int:
    """Raise the limit of open files as far as permitted, and return it. Started nodes inherit the limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = 65536 if hard == resource.RLIM_INFINITY else hard
    if soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    return wanted


def measure(parent: Path, counts: list[int], log: Callable[[str], None]) -> list[Crowd]:
    room = descriptors() - DESCRIPTORS_BESIDE
    crowds = []
    with Cluster(3, parent=parent, settings=ROOM_FOR_ALL) as cluster:
        for count in counts:
            if count > room:
                log(f"{count:,} connections: skipped, {room + DESCRIPTORS_BESIDE:,} open files are the limit")
                continue
            crowd = asyncio.run(gather(cluster.wait_for_leader().port, count))
            log(
                f"{count:,} connections: {crowd.connected:,} connected in {crowd.connect_s:.1f} s,"
                f" {crowd.served:,} commands served, {len(crowd.errors)} errors"
            )
            crowds.append(crowd)
    return crowds


async def gather(
    port: int, count: int, host: str = "127.0.0.1", prefix: str = "crowd:", password: str = ""
) -> Crowd:
    """Connect `count` clients, keep them connected, and let each write and read its own key concurrently."""
    crowd = Crowd(count)
    gate = asyncio.Semaphore(DIALLING_AT_ONCE)
    began = time.perf_counter()
    streams = await asyncio.gather(*(_dial(host, port, gate, crowd, password) for _ in range(count)))
    crowd.connect_s = time.perf_counter() - began
    members = [stream for stream in streams if stream is not None]
    try:
        began = time.perf_counter()
        for turn in range(ROUNDS):
            await asyncio.gather(*(_talk(s, f"{prefix}{i}", turn, crowd) for i, s in enumerate(members)))
        crowd.round_s = (time.perf_counter() - began) / ROUNDS
        await asyncio.gather(*(_forget(s, f"{prefix}{i}", crowd) for i, s in enumerate(members)))
    finally:
        for _, writer in members:
            writer.close()
        for _, writer in members:
            with contextlib.suppress(OSError):
                await writer.wait_closed()
    return crowd


Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def _dial(host: str, port: int, gate: asyncio.Semaphore, crowd: Crowd, password: str) -> Stream | None:
    async with gate:
        try:
            stream = await asyncio.wait_for(asyncio.open_connection(host, port), REPLY_LIMIT_S)
        except (OSError, TimeoutError) as error:
            crowd.errors.append(f"connect: {error!r}")
            return None
        if password and not await _ask(stream, ("AUTH", password), b"+OK\r\n", crowd):
            return stream
        if await _ask(stream, ("PING",), b"+PONG\r\n", crowd):
            crowd.connected += 1
        return stream


async def _talk(stream: Stream, key: str, turn: int, crowd: Crowd) -> None:
    value = f"{key} in turn {turn}".encode()
    await _ask(stream, ("SET", key, value), b"+OK\r\n", crowd)
    await _ask(stream, ("GET", key), b"$%d\r\n%b\r\n" % (len(value), value), crowd)


async def _forget(stream: Stream, key: str, crowd: Crowd) -> None:
    await _ask(stream, ("DEL", key), b":1\r\n", crowd)


async def _ask(stream: Stream, command: tuple[str | bytes, ...], wanted: bytes, crowd: Crowd) -> bool:
    reader, writer = stream
    try:
        writer.write(encode(command))
        found = await asyncio.wait_for(reader.readexactly(len(wanted)), REPLY_LIMIT_S)
    except (OSError, EOFError, TimeoutError) as error:
        crowd.errors.append(f"{command[0]!r}: {error!r}")
        return False
    if found != wanted:
        crowd.errors.append(f"{command[0]!r}: expected {wanted!r}, got {found!r}")
        return False
    crowd.served += 1
    return True
