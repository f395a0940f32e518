"""Pipelines: replies arrive in request order, even if some requests wait for writes or reads."""

import pytest

from ironkv.state.commands.table import TABLE
from tests.support.exceptions import Planted
from tests.support.virtual_cluster import Client, Cluster, Maker

UNAVAILABLE = "-CLUSTERDOWN no leader is known"


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster().boot()
    cluster.elect("node1")
    return cluster


@pytest.fixture
def client(cluster: Cluster) -> Client:
    return cluster.leader().client()


def test_mixed_commands(client: Client) -> None:
    replies = client.ask(
        "PING", "GET a", "SET a 1", "GET a", "NOSUCH", "INCR a", "PING x", "GET", "SET a", "GET a",
        "SET a x", "INCR a", "GET a", "ECHO e", "DEL a b", "GET a",
    )  # fmt: skip
    assert replies == [
        b"PONG", None, b"OK", b"1", "-ERR unknown command 'NOSUCH'", 2, b"x",
        "-ERR wrong number of arguments for 'get' command",
        "-ERR wrong number of arguments for 'set' command", b"2",
        b"OK", "-ERR value is not an integer or out of range", b"x", b"e", 1, None,
    ]  # fmt: skip


def test_replies_wait_for_earlier_pending_writes(client: Client) -> None:
    client.send("PING", "SET a 1", "PING", "GET a", "NOSUCH", "GET")
    assert client.take() == [b"PONG"]
    client.node.cluster.settle()
    assert client.take()[:3] == [b"OK", b"PONG", b"1"]
    assert len(client.replies) == 6


def test_all_replies_of_a_loop_turn_share_one_socket_write(client: Client) -> None:
    client.send(*["SET a 1", "GET a", "PING"] * 50)
    before = client.transport.writes
    client.node.cluster.settle()
    assert len(client.take()) == 150
    assert client.transport.writes == before + 1


def test_command_names_are_case_insensitive(client: Client) -> None:
    assert client.ask("set a 1", "Get a", "gET a", "sEt a 2", "get a") == [b"OK", b"1", b"1", b"OK", b"2"]
    assert client.ask(*["sEt a 3"] * 5, *["get a"] * 5) == [b"OK"] * 5 + [b"3"] * 5
    assert client.ask(*["get a"] * 5) == [b"3"] * 5


def test_pipelines_of_one_command_with_varying_arguments(client: Client) -> None:
    assert client.ask("RPUSH l a", "RPUSH l b c", "rpush l d", "RPUSH l e f g") == [1, 3, 4, 7]
    assert client.ask(*["LPOP l"] * 4, "LPOP l 2", "LPOP l", "LPOP l") == [
        b"a", b"b", b"c", b"d", [b"e", b"f"], b"g", None,
    ]  # fmt: skip
    assert client.ask("MSET a 1", "MSET a 2 b 3", "MSET c 4", "MSET c 5") == [b"OK"] * 4
    assert client.ask("ZADD z 1 a", "ZADD z NX 2 b", "ZADD z 3 c 4 d", "ZADD z 5 a") == [1, 1, 2, 0]


@pytest.mark.parametrize(
    ("line", "refusal"),
    [
        ("ZADD z x m", "-ERR value is not a valid float"),
        ("ZADD z NX m", "-ERR syntax error"),
        ("ZADD z", "-ERR wrong number of arguments for 'zadd' command"),
        ("ZADD z NX XX 1 m", "-ERR XX and NX options at the same time are not compatible"),
    ],
)
def test_an_invalid_command_in_a_pipeline_of_one_command(client: Client, line: str, refusal: str) -> None:
    good = [f"ZADD z NX {n} {n}" for n in range(5)]
    assert client.ask(*good, line, *good) == [1] * 5 + [refusal] + [0] * 5
    assert client.ask("ZADD s 1 a", "ZADD s 2 b", "ZADD s 3 c", line) == [1, 1, 1, refusal]
    assert client.ask("ZADD s 4 a b", "ZCARD s") == ["-ERR syntax error", 3]


