"""Logins at a node whose users are old."""

from __future__ import annotations

import shutil
from functools import partial

import pytest

from tests.node.virtual import Client, Maker, VirtualNode


@pytest.mark.parametrize("has_lost_disk", [False, True])
def test_login_without_the_password_ends_when_the_node_catches_up(
    make_cluster: Maker, has_lost_disk: bool
) -> None:
    cluster = make_cluster(on_follower_write="forward").boot()
    admin = cluster.elect().client()
    admin.send("CONFIG SET requirepass pw")
    cluster.advance(300)
    assert admin.take() == [b"OK"]
    follower = cluster.followers()[0]
    cluster.crash(follower.id)
    if has_lost_disk:
        shutil.rmtree(follower.settings.node.data_dir)
    node = cluster.boot(follower.id).nodes[follower.id]
    idle = node.client()
    writer = node.client().send("SET a stranger")
    assert idle.send("ECHO hello").take() == [b"hello"]
    cluster.advance(1_000)
    assert idle.transport.aborted
    assert writer.transport.aborted
    assert admin.ask("GET a") == [None]
    assert node.client().ask("AUTH pw", "PING") == [b"OK", b"PONG"]


@pytest.mark.parametrize("watching", ["MONITOR", "HELLO 3; CLIENT TRACKING ON BCAST"])
def test_stranger_stops_watching_when_an_empty_node_learns_the_rules(
    make_cluster: Maker, watching: str
) -> None:
    cluster = make_cluster().boot()
    cluster.elect().client().send("ACL SETUSER default resetkeys ~public:* -@all +get")
    cluster.advance(300)
    follower = cluster.followers()[0]
    cluster.crash(follower.id)
    shutil.rmtree(follower.settings.node.data_dir)
    node = cluster.boot(follower.id).nodes[follower.id]
    stranger = node.client()
    assert stranger.send(*watching.split("; ")).take()[-1] == b"OK"
    cluster.advance(1_000)
    assert stranger.transport.aborted
    assert node.client().ask("GET public:a") == [None]


def test_node_with_a_new_disk_forwards_although_another_voter_is_away(make_cluster: Maker) -> None:
    cluster = make_cluster(5, on_follower_write="forward").boot()
    cluster.elect()
    away, replaced = cluster.followers()[:2]
    cluster.crash(away.id)
    cluster.crash(replaced.id)
    shutil.rmtree(replaced.settings.node.data_dir)
    node = cluster.boot(replaced.id).nodes[replaced.id]
    client = node.client().send("SET a 1")
    cluster.advance(2_000)
    assert node.core.recovering
    assert client.take() == [b"OK"]


def test_snapshot_that_skips_a_deletion_closes_the_connections_of_that_user(make_cluster: Maker) -> None:
    cluster = make_cluster(snapshot={"trailing_log_entries": 0, "trailing_log_bytes": 0}).boot()
    leader = cluster.elect()
    leader.client().send("ACL SETUSER ada on >old +@all")
    cluster.advance(300)
    follower = cluster.followers()[0]
    ada = follower.client()
    assert ada.ask("AUTH ada old") == [b"OK"]
    cluster.isolate(follower.id)
    leader.client().send("ACL DELUSER ada", "ACL SETUSER ada on >new +@all")
    cluster.advance(5_000)
    assert leader.persistence.begin()
    cluster.advance(3_000)
    assert leader.journal.first_index > follower.core.last_index + 2
    cluster.heal(lose=True)
    cluster.advance(3_000)
    assert ada.transport.aborted


@pytest.mark.parametrize("requests", ["CONFIG SET requirepass pw", "MULTI; ACL SETUSER default >pw; EXEC"])
def test_node_that_returns_first_serves_nothing_without_the_password(
    make_cluster: Maker, requests: str
) -> None:
    cluster = make_cluster().boot()
    cluster.elect("node1").client().send("SET secret 1", *requests.split("; "))
    cluster.advance(300)
    for name in cluster.names:
        cluster.crash(name)
    stranger = cluster.boot("node1").advance(1_000).nodes["node1"].client()
    replies = stranger.ask("READONLY", "GET secret", "CONFIG SET timeout 1", "SYNC")
    assert [str(reply)[:8] for reply in replies[1:]] == ["-LOADING"] * 3
    cluster.boot("node2", "node3").advance(3_000)
    assert cluster.nodes["node1"].client().ask("AUTH pw", "GET secret") == [b"OK", b"1"]


