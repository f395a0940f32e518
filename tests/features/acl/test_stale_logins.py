"""Logins at a node whose users are old."""

import shutil
from functools import partial

import pytest

from ironkv.features.acl.stale_logins import StaleLogins
from tests.support.virtual_cluster import Client, Cluster, Maker, VirtualNode

pytestmark = pytest.mark.extended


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


def _with_ada(make_cluster: Maker) -> Cluster:
    """Return a cluster led by node1, with the user `ada`. The follower node2 has opened its session."""
    cluster = make_cluster(on_follower_write="forward").boot()
    cluster.elect("node1").client().ask("ACL SETUSER ada on >old ~* &* +@all")
    assert cluster.nodes["node2"].client().ask("SET a old") == [b"OK"]
    return cluster


def _change_without_node2(cluster: Cluster, *changes: str) -> None:
    """Have changes acknowledged that node2 has not got. No time passes, so node2 notices nothing."""
    cluster.cut.add(("node1", "node2"))
    leader = cluster.nodes["node1"]
    admin = leader.client()
    for change in changes:
        admin.ask(change)
        leader.group.events.peer_lost("node2")
        cluster.settle()
        assert admin.take()[0] in (1, b"OK")


@pytest.mark.parametrize("request_", ["PING", "GET a", "SET a new", "ACL SETUSER intruder"])
@pytest.mark.parametrize("is_leader_credulous", [False, True])
def test_revoked_password_gains_nothing_at_a_node_that_notices_no_gap(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, request_: str, is_leader_credulous: bool
) -> None:
    if is_leader_credulous:  # the follower must refuse the login even without the leader's check
        monkeypatch.setattr(StaleLogins, "believes", lambda self, peer, name: True)
    cluster = _with_ada(make_cluster)
    follower = cluster.nodes["node2"]
    early = follower.client()
    early.ask("AUTH ada old")
    _change_without_node2(cluster, "ACL SETUSER ada resetpass >new")
    late = follower.client()
    replies = late.ask("AUTH ada old", request_)
    cluster.heal()
    cluster.advance(200)
    assert replies + late.take() in ([b"OK"], [b"OK", b"PONG"])
    assert late.transport.aborted
    early.send("GET a", "ACL GETUSER intruder", "SET b 1")
    cluster.advance(100)
    assert early.take() == [b"old", None, b"OK"]


@pytest.mark.parametrize("has_forwarded", [False, True])
def test_deleted_user_does_not_write_as_a_new_user_of_that_name(
    make_cluster: Maker, has_forwarded: bool
) -> None:
    cluster = _with_ada(make_cluster)
    ada = cluster.nodes["node2"].client()
    ada.ask("AUTH ada old", "SET a old" if has_forwarded else "PING")
    cluster.cut.add(("node1", "node2"))
    admin = cluster.nodes["node1"].client().send("ACL DELUSER ada", "ACL SETUSER ada on >new ~* +@all")
    cluster.advance(3_000)
    assert admin.take() == [1, b"OK"]
    ada.ask("SET a new")
    cluster.heal()
    cluster.advance(1_000)
    assert admin.ask("GET a") == [b"old"]


@pytest.mark.sweep
@pytest.mark.parametrize(
    "change", ["ACL DELUSER ada", "ACL SETUSER ada -set", "ACL SETUSER ada resetpass >new"]
)
@pytest.mark.parametrize(
    "requests", ["SET a new", "MULTI; SET a new; EXEC", "EVAL redis.call('set','a',1) 0"]
)
def test_new_leader_takes_no_write_under_rights_that_its_log_revokes(
    make_cluster: Maker, change: str, requests: str
) -> None:
    cluster = _with_ada(make_cluster)
    for node in cluster.nodes.values():  # after the crash, only the snapshot is known to be committed
        assert node.persistence.begin()
    cluster.advance(1_000)
    assert cluster.leader().client().ask(change)[0] in (1, b"OK")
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
    assert cluster.elect().client().ask("GET a") == [b"old"]


def test_valid_users_outlast_a_lost_majority_and_an_election(make_cluster: Maker) -> None:
    cluster = _with_ada(make_cluster)
    cluster.crash("node1")
    cluster.crash("node3")
    follower = cluster.advance(2_000).nodes["node2"]
    ada = follower.client()
    operator = follower.client()
    assert ada.ask("AUTH ada old", "PING") == [b"OK", b"PONG"]
    assert b"role:" in operator.ask("INFO replication")[0]
    ada.send("SET a new")
    operator.send("CONFIG SET requirepass pw")
    cluster.boot("node1", "node3").advance(3_000)
    assert ada.take() == [b"OK"]
    assert operator.take() == [b"OK"]
    assert operator.ask("GET a") == [b"new"]


@pytest.mark.sweep
@pytest.mark.parametrize("reads", ["lease", "read_index"])
@pytest.mark.parametrize("node", ["node1", "node2"])
def test_new_connection_outlives_the_change_of_its_own_password(
    make_cluster: Maker, reads: str, node: str
) -> None:
    cluster = make_cluster(on_follower_write="forward", reads=reads).boot()
    cluster.elect("node1").client().ask("ACL SETUSER ada on >old +@all")
    cluster.nodes["node2"].client().ask("SET session opened")
    ada = cluster.nodes[node].client()
    assert ada.ask("AUTH ada old", "ACL SETUSER ada resetpass >new", "PING") == [b"OK", b"OK", b"PONG"]
