"""What becomes of a relayed connection at the switch, and when its proxy stops, in virtual time."""

import hashlib

import pytest

from ironkv.modules.migration.proxy import seen_scripts
from ironkv.modules.migration.proxy.sliced_wait import SlicedWait
from ironkv.proxy.cluster import link_queue
from ironkv.proxy.cluster.link import encode
from ironkv.state.commands.table import find
from tests.modules.migration.proxy.virtual import AT_SOURCE, ModelSource, VirtualRelay, follow, switch
from tests.support.virtual_cluster import Cluster


@pytest.fixture
def source() -> ModelSource:
    return ModelSource()


@pytest.fixture
def proxy(cluster: Cluster, source: ModelSource) -> VirtualRelay:
    relay = VirtualRelay(cluster, source)
    follow(cluster)
    return relay


def test_login_database_and_protocol_move(cluster: Cluster, proxy: VirtualRelay, source: ModelSource) -> None:
    source.has_password = True
    cluster.leader().client().ask("ACL SETUSER app on >secret ~* +@all")
    client = proxy.client()
    assert client.ask("HELLO 3 AUTH app secret", "SELECT 2", b"SET k " + b"v" * 20_000) == 3 * AT_SOURCE
    stranger = proxy.client()
    stranger.ask("AUTH app other")
    switch(cluster)
    assert {b"user=app", b"db=2", b"resp=3"} <= {*client.ask("CLIENT INFO")[0].split()}
    assert stranger.is_closed
    assert stranger.take()[0].startswith("-WRONGPASS")


def test_no_large_request_is_buffered_before_the_login(proxy: VirtualRelay, source: ModelSource) -> None:
    source.has_password = True
    assert "unauthenticated" in proxy.client().raw(b"*1\r\n$100000\r\n").take()[0]


def test_a_pipeline_continues_within_a_request(
    cluster: Cluster, proxy: VirtualRelay, source: ModelSource
) -> None:
    wire = encode([[b"RPUSH", b"k", b"a"], [b"RPUSH", b"k", b"b"]])
    client = proxy.client().raw(wire[:-5])
    switch(cluster)
    assert client.raw(wire[-5:]).take() == [*AT_SOURCE, 1]
    assert source.executed == [b"a"]


@pytest.mark.parametrize(("delay_ms", "expected"), [(6_000, [*AT_SOURCE, 1]), (11_000, [])])
def test_a_late_reply_is_awaited_until_the_failover_timeout(
    cluster: Cluster, proxy: VirtualRelay, source: ModelSource, delay_ms: int, expected: list[object]
) -> None:
    client = proxy.client()
    client.ask("GET k")
    source.connections[0].end.pause_reading()
    client.send("RPUSH k sent").send("RPUSH k held")
    switch(cluster)
    cluster.advance(delay_ms)
    source.connections[0].end.resume_reading()
    cluster.advance(100)
    assert client.take() == expected
    assert client.is_closed == (not expected)


@pytest.mark.parametrize(("first", "result"), [("GET k", [1, 2]), ("WATCH k", None)])
def test_a_transaction_moves_whole(cluster: Cluster, proxy: VirtualRelay, first: str, result: object) -> None:
    client = proxy.client()
    client.ask(first, "MULTI", "RPUSH k a")
    switch(cluster)
    assert client.ask("RPUSH k b", "EXEC") == [b"QUEUED", result]


def test_a_blocked_command_moves_with_what_follows(
    cluster: Cluster, proxy: VirtualRelay, source: ModelSource
) -> None:
    client = proxy.client().send("INCR before", "BLPOP jobs 0", "INCR after")
    limited = proxy.client().send("BLPOP other 5")
    cluster.advance(2_500)
    switch(cluster)
    cluster.leader().client().ask("RPUSH jobs job")
    cluster.advance(900)
    assert client.take() == [*AT_SOURCE, [b"jobs", b"job"], 1]
    assert source.executed == [b"before"]
    assert not limited.take()
    cluster.advance(250)
    assert limited.take() == [None]


