"""Requests that cannot be served get an error with the true cause, although a leader is known."""

import pytest

from ironkv.errors import OutOfSpace
from ironkv.replication.disk import full_disks
from ironkv.replication.group import LOG_TIMEOUT_MIN_MS
from tests.support.disk_faults import fill_disks, free_disks
from tests.support.lost_frames import LARGE, answer_probes, drop_large_frames
from tests.support.stopping import VirtualStop
from tests.support.virtual_cluster import Client, Cluster, Maker, VirtualNode
from tests.support.virtual_proxy import VirtualProxy


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster(on_follower_write="forward").boot()
    cluster.elect()
    return cluster


def error_in_time(client: Client, request: str) -> str:
    client.send(request)
    answer_probes(client.node.cluster, LOG_TIMEOUT_MIN_MS - 500)
    assert not client.take()
    answer_probes(client.node.cluster, 1_500)
    (error,) = client.take()
    return str(error)


def stall_disk(node: VirtualNode, *, is_full: bool) -> None:
    node.finish = lambda: False  # type: ignore[method-assign]
    node.persistence.writer.full = is_full


@pytest.mark.parametrize(
    ("is_full", "cause"),
    [(True, "cannot store its entries: the disk is full"), (False, "has not caught up with the log")],
)
@pytest.mark.parametrize("request_text", ["GET k", "SET k w"])
def test_a_former_leader_that_cannot_store_the_log(
    cluster: Cluster, leader: VirtualNode, is_full: bool, cause: str, request_text: str
) -> None:
    stall_disk(leader, is_full=is_full)
    successor = cluster.elect(cluster.followers()[0].id)
    for number in range(100):
        successor.client().ask(f"SET k {number}")
    error = error_in_time(leader.client(), request_text)
    assert error == f"-CLUSTERDOWN the leader is {successor.id}, but this node {cause}"


def test_a_read_whose_question_never_reaches_the_leader(make_cluster: Maker) -> None:
    cluster = make_cluster(on_follower_write="reject").boot()
    leader = cluster.elect()
    follower = cluster.followers()[0]
    cluster.cut.add((follower.id, leader.id))
    assert "it has not confirmed this request" in error_in_time(follower.client(), "GET k")


def test_a_forwarded_write_that_breaks_each_new_connection(cluster: Cluster, leader: VirtualNode) -> None:
    follower = cluster.followers()[0]
    client = follower.confirmed_client()
    client.ask("SET k small")
    drop_large_frames(cluster, follower, [leader])
    client.send(f"SET k {LARGE}")
    for _ in range(4):
        cluster.advance(5_000)
        for node, peer in ((follower, leader), (leader, follower)):
            node.peer_events.on_disconnect(peer.id)
            node.peer_events.on_connect(peer.id)
    cluster.advance(100)
    assert str(client.take()[0]).startswith("-UNKNOWN this node lost its connection to the leader")


def test_a_pause_of_the_node_does_not_count(cluster: Cluster, leader: VirtualNode) -> None:
    follower = cluster.followers()[0]
    cluster.cut.add((follower.id, leader.id))
    client = follower.client()
    client.ask("GET k")
    follower.pause()
    cluster.advance(2 * LOG_TIMEOUT_MIN_MS)
    follower.resume()
    cluster.advance(100).heal()
    cluster.advance(1_000)
    assert client.take() == [None]