def test_subcommands_that_write(client: Client) -> None:
    assert client.ask("XGROUP CREATE s g $ MKSTREAM", "XGROUP CREATECONSUMER s g me") == [b"OK", 1]
    assert client.ask(*["XGROUP DELCONSUMER s g me"] * 5, "XGROUP NOPE s")[:5] == [0] * 5


def test_select_between_pending_writes(client: Client) -> None:
    replies = client.ask(
        "SET a zero", "SELECT 1", "SET a one", "GET a", "SELECT 0", "GET a", "SELECT 16", "GET a",
        "SELECT 2", "GET a", "SET a two", "SELECT 1", "GET a",
    )  # fmt: skip
    assert replies == [
        b"OK", b"OK", b"OK", b"one", b"OK", b"zero", "-ERR DB index is out of range", b"zero",
        b"OK", None, b"OK", b"OK", b"one",
    ]  # fmt: skip
    assert client.ask("SELECT 2", "GET a") == [b"OK", b"two"]


def test_one_entry_has_writes_to_several_databases(client: Client) -> None:
    others = [client.node.client() for _ in range(3)]
    for n, other in enumerate(others):
        other.send(f"SELECT {n}", f"SET a {n}")
    client.send("SET a last")
    client.node.cluster.settle()
    assert [other.take() for other in others] == [[b"OK", b"OK"]] * 3
    assert [other.ask("GET a") for other in others] == [[b"last"], [b"1"], [b"2"]]


def test_swapdb_between_writes_of_one_entry(client: Client) -> None:
    assert client.ask("SET a 0", "SELECT 1", "SET a 1") == [b"OK"] * 3
    replies = client.ask(
        "SWAPDB 0 1", "GET a", "SET a new", "SELECT 0", "GET a", "SET a old", "SELECT 1", "GET a"
    )
    assert replies == [b"OK", b"0", b"OK", b"OK", b"1", b"OK", b"OK", b"new"]


def test_hello_does_not_change_the_protocol_of_earlier_replies(client: Client) -> None:
    client.send("SET a 1", "GET none", "HELLO 3", "GET none", "HELLO 2")
    client.node.cluster.settle()
    assert bytes(client.transport.sent).startswith(b"+OK\r\n$-1\r\n%7\r\n")
    assert b"\r\n_\r\n*14\r\n" in client.transport.sent


def test_client_reply_after_a_write(client: Client) -> None:
    assert client.ask("SET a 1", "CLIENT REPLY OFF", "SET a 2", "GET a", "CLIENT REPLY ON", "GET a") == [
        b"OK", b"OK", b"2",
    ]  # fmt: skip
    assert client.ask("SET a 1", "CLIENT REPLY SKIP", "SET a 3", "GET a") == [b"OK", b"3"]
    assert client.ask("CLIENT REPLY SKIP", "GET a", "GET a") == [b"3"]


def test_reset_after_a_write(client: Client) -> None:
    assert client.ask("SELECT 3", "SET a 1", "RESET", "GET a") == [b"OK", b"OK", b"RESET", None]


def test_quit_after_a_write(client: Client) -> None:
    assert client.ask("SET a 1", "QUIT", "SET a 2", "GET a") == [b"OK", b"OK"]
    assert client.transport.closed
    assert client.node.client().ask("GET a") == [b"1"]


def test_wait_after_a_write(client: Client) -> None:
    assert client.ask("SET a 1", "WAIT 2 0", "GET a") == [b"OK", 2, b"1"]
    assert client.ask("WAIT 0 0", "PING") == [2, b"PONG"]


def test_wait_for_too_many_replicas_times_out(client: Client) -> None:
    client.send("SET a 1", "WAIT 3 200", "GET a")
    client.node.cluster.settle()
    assert client.take() == [b"OK"]
    client.send("PING")
    client.node.cluster.advance(199)
    assert client.take() == []
    client.node.cluster.advance(2)
    assert client.take() == [2, b"1", b"PONG"]


