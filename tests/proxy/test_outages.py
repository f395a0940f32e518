"""While there is no leader, a request waits for as long as its client stays connected.

Most tests run through the proxy, at a follower, and at the leader, whose two peers then crash.
"""

import pytest

from ironkv.request_rules.outage import FAILOVER_S
from tests.support.proxy_outages import LONG_MS, SCRIPT, TIMEOUT_MS, WAYS, Outage
from tests.support.proxy_outages import outage as outage
from tests.support.virtual_cluster import Maker

pytestmark = pytest.mark.extended


# -- a request waits


@pytest.mark.parametrize("delay_ms", [0, 1_000], ids=["in flight", "later"])
def test_requests_wait_and_take_effect_once(outage: Outage, delay_ms: int) -> None:
    pipelines = {
        ("INCR a", "GET a", "INCR a"): [1, b"1", 2],
        ("GET k",): [b"v"],
        ("MULTI", "INCR b", "EXEC"): [b"OK", b"QUEUED", [1]],
        (SCRIPT,): [1],
        ("RPUSH jobs j", "BLPOP jobs 0"): [1, [b"jobs", b"j"]],
    }
    clients = [outage.connect() for _ in pipelines]
    outage.begin()
    outage.cluster.advance(delay_ms)
    for client, pipeline in zip(clients, pipelines, strict=True):
        client.send(*pipeline)
    outage.cluster.advance(LONG_MS)
    outage.end()
    assert [client.take() for client in clients] == [*pipelines.values()]
    assert outage.read("MGET a b n") == [b"2", b"1", b"1"]


def test_a_blocked_worker_gets_the_first_job_after_the_outage(outage: Outage) -> None:
    assert outage.client.ask("INCR n", "BLPOP jobs 0") == [1]
    outage.begin()
    assert outage.codes() == []
    assert outage.end() == []
    outage.read("RPUSH jobs j")
    assert outage.codes(ms=100) == [[b"jobs", b"j"]]


def test_a_read_of_an_expired_key_waits_for_the_next_leader(make_cluster: Maker) -> None:
    """The follower has its ReadIndex round, but the leader is lost before it logs the time."""
    outage = Outage(make_cluster, "follower")
    assert outage.client.ask("SET soon 1 PX 1") == [b"OK"]
    outage.cluster.advance(5)
    outage.cluster.automatic_disk = False
    outage.cluster.advance(100)
    assert outage.client.ask("GET soon") == []
    assert outage.survivor.server.ticks.waiting
    outage.begin()
    outage.cluster.automatic_disk = True
    assert outage.codes() == []
    assert outage.end() == [None]


@pytest.mark.parametrize("way", ["proxy", "leader"])
def test_a_pop_that_may_be_in_the_log_gets_no_nil_at_its_own_timeout(make_cluster: Maker, way: str) -> None:
    outage = Outage(make_cluster, way)
    outage.survivor = outage.cluster.nodes["node1"]
    assert outage.client.ask("RPUSH jobs j") == [1]
    outage.begin()
    assert outage.codes("BLPOP jobs 1") == []
    outage.cluster.boot("node2").elect()  # only node1 can win, so its log decides
    assert outage.codes(ms=1_000) == [[b"jobs", b"j"]]


@pytest.mark.parametrize("way", WAYS)
def test_a_write_waits_while_all_disks_hang(make_cluster: Maker, way: str) -> None:
    outage = Outage(make_cluster, way)
    if way == "follower":  # this node must first open its session, which needs the disks, too
        outage.client = outage.cluster.nodes["node3"].client()
    outage.cluster.automatic_disk = False
    assert outage.codes("INCR n", ms=16_000) == []
    outage.cluster.automatic_disk = True
    outage.cluster.elect()
    assert outage.codes(ms=1_000) == [1]
    assert outage.read("GET n") == b"1"


@pytest.mark.parametrize("way", ["proxy", "follower"])
def test_a_request_that_a_leader_has_held_for_long_outlasts_the_outage(make_cluster: Maker, way: str) -> None:
    outage = Outage(make_cluster, way)
    assert outage.read("CLIENT PAUSE 60000 WRITE") == b"OK"
    assert outage.codes("INCR n") == []
    outage.begin()
    assert outage.codes() == []
    assert outage.end() == [1]


@pytest.mark.parametrize("way", ["proxy", "leader"])
def test_requests_wait_until_the_new_leader_has_committed_an_entry(make_cluster: Maker, way: str) -> None:
    """The node that restores the majority is slow to store the entry, as if it first needed a snapshot."""
    outage = Outage(make_cluster, way)
    cluster = outage.cluster
    reader = outage.connect()
    outage.begin()
    assert outage.codes("INCR n") == []
    reader.send("GET k")
    cluster.boot("node3")
    outage.elect_without_commit()
    assert outage.codes(ms=12_000) + reader.take() == []
    cluster.automatic_disk = True
    assert outage.codes(ms=1_000) + reader.take() == [1, b"v"]


