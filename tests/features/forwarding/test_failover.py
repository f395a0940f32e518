"""Exactly once through a change of leader, for the clients of a follower and of the former leader."""

from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest

from ironkv.admin.client.connection import encode
from ironkv.errors import UNKNOWN
from ironkv.features.forwarding.forwarder import LINK_LOST
from ironkv.features.sessions import sessions
from ironkv.replication.writes import proposals
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from tests.support.virtual_cluster import Client, Cluster, Maker

pytestmark = pytest.mark.extended

SCRIPT = "EVAL redis.call('incr','n');return(redis.call('time')and(redis.call('get','n'))) 0"
CASES: dict[str, tuple[list[str], list[Any], bytes]] = {
    "write": (["INCR n"], [1], b"1"),
    "pipeline": (
        ["INCR n", "GET n", "SET n", "INCRBY n x", "SETNX n 0", "INCR n", "GET n"],
        [1, b"1", "-ERR", "-ERR", 0, 2, b"2"],
        b"2",
    ),
    "no-ops in front of a write": (
        ["DEL n", "RPOP none", "SET jobs x NX", "INCR n", "SET n 5 NX", "DEL none"],
        [0, None, None, 1, None, 0],
        b"1",
    ),
    "transaction": (["MULTI", "INCR n", "INCR n", "EXEC"], [b"OK", b"QUEUED", b"QUEUED", [1, 2]], b"2"),
    "transaction with reads": (
        ["MULTI", "INCR n", "GET n", "PING", "CLIENT GETNAME", "INCR n", "EXEC"],
        [b"OK", *[b"QUEUED"] * 5, [1, b"1", b"PONG", None, 2]],
        b"2",
    ),
    "scripts": ([SCRIPT, "INCR n", SCRIPT], [b"1", 2, b"3"], b"3"),
    "databases": (["INCR n", "SELECT 1", "INCRBY n 5", "SELECT 0", "INCR n"], [1, b"OK", 5, b"OK", 2], b"2"),
    "pop": (["BLPOP jobs 0", "INCR n", "LLEN jobs"], [[b"jobs", b"a"], 1, 1], b"1"),
    "group without waiting": (
        ["XREADGROUP GROUP g c COUNT 1 STREAMS s >", "INCR n"],
        [[[b"s", [[b"1-1", [b"f", b"v"]]]]], 1],
        b"1",
    ),
    "transactions": (
        ["MULTI", "INCR n", "EXEC", "GET n", "MULTI", "GET n", "INCR n", "EXEC"],
        [b"OK", b"QUEUED", [1], b"1", b"OK", b"QUEUED", b"QUEUED", [b"1", 2]],
        b"2",
    ),
    "group": (
        ["XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS s >", "INCR n"],
        [[[b"s", [[b"1-1", [b"f", b"v"]]]]], 1],
        b"1",
    ),
}
"""Requests, their replies, and the value of `n` afterwards."""


def _boot(make_cluster: Maker, **more: Any) -> Cluster:
    cluster = make_cluster(on_follower_write="forward", **more).boot()
    cluster.elect("node1")
    setup = ["RPUSH jobs a b", "XADD s 1-1 f v", "XADD s 1-2 f v", "XGROUP CREATE s g 0"]
    assert len(cluster.nodes["node2"].client().ask(*setup)) == len(setup)  # this also opens the session
    return cluster.advance(100)


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    return _boot(make_cluster)


def _kill(cluster: Cluster, name: str = "node1") -> None:
    cluster.crash(name)
    for pair in cluster.wires:
        if pair[0] == name:
            cluster.wires[pair].clear()
    for node in cluster.nodes.values():
        node.peer_events.on_disconnect(name)


def _commit_without_reply(cluster: Cluster) -> None:
    """Let node1 commit with node3 what node2 forwards, and kill it before node2 hears anything."""
    cluster.cut.add(("node1", "node2"))
    cluster.settle()
    _kill(cluster)
    cluster.heal()


def _lose_before_commit(cluster: Cluster) -> None:
    cluster.cut |= {("node1", "node2"), ("node1", "node3")}
    cluster.settle()
    _kill(cluster)
    cluster.heal()


