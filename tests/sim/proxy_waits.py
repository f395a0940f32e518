"""Counts the waits of the proxy's clients in a simulation, and checks that no request is forgotten."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final
from unittest import mock

from ironkv.proxy.client.client import ProxyClient
from ironkv.proxy.client.client_context import ClientContext
from ironkv.proxy.client.waits import Wait
from ironkv.proxy.core import ProxyCore
from tests.sim.checks import must

WITHOUT_REQUEST: Final = (Wait.NOTHING, Wait.REQUEST, Wait.IDLE_LINK)
"""Waits in which nothing would send or fail a request."""


def _check(client: ClientContext) -> None:
    is_forgotten = client.wait in WITHOUT_REQUEST and bool(client.queue.requests)
    must(not is_forgotten, f"a client of the proxy has a request, and waits for {client.wait.meaning}")


@contextmanager
def counted(counts: Counter[str]) -> Iterator[None]:
    """Count by name, and check, each wait that a client enters during the block."""
    wait_for = ClientContext.wait_for

    def watched(client: ClientContext, wait: Wait) -> None:
        wait_for(client, wait)
        counts[client.wait.name] += 1
        if client.wait in WITHOUT_REQUEST:
            _check(client)

    with mock.patch.object(ClientContext, "wait_for", watched):
        yield


def check_at_last(proxy: ProxyCore) -> None:
    """Check the waits in which the clients are at the end of a run."""
    for client in proxy.clients:
        if isinstance(client, ProxyClient):
            _check(client._client)


def report(counts: Counter[str]) -> str:
    """Return a line with each wait in which a client can stay, also those that none has reached."""
    waits = (wait.name for wait in Wait if wait is not Wait.NOTHING)
    return "waits of the proxy's clients: " + ", ".join(f"{counts[name]:,} {name}" for name in waits)
