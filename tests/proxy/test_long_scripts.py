"""A long script is an outage like any other, which drops the unlogged writes of a client that has left.

Most tests run through the proxy, at a follower, and at the leader.
"""

import pytest

from ironkv.request_rules.outage import FAILOVER_S
from tests.support.proxy_outages import SCRIPT, Outage
from tests.support.proxy_outages import outage as outage
from tests.support.virtual_cluster import Client, Maker
from tests.support.virtual_proxy import FAIL_FAST_PORT

pytestmark = pytest.mark.extended

OUTAGE_MS = 1000 * FAILOVER_S + 500
LONG = b"for i = 1, 3000000 do end return redis.call('INCR', 'runs')"
HANDSHAKE = (
    "HELLO 2", "CLIENT SETINFO LIB-NAME app", "CLIENT SETNAME operator", "CLIENT ID", "SELECT 1", "PING",
    "ECHO x", "INFO server", "COMMAND COUNT", "CONFIG GET timeout", "ROLE",
)  # fmt: skip


def request(*args: bytes) -> bytes:
    return b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%b\r\n" % (len(each), each) for each in args)


def start_script(outage: Outage, ms: float, client=None) -> Client:
    leader = outage.cluster.leader()
    leader.slow_down_scripts(ms)
    client = client or leader.client()
    client.raw(request(b"EVAL", LONG, b"0"))
    outage.cluster.advance(10)
    assert leader.features.scripts.running is not None
    return client


def give_up(outage: Outage) -> None:
    outage.half_close()
    outage.cluster.advance(500)
    assert outage.is_closed
    outage.client = outage.connect()


def test_clients_wait_for_a_long_script_without_an_error(outage: Outage) -> None:
    reader = outage.connect()
    author = start_script(outage, 30_000)
    reader.send("XREAD BLOCK 0 STREAMS s $")
    assert outage.codes("INCR n", "GET n", ms=29_000) == []
    assert outage.codes(ms=2_000) == [1, b"1"]
    assert (author.take(), reader.take()) == ([1], [])


@pytest.mark.sweep
@pytest.mark.parametrize("requests", ["INCR n", "GET k, INCR n", "MULTI, INCR n, EXEC", SCRIPT])
def test_retries_during_a_long_script_leave_no_copies(outage: Outage, requests: str) -> None:
    start_script(outage, 15_000)
    for _ in range(3):
        outage.codes(*requests.split(", "), ms=OUTAGE_MS)
        give_up(outage)
    assert outage.codes("INCR n") == [1]


@pytest.mark.sweep
@pytest.mark.parametrize("requests", ["INCR n", "MULTI, INCR n, EXEC", SCRIPT, "INCR n, GET n, INCR n"])
@pytest.mark.parametrize("cause", ["script", "disks"])
def test_a_write_that_waits_in_a_batch_is_dropped(outage: Outage, requests: str, cause: str) -> None:
    cluster = outage.cluster
    leader = cluster.leader()
    stays = outage.connect()
    cluster.advance(100)
    outage.hang_disks(10)
    if cause == "script":
        leader.slow_down_scripts(8_000)
        leader.client().raw(request(b"EVAL", LONG, b"0"))
    outage.codes(*requests.split(", "), ms=10)
    stays.send("INCR m")
    cluster.advance(10)
    assert len(leader.proposals.waiting_origins()) == 2 + (cause == "script")
    cluster.automatic_disk = cause == "script"
    cluster.advance(OUTAGE_MS)
    give_up(outage)
    cluster.automatic_disk = True
    cluster.advance(8_000)
    assert (outage.read("GET n"), stays.take()) == (None, [1])
    assert outage.read("GET runs") == (b"1" if cause == "script" else None)


def test_a_running_script_outlives_its_client_but_the_retries_do_not(outage: Outage) -> None:
    """Otherwise a client with a timeout could never clear a backlog, and would keep the cluster paused."""
    start_script(outage, 12_000, outage.client)
    for _ in range(2):
        outage.cluster.advance(OUTAGE_MS)
        give_up(outage)
        outage.client.raw(request(b"EVAL", LONG, b"0"))
    outage.cluster.advance(2_000)
    give_up(outage)
    outage.cluster.advance(20_000)
    assert outage.read("GET runs") == b"1"


def test_a_script_shorter_than_an_outage_answers_a_client_that_has_half_closed(outage: Outage) -> None:
    start_script(outage, 2_000, outage.client)
    outage.half_close()
    assert outage.codes() == [1]


@pytest.mark.sweep
@pytest.mark.parametrize("command", [b"EVAL", b"EVAL_RO"])
def test_short_scripts_in_a_row_are_no_outage(outage: Outage, command: bytes) -> None:
    """Two clients repeat a script of 0.4 s that only reads, and a third one half-closes, as `nc` does."""
    leader = outage.cluster.leader()
    leader.slow_down_scripts(401.3)  # so that no timer falls between two scripts
    script = request(command, b"for i = 1, 3000000 do end return 1", b"0")
    readers = [leader.client().raw(script) for _ in range(2)]
    writers = []
    for step in range(200):
        if step in (80, 100, 120):
            outage.client = outage.connect()
            outage.client.send("RPUSH jobs job")
            outage.half_close()
            writers.append(outage.client)
        outage.cluster.advance(50)
        for reader in readers:
            if reader.take():
                reader.raw(script)
    outage.cluster.advance(2_000)
    assert [writer.take() for writer in writers] == [[1], [2], [3]]