@pytest.mark.parametrize(
    ("change", "requests"),
    [
        ("ACL DELUSER ada", "ACL SETUSER intruder on nopass"),
        ("ACL DELUSER ada", "CONFIG SET requirepass forged"),
        ("ACL SETUSER ada resetpass >new", "MULTI; ACL SETUSER intruder on nopass; EXEC"),
    ],
)
def test_new_leader_changes_no_user_before_it_has_applied_its_log(
    make_cluster: Maker, change: str, requests: str
) -> None:
    cluster = make_cluster().boot()
    admin = cluster.elect().client()
    admin.ask("ACL SETUSER ada on >old ~* &* +@all")
    for node in cluster.nodes.values():  # after the crash, only the snapshot is known to be committed
        assert node.persistence.begin()
    cluster.advance(1_000)
    assert admin.ask(change)[0] in (1, b"OK")
    for name in cluster.names:
        cluster.crash(name)
    cluster.boot()

    def intrude(node: VirtualNode, ada: Client) -> None:
        if node.leading:
            cluster.at(0, lambda: ada.send(*requests.split("; ")))

    for node in cluster.nodes.values():
        ada = node.client()
        assert ada.ask("AUTH ada old") == [b"OK"]
        node.group.events.role_changed.subscribe(partial(intrude, node, ada))
    assert cluster.elect().client().ask("ACL GETUSER intruder") == [None]


@pytest.mark.parametrize("absence", ["cut off", "cut-off leader", "paused", "link broken"])
def test_revoked_password_gains_nothing_at_a_node_that_was_passed_over(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, absence: str
) -> None:
    cluster = make_cluster(on_follower_write="forward").boot()
    leader = cluster.elect()
    leader.client().send("ACL SETUSER ada on >old ~* &* +@all")
    cluster.advance(300)
    node = leader if absence == "cut-off leader" else cluster.followers()[0]
    early = node.client().send("AUTH ada old", "SET session opened")
    cluster.advance(500)
    cluster.isolate(node.id)
    if absence == "cut-off leader":  # it stays in office, as behind a proxy that acknowledges its packets
        monkeypatch.setattr(node.group.links, "is_busy", lambda peer: True)
    if absence == "paused":
        node.pause()
    if absence == "link broken":
        node.group.peer_events.on_disconnect(leader.id)
    else:
        cluster.advance(2_000)
    (leader,) = (each for each in cluster.nodes.values() if each.leading and each is not node)
    leader.client().send("ACL SETUSER ada resetpass >new")
    cluster.advance(100)
    node.resume()
    idle = node.client()
    assert idle.ask("AUTH ada old") == [b"OK"]
    writer = node.client().send("AUTH ada old", "ACL SETUSER intruder on nopass +@all")
    cluster.heal(lose=True)
    cluster.advance(3_000)
    assert idle.transport.aborted
    assert writer.transport.aborted
    assert leader.client().ask("ACL GETUSER intruder") == [None]
    assert not early.transport.aborted, "as in Redis, it outlives its password"
    late = node.client().send("AUTH ada new", "ACL SETUSER ada resetpass >newer")
    cluster.advance(500)
    assert late.take() == [b"OK", b"OK"]


@pytest.mark.parametrize("watching", ["MONITOR", "HELLO 3; CLIENT TRACKING ON BCAST"])
@pytest.mark.parametrize(
    ("change", "disguise"), [("ACL SETUSER ada -@all", []), ("ACL DELUSER ada", ["AUTH guest any"])]
)
def test_nobody_goes_on_watching_with_a_right_that_was_lost_before(
    make_cluster: Maker, watching: str, change: str, disguise: list[str]
) -> None:
    cluster = make_cluster().boot()
    admin = cluster.elect().client()
    admin.send("ACL SETUSER ada on nopass +monitor +client", "ACL SETUSER guest on nopass")
    cluster.advance(300)
    follower = cluster.followers()[0]
    cluster.isolate(follower.id)
    admin.send(change)
    cluster.advance(2_000)
    ada = follower.client()
    assert b"OK" in ada.ask("AUTH ada any", *watching.split("; "), *disguise)[1:]
    cluster.heal()
    cluster.advance(2_000)
    assert ada.transport.aborted
