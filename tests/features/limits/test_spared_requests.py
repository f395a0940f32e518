"""No rate limit closes the connection of a client that has logged in."""

from __future__ import annotations

from typing import Any

import pytest

from ironkv.features.limits import rate_limits
from tests.node.virtual import Cluster, Maker
from tests.proxy.virtual import VirtualProxy

LIMITED = f"-{rate_limits.LIMITED}"
RATE = 10


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    made = make_cluster(on_follower_write="forward").boot()
    made.elect().client().ask("ACL SETUSER ann on >pw ~* +@all")
    return made


def limit(cluster: Cluster) -> None:
    for node in cluster.nodes.values():
        node.client().ask(f"CONFIG SET limits.rate_limit_user_commands {RATE}")


@pytest.fixture(params=["leader", "follower", "proxy"])
def client(request: pytest.FixtureRequest, cluster: Cluster) -> Any:
    """Return a client that has `RATE` tokens."""
    if request.param == "proxy":
        made: Any = VirtualProxy(cluster).client()
    else:
        made = (cluster.leader() if request.param == "leader" else cluster.followers()[0]).client()
    made.ask("SET a 0")
    limit(cluster)
    cluster.advance(1_000)
    return made


def incr_until_limited() -> list[str]:
    return ["INCR a"] * (RATE + 1)


@pytest.mark.parametrize(
    "command",
    [
        "SELECT 2",
        "AUTH ann pw",
        "HELLO 2 AUTH ann pw",
        "HELLO 3",
        "RESET",
        "READONLY",
        "CLIENT REPLY ON",
        "CLIENT TRACKING OFF",
        "CLIENT NO-TOUCH ON",
    ],
)
def test_a_command_that_changes_the_connection_runs_above_the_limit(
    cluster: Cluster, client: Any, command: str
) -> None:
    *counted, refused, reply, _ = client.ask(*incr_until_limited(), command, "GET b")
    assert (counted, refused) == ([*range(1, RATE + 1)], LIMITED)
    assert not isinstance(reply, str)
    cluster.advance(1_000)
    assert client.ask("PING") == [b"PONG"]


def test_a_transaction_with_such_a_command_runs_as_a_whole(cluster: Cluster, client: Any) -> None:
    replies = client.ask(*incr_until_limited(), "MULTI", "INCR a", "SELECT 2", "INCR b", "EXEC", "GET b")
    assert replies[-2:] == [[RATE + 1, b"OK", 1], LIMITED]
    cluster.advance(1_000)
    assert client.ask("GET b") == [b"1"]


def test_the_transaction_may_arrive_in_parts(client: Any) -> None:
    client.ask(*incr_until_limited(), "MULTI", "SELECT 2")
    assert client.ask("INCR b") + client.ask("EXEC", "PING") == [b"QUEUED", [b"OK", 1], LIMITED]


def test_the_first_part_may_still_be_waiting(cluster: Cluster, client: Any) -> None:
    client.send("BLPOP none 0.01", "MULTI", "SELECT 2")
    client.send(*["INCR b"] * RATE, "EXEC")
    cluster.advance(500)
    assert client.take()[-1] == [b"OK", *range(1, RATE + 1)]


def test_other_transactions_are_refused(client: Any) -> None:
    replies = client.ask(*incr_until_limited(), "SELECT 2", "MULTI", "INCR a", "EXEC", "SELECT 0")
    assert replies[-3] == LIMITED
    assert (replies[-2][:10], replies[-1]) == ("-EXECABORT", b"OK")


@pytest.mark.parametrize("guess", ["AUTH ann guess", "HELLO 2 auth ann guess"])
def test_guesses_of_passwords_wait(cluster: Cluster, guess: str) -> None:
    client = cluster.leader().client()
    limit(cluster)
    assert len(client.ask(*[guess] * (5 * RATE))) <= 2 * RATE
    cluster.advance(1_000)
    assert RATE - 1 <= len(client.take()) <= RATE + 1
    cluster.advance(3_000)
    assert client.take()[-1].startswith("-WRONGPASS")


def test_a_transaction_with_select_does_not_evade_the_limit(cluster: Cluster) -> None:
    client = cluster.leader().client()
    limit(cluster)
    assert len(client.ask("MULTI", "SELECT 0", *["INCR a"] * (5 * RATE), "EXEC")) <= 2 * RATE
    cluster.advance(5_000)
    assert client.take()[-1][-1] == 5 * RATE


def test_a_stranger_is_refused(cluster: Cluster) -> None:
    admin = cluster.leader().client()
    admin.ask("CONFIG SET requirepass secret")
    admin.ask(f"CONFIG SET limits.rate_limit_address_commands {RATE}")
    stranger = cluster.leader().client()
    assert stranger.ask(*["AUTH guess"] * (2 * RATE))[RATE:] == [LIMITED]