def test_requests_at_a_follower_wait_for_the_first_commit_too(make_cluster: Maker) -> None:
    """Two of five nodes survive, and the third is slow to store the new leader's first entry."""
    settings = {"on_follower_write": "forward", "failover_timeout_ms": TIMEOUT_MS}
    cluster = make_cluster(5, server=settings).boot()
    cluster.elect("node1")
    survivors = [cluster.nodes["node2"], cluster.nodes["node3"]]
    writers, readers = ([node.client() for node in survivors] for _ in range(2))
    writers[0].send("SET k v")
    cluster.advance(1_000)
    assert writers[0].take() == [b"OK"]
    for name in ("node1", "node4", "node5"):
        cluster.crash(name)
    for writer, reader in zip(writers, readers, strict=True):
        writer.send("INCR n")
        reader.send("GET k")
    cluster.advance(LONG_MS)
    cluster.boot("node5")
    cluster.automatic_disk = False
    for _ in range(1_500):
        for node in survivors if any(each.leading for each in survivors) else cluster.nodes.values():
            node.finish()
        cluster.advance(10)
    assert cluster.leader() in survivors
    assert [client.take() for client in writers + readers] == [[]] * 4
    cluster.automatic_disk = True
    cluster.advance(1_000)
    assert sorted(client.take() for client in writers) == [[1], [2]]
    assert [client.take() for client in readers] == [[b"v"]] * 2


def test_each_new_leader_gets_the_whole_failover_timeout(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "proxy")
    assert outage.proxy is not None
    outage.begin()
    assert outage.codes("INCR n") == []
    outage.proxy.connect_s = 0.7
    assert outage.end() + outage.codes() == [1]


def test_the_proxy_waits_while_all_nodes_are_down(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "proxy")
    for name in outage.cluster.names:
        outage.kill(name)
    assert outage.codes("PING", "INCR n") == []
    assert outage.end() == [b"PONG", 1]


@pytest.mark.parametrize("way", ["proxy", "follower"])
def test_a_write_gets_its_reply_after_an_outage_of_an_hour(make_cluster: Maker, way: str) -> None:
    """The write is committed, and its reply is lost. The nodes return an hour later by their clocks."""
    outage = Outage(make_cluster, way)
    cluster = outage.cluster
    worker = outage.connect()
    worker.ask("BLPOP jobs 0")
    if outage.proxy is None:
        cluster.cut.add(("node1", "node2"))
    else:
        outage.proxy.mute("node1")
    assert outage.client.ask("INCR n") == []
    assert outage.read("GET n") == b"1"
    outage.begin()
    cluster.heal(lose=True)
    assert outage.codes() == []
    cluster.now += 3_600_000
    cluster.boot("node1", "node3")
    if outage.proxy is not None:  # the first entry with the new time must come before the proxy's question
        outage.proxy.connect_s = 0.7
    cluster.elect()
    outage.read("SET other 1")
    assert outage.codes() == [1]
    assert outage.read("GET n") == b"1"
    outage.read("RPUSH jobs j")
    cluster.advance(100)
    assert worker.take() == [[b"jobs", b"j"]]


def test_a_blocked_worker_outlasts_a_long_isolation_of_its_proxy(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "proxy")
    assert outage.proxy is not None
    outage.client.ask("BLPOP jobs 0")
    for name in outage.cluster.names:
        outage.proxy.mute(name)
    for _, end in outage.proxy.ends:
        end.peer.vanish()
    outage.proxy.connect_error = OSError("No route to host")
    assert outage.codes(ms=80_000) == []
    outage.proxy.connect_error = None
    outage.proxy.muted.clear()
    outage.read("RPUSH jobs j")
    assert outage.codes() == [[b"jobs", b"j"]]


@pytest.mark.parametrize("way", ["follower", "leader"])
def test_the_wait_does_not_count_towards_the_idle_timeout(make_cluster: Maker, way: str) -> None:
    outage = Outage(make_cluster, way)
    assert outage.client.ask("CONFIG SET timeout 4") == [b"OK"]
    outage.begin()
    assert outage.codes("INCR n") == []
    assert outage.end() + outage.codes(ms=1_000) == [1]
    assert not outage.is_closed
    outage.cluster.advance(5_000)
    assert outage.is_closed


# -- a client that hangs up


