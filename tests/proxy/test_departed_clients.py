"""The proxy frees the clients that have left, although each of them is a cycle of references."""

import asyncio
import contextlib
import gc
import socket

from ironkv.proxy.client.client import ProxyClient
from ironkv.proxy.cluster.link import NodeAddress
from ironkv.proxy.core import ProxyOptions
from ironkv.proxy.program.departed_clients import DEPARTED_MIN
from ironkv.proxy.program.process import ProxyPorts, _ProxyProcess
from tests.support.peer_links import run, until


def test_departed_clients_do_not_wait_for_pythons_own_collection() -> None:
    async def test() -> None:
        options = ProxyOptions((NodeAddress("127.0.0.1", 1),))
        ports = ProxyPorts("127.0.0.1", 0, 0, "", 0, "", 0, None, None, "")
        process = _ProxyProcess(options, ports, None, contextlib.AsyncExitStack())
        for _ in range(DEPARTED_MIN):
            ours, theirs = socket.socketpair()
            with ours:
                await asyncio.get_running_loop().connect_accepted_socket(process._accept, theirs)
            await until(lambda: not process._connections.transports, "the client has left")
            process._proxy.wake()  # as the next tick does, for clients that have waited for a leader
        remaining = [each for each in gc.get_objects() if type(each) is ProxyClient]
        assert len([each for each in remaining if each.socket.proxy is process._proxy]) <= 2

    gc.disable()
    try:
        run(test)
    finally:
        gc.enable()
