"""Membership requests, and the behaviour of removed nodes."""

import pytest

from ironkv.errors import FatalError
from ironkv.node.join import check_duplicate_id
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.reply_future import ReplyFuture
from tests.support.virtual_cluster import Maker, VirtualNode


def forward(follower: VirtualNode, request: str) -> list[Reply]:
    """Let a follower forward a membership request without catching up first, as it does for the console.

    Return a list that gets the reply.
    """
    future = follower.group.membership.request(request.encode().split())
    assert isinstance(future, ReplyFuture)
    replies: list[Reply] = []
    future.then(replies.append)
    follower.cluster.settle()
    return replies


def test_removed_node_rejects_local_reads(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect()
    assert leader.client().ask("SET a 1") == [b"OK"]
    gone = cluster.followers()[0]
    cluster.advance(200)
    assert gone.client().ask("READONLY", "GET a") == [b"OK", b"1"]
    order = leader.client().send(f"RAFT REMOVE {gone.id}")
    cluster.advance(200)
    assert order.take() == [b"OK"]
    client = gone.client()
    client.ask("READONLY")
    client.send("GET a")
    cluster.advance(1000)
    (reply,) = client.take()[-1:]
    assert reply.startswith("-CLUSTERDOWN")


def test_removed_node_that_forwards_does_not_wait_for_a_leader(make_cluster: Maker) -> None:
    cluster = make_cluster(on_follower_write="forward").boot()
    leader = cluster.elect()
    gone = cluster.followers()[0]
    leader.client().send(f"RAFT REMOVE {gone.id}")
    cluster.advance(200)
    client = gone.client().send("GET a", "SET a 1")
    cluster.advance(1000)
    assert client.take() == ["-CLUSTERDOWN this node is not a member of the cluster"] * 2


@pytest.mark.parametrize("is_leader", [False, True])
def test_a_removal_that_would_leave_no_majority_is_refused(make_cluster: Maker, is_leader: bool) -> None:
    cluster = make_cluster().boot()
    client = cluster.elect().client()
    down, healthy = cluster.followers()
    cluster.isolate(down.id)
    cluster.advance(3000)
    client.send(f"RAFT REMOVE {client.node.id if is_leader else healthy.id}")
    cluster.advance(31_000)
    assert f"no majority without {down.id}" in client.take()[0]
    client = cluster.leader().client().send(f"RAFT REMOVE {down.id}", "SET a 1")
    cluster.advance(500)
    assert client.take() == [b"OK", b"OK"]


def test_interrupted_membership_request_is_answered_unknown(make_cluster: Maker) -> None:
    """The next leader may have the entry and complete the change."""
    cluster = make_cluster().boot()
    leader = cluster.elect()
    other = cluster.followers()[0]
    cluster.isolate(leader.id)
    order = leader.client().send(f"RAFT REMOVE {other.id}")
    cluster.advance(5000)
    (reply,) = order.take()
    assert reply.startswith("-UNKNOWN")


def test_lagging_node_does_not_confirm_a_removal(make_cluster: Maker) -> None:
    """The follower that forwarded the request does not even know yet that the node was added."""
    cluster = make_cluster().boot()
    leader = cluster.elect()
    behind, other = cluster.followers()
    cluster.cut.add((leader.id, behind.id))
    order = leader.client().send("RAFT ADD node9 10.0.0.1 7009 8009")
    cluster.advance(100)
    assert order.take() == [b"OK"]
    cluster.isolate(leader.id)
    replies = forward(behind, "REMOVE node9")
    cluster.advance(10)
    behind.peer_events.on_disconnect(leader.id)
    assert replies == []
    cluster.advance(10_000)
    (reply,) = replies
    assert str(reply).startswith("UNKNOWN")
    assert "node9" in other.core.configuration.everybody


def test_membership_request_succeeds_although_its_reply_was_lost(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect()
    asked, other = cluster.followers()
    order = leader.client().send("RAFT ADD node9 10.0.0.1 7009 8009")
    cluster.advance(200)
    assert order.take() == [b"OK"]
    cluster.cut.add((leader.id, asked.id))
    replies = forward(asked, "REMOVE node9")
    cluster.advance(100)
    assert "node9" not in other.core.configuration.everybody
    asked.peer_events.on_disconnect(leader.id)
    cluster.isolate(leader.id)
    cluster.wires[leader.id, asked.id].clear()
    cluster.advance(3_000)
    assert replies == [OK]


def test_reply_counts_although_the_link_to_the_leader_broke_first(
    make_cluster: Maker,
) -> None:
    """Each node opens its own connection to the other, and the two do not break together."""
    cluster = make_cluster().boot()
    leader = cluster.elect()
    asked, _ = cluster.followers()
    cluster.cut.add((leader.id, asked.id))
    replies = forward(asked, "ADD node9 10.0.0.1 7009 8009")
    cluster.advance(100)
    asked.peer_events.on_disconnect(leader.id)
    cluster.deliver(leader.id, asked.id)
    cluster.settle()
    assert replies == [OK]


def test_reply_to_a_request_from_before_a_restart_is_ignored(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect()
    asked, other = cluster.followers()
    cluster.cut |= {(other.id, leader.id), (asked.id, leader.id)}
    forward(asked, "ADD node9 10.0.0.1 7009 8009")
    cluster.deliver(asked.id, leader.id)
    cluster.crash(asked.id)
    cluster.boot(asked.id).advance(60)
    assert leader.group.membership.is_busy, "the leader has not yet replied to the old request"
    replies = forward(cluster.nodes[asked.id], f"REMOVE {other.id}")
    cluster.cut.remove((other.id, leader.id))
    cluster.advance(60)
    assert "node9" in leader.state_machine.membership[1].everybody
    assert replies == []


def test_removed_leader_answers_its_writes_in_flight(make_cluster: Maker) -> None:
    """The leader transfers leadership first.

    After its removal, it cannot learn the outcome of its last writes.
    """
    cluster = make_cluster().boot()
    leader = cluster.elect()
    client = leader.client()
    orders = leader.client()
    for name in cluster.names:
        cluster.isolate(name)
    for moment in range(300):
        client.send("INCR writes")
        if moment == 100:
            orders.send(f"RAFT REMOVE {leader.id}")
        on_their_way = {way: len(frames) for way, frames in cluster.wires.items()}
        cluster.advance(1)
        for way, frames in on_their_way.items():
            cluster.deliver(*way, frames)
    cluster.heal()
    cluster.advance(5_000)
    assert orders.take() == [b"OK"]
    replies = client.take()
    assert {reply.split()[0] for reply in replies if type(reply) is str} <= {"-NOTLEADER", "-CLUSTERDOWN"}
    done = [reply for reply in replies if type(reply) is int]
    assert done == list(range(1, len(done) + 1))
    now = cluster.leader()
    assert now is not leader
    assert now.core.configuration.everybody == set(cluster.names) - {leader.id}
    assert now.client().ask("GET writes") == [b"%d" % len(done)]


def test_removed_leader_notices_its_removal_without_a_reply(make_cluster: Maker) -> None:
    """The reply is lost, because the next leader disconnects from a node that is not a member."""
    cluster = make_cluster().boot()
    leader = cluster.elect()
    cluster.advance(100)
    for node in cluster.followers():
        node.links.send_frame = lambda peer, frame: False  # type: ignore[method-assign]
    order = leader.client().send(f"RAFT REMOVE {leader.id}")
    cluster.advance(1_000)
    assert order.take() == [b"OK"]


def test_leader_removes_itself_if_the_transfer_fails(make_cluster: Maker) -> None:
    """The node that should take over does not receive the request."""
    cluster = make_cluster().boot()
    leader = cluster.elect()
    cluster.advance(100)
    order = leader.client().send(f"RAFT REMOVE {leader.id}")
    assert leader.core.transferring_to is not None
    cluster.cut.add((leader.id, leader.core.transferring_to))
    cluster.advance(350)
    assert leader.core.transferring_to is None
    cluster.heal(lose=True)
    cluster.advance(5_000)
    assert order.take() == [b"OK"]
    assert leader.id not in cluster.leader().core.configuration.everybody


def test_transfer_to_the_current_leader_succeeds(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect()
    cluster.advance(100)
    for node in cluster.nodes.values():
        order = node.client().send(f"RAFT TRANSFER {leader.id}")
        cluster.advance(100)
        assert order.take() == [b"OK"]
    assert cluster.leader() is leader


def test_restarted_node_is_not_taken_for_a_duplicate() -> None:
    """The node lost its disk, and restarts before the others notice.

    They know the address that it announces.
    """
    mine = {("10.0.0.1", 7000), ("node.example", 6379)}
    member = {"id": "node1", "host": "node.example", "port": 6379, "online": 1}
    check_duplicate_id("node1", mine, [member])
    check_duplicate_id("node1", mine, [{**member, "port": 6380, "online": 0}])
    with pytest.raises(FatalError, match=r"node1 is already a member and runs at node\.example:6380"):
        check_duplicate_id("node1", mine, [{**member, "port": 6380}])


def test_snapshot_rolls_back_an_uncommitted_removal(make_cluster: Maker) -> None:
    """When the old leader leads again, it must not complete the removal.

    It began to remove node3 while it was isolated. The others continued without that entry, and sent it a
    snapshot.
    """
    cluster = make_cluster(snapshot={"trailing_log_entries": 0, "trailing_log_bytes": 0}).boot()
    old = cluster.elect("node1")
    assert old.client().ask("SET a 1") == [b"OK"]
    cluster.advance(200)
    cluster.isolate("node1")
    order = old.client().send("RAFT REMOVE node3")
    cluster.advance(2000)
    new = cluster.leader()
    assert new is not old
    for n in range(20):
        assert new.client().ask(f"SET key{n} 1") == [b"OK"]
    for node in (new, *[each for each in cluster.followers() if each is not old]):
        assert node.persistence.begin()
    cluster.advance(3000)
    assert new.journal.first_index > 10
    cluster.heal(lose=True)
    cluster.advance(6000)
    assert order.take()[0].startswith("-UNKNOWN")
    assert old.state_machine.applied == new.state_machine.applied
    assert not old.core.configuration.joint
    new.client().ask("RAFT TRANSFER node1")
    cluster.advance(1000)
    assert cluster.leader() is old
    for node in cluster.nodes.values():
        assert node.core.configuration.everybody == {"node1", "node2", "node3"}


def test_standalone_node_cannot_bring_its_data_into_a_cluster(make_cluster: Maker) -> None:
    """No other member has its entries. A cluster id in its log would make it look like a member."""
    cluster = make_cluster(1)
    for _ in range(2):
        cluster.boot()
        assert cluster.elect().client().ask("SET a 1") == [b"OK"]
        cluster.advance(500)
        cluster.crash("node1")
    cluster.names += ["node2", "node3"]
    with pytest.raises(FatalError, match=r"belongs to members \[\], but the settings name .* --joinable"):
        cluster.boot("node1")


@pytest.mark.parametrize("node", ["node9", "node2"])
@pytest.mark.parametrize(("ports", "taken"), [("7002 8002", 7002), ("7009 8002", 8002), ("8002 8009", 8002)])
def test_address_of_another_member_is_refused(make_cluster: Maker, node: str, ports: str, taken: int) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect("node1")
    before = leader.core.configuration
    for asked in (leader, cluster.nodes["node2"]):
        assert asked.client().ask(f"RAFT ADD {node} 10.0.0.1 {ports}") == [
            f"-ERR membership cannot be changed: 10.0.0.1:{taken} is an address of the member node3"
        ]
    assert leader.core.configuration == before
    assert leader.client().ask(f"RAFT ADD {node} 10.0.0.2 {ports}") == [b"OK"]
