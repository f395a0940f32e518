"""IronKV gives the answers of RedisBloom 8.8.0, byte for byte, and its filters have the same bits."""

import gzip
import json
from collections.abc import Callable

import pytest

from ironkv.admin.client.connection import encode
from tests.modules.bloom.record import RECORDED
from tests.state.commands.local import Local
from tests.support.virtual_cluster import VirtualNode

FOOTER = 12
"""Bytes of the RDB version, the checksum and the end of the line in a reply to DUMP."""


def compare(ask: Callable[[list[bytes], int], bytes]) -> None:
    """Check the replies of a function that takes a request and a protocol."""
    for line in gzip.decompress(RECORDED.read_bytes()).splitlines():
        protocol, request, recorded = json.loads(line)
        reply = ask([word.encode("latin-1") for word in request], protocol).decode("latin-1")
        end = -FOOTER if request[0] == "DUMP" else None
        assert reply[:end] == recorded[:end], (protocol, request[:12])


def test_the_handlers_give_the_recorded_answers() -> None:
    compare(Local(1_000).ask)


@pytest.mark.slow
def test_a_node_gives_the_recorded_answers(node: VirtualNode) -> None:
    clients = {2: node.client(), 3: node.client()}
    clients[3].ask("HELLO 3")

    def ask(args: list[bytes], protocol: int) -> bytes:
        client = clients[protocol]
        client.transport.sent.clear()
        client.raw(encode(args))
        node.cluster.settle()
        return bytes(client.transport.sent)

    compare(ask)