@pytest.mark.parametrize("size", [1, 3])
def test_new_writes_on_full_disks_fail_and_reads_continue(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    cluster = make_cluster(size).boot()
    leader = cluster.elect()
    first = leader.client()
    second = leader.client()
    first.ask("MSET a 1 b 2")
    cluster.advance(1_500)
    fill_disks(cluster, monkeypatch, restart=False)
    first.ask("GETDEL a")
    cluster.advance(LOG_TIMEOUT_MIN_MS + 500)
    leader.finish()  # in a cluster, the leader could now log another write
    if size > 1:
        assert second.ask("GET a") == [b"1"]
        (error,) = map(str, second.ask("DEL b"))
        assert error.startswith("-MISCONF too many disks are full")
    free_disks(cluster, monkeypatch)
    assert first.take() == [b"1"]
    assert second.ask("MGET a b", "DEL b") == [[None, b"2"], 1]


@pytest.fixture
def single(make_cluster: Maker) -> VirtualNode:
    return make_cluster(1).boot().elect()


@pytest.mark.parametrize(
    "requests",
    [
        ["INCR n"],
        ["INCR n"] * 20,
        ["MULTI", "INCR n", "EXEC"],
        ["EVAL return(redis.call('INCR','n')) 0"],
        ["GET expired"],
        ["IRONKV SESSION-OPEN"],
    ],
    ids=["write", "pipeline", "transaction", "script", "read of an expired key", "session"],
)
def test_a_single_server_whose_disk_is_full_refuses_new_writes(
    single: VirtualNode, requests: list[str]
) -> None:
    cluster = single.cluster
    first = single.client()
    first.ask("SET expired x PX 5000")
    cluster.automatic_disk = False
    first.ask("INCR n")
    single.persistence.writer.full = True
    cluster.advance(LOG_TIMEOUT_MIN_MS + 500)
    assert "MISCONF the disk is full" in str(single.client().ask(*requests)[-1])
    assert single.client().ask("GET n") == [None]
    assert first.ask("INCR n") == [], "the error must not overtake the first reply"
    cluster.automatic_disk = True
    single.finish()
    cluster.turn()
    assert [str(reply).split()[0] for reply in first.take()] == ["1", "-MISCONF"]
    assert first.ask("INCR n") == [2]


@pytest.mark.parametrize(
    ("request_", "reply"),
    [
        ("BLPOP jobs 0", [b"jobs", b"a"]),
        ("LPOP jobs", b"a"),
        ("EVAL return(redis.call('LPOP','jobs')) 0", b"a"),
    ],
)
def test_a_pop_outlasts_a_hanging_disk(single: VirtualNode, request_: str, reply: object) -> None:
    worker = single.client()
    worker.ask("RPUSH jobs a")
    single.cluster.automatic_disk = False
    worker.ask(request_)
    single.cluster.advance(3 * LOG_TIMEOUT_MIN_MS)
    single.cluster.automatic_disk = True
    single.cluster.advance(100)
    assert worker.take() == [reply]


def test_waiting_workers_get_their_jobs_after_a_hanging_disk(single: VirtualNode) -> None:
    cluster = single.cluster
    worker, late_worker, producer = (single.client() for _ in range(3))
    worker.ask("BLPOP jobs 0")
    cluster.automatic_disk = False
    producer.ask("RPUSH jobs a b", "LLEN jobs")
    cluster.advance(LOG_TIMEOUT_MIN_MS + 500)
    assert late_worker.ask("BLPOP jobs 0") == []
    cluster.automatic_disk = True
    cluster.advance(100)
    assert producer.take() == [2, 1]
    assert (worker.take(), late_worker.take()) == ([[b"jobs", b"a"]], [[b"jobs", b"b"]])


@pytest.mark.parametrize("way", ["leader", "follower", "proxy"])
def test_workers_that_time_out_and_retry_take_no_jobs_while_most_disks_are_full(
    cluster: Cluster, leader: VirtualNode, way: str
) -> None:
    """The leader's own disk has space, so it could log a pop for each retry."""
    followers = cluster.followers()
    node = leader if way == "leader" else followers[0]
    connect = VirtualProxy(cluster).client if way == "proxy" else node.client
    connect().ask("RPUSH jobs a b c")
    with pytest.MonkeyPatch.context() as patch:
        for follower in followers:
            patch.setattr(follower, "finish", lambda: False)
            patch.setattr(follower.persistence.writer, "full", True)
        leader.client().ask("SET k v")
        cluster.advance(LOG_TIMEOUT_MIN_MS + 1_000)
        for _ in range(2):
            worker = connect()
            worker.ask("BLPOP jobs 2")
            cluster.advance(3_000)
            if isinstance(worker, Client):
                worker.half_close()
            else:
                worker.end.close()
        patient_worker = connect()
        patient_worker.ask("BLPOP jobs 2")
        cluster.advance(3_000)
    cluster.advance(1_000)
    assert patient_worker.take() == [[b"jobs", b"a"]]
    assert leader.client().ask("LRANGE jobs 0 -1") == [[b"b", b"c"]]


def test_a_transfer_logs_no_blocked_pop_while_most_disks_are_full(
    cluster: Cluster, leader: VirtualNode
) -> None:
    leader.client().ask("RPUSH jobs a b c")
    with pytest.MonkeyPatch.context() as patch:
        for follower in cluster.followers():
            patch.setattr(follower, "finish", lambda: False)
            patch.setattr(follower.persistence.writer, "full", True)
        leader.client().ask("SET k v")
        cluster.advance(LOG_TIMEOUT_MIN_MS + 1_000)
        worker = leader.client()
        worker.ask("BLPOP jobs 2")
        leader.group.driver.transfer()
        cluster.advance(5_000)
        assert not leader.group.driver.transferring
        worker.half_close()
    cluster.advance(3_000)
    assert cluster.elect().client().ask("LRANGE jobs 0 -1") == [[b"a", b"b", b"c"]]


def test_sigterm_loses_no_job_of_a_blocked_worker_while_most_disks_are_full(
    cluster: Cluster, leader: VirtualNode
) -> None:
    """The leader's own worker is disconnected, and the other workers continue at the next leader."""
    followers = cluster.followers()
    own_worker = leader.client()
    other_workers = [followers[0].client(), VirtualProxy(cluster).client()]
    leader.client().ask("RPUSH jobs a b c")
    for worker in other_workers:
        assert worker.ask("INCR opens-a-session")
    with pytest.MonkeyPatch.context() as patch:
        for follower in followers:
            patch.setattr(follower, "finish", lambda: False)
            patch.setattr(follower.persistence.writer, "full", True)
        leader.client().ask("SET k v")
        cluster.advance(LOG_TIMEOUT_MIN_MS + 1_000)
        for worker in (own_worker, *other_workers):
            assert worker.ask("BLPOP jobs 0") == []
        stop = VirtualStop(leader)
        while not stop.is_over:
            cluster.advance(100)
        assert own_worker.transport.closed
        assert own_worker.take() == []
        cluster.crash(leader.id)
        for follower in followers:
            follower.peer_events.on_disconnect(leader.id)
    cluster.boot(leader.id).advance(3_000)
    assert sorted(worker.take() for worker in other_workers) == [[[b"jobs", b"a"]], [[b"jobs", b"b"]]]
    assert cluster.elect().client().ask("LRANGE jobs 0 -1") == [[b"c"]]


def test_a_late_report_of_a_full_disk_does_not_postpone_the_refusal(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader.client().ask("RPUSH jobs a")
    for follower in cluster.followers():
        monkeypatch.setattr(follower, "finish", lambda: False)
        monkeypatch.setattr(follower.persistence.writer, "full", True)
    leader.client().ask("SET k v")
    cluster.advance(LOG_TIMEOUT_MIN_MS / 2)
    with pytest.MonkeyPatch.context() as patch:
        for follower in cluster.followers():
            patch.setattr(follower.persistence.writer, "full", False)
        cluster.advance(1000 * full_disks.VALID_S + 200)
    cluster.advance(LOG_TIMEOUT_MIN_MS / 2)
    [refusal] = leader.client().ask("LPOP jobs")
    assert refusal.startswith("-MISCONF too many disks are full")


def test_a_waiter_goes_on_waiting_if_its_attempt_does_not_fit_on_the_disk(
    single: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(size: int) -> None:
        raise OutOfSpace("MISCONF the entry does not fit")

    worker = single.client()
    producer = single.client()
    worker.ask("BLPOP jobs 0")
    with monkeypatch.context() as patch:
        patch.setattr(single.persistence.disk, "check_entry", refuse)
        assert producer.ask("RPUSH jobs refused") == ["-MISCONF the entry does not fit"]
    assert producer.ask("RPUSH jobs a") == [1]
    assert worker.take() == [[b"jobs", b"a"]]
    assert b"cmdstat_blpop:calls=1," in worker.ask("INFO commandstats")[0]