def _stop_before_arrival(cluster: Cluster) -> None:
    """Suspend the leader with the request in its socket. Later it continues, and even leads again."""
    cluster.nodes["node1"].pause()
    cluster.cut.add(("node2", "node1"))
    cluster.advance(4_000)
    cluster.nodes["node1"].resume()
    cluster.elect("node3")
    cluster.elect("node1")
    cluster.heal()


def _break_link(cluster: Cluster) -> None:
    """Lose the replies with a connection. The leader stays the same."""
    cluster.cut.add(("node1", "node2"))
    cluster.settle()
    cluster.wires["node1", "node2"].clear()
    cluster.nodes["node1"].peer_events.on_disconnect("node2")
    cluster.nodes["node2"].peer_events.on_disconnect("node1")
    cluster.heal()
    cluster.nodes["node1"].peer_events.on_connect("node2")
    cluster.nodes["node2"].peer_events.on_connect("node1")


def _check(cluster: Cluster, client: Client, case: str) -> None:
    _, replies, value = CASES[case]
    cluster.advance(2_000)
    assert [each[:4] if isinstance(each, str) else each for each in client.take()] == replies
    assert client.ask("GET n") == [value]
    cluster.advance(100)
    assert len({digest_of_keyspace(node.group.keyspace) for node in cluster.nodes.values()}) == 1


FAULTS = [_commit_without_reply, _lose_before_commit, _stop_before_arrival, _break_link]


@pytest.mark.sweep
@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize("fault", FAULTS)
def test_request_to_a_follower_happens_once(
    cluster: Cluster, fault: Callable[[Cluster], None], case: str
) -> None:
    client = cluster.nodes["node2"].confirmed_client().send(*CASES[case][0])
    fault(cluster)
    _check(cluster, client, case)


@pytest.mark.sweep
@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize("is_replicated", [False, True])
def test_request_to_a_deposed_leader_happens_once(cluster: Cluster, is_replicated: bool, case: str) -> None:
    cluster.isolate("node1")
    client = cluster.nodes["node1"].client().send(*CASES[case][0])
    cluster.settle()
    if is_replicated:
        cluster.deliver("node1", "node2")
    cluster.advance(3_000)
    assert cluster.leader().id != "node1"
    cluster.heal()
    _check(cluster, client, case)


def test_observer_of_a_write_is_told_if_its_client_leaves_a_deposed_leader_that_leads_again(
    cluster: Cluster,
) -> None:
    cluster.isolate("node1")
    node = cluster.nodes["node1"]
    client = node.client()
    seen: list[object] = []
    client.connection.observe_next_reply(seen.append)
    client.send("INCR n")
    cluster.advance(3_000)
    assert cluster.leader().client().ask("CLIENT PAUSE 60000 WRITE") == [b"OK"]
    cluster.heal()
    cluster.advance(200)  # node1 learns that its batch is refused, and forwards the INCR, which waits

    def vanish_if_leading() -> None:
        if node.leading:
            client.vanish()

    node.group.events.role_changed.subscribe(vanish_if_leading)
    cluster.elect("node1")
    cluster.advance(1_000)
    assert [str(reply) for reply in seen] == [UNKNOWN]


def test_writes_of_a_deposed_leader_beyond_the_new_log_need_no_further_entry(cluster: Cluster) -> None:
    cluster.isolate("node1")
    clients = [cluster.nodes["node1"].client() for _ in range(4)]
    for client in clients:
        client.send("SET k v")
        cluster.nodes["node1"].proposals.close_batch()
        client.send("FLUSHDB")
        cluster.advance(20)
    cluster.advance(2_000).heal()
    cluster.advance(500)
    assert [client.take() for client in clients] == [[b"OK", b"OK"]] * 4


@pytest.mark.parametrize(
    ("requests", "reply"),
    [
        (["GET k"], b"one"),
        (["MULTI", "GET k", "EXEC"], [b"one"]),
        (["SELECT 2", "GET k"], b"two"),
        (["SELECT 0", "GET k"], b"zero"),
    ],
)
def test_read_behind_a_refused_write_keeps_its_database(
    cluster: Cluster, requests: list[str], reply: Any
) -> None:
    """The last write of its batch is that of a client in another database."""
    client = cluster.nodes["node1"].client()
    other = cluster.nodes["node1"].client()
    client.ask("SET k zero", "SELECT 2", "SET k two", "SELECT 1", "SET k one")
    other.ask("SELECT 3", "SET k three")
    cluster.isolate("node1")
    client.send("INCR n")
    other.send("INCR n")
    client.send(*requests)
    cluster.advance(2_000).heal()
    cluster.advance(500)
    assert (client.take()[-1], other.take()) == (reply, [1])


