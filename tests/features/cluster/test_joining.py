"""RAFT JOIN: what the proof of the cluster secret allows, and what a stranger can do without it."""

import shutil
from typing import Any

import pytest

from ironkv.admin.client.connection import encode, maps
from ironkv.config.settings import Settings
from ironkv.features.audit.audit_file import BURST
from ironkv.features.cluster.joining import CHALLENGE_MS, NEEDS_PASSWORD, NO_CHALLENGE, WRONG_PROOF
from ironkv.node.join import parse_members
from ironkv.replication.peers import wire
from ironkv.replication.peers.secret import join_proof
from ironkv.state.commands.cluster.raft import UNKNOWN_REQUEST
from tests.support.node_reports import records
from tests.support.virtual_cluster import Client, Cluster, Maker

pytestmark = pytest.mark.extended

SECRET = b"the secret of the nodes"
PREVIOUS = b"the secret before the rotation"
NODE4 = "c node4 10.0.0.4 6379 6380 LEARNER"


@pytest.fixture(autouse=True)
def with_secret(monkeypatch: pytest.MonkeyPatch) -> None:
    plain = Cluster._settings

    def settings_of(cluster: Cluster, name: str) -> Settings:
        settings = plain(cluster, name)
        settings.cluster.secret = SECRET.decode()
        settings.cluster.previous_secret = PREVIOUS.decode()
        settings.audit.file = "audit.log"
        return settings

    monkeypatch.setattr(Cluster, "_settings", settings_of)


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    """Return a cluster in which nobody can log in."""
    made = make_cluster().boot()
    made.elect("node1").client().send("ACL SETUSER default off")
    made.advance(500)
    return made


def signed(client: Client, request: str, *secrets: bytes) -> list[bytes]:
    """Fetch a challenge, and return RAFT JOIN with its proof."""
    (challenge,) = client.ask("RAFT CHALLENGE")
    words = request.encode().split()
    return [b"RAFT", b"JOIN", *words, join_proof(secrets or [SECRET], challenge, words)]


def answer(client: Client, request: list[bytes]) -> Any:
    client.raw(encode(request))
    client.node.cluster.advance(300)
    (reply,) = client.take()
    return reply


def join(client: Client, request: str, *secrets: bytes) -> Any:
    return answer(client, signed(client, request, *secrets))


def members(cluster: Cluster) -> frozenset[str]:
    return cluster.leader().driver.core.configuration.everybody


def address_of(cluster: Cluster, name: str) -> str:
    return " ".join(map(str, cluster.nodes["node1"].address_book.addresses[name]))


@pytest.mark.parametrize("member", ["node1", "node2"], ids=["leader", "follower"])
@pytest.mark.parametrize("kind", ["LEARNER", "STANDBY"])
def test_proof_adds_a_node_without_a_vote_and_is_audited(cluster: Cluster, member: str, kind: str) -> None:
    node = cluster.nodes[member]
    client = node.client()
    request = NODE4.replace("LEARNER", kind)
    for _ in range(2):  # the new node repeats the request if the reply is lost
        votes = {each["id"]: each["vote"] for each in maps(join(client, request))}
        assert votes == {"node1": "voter", "node2": "voter", "node3": "voter", "node4": kind.lower()}
    record = records(node.settings.node.data_dir)[-1]
    assert (record["user"], record["command"], record["result"]) == ("", "RAFT JOIN", "OK")
    assert record["arguments"] == request.split()
    for command in ("GET a", "RAFT MEMBERS", "RAFT PROMOTE node4", "RAFT REMOVE node3"):
        assert "NOAUTH" in client.ask(command)[0]


@pytest.mark.parametrize("secrets", [[PREVIOUS], [b"the next secret of the nodes", SECRET]])
def test_one_common_secret_is_enough_during_a_rotation(cluster: Cluster, secrets: list[bytes]) -> None:
    join(cluster.leader().client(), NODE4, *secrets)
    assert "node4" in members(cluster)


def test_wrong_proof_is_rejected_before_anything_is_revealed(cluster: Cluster) -> None:
    client = cluster.leader().client()
    for request in (NODE4, NODE4.replace("c ", "other "), NODE4.replace("node4", "node2")):
        assert join(client, request, b"a guess") == f"-{WRONG_PROOF}"
    assert answer(client, [*signed(client, NODE4)[:-1], b""]) == f"-{WRONG_PROOF}"
    assert "node4" not in members(cluster)