@pytest.mark.parametrize("timeout", [1 << 40, (1 << 63) - 1])
def test_wait_with_a_huge_timeout(client: Client, timeout: int) -> None:
    client.send("SET a 1", f"WAIT 3 {timeout}", "PING")
    client.node.cluster.advance(1000)
    assert client.take()[0] == b"OK"
    for reply in client.replies[1:]:
        assert reply in ("-ERR timeout is out of range", b"PONG")


def test_wait_on_a_follower(cluster: Cluster) -> None:
    replies = cluster.followers()[0].client().ask("PING", "WAIT 0 0", "PING")
    assert replies[0] == replies[2] == b"PONG"
    assert replies[1].startswith("-NOTLEADER not leader: the leader is node1 at ")


def test_a_client_disconnects_during_wait(client: Client) -> None:
    client.send("SET a 1", "WAIT 3 0", "SET a 2")
    client.node.cluster.settle()
    client.vanish()
    client.node.cluster.advance(1000)
    assert client.node.client().ask("GET a") == [b"1"]


# -- a leader that confirms reads by ReadIndex rounds


@pytest.fixture
def asker(make_cluster: Maker) -> Client:
    """Return a client of a leader that confirms every batch of reads by a ReadIndex round."""
    cluster = make_cluster(reads="read_index").boot()
    return cluster.elect().client()


def test_requests_after_a_waiting_read_keep_their_order(asker: Client) -> None:
    asker.send("GET a", "PING", "SET a 1")
    assert asker.take() == []
    asker.send("GET a", "NOSUCH")
    asker.node.cluster.settle()
    assert asker.take()[:4] == [None, b"PONG", b"OK", b"1"]
    assert len(asker.replies) == 5


def test_commands_that_wait_for_writes_keep_their_order(asker: Client) -> None:
    """A ReadIndex round covers only requests that arrived before it began.

    Those that also wait for writes must still be answered before later requests.
    """
    cluster = asker.node.cluster
    asker.send("GET a", "SET a 1", "CLIENT REPLY ON", "ECHO first")
    cluster.turn()  # the round begins
    asker.send("ECHO second", "GET a")
    cluster.settle()
    assert asker.take() == [None, b"OK", b"OK", b"first", b"second", b"1"]


def test_wait_keeps_its_order_during_a_read_index_round(asker: Client) -> None:
    cluster = asker.node.cluster
    asker.send("GET a", "WAIT 3 100", "ECHO first")
    cluster.turn()
    asker.send("ECHO second")
    cluster.advance(200)
    assert asker.take() == [None, 2, b"first", b"second"]


def test_reads_fail_if_no_majority_confirms_them(asker: Client) -> None:
    cluster = asker.node.cluster
    leader = asker.node
    cluster.isolate(leader.id)
    asker.send(*["GET a"] * 1000, "PING", "GET a")
    cluster.advance(1000)
    assert asker.take() == [UNAVAILABLE] * 1000 + [b"PONG", UNAVAILABLE]


def test_follower_reads_fail_if_the_leader_does_not_answer(cluster: Cluster) -> None:
    """All reads fail together, not each after another election timeout."""
    reader = cluster.followers()[0].client()
    cluster.isolate(reader.node.id)
    reader.send(*["GET a"] * 1000)
    cluster.advance(700)
    assert reader.take() == [UNAVAILABLE] * 1000


def test_a_pipeline_on_a_follower(cluster: Cluster) -> None:
    assert cluster.leader().client().ask("SET a 1") == [b"OK"]
    reader = cluster.followers()[0].client()
    replies = reader.ask("GET a", "SET a 2", "PING", "GET a", *["GET a"] * 5)
    assert replies[0] == replies[3] == b"1"
    assert replies[1].startswith("-NOTLEADER")
    assert replies[2] == b"PONG"
    assert replies[4:] == [b"1"] * 5