def test_read_that_waits_for_an_expiry_keeps_its_database(cluster: Cluster) -> None:
    client = cluster.nodes["node1"].client()
    client.ask("SET k zero", "SELECT 1", "SET k one", "SET short x PX 1")
    cluster.isolate("node1")
    cluster.advance(2)
    client.send("MGET short k")
    cluster.advance(2_000).heal()
    cluster.advance(500)
    assert client.take() == [[None, b"one"]]


def test_message_behind_a_refused_write_waits_for_it(cluster: Cluster) -> None:
    node = cluster.nodes["node1"]
    subscriber = node.client()
    subscriber.ask("SUBSCRIBE c")
    cluster.isolate("node1")
    client = node.client().send("INCR n", "PUBLISH c done")
    cluster.advance(3_000)
    assert subscriber.take() == []
    cluster.heal()
    cluster.advance(500)
    assert client.take() == [1, 1]
    assert subscriber.take() == [[b"message", b"c", b"done"]]


@pytest.mark.parametrize("succeeds", [True, False])
def test_writes_wait_for_a_transfer_that_the_core_has_begun(
    cluster: Cluster, succeeds: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The core hands over by itself when its disk stalls, and then no gate holds the writes."""
    monkeypatch.setattr(proposals, "ENTRY_COMMANDS", 1)
    leader = cluster.leader()
    cluster.cut.add(("node1", "node2"))
    leader.core.transfer("node2", cluster.now)
    client = leader.client()
    assert client.ask("INCR n", "INCR n", "BLPOP jobs 0") == []
    if succeeds:
        cluster.heal()
    cluster.advance(1000)
    assert client.take() == [1, 2, [b"jobs", b"a"]]
    assert leader.leading is not succeeds


def test_watch_of_a_deposed_leader_fails(cluster: Cluster) -> None:
    client = cluster.nodes["node1"].client()
    client.ask("WATCH n")
    cluster.isolate("node1")
    client.send("MULTI", "INCR n", "EXEC", "GET n")
    cluster.advance(2_000).heal()
    cluster.advance(500)
    assert client.take() == [b"OK", b"QUEUED", None, None]


@pytest.mark.parametrize("fault", [_commit_without_reply, _lose_before_commit])
def test_transaction_publishes_once(cluster: Cluster, fault: Callable[[Cluster], None]) -> None:
    subscriber = cluster.nodes["node3"].client()
    subscriber.ask("SUBSCRIBE c")
    client = cluster.nodes["node2"].confirmed_client().send("MULTI", "INCR n", "PUBLISH c done", "EXEC")
    fault(cluster)
    cluster.advance(2_000)
    assert client.take()[-1][0] == 1
    assert subscriber.take() == [[b"message", b"c", b"done"]]


@pytest.mark.parametrize("fault", [_commit_without_reply, _lose_before_commit])
@pytest.mark.parametrize("lines", ["INCR n;PUBLISH c {}", "MULTI;INCR n;PUBLISH c {};EXEC"])
def test_pipeline_publishes_once_and_in_order(
    cluster: Cluster, fault: Callable[[Cluster], None], lines: str
) -> None:
    subscriber = cluster.nodes["node3"].client()
    subscriber.ask("SUBSCRIBE c")
    pipeline = [line for number in range(3) for line in lines.format(number).split(";")]
    client = cluster.nodes["node2"].confirmed_client().send(*pipeline)
    fault(cluster)
    cluster.advance(2_000)
    assert client.take()[-1] in (1, [3, 1])
    assert [message[2] for message in subscriber.take()] == [b"0", b"1", b"2"]


def test_transactions_of_a_deposed_leader_publish_once_and_in_order(cluster: Cluster) -> None:
    subscriber = cluster.nodes["node1"].client()
    subscriber.ask("SUBSCRIBE c")
    cluster.isolate("node1")
    lines = "MULTI;INCR n;PUBLISH c 0;EXEC;MULTI;PUBLISH c 1;EXEC;PUBLISH c 2"
    cluster.nodes["node1"].client().send(*lines.split(";"))
    cluster.advance(3_000).heal()
    cluster.advance(500)
    assert [message[2] for message in subscriber.take()] == [b"0", b"1", b"2"]


@pytest.mark.parametrize("node", ["node1", "node2"])
@pytest.mark.parametrize("request_", ["BLPOP none 3", "XREAD BLOCK 3000 STREAMS s $", "BZMPOP 3 1 none MIN"])
def test_blocked_client_keeps_its_remaining_timeout(cluster: Cluster, node: str, request_: str) -> None:
    client = cluster.nodes[node].client().send(request_)
    ends_ms = cluster.now + 3_000
    cluster.advance(1_000).elect("node3")
    cluster.advance(ends_ms - 100 - cluster.now)
    assert client.take() == []
    cluster.advance(200)
    assert client.take() == [None]


@pytest.mark.parametrize("node", ["node1", "node2"])
def test_reader_of_a_stream_gets_what_was_added_during_the_failover(cluster: Cluster, node: str) -> None:
    client = cluster.nodes[node].client()
    client.ask("XREAD BLOCK 0 STREAMS s $")
    cluster.isolate(node)
    cluster.advance(2_000)
    cluster.leader().client().ask("XADD s 2-1 f new")
    cluster.heal()
    cluster.advance(1_000)
    assert client.take() == [[[b"s", [[b"2-1", [b"f", b"new"]]]]]]


def test_element_for_a_blocked_client_survives_the_leader(cluster: Cluster) -> None:
    client = cluster.nodes["node2"].confirmed_client()
    client.ask("BLPOP later 0")
    cluster.nodes["node1"].client().send("RPUSH later x y")
    _commit_without_reply(cluster)
    cluster.advance(2_000)
    assert client.take() == [[b"later", b"x"]]
    assert client.ask("LRANGE later 0 -1") == [[b"y"]]


def test_kept_replies_arrive_in_a_snapshot(make_cluster: Maker) -> None:
    """The node that answers has never seen the entry."""
    cluster = _boot(make_cluster, snapshot={"trailing_log_entries": 0})
    client = cluster.nodes["node2"].confirmed_client().send("INCR n")
    cluster.cut.add(("node1", "node2"))
    cluster.settle()
    for name in ("node1", "node3"):
        cluster.nodes[name].client().send("SAVE")
    cluster.advance(200)
    cluster.crash("node3")
    cluster.boot("node3")
    assert cluster.nodes["node3"].persistence.journal.first_index > 1
    _kill(cluster)
    cluster.heal()
    cluster.advance(3_000)
    assert client.take() == [1]


def test_only_the_reply_that_is_too_large_is_unknown(make_cluster: Maker) -> None:
    cluster = _boot(make_cluster, max_kept_reply=100)
    client = cluster.nodes["node2"].confirmed_client()
    client.ask("SETRANGE big 100 x")
    client.send("INCR n", "GETSET big y", "INCR n")
    _commit_without_reply(cluster)
    cluster.advance(2_000)
    first, large, last = client.take()
    assert (first, large[:8], last) == (1, "-UNKNOWN", 2)


def test_reply_of_a_megabyte_is_kept_and_continued(cluster: Cluster) -> None:
    client = cluster.nodes["node2"].confirmed_client()
    client.ask("SETRANGE big 1999999 x")
    client.transport.stuck = True
    client.send("GETDEL big")
    cluster.settle()
    assert 0 < len(client.transport.sent) < 2_000_000
    _kill(cluster)
    client.transport.stuck = False
    client.transport.drain()
    cluster.advance(2_000)
    assert client.take() == [bytes(1_999_999) + b"x"]


@pytest.mark.usefixtures("timeouts_without_a_leader")
def test_outcome_is_unknown_after_the_failover_timeout(cluster: Cluster) -> None:
    client = cluster.nodes["node2"].confirmed_client().send("INCR n", "GET n")
    _commit_without_reply(cluster)
    _kill(cluster, "node3")
    cluster.advance(9_800)
    assert client.take() == []
    cluster.advance(400)
    assert client.take() == [
        f"-{LINK_LOST}",
        "-CLUSTERDOWN the leader was lost before it answered this read: retry it",
    ]


def test_a_write_fails_if_each_link_breaks_before_the_session_is_open(make_cluster: Maker) -> None:
    """Behind a wrong MTU, the leader's answer is stuck behind a large entry until the link is replaced."""
    cluster = make_cluster(on_follower_write="forward").boot()
    cluster.elect("node1")
    follower = cluster.nodes["node2"]
    client = follower.confirmed_client()
    follower.group.channel.send = Mock()  # type: ignore[method-assign]
    client.send("INCR n")
    for _ in range(4):
        cluster.advance(4_000)
        follower.peer_events.on_disconnect("node1")
        follower.peer_events.on_connect("node1")
    assert client.take()[0].startswith("-CLUSTERDOWN the leader is node1")


def test_ended_session_never_repeats_a_write(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    client = cluster.nodes["node2"].confirmed_client().send("INCR n")
    cluster.cut.add(("node1", "node2"))
    cluster.settle().wires["node1", "node2"].clear()
    cluster.isolate("node2")
    monkeypatch.setattr(sessions, "IDLE_MS", 1_000)
    cluster.elect("node3")
    cluster.advance(4_000).wires["node1", "node2"].clear()
    assert not cluster.leader().group.keyspace.tables.sessions.reply_limits
    cluster.heal()
    cluster.advance(500)
    assert client.take() == [f"-{UNKNOWN}"]
    assert client.ask("INCR n") == [2], "in a new session"


def test_run_of_a_deleted_user_is_not_sent_as_the_default_user(cluster: Cluster) -> None:
    admin = cluster.nodes["node3"].client()
    client = cluster.nodes["node2"].confirmed_client()
    admin.ask("ACL SETUSER app on nopass ~n +@all")
    client.ask("AUTH app any")
    forwarder = cluster.nodes["node2"].features.forwarding.forwarder
    forwarder._leaving.add("node1")
    client.send("INCR n")
    admin.ask("ACL DELUSER app")
    forwarder._leaving.clear()
    cluster.advance(200)
    assert admin.ask("GET n") == [None]


def test_write_through_a_follower_takes_two_round_trips(cluster: Cluster) -> None:
    client = cluster.nodes["node2"].confirmed_client().raw(encode(["SET", "k", "v"]))
    hops = 0
    while not client.transport.sent and hops < 10:
        while cluster.turn() | any([node.finish() for node in cluster.nodes.values()]):  # noqa: C419
            pass
        if not client.transport.sent:
            hops += 1
            for pair, count in [(pair, len(frames)) for pair, frames in cluster.wires.items()]:
                cluster.deliver(*pair, count)
    assert hops == 4


@pytest.mark.parametrize("fails_over", [False, True])
def test_skipped_reply_is_dropped_with_all_its_parts(make_cluster: Maker, fails_over: bool) -> None:
    cluster = _boot(make_cluster, max_kept_reply=4_000_000)
    client = cluster.nodes["node2"].confirmed_client()
    client.ask("SETRANGE big 3000000 x")
    before = len(client.transport.sent)
    client.send("CLIENT REPLY SKIP", "GETDEL big", "PING")
    if fails_over:
        _commit_without_reply(cluster)
    cluster.advance(2_000)
    assert client.transport.sent[before : before + 100] == b"+PONG\r\n"


def test_lost_watch_fails_only_its_own_transaction(cluster: Cluster) -> None:
    """The leader is lost after its reply to EXEC has arrived, and before this node has applied the entry."""
    client = cluster.nodes["node2"].confirmed_client()
    node = cluster.nodes["node2"]
    client.ask("WATCH n")
    client.send("MULTI", "INCR n", "EXEC")
    node.group.pin_state(lambda reason: None)
    cluster.settle()
    assert client.take() == [b"OK", b"QUEUED"]
    _kill(cluster)
    node.group.pin_state(None)
    cluster.advance(2_000)
    assert client.take() == [[1]]
    assert client.ask("MULTI", "INCR n", "EXEC")[-1] == [2]


@pytest.mark.usefixtures("timeouts_without_a_leader")
def test_transaction_that_a_follower_refuses_ends_its_watch_at_the_leader(cluster: Cluster) -> None:
    client = cluster.nodes["node2"].confirmed_client()
    client.ask("WATCH n")
    cluster.isolate("node2")
    cluster.advance(1_000)
    client.send("MULTI", "INCR n", "EXEC")
    cluster.advance(10_500).heal()
    assert "CLUSTERDOWN" in client.take()[-1]
    cluster.advance(500).nodes["node1"].client().ask("INCR n")
    assert client.ask("MULTI", "INCR other", "EXEC")[-1] == [1]


def test_watch_that_a_proxy_restores_at_a_former_leader_fails(cluster: Cluster) -> None:
    """That node forwards the WATCH, and cannot tell what has changed before it."""
    client = cluster.nodes["node2"].confirmed_client()
    assert client.ask("WATCH n", "IRONKV WATCHED-SINCE 1 1 0", "MULTI", "INCR n", "EXEC")[-1] is None
    assert client.ask("MULTI", "INCR n", "EXEC")[-1] == [1]


@pytest.mark.parametrize("setting", ["hash-max-listpack-entries 7", "requirepass secret"])
@pytest.mark.parametrize("node", ["node1", "node2"])
def test_shared_setting_needs_only_the_permission_for_config(
    cluster: Cluster, node: str, setting: str
) -> None:
    """The leader gets the command that CONFIG SET logs, from a follower or from its predecessor."""
    client = cluster.nodes[node].client()
    client.ask("ACL SETUSER u on nopass +config")
    assert client.ask("AUTH u x") == [b"OK"]
    cluster.isolate("node1")
    client.send(f"CONFIG SET {setting}")
    cluster.advance(2_000).heal()
    cluster.advance(500)
    assert client.take() == [b"OK"]
    refusals = client.ask(
        "ACL SETUSER default resetpass nopass", "IRONKV THRESHOLDS zset-max-listpack-value 1"
    )
    assert [reply[:7] for reply in refusals] == ["-NOPERM"] * 2


def test_leader_refuses_the_shared_setting_of_a_user_without_config(cluster: Cluster) -> None:
    """The client's node has missed that the user has lost the permission."""
    client = cluster.nodes["node1"].client()
    client.ask("ACL SETUSER u on nopass +config")
    assert client.ask("AUTH u x") == [b"OK"]
    cluster.isolate("node1")
    client.send("CONFIG SET hash-max-listpack-entries 7")
    cluster.advance(2_000)
    cluster.leader().client().ask("ACL SETUSER u -config")
    cluster.heal()
    cluster.advance(500)
    assert client.take() == ["-NOPERM User u has no permissions to run the 'config|set' command"]


@pytest.mark.parametrize("change", ["ACL SETUSER ada on", "MULTI; ACL SETUSER ada on; EXEC"])
def test_change_of_users_that_was_handed_over_delays_no_later_one(make_cluster: Maker, change: str) -> None:
    """A change of users waits for the one in flight, but no batch answers one that was handed over."""
    cluster = make_cluster(on_follower_write="forward").boot()
    node = cluster.elect("node1")
    first = node.client()
    second = node.client()
    cluster.isolate("node1")
    first.ask(*change.split("; "))
    assert second.ask("ACL SETUSER bob on") == []
    cluster.advance(2_500)
    cluster.heal()
    cluster.advance(1_000)
    assert first.take() in ([b"OK"], [[b"OK"]])
    assert second.take() == [b"OK"]

    cluster.leader().client().ask("RAFT TRANSFER node1")
    cluster.advance(1_000)
    assert node.leading
    assert first.ask("ACL DELUSER ada", "CONFIG SET notify-keyspace-events Kg") == [1, b"OK"]


def test_a_node_that_has_missed_its_removal_does_not_wait_for_ever(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = cluster.nodes["node1"]
    removed = cluster.nodes["node2"]
    client = removed.confirmed_client().send("INCR n")
    cluster.turn()
    cluster.wires["node2", "node1"].clear()
    monkeypatch.setattr(leader.group, "is_member", lambda node: node != "node2")
    removed.peer_events.on_disconnect("node1")
    removed.peer_events.on_connect("node1")
    cluster.advance(removed.group.settings.server.failover_timeout_ms + 1_000)
    assert client.take() == [f"-{LINK_LOST}"]
