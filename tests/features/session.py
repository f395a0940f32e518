"""Session: a client of a virtual node that sends one command at a time, as `Oracle` does for Redis."""

from typing import Any

from ironkv.admin.client.connection import encode
from tests.state.commands.wire import meaning
from tests.support.virtual_cluster import VirtualNode


class Session:
    """Connection to a virtual node. `client` is its state on that node."""

    def __init__(self, node: VirtualNode, proto: int = 2) -> None:
        self.node = node
        self._peer = node.client()
        self.transport = self._peer.transport
        self.client = self._peer.connection
        self.client.proto = proto
        self.client.address = f"127.0.0.1:{50_000 + self.client.id}"

    def ask(self, args: list[bytes]) -> bytes:
        """Return the bytes of the reply to a command."""
        before = len(self.transport.sent)
        self._peer.raw(encode(args))
        self.node.cluster.settle()
        return bytes(self.transport.sent[before:])

    def do(self, line: str) -> Any:
        """Return the value of the reply to a command in one line. `␣` stands for a space inside a word."""
        return meaning(self.ask([word.replace("␣", " ").encode() for word in line.split()]))