@pytest.mark.sweep
@pytest.mark.parametrize("requests", ["INCR n", "GET k, INCR n", "MULTI, INCR n, EXEC", SCRIPT])
@pytest.mark.parametrize("waited_ms", [0, LONG_MS], ids=["at once", "later"])
def test_the_requests_of_a_client_that_hangs_up_are_dropped(
    outage: Outage, requests: str, waited_ms: int
) -> None:
    outage.begin()
    outage.cluster.advance(1_000)
    outage.codes(*requests.split(", "), "INCR later", ms=waited_ms)
    outage.half_close()
    outage.cluster.advance(100 if waited_ms else 1000 * FAILOVER_S)
    assert outage.is_closed
    outage.end()
    assert outage.read("EXISTS n later") == 0


@pytest.mark.parametrize("way", ["proxy", "follower"])
def test_a_write_that_a_lost_leader_had_is_not_sent_again_after_a_hang_up(
    make_cluster: Maker, way: str
) -> None:
    outage = Outage(make_cluster, way)
    outage.cluster.nodes["node1"].pause()
    outage.kill("node3")
    outage.client.send("INCR n")
    outage.half_close()
    outage.cluster.advance(1000 * FAILOVER_S + 1_500)
    assert outage.is_closed
    outage.kill("node1")
    outage.end()
    assert outage.read("GET n") is None


@pytest.mark.parametrize("delay_ms", [0, 1_000], ids=["in flight", "never sent"])
def test_a_follower_discards_a_dropped_write_that_its_link_may_hold(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, delay_ms: int
) -> None:
    """Clients whose requests were never sent must not keep resetting a link that is merely slow."""
    outage = Outage(make_cluster, "follower")
    reset_links: list[str] = []
    monkeypatch.setattr(outage.survivor.links, "discard_undelivered", reset_links.append)
    outage.cluster.isolate("node2")
    outage.cluster.advance(delay_ms)
    outage.client.send("INCR n")
    outage.half_close()
    outage.cluster.advance(1000 * FAILOVER_S + 1_500)
    assert outage.is_closed
    assert reset_links == ([] if delay_ms else ["node1"])


def test_a_retry_on_a_new_connection_leaves_no_copy_at_the_proxy(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "proxy", timeout_ms=10_000)
    outage.begin()
    for _ in range(2):
        outage.codes("INCR n", ms=3_500)
        outage.half_close()
        outage.client = outage.connect()
    outage.codes("INCR n", ms=100)
    assert outage.end() == [1]
    assert outage.read("GET n") == b"1"


@pytest.mark.parametrize("way", ["proxy", "follower"])
@pytest.mark.parametrize("is_frozen", [False, True], ids=["killed", "frozen"])
def test_a_half_closed_client_outlasts_a_failover(make_cluster: Maker, way: str, is_frozen: bool) -> None:
    outage = Outage(make_cluster, way)
    if is_frozen:
        outage.cluster.nodes["node1"].pause()
    else:
        outage.kill("node1")
    outage.client.send("INCR n", "INCR n")
    outage.half_close()
    assert outage.codes() == [1, 2]


def test_a_half_closed_client_outlasts_two_seconds_without_a_leader(outage: Outage) -> None:
    """A failover can take that long with an election timeout of 1 s. The ones above are much faster."""
    outage.begin()
    outage.client.send("INCR n", "INCR n")
    outage.half_close()
    assert outage.codes(ms=2_000) == []
    assert outage.end() == [1, 2]


def test_the_requests_of_a_closed_connection_run_while_there_is_a_leader(outage: Outage) -> None:
    assert outage.read(f"CLIENT PAUSE {LONG_MS:.0f} WRITE") == b"OK"
    outage.client.send("INCR n")
    outage.half_close()
    assert outage.codes(ms=LONG_MS + 500) == [1]


# -- with a leader, the failover timeout ends the wait


def test_a_node_that_is_cut_off_from_the_leader_names_the_cause(make_cluster: Maker) -> None:
    """Only node3 can tell node2 that the cluster has a leader."""
    outage = Outage(make_cluster, "follower")
    outage.cluster.cut |= {("node1", "node2"), ("node2", "node1")}
    outage.cluster.advance(1_000)
    assert outage.survivor.group.leader() is None
    reader = outage.connect()
    reader.send("GET k")
    outage.client.send("INCR n")
    outage.cluster.advance(TIMEOUT_MS - 200)
    assert outage.client.take() == []
    outage.cluster.advance(1_000)
    [write_error] = outage.client.take()
    [read_error] = reader.take()
    assert write_error == read_error
    assert write_error.startswith("-CLUSTERDOWN the leader is node1, but this node ")


def test_a_proxy_that_is_cut_off_from_the_leader_gives_an_error(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "proxy")
    assert outage.proxy is not None
    outage.proxy.mute("node1")
    assert outage.codes("GET k") == ["-CLUSTERDOWN"]


