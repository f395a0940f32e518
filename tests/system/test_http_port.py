"""What a stranger can cost at the HTTP port of a node or a proxy."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
from collections.abc import AsyncIterator

import pytest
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

    application = web.Application(client_max_size=64 << 10)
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