@pytest.mark.parametrize(
    ("position", "forged"), list(enumerate([b"d", b"evil", b"10.6.6.6", b"1", b"2", b"STANDBY"], 2))
)
def test_proof_covers_every_argument(cluster: Cluster, position: int, forged: bytes) -> None:
    client = cluster.leader().client()
    request = signed(client, NODE4)
    request[position] = forged
    assert answer(client, request) == f"-{WRONG_PROOF}"


def test_proof_cannot_be_replayed(cluster: Cluster) -> None:
    client = cluster.leader().client()
    request = signed(client, NODE4)
    eavesdropper = cluster.leader().client()
    assert answer(eavesdropper, request) == f"-{NO_CHALLENGE}"
    eavesdropper.ask("RAFT CHALLENGE")
    assert answer(eavesdropper, request) == f"-{WRONG_PROOF}"
    assert isinstance(answer(client, request), list)
    assert answer(client, request) == f"-{NO_CHALLENGE}"


def test_proof_cannot_be_held_back(cluster: Cluster) -> None:
    client = cluster.leader().client()
    request = signed(client, NODE4)
    cluster.advance(CHALLENGE_MS + 100)
    assert answer(client, request) == f"-{NO_CHALLENGE}"


@pytest.mark.parametrize(
    ("request_", "complaint"),
    [
        ("c node3 10.0.0.4 6379 6380 LEARNER", "node3 is already a member, at "),
        ("other node4 10.0.0.4 6379 6380 LEARNER", "belongs to cluster 'c', this one to 'other'"),
        ("c node4 10.0.0.4 6379 6380 VOTER", "syntax error"),
        ("c node4 10.0.0.4 port 6380 LEARNER", "not an integer"),
    ],
)
def test_proof_allows_no_other_change(cluster: Cluster, request_: str, complaint: str) -> None:
    before = cluster.leader().driver.core.configuration
    assert complaint in join(cluster.nodes["node2"].client(), request_)
    assert cluster.leader().driver.core.configuration == before


def test_voter_that_has_lost_its_disk_stays_a_voter(cluster: Cluster) -> None:
    cluster.crash("node3")
    reply = join(cluster.leader().client(), f"c node3 {address_of(cluster, 'node3')} LEARNER")
    assert [each["vote"] for each in maps(reply)] == ["voter"] * 3


@pytest.mark.parametrize("size", [2, 3])
def test_only_the_second_of_two_voters_needs_no_leader(make_cluster: Maker, size: int) -> None:
    cluster = make_cluster(size).boot()
    node = cluster.elect("node1")
    for name in cluster.names[1:]:
        cluster.crash(name)
    cluster.advance(5000)
    assert join(node.client(), NODE4).startswith("-CLUSTERDOWN")
    reply = join(node.client(), f"c node2 {address_of(cluster, 'node2')} LEARNER")
    assert isinstance(reply, list) == (size == 2)


@pytest.mark.parametrize("login", [[], ["AUTH app pw"]], ids=["stranger", "user"])
def test_nobody_can_flood_the_audit_log_or_hide_a_join(make_cluster: Maker, login: list[str]) -> None:
    node = make_cluster().boot().elect()
    node.client().ask("ACL SETUSER app on >pw +@all -@admin", "CONFIG SET requirepass secret")
    node.client().ask(*login, *[f"RAFT JOIN {NODE4} guess"] * 3 * BURST)
    join(node.client(), NODE4)
    joins = [
        each["result"] for each in records(node.settings.node.data_dir) if each["command"] == "RAFT JOIN"
    ]
    assert joins == ["TRYAGAIN"] * BURST + ["OK"]


def test_password_that_is_only_in_the_settings_is_needed_as_well(make_cluster: Maker) -> None:
    cluster = make_cluster(server={"requirepass": "pw"}).boot()
    client = cluster.elect().client()
    assert join(client, NODE4) == f"-{NEEDS_PASSWORD}"
    assert "node4" not in members(cluster)
    client.ask("AUTH pw")
    assert join(client, NODE4, b"a guess") == f"-{WRONG_PROOF}"
    join(client, NODE4)
    assert "node4" in members(cluster)


