"""The kernel's answer to whether a peer has closed its connection."""

import asyncio
import select
import socket
import time

import pytest

from ironkv.system.hangup import has_hung_up


@pytest.mark.system
@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_UNIX], ids=["TCP", "Unix socket"])
def test_a_close_shows_behind_unread_bytes(family: socket.AddressFamily) -> None:
    if family is socket.AF_UNIX:
        ours, theirs = socket.socketpair()
    else:
        with socket.create_server(("127.0.0.1", 0)) as server:
            theirs = socket.create_connection(server.getsockname())
            ours, _ = server.accept()
    transport = asyncio.BaseTransport({"socket": ours})
    with ours, theirs:
        theirs.sendall(b"BLPOP jobs 0\r\n")
        assert select.select([ours], [], [], 10)[0]
        assert not has_hung_up(transport)
        theirs.close()
        deadline = time.monotonic() + 10
        while not has_hung_up(transport):
            assert time.monotonic() < deadline
        assert ours.recv(100) == b"BLPOP jobs 0\r\n"
    assert has_hung_up(transport)
