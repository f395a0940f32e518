"""The resolver on real sockets, with a name server that is slow or down."""

import asyncio
import socket
from collections.abc import Iterator

import pytest
import uvloop

from ironkv.system.resolver import Resolver
from tests.support.name_server import NameServer

pytestmark = pytest.mark.system


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> NameServer:
    return NameServer(monkeypatch, a=["127.0.0.1"])


@pytest.fixture
def port() -> Iterator[int]:
    """Return a port that accepts connections at 127.0.0.1."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


class Closing(asyncio.Protocol):
    def __init__(self, ip: str) -> None:
        self.ip = ip

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


def test_callers_share_one_slow_lookup(dns: NameServer) -> None:
    async def test() -> None:
        resolver = Resolver()
        found = await asyncio.gather(*(resolver.resolve("a.test", accepts_stale=False) for _ in range(100)))
        assert set(found) == {("a.test", ("127.0.0.1",), False)}

    dns.delay_s = 0.1
    uvloop.run(test())
    assert dns.lookups == 1


def test_only_a_caller_that_checks_gets_a_stale_address(dns: NameServer) -> None:
    async def test() -> None:
        resolver = Resolver()
        await resolver.resolve("a.test", accepts_stale=True)
        dns.is_down = True
        await asyncio.sleep(0.25)
        assert await resolver.resolve("a.test", accepts_stale=True) == ("a.test", ("127.0.0.1",), True)
        with pytest.raises(OSError, match=r"cannot resolve a\.test: Temporary failure in name resolution"):
            await resolver.resolve("a.test", accepts_stale=False)

    uvloop.run(test())


def test_a_malformed_name_is_an_ordinary_failure() -> None:
    with pytest.raises(OSError, match=r"cannot resolve a\.\.b"):
        uvloop.run(Resolver().resolve("a..b", accepts_stale=True))


def test_each_address_of_a_name_is_tried(dns: NameServer, port: int) -> None:
    async def test() -> str:
        resolver = Resolver()
        found = await resolver.resolve("a.test", accepts_stale=False)
        return (await resolver.connect(found, port, Closing, timeout_s=30)).ip

    dns.records["a.test"] = ["127.0.0.2", "127.0.0.1"]
    assert uvloop.run(test()) == "127.0.0.1"


def test_an_attempt_at_a_silent_address_ends_when_the_name_moves(dns: NameServer) -> None:
    async def test(port: int) -> None:
        resolver = Resolver()
        found = await resolver.resolve("a.test", accepts_stale=True)
        attempt = asyncio.create_task(resolver.connect(found, port, Closing, timeout_s=600))
        await asyncio.sleep(0.2)
        assert not attempt.done()
        dns.records["a.test"] = ["127.0.0.2"]
        await asyncio.wait([attempt], timeout=30)
        assert isinstance(attempt.exception(), TimeoutError)
        assert (await resolver.resolve("a.test", accepts_stale=True)).ips == ("127.0.0.2",)

    # The kernel drops further attempts once the backlog is full.
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as server,
        socket.create_connection(server.getsockname()),
    ):
        uvloop.run(test(server.getsockname()[1]))
