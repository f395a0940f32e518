"""No rate limit closes the connection of a client that has logged in."""

from typing import Any

import pytest

from ironkv.features.limits import rate_limits
from tests.support.virtual_cluster import Cluster, Maker, encode
from tests.support.virtual_proxy import VirtualProxy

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


@pytest.mark.sweep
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


@pytest.mark.sweep
@pytest.mark.parametrize("start", [["MULTI x"], ["AUTH bob pw", "MULTI"]], ids=["arity", "NOPERM"])
@pytest.mark.parametrize("command", ["INCR a", "GET a", "PING", "SELECT 0"])
def test_requests_behind_a_refused_multi_wait(
    cluster: Cluster, client: Any, start: Any, command: str
) -> None:
    admin = cluster.leader().client()
    admin.ask("ACL SETUSER bob on >pw ~* +@all -multi")
    admin.ask(f"CONFIG SET limits.rate_limit_address_commands {RATE}")
    cluster.advance(1_000)
    requests = [*start, "SELECT 0", *[command] * (6 * RATE)]
    client.send(*requests)
    cluster.advance(100)
    early = client.take()
    assert sum(reply != LIMITED for reply in early) <= 3 * RATE
    cluster.advance(6_000)
    assert len(early + client.take()) == len(requests)


def test_a_guess_inside_a_restore_waits(cluster: Cluster) -> None:
    client = cluster.leader().client()
    limit(cluster)
    guess = [b"IRONKV", b"RESTORE", b"*3\r\n$4\r\nAUTH\r\n$3\r\nann\r\n$1\r\nx\r\n"]
    replies = []
    for _ in range(5 * RATE):
        client.raw(encode(["MULTI", "x"]) + encode(["SELECT", "0"]) + encode(guess))
        cluster.settle()
        replies += client.take()
    assert 0 < sum(str(reply).startswith("-WRONGPASS") for reply in replies) <= 2 * RATE


def test_a_request_that_another_gate_answers_waits(cluster: Cluster) -> None:
    client = cluster.leader().client()
    limit(cluster)
    assert len(client.ask("MULTI x", "SELECT 0", "SUBSCRIBE c", *["PING"] * (5 * RATE))) <= 2 * RATE


def test_a_read_that_waits_for_a_round_is_charged_once(make_cluster: Maker) -> None:
    cluster = make_cluster(reads="read_index").boot()
    client = cluster.elect().client()
    limit(cluster)
    replies = client.ask("MULTI x", "SELECT 0", *["GET a"] * (3 * RATE - 2))
    cluster.advance(1_200)
    assert len(replies + client.take()) == 3 * RATE