@pytest.mark.parametrize("place", ["gate", "batch"])
def test_a_client_that_leaves_while_the_script_is_applied_leaves_no_copy(
    make_cluster: Maker, place: str
) -> None:
    """The script runs for 2 s, and its entry then blocks the event loop for 4 s."""
    outage = Outage(make_cluster, "leader")
    cluster = outage.cluster
    leader = cluster.leader()
    leader.slow_down_scripts(2_000)
    leader.client().raw(request(b"EVAL", LONG, b"0"))
    if place == "gate":
        cluster.settle()
    outage.client.send("INCR n")

    def block(size: int) -> None:
        leader.group.events.applied.unsubscribe(block)
        cluster.now += 4_000
        outage.client.transport.is_hung_up = True  # the event loop has not read that yet

    leader.group.events.applied.subscribe(block)
    cluster.advance(10_000)
    assert outage.read("MGET runs n") == [b"1", None]


def test_the_proxy_counts_the_time_in_which_the_leader_applies_the_script(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "proxy", timeout_ms=10_000)
    cluster = outage.cluster
    start_script(outage, 2_000)
    cluster.advance(1_500)
    outage.codes("INCR n", ms=100)
    for node in cluster.nodes.values():
        node.pause()
    cluster.advance(1_600)
    outage.half_close()
    cluster.advance(200)
    assert outage.is_closed


def test_retries_leave_no_copies_at_a_follower_whose_disk_hangs(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "follower", timeout_ms=10_000)
    follower = outage.survivor
    follower.finish = lambda: False
    while follower.state_machine.applied + 1 >= outage.cluster.leader().state_machine.applied:
        outage.read("SET a 1")
        outage.cluster.advance(50)
    for _ in range(2):
        assert outage.codes("GET a", "INCR n", ms=OUTAGE_MS) == []
        give_up(outage)
    del follower.finish
    assert outage.codes("GET a", "INCR n") == [b"1", 1]


@pytest.mark.sweep
@pytest.mark.parametrize("kind", ["SCRIPT", "FUNCTION"])
def test_a_new_connection_can_kill_the_script(outage: Outage, kind: str) -> None:
    leader = outage.cluster.leader()
    author = leader.client()
    library = b"#!lua name=lib\nredis.register_function('f', function() %b end)" % LONG
    assert author.call(b"FUNCTION", b"LOAD", library) == b"lib"
    leader.slow_down_scripts(20_000)
    author.raw(request(b"EVAL", LONG, b"0") if kind == "SCRIPT" else request(b"FCALL", b"f", b"0"))
    outage.cluster.advance(OUTAGE_MS)
    outage.client = outage.connect()
    for each in HANDSHAKE:
        (reply,) = outage.codes(each, ms=300)
        assert not isinstance(reply, str), each
    assert outage.codes(f"{kind} KILL", ms=300) == [b"OK"]
    outage.cluster.advance(20_000)
    assert f"killed by user with {kind} KILL" in author.take()[0]


def test_with_a_threshold_writes_get_busy(outage: Outage) -> None:
    assert outage.read("CONFIG SET busy-reply-threshold 5000") == b"OK"
    start_script(outage, 10_000)
    outage.cluster.advance(2_000)
    assert outage.codes("INCR n", ms=2_500) == []
    assert outage.codes(ms=1_000) == ["-BUSY"]
    assert outage.codes("INCR n", ms=100) == ["-BUSY"]
    outage.cluster.advance(6_000)
    assert outage.read("MGET runs n") == [b"1", None]


def test_the_fail_fast_port_refuses_requests_and_lets_script_kill_through(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "proxy")
    start_script(outage, 20_000)
    outage.cluster.advance(OUTAGE_MS)
    outage.client = outage.proxy.client(port=FAIL_FAST_PORT)
    for each in ("INCR n", "GET k"):
        assert outage.codes(each, ms=1_000) == ["-CLUSTERDOWN"]
    assert outage.codes("SCRIPT KILL", ms=500) == [b"OK"]
    outage.cluster.advance(20_000)
    assert outage.read("MGET runs n") == [None, None]


def test_info_names_a_script_that_causes_an_outage(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "leader")
    start_script(outage, 20_000)
    assert b"busy_script_milliseconds" not in outage.read("INFO health")
    outage.cluster.clock.ns += 4 * 10**9
    assert b"busy_script_milliseconds:40" in outage.read("INFO health")


@pytest.mark.parametrize("delay_ms", range(0, 250, 50))
def test_a_write_is_not_sent_for_a_client_that_leaves_after_the_outage(
    make_cluster: Maker, delay_ms: int
) -> None:
    """The proxy looks at its waiting clients only four times a second."""
    outage = Outage(make_cluster, "proxy")
    cluster = outage.cluster
    outage.hang_disks(OUTAGE_MS)
    outage.codes("INCR n", ms=1_000 + delay_ms)
    cluster.automatic_disk = True
    while outage.proxy.proxy.shards.first.is_in_outage:
        cluster.advance(1)
    before = outage.read("GET n")
    outage.half_close()
    cluster.advance(1_000)
    assert outage.read("GET n") == before
