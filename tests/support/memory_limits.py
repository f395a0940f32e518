"""Sizes and errors around `maxmemory`, and a gauge with which a test sets the used memory."""

from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.features.memory import headroom
from ironkv.server import admission
from tests.support.virtual_cluster import Client, VirtualNode

KEY_BYTES = 500
OOM = "-OOM command not allowed when used memory > 'maxmemory'."
MB = 1 << 20
LIMIT = 10 * MB
MARGIN = 3 * MB


class Gauge:
    """Watches the size of a node's data."""

    def __init__(self, node: VirtualNode) -> None:
        self._keyspace = node.keyspace
        self.peak = 0
        """Largest size after any entry."""
        node.group.events.batch_applied.subscribe(lambda *_: self._note_peak())

    def bytes(self) -> int:
        return self._keyspace.settled_bytes()

    def _note_peak(self) -> None:
        self.peak = max(self.peak, self.bytes())


@pytest.fixture
def gauge(leader: VirtualNode, monkeypatch: pytest.MonkeyPatch) -> Gauge:
    gauge = Gauge(leader)
    monkeypatch.setattr(headroom, "MARGIN_MIN", MARGIN)
    monkeypatch.setattr(admission, "RESERVED_MIN", MB)
    leader.client().ask(f"CONFIG SET maxmemory {LIMIT}")
    return gauge


def ask(client: Client, *commands: str | list[str]) -> list[Any]:
    client.raw(b"".join(encode(each.split() if isinstance(each, str) else each) for each in commands))
    client.node.cluster.advance(200)
    return client.take()
