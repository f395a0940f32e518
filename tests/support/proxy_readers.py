"""Clients of a virtual proxy that read slowly, and the limits that they meet."""

from typing import Any

from ironkv.admin.client.connection import encode
from tests.support.virtual_cluster import Client, Cluster
from tests.support.virtual_proxy import Application, VirtualProxy

MEGABYTE = 1 << 20


def configure(proxy: VirtualProxy, name: str, value: str) -> None:
    """Send CONFIG SET through the proxy, and wait for the next poll."""
    assert proxy.client().raw(encode(["CONFIG", "SET", name, value])).take() == [b"OK"]
    proxy.cluster.advance(150)


class Reader:
    """A client of the proxy or of a node, which can stop reading."""

    def __init__(self, cluster: Cluster, client: Application | Client) -> None:
        self._cluster = cluster
        self._client = client
        self.ask = client.ask

    @property
    def is_closed(self) -> bool:
        return self._client.connection.closing

    @property
    def is_read(self) -> bool:
        """Whether a request would arrive now. `send` passes it to a node even if that node does not read."""
        return isinstance(self._client, Application) or not self._client.transport.reading_paused

    def stop(self) -> None:
        if isinstance(self._client, Application):
            self._client.end.pause_reading()
        else:
            self._client.transport.stuck = True

    def send(self, *commands: str | bytes) -> None:
        self._client.send(*commands)
        self._cluster.settle()

    def read_all(self) -> list[Any]:
        if isinstance(self._client, Application):
            self._client.end.resume_reading()
        else:
            self._client.transport.stuck = False
            self._client.node.do(self._client.transport.drain)
        self._cluster.advance(100)
        return self._client.take()


def call(cluster: Cluster, *args: bytes) -> Any:
    return cluster.leader().client().call(*args)