def test_a_pipeline_of_one_write_command_on_a_follower(cluster: Cluster) -> None:
    replies = cluster.followers()[0].client().ask(*["SET a 2"] * 10)
    assert len(replies) == 10
    assert all(reply.startswith("-NOTLEADER") for reply in replies)


def test_readonly_reads_do_not_need_the_leader(cluster: Cluster) -> None:
    reader = cluster.followers()[0].client()
    cluster.isolate(reader.node.id)
    reader.send("READONLY", "GET a")
    assert reader.take() == [b"OK", None]


# -- expired keys


def test_reads_of_an_expired_key_in_a_mixed_pipeline(client: Client) -> None:
    cluster = client.node.cluster
    assert client.ask("SET a 1 PX 100", "SET b 1") == [b"OK", b"OK"]
    cluster.now += 101
    before = client.node.core.last_index
    client.send("GET b", "GET a", "PING", "GET b", "EXISTS a", "SET c 1", "TTL a")
    cluster.settle()
    assert client.take() == [b"1", None, b"PONG", b"1", 0, b"OK", -2]
    assert client.node.core.last_index == before + 1, "the tick is the write's entry"


def test_reads_of_expired_keys_in_a_pipeline_of_reads(client: Client) -> None:
    cluster = client.node.cluster
    assert client.ask("SET a 1 PX 100", "SET b 1") == [b"OK", b"OK"]
    cluster.now += 101
    assert client.ask(*["GET b", "GET a"] * 20) == [b"1", None] * 20
    assert client.ask(*["GET a"] * 20) == [None] * 20


def test_a_follower_serves_no_key_after_its_deadline(cluster: Cluster) -> None:
    assert cluster.leader().client().ask("SET a 1 PX 100") == [b"OK"]
    cluster.advance(20)
    reader = cluster.followers()[0].client()
    cluster.now += 100
    assert reader.ask("GET a") == [None]
    assert cluster.leader().client().ask("GET a") == [None]


# -- connections that end, and protocol errors


@pytest.mark.sweep
@pytest.mark.parametrize("last", ["PING", "GET a", "SET b 1", "QUIT", "WAIT 0 0", "HELLO 2", "NOSUCH"])
def test_a_half_closed_client_gets_all_replies(client: Client, last: str) -> None:
    client.send("SET a 1", "GET a", last, "SET a 2", last)
    client.half_close()
    assert not client.transport.closed
    client.node.cluster.settle()
    assert len(client.take()) == (3 if last == "QUIT" else 5)
    assert client.transport.closed


def test_a_half_closed_client_gets_the_replies_of_waiting_reads(asker: Client) -> None:
    asker.send("GET a", "PING", "GET a", "PING", "SET a 1", "WAIT 2 0", "GET a")
    asker.half_close()
    asker.node.cluster.settle()
    assert asker.take() == [None, b"PONG", None, b"PONG", b"OK", 2, b"1"]
    assert asker.transport.closed


def test_half_closing_an_idle_connection_closes_it(client: Client) -> None:
    assert client.ask("PING") == [b"PONG"]
    client.half_close()
    assert client.transport.closed


BROKEN = b"*1\r\n$-5\r\nPING\r\n"
PROTOCOL_ERROR = "-ERR Protocol error: invalid bulk length"


def test_a_protocol_error_after_pending_writes(client: Client) -> None:
    client.send("SET a 1", "GET a").raw(b"PING\r\n" + BROKEN)
    assert not client.transport.closed
    client.raw(b"PING\r\n")  # ignored after the protocol error
    client.node.cluster.settle()
    assert client.take() == [b"OK", b"1", b"PONG", PROTOCOL_ERROR]
    assert client.transport.closed


def test_a_protocol_error_closes_the_connection(client: Client) -> None:
    client.raw(b"*1\r\n$4\r\nPING\r\n" + BROKEN)
    client.node.cluster.settle()
    assert client.take() == [b"PONG", PROTOCOL_ERROR]
    assert client.transport.closed