def test_only_one_of_two_simultaneous_nodes_gets_an_id(cluster: Cluster) -> None:
    first = cluster.nodes["node2"].client()
    second = cluster.nodes["node2"].client()
    requests = signed(first, NODE4), signed(second, NODE4.replace("10.0.0.4", "10.0.0.5"))
    first.raw(encode(requests[0]))
    assert "node4 is already a member, at 10.0.0.4" in answer(second, requests[1])
    assert address_of(cluster, "node4") == "10.0.0.4 6379 6380"


def test_join_is_refused_if_the_leader_does_not_know_it(cluster: Cluster) -> None:
    leader = cluster.leader()

    def reply_unknown(peer: str, request: wire.MembershipRequest) -> None:
        leader.send_frame(peer, wire.membership_reply(request.number, UNKNOWN_REQUEST))

    leader.group.membership.on_request = reply_unknown  # type: ignore[method-assign]
    assert join(cluster.nodes["node2"].client(), NODE4) == f"-{UNKNOWN_REQUEST}"
    assert "node4" not in members(cluster)


@pytest.mark.parametrize("setting", ["", "revoked"])
def test_new_node_obeys_nobody_until_it_has_the_users(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, setting: str
) -> None:
    cluster = make_cluster(server={"requirepass": setting}).boot()
    login = [f"AUTH {setting}"] if setting else []
    leader = cluster.elect("node1")
    leader.client().ask(*login, "CONFIG SET requirepass pw")
    cluster.crash("node3")
    shutil.rmtree(cluster.path / "node3")
    told = parse_members(maps(join(leader.client(), f"c node3 {address_of(cluster, 'node3')} LEARNER")))
    monkeypatch.setattr("ironkv.node.node.first_configuration", lambda _: told)
    cluster.isolate("node3")
    node = cluster.boot("node3").nodes["node3"]
    for command in ("CONFIG SET maxclients 7", "RAFT REMOVE node2", "MONITOR"):
        assert node.client().ask(*login, command)[-1].startswith("-LOADING")
    assert b"raft_fresh:1" in node.client().ask(*login, "INFO raft")[-1]
    cluster.heal()
    cluster.advance(1000)
    assert node.client().ask("AUTH pw", "CONFIG SET maxclients 7") == [b"OK", b"OK"]


@pytest.mark.parametrize(
    "commands", ["RAFT REMOVE node2", "RAFT ADD evil 10.6.6.6 1 2", "MULTI; RAFT TRANSFER node2; EXEC"]
)
def test_lagging_follower_forwards_no_change_for_a_revoked_password(
    make_cluster: Maker, commands: str
) -> None:
    cluster = make_cluster(server={"requirepass": "revoked"}).boot()
    leader = cluster.elect("node1")
    cluster.cut.add(("node1", "node3"))
    leader.client().send("AUTH revoked", "CONFIG SET requirepass pw")
    cluster.settle()
    cluster.nodes["node3"].client().send("AUTH revoked", *commands.split("; "))
    cluster.settle().heal()
    cluster.advance(1000)
    assert cluster.leader() is leader
    assert members(cluster) == set(cluster.names)
    operator = cluster.nodes["node3"].client().send("AUTH pw", "RAFT REMOVE node2")
    cluster.advance(1000)
    assert operator.take() == [b"OK", b"OK"]


@pytest.mark.parametrize("revocation", ["ACL DELUSER ops", "ACL SETUSER ops -@admin"])
def test_lagging_follower_forwards_no_change_for_a_connected_user_without_the_right(
    make_cluster: Maker, revocation: str
) -> None:
    cluster = make_cluster().boot()
    admin = cluster.elect("node1").client()
    admin.send("ACL SETUSER ops on >pw +@all")
    cluster.advance(500)
    ops = cluster.nodes["node3"].client().send("AUTH ops pw")
    cluster.advance(500)
    cluster.cut.add(("node1", "node3"))
    admin.send(revocation)
    cluster.settle()
    ops.send("RAFT REMOVE node2")
    cluster.settle().heal()
    cluster.advance(1000)
    assert members(cluster) == set(cluster.names)
