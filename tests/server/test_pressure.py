"""Backpressure: a node stops reading from clients that send more than they read or than it can process.

Memory stays bounded, and all requests continue in order afterwards.
"""

import tracemalloc

import pytest

from ironkv.admin.client.connection import encode
from ironkv.features.limits.timeouts import close_idle
from ironkv.server.client import OUT_SLICE, PENDING_MAX, QUEUE_BYTES
from ironkv.server.connection import Connection
from tests.profiles import scaled
from tests.support.virtual_cluster import Client, Cluster, Maker

pytestmark = pytest.mark.extended


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster(max_proposal_bytes=1 << 20).boot()
    cluster.elect("node1")
    return cluster


@pytest.fixture
def client(cluster: Cluster) -> Client:
    return cluster.leader().client()


def set_big(client: Client, size: int = 1 << 20) -> bytes:
    value = bytes(range(256)) * (size // 256)
    client.raw(encode(["SET", "big", value]))
    client.node.cluster.settle()
    assert client.take() == [b"OK"]
    return value


def drain(client: Client) -> None:
    """Let the client read everything that was sent to it."""
    client.transport.drain()
    client.node.cluster.settle()


@pytest.mark.sweep
@pytest.mark.parametrize("command", ["GET big", "MGET big", "GETRANGE big 0 -1", "MGET big big big big"])
def test_unread_large_replies_pause_reading_from_the_client(client: Client, command: str) -> None:
    """A few kilobytes of requests may ask for gigabytes. The node copies only what the socket takes."""
    value = set_big(client)
    client.transport.stuck = True
    count = scaled(60, in_ci=20)
    client.send(*[command] * count)
    assert client.transport.reading_paused
    assert client.transport.buffered <= OUT_SLICE + 8 * len(value)
    while client.transport.buffered:
        assert client.transport.buffered <= OUT_SLICE + 8 * len(value)
        drain(client)
    replies = client.take()
    wanted = [value] * (len(command.split()) - 1)
    assert replies == [wanted if command.startswith("MGET") else value] * count
    assert not client.transport.reading_paused
    assert client.ask("PING") == [b"PONG"]


def test_unread_text_replies_pause_the_pipeline(client: Client) -> None:
    """Otherwise all replies are computed at once, and even a client that reads is evicted for them."""
    client.ask("CLIENT SETNAME " + "x" * 50_000)
    client.transport.stuck = True
    client.send(*["CLIENT INFO"] * 100)
    assert client.transport.buffered <= 3 * OUT_SLICE
    assert max(each.memory for each in client.node.server.clients.all) <= 3 * OUT_SLICE
    while client.transport.buffered:
        drain(client)
    assert len(client.take()) == 100


def test_unread_large_replies_after_a_write_are_bounded(client: Client) -> None:
    value = set_big(client)
    client.transport.stuck = True
    client.send("SET a 1", *["GET big"] * 100, "PING")
    client.node.cluster.settle()
    assert client.transport.buffered <= OUT_SLICE + 8 * len(value)
    while client.transport.buffered:
        drain(client)
    assert client.take() == [b"OK", *[value] * 100, b"PONG"]


def test_quit_and_half_close_wait_for_unsent_replies(client: Client) -> None:
    value = set_big(client)
    client.transport.stuck = True
    other = client.node.client()
    other.transport.stuck = True
    client.send(*["GET big"] * 20, "QUIT")
    other.send(*["GET big"] * 20)
    other.half_close()
    for each in (client, other):
        assert not each.transport.closed
        while each.transport.buffered:
            drain(each)
        assert each.transport.closed
    assert client.take() == [*[value] * 20, b"OK"]
    assert other.take() == [value] * 20


def test_unsent_replies_of_a_disconnected_client_are_freed(client: Client) -> None:
    set_big(client)
    client.transport.stuck = True
    client.send(*["GET big"] * 100)
    client.vanish()
    assert client.connection.out == []
    assert client.node.client().ask("STRLEN big") == [1 << 20]


def test_unsent_replies_are_freed_after_a_reset(client: Client) -> None:
    set_big(client)
    client.transport.stuck = True
    client.send(*["GET big"] * 20, "SET last 1")
    client.connection.connection_lost(ConnectionResetError())
    client.node.cluster.advance(200)
    assert client.connection.lost
    assert client.connection.out == []
    assert client.node.client().ask("GET last") == [b"1"]


@pytest.mark.parametrize("has_disconnected", [False, True])
def test_pipeline_of_large_replies_lets_other_clients_run(client: Client, has_disconnected: bool) -> None:
    """Neither a fast reader nor a disconnected client ever causes backpressure."""
    set_big(client)
    client.transport.stuck = True
    client.send(*["GET big"] * 20, "SET last 1")
    if has_disconnected:
        client.connection.connection_lost(ConnectionResetError())
    else:
        client.transport.stuck = False
        client.transport.drain()
    client.node.server.clients.flush()
    assert client.connection.queued > 10
    client.node.cluster.advance(200)
    assert client.node.client().ask("GET last") == [b"1"]


def test_unread_small_replies_pause_reading_from_the_client(client: Client) -> None:
    assert client.ask("SET a 1") == [b"OK"]
    client.transport.stuck = True
    client.connection.transport.set_write_buffer_limits(high=1000)
    sent = 0
    while not client.transport.reading_paused:
        client.send(*["GET a"] * 50)
        sent += 50
        assert sent < 1000
    drain(client)
    assert not client.transport.reading_paused
    assert client.take() == [b"1"] * sent


def test_too_many_pending_replies_pause_reading_from_the_client(client: Client) -> None:
    client.node.cluster.automatic_disk = False
    requests = PENDING_MAX + 1
    client.send(*["INCR a"] * requests)
    assert client.transport.reading_paused
    client.node.cluster.automatic_disk = True
    client.node.cluster.settle()
    assert not client.transport.reading_paused
    assert client.take() == list(range(1, requests + 1))


def test_too_many_proposed_bytes_pause_reading_from_writers(client: Client) -> None:
    """The node stops reading from the clients that sent these bytes until half of them are done."""
    cluster = client.node.cluster
    cluster.automatic_disk = False
    other = client.node.client()
    reader = client.node.client()
    client.raw(encode(["SET", "a", bytes(700_000)]))
    other.raw(encode(["SET", "b", bytes(700_000)]))
    assert not client.transport.reading_paused
    assert other.transport.reading_paused
    assert reader.ask("GET none") == [None]
    assert not reader.transport.reading_paused
    cluster.automatic_disk = True
    cluster.settle()
    assert not other.transport.reading_paused
    assert client.node.proposals.in_flight.bytes == 0
    assert [each.take() for each in (client, other)] == [[b"OK"]] * 2


def test_a_bulk_writer_gets_a_smaller_limit_while_others_write(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    client = cluster.elect().client()
    other = cluster.leader().client()

    def is_read_with(size: int) -> bool:
        """Return whether the node still reads from the client after an unanswered write of this size."""
        cluster.automatic_disk = False
        client.raw(encode(["SET", "a", bytes(size)]))
        is_read = not client.transport.reading_paused
        cluster.automatic_disk = True
        cluster.settle()
        assert not client.transport.reading_paused
        assert client.take() == [b"OK"]
        return is_read

    assert is_read_with(900_000)
    assert not is_read_with(1_100_000)
    other.ask("SET b 1")
    assert is_read_with(31_000)
    assert not is_read_with(34_000)
    cluster.advance(2_000)
    assert is_read_with(900_000)


ROW = [["INCR", "n"], ["SET", "a", bytes(1_000)], ["GET", "n"], ["MULTI"], ["INCR", "n"], ["EXEC"]]
POURED = b"".join(map(encode, ROW)) * 240
"""Requests of a quarter of a megabyte."""
POURED_REPLIES = [
    reply for n in range(1, 480, 2)
    for reply in (n, b"OK", b"%d" % n, b"OK", b"QUEUED", [n + 1])
]  # fmt: skip


def test_a_long_pipeline_is_processed_in_parts_while_others_write(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    client = cluster.elect().client()
    other = cluster.leader().client()

    def most_under_way() -> int:
        cluster.automatic_disk = False
        client.raw(POURED)
        under_way = client.node.proposals.in_flight.bytes
        cluster.automatic_disk = True
        cluster.settle()
        assert client.take() == POURED_REPLIES
        assert not client.transport.reading_paused
        assert client.connection.queue_bytes == 0
        client.ask("DEL n")
        return under_way

    assert most_under_way() > 250_000
    other.ask("SET b 1")
    assert 0 < most_under_way() <= 65_536  # commands queued by MULTI count in addition
    cluster.advance(2_000)
    assert most_under_way() > 250_000


def test_a_long_forwarded_pipeline_is_processed_in_parts(make_cluster: Maker) -> None:
    cluster = make_cluster(on_follower_write="forward").boot()
    leader = cluster.elect("node1")
    leader.client().ask("SET b 1")
    leader.client().ask("SET b 2")
    client = cluster.nodes["node2"].client()
    client.raw(POURED)
    leader.client().ask("SET b 3")
    for _ in range(20):
        cluster.advance(20)
    assert client.take() == POURED_REPLIES


def test_a_client_that_never_stops_sending_yields_to_others(client: Client) -> None:
    """More has arrived than the node reads at once. It reads the rest after the requests of others."""
    ping = encode(["PING"])
    client.raw(ping * (250_000 // len(ping) + 1))
    assert client.transport.reading_paused
    client.node.cluster.settle()
    assert not client.transport.reading_paused
    client.take()
    client.raw(ping * 1000)
    assert not client.transport.reading_paused


def test_a_value_received_in_pieces_counts_with_its_full_size(client: Client) -> None:
    client.node.cluster.automatic_disk = False
    wire = encode(["SET", "a", bytes(2 << 20)])
    for at in range(0, len(wire), 100_000):
        client.raw(wire[at : at + 100_000])
    assert client.node.proposals.in_flight.bytes >= 2 << 20
    assert client.transport.reading_paused


def test_large_values_of_many_clients_go_into_separate_entries(client: Client) -> None:
    cluster = client.node.cluster
    clients = [client.node.client() for _ in range(8)]
    wire = encode(["SET", "a", bytes(2 << 20)])
    before = client.node.core.last_index
    for each in clients:
        for at in range(0, len(wire), 250_000):
            each.raw(wire[at : at + 250_000])
    cluster.settle()
    assert [each.take() for each in clients] == [[b"OK"]] * 8
    assert client.node.core.last_index == before + 8


def test_large_values_after_a_wait_go_into_several_entries(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    client = cluster.elect().client()
    before = client.node.core.last_index
    client.send("SET a 1", "WAIT 3 100")
    cluster.settle()
    wire = encode(["SET", "a", bytes(300_000)])
    for _ in range(10):
        if not client.transport.reading_paused:
            client.raw(wire)
    assert client.transport.reading_paused
    assert client.connection.queue_bytes <= QUEUE_BYTES + len(wire)
    cluster.advance(200)
    assert client.take()[:2] == [b"OK", 2]
    assert set(client.replies[2:]) == {b"OK"}
    assert client.node.core.last_index > before + 1
    assert not client.transport.reading_paused


def test_pending_requests_after_a_wait_are_bounded(client: Client) -> None:
    cluster = client.node.cluster
    client.send("WAIT 3 100")
    sent = 0
    while not client.transport.reading_paused:
        client.send(*["PING"] * 1000)
        sent += 1000
        assert sent <= PENDING_MAX + 1000
    cluster.advance(200)
    assert client.take() == [2, *[b"PONG"] * sent]
    assert not client.transport.reading_paused


def test_memory_is_bounded_without_a_majority(client: Client) -> None:
    cluster = client.node.cluster
    cluster.isolate(client.node.id)
    sent = 0
    while not client.transport.reading_paused:
        client.raw(encode(["SET", "a", bytes(100_000)]))
        sent += 1
        assert sent < 20
    cluster.advance(5000)
    replies = client.take()
    assert len(replies) == sent
    assert all(reply.startswith("-UNKNOWN ") for reply in replies)
    assert not client.transport.reading_paused
    assert client.node.proposals.in_flight.bytes == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "command", "maximum"),
    [("string", "GET x", 0.2), ("list", "LRANGE x 0 -1", 0.2), ("hash", "HGETALL x", 0.6)],
)
def test_a_large_reply_is_not_copied_as_a_whole(
    client: Client, kind: str, command: str, maximum: float
) -> None:
    """`maximum`: extra memory for the reply, as a fraction of its size."""
    size = 32 << 20
    value = b"v" * 1_000
    if kind == "string":
        client.raw(encode(["SET", "x", b"v" * size]))
    for at in range(0, size // 1_000, 1_000):
        if kind == "list":
            client.raw(encode(["RPUSH", "x", *[value] * 1_000]))
        elif kind == "hash":
            client.raw(encode(["HSET", "x", *[w for n in range(at, at + 1_000) for w in (b"%d" % n, value)]]))
    client.node.cluster.settle()
    client.take()
    client.transport.stuck = True
    tracemalloc.start()
    client.send(command)
    client.node.cluster.settle()
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < maximum * size
    assert client.transport.buffered <= 4 * OUT_SLICE
    while client.transport.buffered:
        drain(client)
    (reply,) = client.take()
    if kind == "string":
        assert reply == b"v" * size
    else:
        assert sum(map(len, reply)) >= size
        assert reply[-1] == value


def test_monitors_and_slow_readers_are_not_idle(client: Client) -> None:
    node = client.node
    quiet, monitor, reader, stuck = (node.client() for _ in range(4))
    assert monitor.ask("MONITOR") == [b"OK"]
    client.ask("SET a " + "x" * 10_000)
    for each in (reader, stuck):
        each.transport.stuck = True
        each.send("GET a")
    node.cluster.settle()
    connections = node.server.clients.by_id.values()
    now_s = node.cron.now_s
    for _ in range(5):
        now_s += 100
        reader.transport.buffered -= 1000
        close_idle(list(connections), now_s, 60)
    assert quiet.transport.aborted
    assert stuck.transport.aborted
    assert not monitor.transport.aborted
    assert not reader.transport.aborted


def test_connection_in_its_handshake_is_no_client_yet(client: Client) -> None:
    """The event loop creates a connection before it has a transport, and may never give it one."""
    waiting = Connection(client.node.server)
    client.ask("CONFIG SET maxmemory-clients 64mb")
    client.node.cluster.advance(500)
    assert waiting not in client.node.server.clients.all
    assert not client.node.faults