def test_blocked_clients_may_wait_for_their_links_longer_than_the_failover_timeout(
    cluster: Cluster, source: ModelSource, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(link_queue, "BLOCKED_MAX", 1)
    proxy = VirtualRelay(cluster, source, failover_timeout_s=2.0)
    follow(cluster)
    workers = [proxy.client().send("BLPOP jobs 0") for _ in range(8)]
    cluster.advance(500)
    proxy.connect_s = 0.5
    switch(cluster)
    cluster.leader().client().ask("RPUSH jobs" + " job" * 8)
    cluster.advance(6_000)
    assert [worker.take() for worker in workers] == [[[b"jobs", b"job"]]] * 8


def test_a_blocked_command_that_has_taken_an_element_does_not_move(
    cluster: Cluster, proxy: VirtualRelay, source: ModelSource
) -> None:
    client = proxy.client()
    client.ask("GET k")
    source.connections[0].end.pause_reading()
    client.send("BLPOP jobs 0")
    switch(cluster)
    source.connections[0].end.write(encode([[b"jobs", b"old"]]))
    cluster.advance(100)
    assert client.take() == [[b"jobs", b"old"]]


def test_slices_add_up_to_the_timeout(cluster: Cluster, proxy: VirtualRelay) -> None:
    client = proxy.client().send("BLPOP jobs 2.5")
    cluster.advance(2_450)
    assert not client.take()
    cluster.advance(100)
    assert client.take() == [None]


def test_no_slice_of_an_xread_skips_entries() -> None:
    args = b"XREAD BLOCK 0 STREAMS a b c $ 5 $".split()
    wait = SlicedWait(find(args), args, 0.0)
    for key, entries in ((b"c", b"*0\r\n"), (b"a", b"*1\r\n*2\r\n$3\r\n7-1\r\n*0\r\n")):
        assert wait.next_request(0.0, None)[:2] == [b"XREVRANGE", key]
        assert wait.take(entries, 0.0)
    assert b" ".join(wait.next_request(0.0, None)).endswith(b"BLOCK 1000 STREAMS a b c 7-1 5 0-0")
    assert not wait.take(b"*-1\r\n", 0.5), "so early a null is the result of CLIENT UNBLOCK"


def test_a_blocked_client_that_leaves_takes_nothing(proxy: VirtualRelay, source: ModelSource) -> None:
    proxy.client().send("BLPOP jobs 0").end.close()
    proxy.cluster.settle()
    assert not source.connections[0].end.is_open


def test_a_tracking_client_completes_its_pipeline_and_is_closed(
    cluster: Cluster, proxy: VirtualRelay
) -> None:
    client = proxy.client()
    client.ask("HELLO 3", "CLIENT TRACKING ON REDIRECT 77")
    client.send("INCR n", "BLPOP jobs 0.5", "INCR n")
    switch(cluster)
    cluster.advance(1_000)
    assert client.take() == [*AT_SOURCE, None, [b"invalidate", None], 1]
    assert client.is_closed


def test_the_newest_scripts_move(
    cluster: Cluster, proxy: VirtualRelay, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(seen_scripts, "SCRIPTS_MAX", 2)
    first, second, third = (hashlib.sha1(b"return(%d)" % number).hexdigest() for number in (1, 2, 3))
    client = proxy.client()
    client.ask("EVAL return(1) 0", "eval return(2) 0", "SCRIPT LOAD return(3)")
    client.send("BLPOP jobs 0.5", f"SCRIPT EXISTS {first} {second} {third}")
    switch(cluster)
    assert client.take() == [None, [0, 1, 1]]


def test_scripts_move_although_the_leader_dies_at_the_switch(
    cluster: Cluster, proxy: VirtualRelay, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = proxy.client()
    client.ask("EVAL return(1) 0")
    with monkeypatch.context() as patch:
        patch.setattr(seen_scripts, "encode", lambda _: b"")  # nothing reaches this leader
        switch(cluster)
    client.send(f"EVALSHA {hashlib.sha1(b'return(1)').hexdigest()} 0")
    proxy.fail_over()
    cluster.advance(1_000)
    assert client.take() == [1]


def test_a_proxy_that_stops_cuts_no_pipeline(
    cluster: Cluster, proxy: VirtualRelay, source: ModelSource
) -> None:
    sending = proxy.client().send("INCR a")
    blocked = proxy.client().send("INCR b", "BLPOP jobs 0", "INCR c")
    worker = proxy.client().send("BLPOP jobs 0")
    proxy.proxy.drain()
    cluster.advance(100)
    sending.send("INCR d")
    assert b"d" not in source.executed, "the reply would let the client begin another pipeline"
    cluster.advance(1_500)
    assert sending.take() == 2 * AT_SOURCE
    assert blocked.take() == [*AT_SOURCE, None, *AT_SOURCE]
    assert not worker.take()
    assert not proxy.proxy.clients