@pytest.mark.parametrize("is_advancing", [True, False], ids=["slow", "stuck"])
def test_a_read_waits_behind_a_large_message_while_that_advances(
    make_cluster: Maker, is_advancing: bool
) -> None:
    outage = Outage(make_cluster, "follower")
    outage.survivor.links.is_transferring = is_advancing
    outage.cluster.cut.add(("node2", "node1"))
    assert outage.codes("GET k", ms=12_000) == ([] if is_advancing else ["-CLUSTERDOWN"])
    outage.cluster.heal()
    assert outage.codes(ms=500) == ([b"v"] if is_advancing else [])


# -- who still gets an error, and how a person learns the reason


def test_an_administrative_command_gets_the_error(outage: Outage) -> None:
    outage.begin()
    outage.cluster.advance(1_000)
    assert outage.codes("ACL SETUSER app") == ["-CLUSTERDOWN"]
    assert not outage.is_closed


def test_clients_that_look_for_the_leader_themselves_get_the_error(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "leader", on_follower_write="reject")
    outage.begin()
    outage.cluster.advance(1_000)
    assert outage.codes("GET k", "INCR n") == ["-CLUSTERDOWN"] * 2
    assert not outage.is_closed


def test_info_on_a_new_connection_gives_the_cause(make_cluster: Maker) -> None:
    """ioredis begins with INFO, too. It repeats INFO while the reply has `loading:1`, but fails at errors."""
    outage = Outage(make_cluster, "proxy")
    outage.begin()
    outage.client = outage.connect()
    for request in ("INFO", "info"):
        [reply] = outage.codes(request)
        assert b"\r\nloading:1\r\nironkv_proxy_outage:the proxy finds no leader" in reply
        assert b"<hidden>: Connection refused" in reply
    assert outage.codes("INFO", "INCR n") == []
    info, count = outage.end()
    assert (b"loading:0" in info, count) == (True, 1)


def test_new_connections_that_hang_up_leave_nothing_behind(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "proxy")
    assert outage.proxy is not None
    outage.begin()
    outage.codes()
    for data in ("PING", "INFO", "INCR n"):
        outage.client = outage.connect()
        outage.client.send(data)
        outage.half_close()
    outage.codes(ms=500)
    assert len(outage.proxy.proxy.clients) == 1
    outage.end()
    assert outage.read("GET n") is None


def test_the_proxy_stays_ready_while_any_node_answers(make_cluster: Maker) -> None:
    """Otherwise Kubernetes would remove all proxies from their service, and refuse new connections."""
    outage = Outage(make_cluster, "proxy", timeout_ms=10_000)
    assert outage.proxy is not None
    outage.begin()
    for _ in range(30):
        outage.codes(ms=250)
        assert outage.proxy.proxy.is_ready
    assert not outage.proxy.proxy.reaches_leader
    outage.kill(outage.survivor.id)
    outage.codes(ms=500)
    assert not outage.proxy.proxy.is_ready


@pytest.mark.parametrize("delay_ms", [100, LONG_MS])
def test_a_new_connection_waits(make_cluster: Maker, delay_ms: float) -> None:
    """RQ opens a connection for each job, and a process of Celery opens one to store its first result."""
    outage = Outage(make_cluster, "proxy")
    outage.begin()
    outage.cluster.advance(delay_ms)
    outage.client = outage.connect()
    assert outage.codes("INCR n") == []
    assert outage.end() == [1]


def test_a_node_names_the_reason_in_info(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "follower")
    assert b"raft_no_leader_reason" not in outage.client.ask("INFO raft")[0]
    outage.begin()
    outage.cluster.advance(1_000)
    assert b"raft_no_leader_reason:CLUSTERDOWN no leader is known" in outage.client.ask("INFO raft")[0]


def test_waiting_clients_are_counted(outage: Outage) -> None:
    reader = outage.connect()
    outage.connect()  # an idle client does not count
    outage.begin()
    outage.client.send("INCR n")
    outage.cluster.advance(1_000)
    reader.send("GET k")
    outage.cluster.advance(LONG_MS)
    [info] = outage.survivor.client().ask("INFO clients health")
    if outage.proxy is None:
        assert b"ironkv_clients_waiting_for_leader:2\r\n" in info
    else:
        assert b",waiting=2," in info
    outage.end()
    [info] = outage.survivor.client().ask("INFO clients health")
    assert b"ironkv_clients_waiting_for_leader:0\r\n" in info
    assert b",waiting=" not in info


def test_a_waiting_client_cannot_fill_the_memory_of_the_proxy(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "proxy")
    assert outage.proxy is not None
    outage.begin()
    for _ in range(40):
        outage.codes("SET k " + "x" * 100_000, ms=100)
    assert outage.proxy.proxy.memory < 1 << 20
    assert outage.end() + outage.codes() == [b"OK"] * 40