def test_a_protocol_error_after_waiting_reads(asker: Client) -> None:
    asker.send("GET a", "PING").raw(BROKEN)
    asker.node.cluster.settle()
    assert asker.take() == [None, b"PONG", PROTOCOL_ERROR]
    assert asker.transport.closed


def test_a_protocol_error_after_commands_that_wait_for_writes(client: Client) -> None:
    client.send("SET a 1", "WAIT 3 50", "SET a 2", "HELLO 2").raw(BROKEN)
    client.node.cluster.advance(100)
    replies = client.take()
    assert replies[:3] == [b"OK", 2, b"OK"]
    assert replies[4:] == [PROTOCOL_ERROR]
    assert client.transport.closed


def test_quit_before_a_protocol_error(client: Client) -> None:
    client.raw(b"PING\r\nQUIT\r\n" + BROKEN)
    client.node.cluster.settle()
    assert client.take() == [b"PONG", b"OK"]
    assert client.transport.closed


def test_a_client_disconnects_with_pending_replies(client: Client) -> None:
    other = client.node.client()
    client.send("SET a 1", "GET a")
    other.send("GET a", "SET a 2", "GET a")
    client.vanish()
    client.node.cluster.settle()
    assert other.take() == [None, b"OK", b"2"]
    assert client.take() == []
    assert client.node.client().ask("GET a") == [b"2"], "what was received counts"


# -- rejected commands and clients


def test_a_loading_node_rejects_reads_and_writes(client: Client) -> None:
    client.node.load_again()  # as while it starts
    loading = "-LOADING Redis is loading the dataset in memory"
    replies = client.ask("GET a", "SET a 1", "ECHO e", "NOSUCH", "SELECT 1", *["GET a"] * 5)
    assert replies[:3] == [loading, loading, b"e"]
    assert replies[3].startswith("-ERR unknown command")
    assert replies[4:] == [b"OK", *[loading] * 5]


def test_clients_beyond_maxclients_are_rejected(make_cluster: Maker) -> None:
    node = make_cluster(1, maxclients=2).boot().elect()
    clients = [node.client() for _ in range(3)]
    assert clients[2].transport.closed
    assert clients[2].ask("PING") == ["-ERR max number of clients reached"]
    assert clients[1].ask("PING") == [b"PONG"]
    clients[0].vanish()
    assert node.client().ask("PING") == [b"PONG"]
    assert node.server.statistics.connections_rejected == 1


def test_a_failing_handler_replies_with_an_internal_error(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fails(*_: object) -> None:
        raise Planted

    client.node.server.loop.handlers["ECHO"] = fails
    for name in (b"GET", b"STRLEN"):
        monkeypatch.setattr(TABLE[name], "handler", fails)
    monkeypatch.setattr(TABLE[b"SET"], "check", fails)
    internal = "-ERR internal error, see the node's log"
    assert client.ask("GET a", "ECHO e", "SET a 1", "GET a", "STRLEN a", "SET a b EX 5", "EXISTS a") == [
        internal, internal, b"OK", internal, internal, internal, 1,
    ]  # fmt: skip


def test_pending_replies_of_a_killed_client_are_discarded(cluster: Cluster, client: Client) -> None:
    other = cluster.leader().client()
    (name,) = client.ask("CLIENT ID")
    cluster.automatic_disk = False
    client.send("SET a 1")
    cluster.turn()
    assert other.ask(f"CLIENT KILL ID {name}") == [1]
    cluster.automatic_disk = True
    cluster.settle()
    assert client.transport.aborted
    assert other.ask("GET a") == [b"1"]


def test_nothing_is_written_between_the_close_and_its_report(client: Client) -> None:
    """The event loop reports a close in its next turn. Until then, a leader may still step down."""
    connection = client.transport.protocol
    connection.close()
    connection.close_instead(b"-UNKNOWN\r\n")
    assert client.take() == []
