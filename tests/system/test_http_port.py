"""What a stranger can cost at the HTTP port of a node or a proxy."""

import asyncio
import contextlib
import gc
import logging
import os
import socket
from collections.abc import AsyncIterator

import pytest
import uvloop
from aiohttp import ClientSession, web

from ironkv.system import http_port
from ironkv.system.http_port import GuardedHttpPort

pytestmark = pytest.mark.system


@contextlib.asynccontextmanager
async def serving() -> AsyncIterator[int]:
    async def echo(request: web.Request) -> web.Response:
        return web.Response(body=await request.read())

    async def fail(request: web.Request) -> web.Response:
        raise ValueError(request.query_string)

    async def trust(request: web.Request) -> web.Response:
        await asyncio.sleep(0.05)  # so that the input reaches the limit first
        http_port.allow_body(request, 4 << 20)
        return await echo(request.clone(client_max_size=4 << 20))

    async def slow(request: web.Request) -> web.Response:
        await asyncio.sleep(0.1)
        return web.Response()

    application = web.Application(client_max_size=64 << 10)
    application.add_routes([web.get("/slow", slow)])
    application.add_routes([web.route("*", "/", echo), web.get("/fail", fail), web.post("/trust", trust)])
    sock = socket.create_server(("127.0.0.1", 0))
    port = GuardedHttpPort(application)
    await port.adopt(sock, None)
    try:
        yield sock.getsockname()[1]
    finally:
        await port.close()


async def exchange(port: int, data: bytes) -> bytes:
    """Send `data`, and return all that arrives until the server closes the connection."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    received = b""
    writer.write(data)
    with contextlib.suppress(ConnectionError), contextlib.closing(writer):
        while chunk := await asyncio.wait_for(reader.read(1 << 16), 30):
            received += chunk
    return received


@pytest.mark.parametrize(
    ("request_", "line"),
    [
        (b"GET / HTTP/1.1\r\nAuthorization Bearer hunter2\r\n\r\n", "malformed request"),
        (b"GET / hunter2\r\n\r\n", "malformed request"),
        (b"GET /fail?hunter2 HTTP/1.1\r\nHost: x\r\n\r\n", "ValueError in "),
    ],
)
def test_bad_requests_are_logged_once_and_not_quoted(
    request_: bytes, line: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def run() -> None:
        async with serving() as port:
            for _ in range(20):
                assert (await exchange(port, request_)).startswith(b"HTTP/1.")

    caplog.set_level(logging.DEBUG)
    asyncio.run(run())
    assert "hunter2" not in caplog.text
    (record,) = [each for each in caplog.records if each.name != "asyncio"]
    assert line in record.getMessage()


@pytest.mark.parametrize("waits_s", [0.0, 0.2])
@pytest.mark.parametrize(
    "chunks",
    [
        [b"\x01"],
        [b"GET / HTTP/1.1\r\nHost x\r\n\r\n"],
        [b"GET http://[ HTTP/1.1\r\nHost: x\r\n\r\n"],
        [b"GET /none HTTP/1.1\r\nHost: x\r\n\r\n"],
        [b"GET /fail HTTP/1.1\r\nHost: x\r\n\r\n"],
        [b"POST /slow HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n"],
        [b"GET /slow HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n"],
        [b"GET /slow HTTP/1.1\r\nHost: x\r\nExpect: x\r\n\r\n"],
        [b"GET /none HTTP/1.1\r\nHost: x\r\nExpect: x\r\n\r\n"],
        [b"GET /fail HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\n\r\n"],
        [b"GET /slow HTTP/1.1\r\nHost: x\r\n\r\n", b"\x01"],
        [b"GET /slow HTTP/1.1\r\nHost: x\r\n\r\nPUT / HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n"],
        [b"GET /none HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\n\r\n"],
        [b"GET /slow HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n\x01"],
        [b"GET /slow HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n", b"x\r\n"],
        [b"GET /none HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n", b"x\r\n"],
    ],
)
def test_nothing_of_a_bad_request_outlives_its_connection(chunks: list[bytes], waits_s: float) -> None:
    """A node never frees an old reference cycle, and a stranger decides how old a request becomes."""

    def remains() -> int:
        return sum(type(each).__name__ in ("_HttpConnection", "SystemRoute") for each in gc.get_objects())

    async def run() -> None:
        async with serving() as port:
            before = remains()
            _, writer = await asyncio.open_connection("127.0.0.1", port)
            for chunk in chunks:
                writer.write(chunk)
                await asyncio.sleep(0.02)
            await asyncio.sleep(waits_s)
            writer.close()
            for _ in range(25):
                await asyncio.sleep(0.2)
                if remains() == before:
                    return
            pytest.fail("the connection or its route is still in memory")

    gc.disable()
    try:
        uvloop.run(run())
    finally:
        gc.enable()


def test_endless_pipeline_is_cut_off() -> None:
    request = b"GET / HTTP/1.1\r\nHost: x\r\nPadding: %b\r\n\r\n" % (b"x" * 8_000)

    async def run() -> bytes:
        async with serving() as port:
            return await exchange(port, request * 200)

    assert asyncio.run(run()).count(b"200 OK") * len(request) <= http_port.INPUT_MAX


@pytest.mark.parametrize("size", [10, 300_000, 1_000_000])
def test_allowed_body_arrives_whole(size: int) -> None:
    async def run() -> None:
        async with serving() as port, ClientSession(f"http://127.0.0.1:{port}") as session:
            for _ in range(3):
                body = os.urandom(size)
                async with session.post("/trust", data=body) as response:
                    assert await response.read() == body

    asyncio.run(run())


def test_client_that_keeps_its_connection_gets_every_response() -> None:
    async def run() -> None:
        async with serving() as port, ClientSession(f"http://127.0.0.1:{port}") as session:
            for path, size, status in [("/", 60_000, 200), ("/none", 60_000, 404), ("/", 500_000, 413)]:
                for _ in range(10):
                    async with session.post(path, data=bytes(size)) as response:
                        assert response.status == status

    asyncio.run(run())
