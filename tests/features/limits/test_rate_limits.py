"""Rate limits: commands and bytes per second, by address and by user."""

from typing import Any

import pytest

from ironkv.features.limits import rate_limits
from ironkv.features.limits.rate_limits import Advance, Rates
from ironkv.server.connection import Connection
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

LIMITED = "-LIMITED too many requests from this client or user, try again later"


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    return make_cluster().boot()


@pytest.fixture
def leader(cluster: Cluster) -> VirtualNode:
    return cluster.elect()


def of(node: VirtualNode, address: str) -> Connection:
    connection = node.client().connection
    connection.address = address
    return connection


def test_commands_are_limited_by_address(leader: VirtualNode) -> None:
    client = leader.client()
    assert client.ask("CONFIG SET limits.rate_limit_address_commands 10") == [b"OK"]
    assert client.ask(*["INCR n"] * 25) == [*range(1, 11), *[LIMITED] * 15]
    assert leader.client().ask("PING") == [LIMITED], "another connection of the same address"
    leader.cluster.now += 500
    assert client.ask(*["INCR n"] * 6) == [11, 12, 13, 14, 15, LIMITED]
    leader.cluster.now += 100_000
    assert client.ask(*["PING"] * 11) == [b"PONG"] * 10 + [LIMITED], "a burst is a second's worth"
    leader.cluster.now += 100_000
    assert client.ask("CONFIG SET limits.rate_limit_address_commands 0") == [b"OK"]
    assert client.ask(*["PING"] * 100) == [b"PONG"] * 100
    assert not leader.server.loop.filters
    assert sum(leader.features.rate_limits.limited.values()) == 18


def test_a_limited_command_aborts_its_transaction(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("CONFIG SET limits.rate_limit_address_commands 2")
    assert client.ask("MULTI", "SET a 1", "SET b 1") == [b"OK", b"QUEUED", LIMITED]
    leader.cluster.now += 10_000
    assert client.ask("EXEC", "EXISTS a") == [
        "-EXECABORT Transaction discarded because of previous errors.",
        0,
    ]


def test_bytes_are_limited_by_user(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask(
        "ACL SETUSER bob on nopass ~* +@all",
        "CONFIG SET limits.rate_limit_user_bytes 100 limits.rate_limit_burst 2",
    )
    bob: Any = leader.client()
    bob.ask("AUTH bob x")
    assert bob.ask("SET a " + "x" * 1000) == [b"OK"], "what is larger than a burst is paid for later"
    assert bob.ask("GET a") == [LIMITED]
    assert client.ask("STRLEN a") == [1000], "another user"
    leader.cluster.now += 12_000
    assert bob.ask("STRLEN a") == [1000]


def test_unauthenticated_requests_do_not_count_against_a_user(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("CONFIG SET limits.rate_limit_user_commands 10", "CONFIG SET requirepass pw")
    leader.cluster.now += 10_000
    stranger = leader.client()
    assert stranger.ask(*["PING"] * 30) == ["-NOAUTH Authentication required."] * 30
    assert client.ask("PING") == [b"PONG"]
    assert stranger.ask("AUTH pw", *["PING"] * 12).count(LIMITED) == 3


def test_the_number_of_buckets_is_bounded(leader: VirtualNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rate_limits, "KNOWN_MAX", 100)
    limits = leader.features.rate_limits
    limits.rates = Rates(address_commands=1)
    for n in range(1000):
        leader.cluster.now += 1
        peer = of(leader, f"10.0.{n // 250}.{n % 250}:1")
        assert limits.admit(peer, [[b"PING"]], 10) == [[b"PING"]]
        assert len(limits._buckets) <= 100


def test_advances_are_taken_from_the_bucket(leader: VirtualNode) -> None:
    """With large rates, a connection takes an advance instead of asking for each chunk. The limit holds."""
    rate = 100_000
    limits = leader.features.rate_limits
    limits.rates = Rates(address_commands=rate, user_bytes=10 * rate)
    peers = [of(leader, f"10.0.0.1:{n}") for n in range(20)]
    chunk = [[b"PING"]] * 10
    admitted = asked = 0
    while asked < 3 * rate:
        for peer in peers:
            admitted += sum(args == [b"PING"] for args in limits.admit(peer, chunk, 50))
            asked += len(chunk)
    assert 0.99 * rate < admitted <= rate
    assert sum(limits.limited.values()) == asked - admitted
    leader.cluster.now += 100
    assert len(limits.admit(peers[0], chunk, 50)) == 10


def test_an_advance_is_not_passed_on_to_the_next_user(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("ACL SETUSER bob on nopass ~* +@all", "CONFIG SET limits.rate_limit_user_commands 1000000")
    client.ask("PING")
    advance = client.connection.state(Advance)
    assert advance is not None
    assert advance.commands > 200
    client.ask("AUTH bob x")
    left = advance.commands
    client.ask("PING")
    assert advance.commands == left
    client.ask("PING", "CONFIG SET limits.rate_limit_user_commands 2")
    assert client.ask(*["PING"] * 5) == [b"PONG", b"PONG", LIMITED, LIMITED, LIMITED]
