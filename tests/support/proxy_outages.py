"""A virtual proxy with its clients, while the cluster cannot commit."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from ironkv.request_rules.outage import FAILOVER_S
from tests.support.virtual_cluster import Client, Cluster, Maker
from tests.support.virtual_proxy import FAIL_FAST_PORT, Application, VirtualProxy

TIMEOUT_MS = 2_000
LONG_MS = 1000 * FAILOVER_S + TIMEOUT_MS + 1_000
"""Length of an outage in which every timeout would expire."""
WAYS = ("proxy", "follower", "leader")
SCRIPT = "EVAL return(redis.call('INCR','n')) 0"
OUTAGE_MS = 1000 * FAILOVER_S + 1_000
DOWN = "-CLUSTERDOWN"


class Outage:
    """A cluster that can lose its majority, and a client that is connected in one of the `WAYS`."""

    def __init__(self, make_cluster: Maker, way: str, timeout_ms: int = TIMEOUT_MS, **server: object) -> None:
        settings = {"on_follower_write": "forward", "failover_timeout_ms": timeout_ms, **server}
        self.cluster: Cluster = make_cluster(server=settings).boot()
        self.cluster.elect("node1")
        self.survivor = self.cluster.nodes["node1" if way == "leader" else "node2"]
        self.proxy = None
        self.connect: Callable[[], Application | Client] = self.survivor.client
        if way == "proxy":
            self.proxy = VirtualProxy(self.cluster, failover_timeout_s=timeout_ms / 1000)
            self.connect = self.proxy.client
        self.client = self.connect()
        self.client.send("SET k v")
        self.cluster.advance(1_000)
        assert self.client.take() == [b"OK"]

    def kill(self, name: str) -> None:
        (self.cluster.crash if self.proxy is None else self.proxy.kill)(name)

    def begin(self) -> None:
        for name in self.cluster.names:
            if name != self.survivor.id:
                self.kill(name)

    def end(self) -> list[Any]:
        """Start the crashed nodes again, and return the replies that the client gets."""
        self.cluster.boot(*(name for name in self.cluster.names if name not in self.cluster.nodes))
        self.cluster.elect()
        return self.codes(ms=1_000)

    def hang_disks(self, ms: float) -> None:
        """Let all disks hang from now on, and let an entry wait for them for `ms`."""
        self.cluster.automatic_disk = False
        self.cluster.leader().client().send("SET first 1")
        self.cluster.advance(ms)

    def release_disks(self) -> list[Any]:
        """Let the disks work again, and return the replies that the client gets."""
        self.cluster.automatic_disk = True
        return self.codes(ms=1_000)

    def elect_without_commit(self) -> None:
        """Let the disks work until a leader is elected, but not long enough for its first entry."""
        self.cluster.automatic_disk = False
        while not any(node.leading for node in self.cluster.nodes.values()):
            for node in self.cluster.nodes.values():
                node.finish()
            self.cluster.advance(10)

    def codes(self, *requests: str, ms: float = LONG_MS) -> list[Any]:
        """Send requests, and return the replies after `ms`. An error is reduced to its code."""
        if requests:
            self.client.send(*requests)
        self.cluster.advance(ms)
        return [each.split()[0] if isinstance(each, str) else each for each in self.client.take()]

    def half_close(self) -> None:
        if isinstance(self.client, Application):
            self.client.end.write_eof()
        else:
            self.client.half_close()

    def read(self, request: str) -> Any:
        """Return the leader's reply to a request of another client."""
        [reply] = self.cluster.leader().client().ask(request)
        return reply

    @property
    def is_closed(self) -> bool:
        if isinstance(self.client, Application):
            return self.client.is_closed
        return bool(self.client.transport.closed or self.client.transport.aborted)


@pytest.fixture(params=WAYS)
def outage(make_cluster: Maker, request: pytest.FixtureRequest) -> Outage:
    return Outage(make_cluster, request.param)


class Site(Outage):
    """A cluster whose client is connected to the fail-fast port, and one of the two kinds of outage."""

    def __init__(self, make_cluster: Maker, fault: str) -> None:
        super().__init__(make_cluster, "proxy", timeout_ms=10_000)
        assert self.proxy is not None
        self.worker = self.client
        self.connect = partial(self.proxy.client, port=FAIL_FAST_PORT)
        self.client = self.connect()
        self._fault = fault

    def fail(self, ms: float = OUTAGE_MS) -> None:
        if self._fault == "no majority":
            self.begin()
            self.cluster.advance(ms)
        else:
            self.hang_disks(ms)

    def recover(self) -> list[object]:
        return self.end() if self._fault == "no majority" else self.release_disks()


@pytest.fixture(params=["no majority", "hanging disks"])
def site(make_cluster: Maker, request: pytest.FixtureRequest) -> Site:
    return Site(make_cluster, request.param)
