"""CLUSTER and SENTINEL: the members, in the form that clients of Redis Cluster and Sentinel expect."""

import pytest

from ironkv.config.settings import Settings
from ironkv.config.sources import load
from ironkv.replication.leadership.redirects import Redirects
from ironkv.replication.members.address_book import AddressBook
from ironkv.replication.peers.connections import LinkView
from ironkv.state.commands.table import find
from tests.features.session import Session
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode


@pytest.fixture
def session(degraded: Cluster) -> Session:
    return Session(degraded.leader())


def test_node_ids_are_unique_and_the_same_on_every_node(make_cluster: Maker) -> None:
    cluster = make_cluster(on_follower_write="redirect").boot()
    cluster.elect("node1")
    sessions = [Session(node) for node in cluster.nodes.values()]
    ids = [session.do("CLUSTER MYID") for session in sessions]
    assert len(set(ids)) == 3
    assert all(len(each) == 40 for each in ids)
    for session in sessions:
        (shard,) = session.do("CLUSTER SLOTS")
        assert [endpoint[2] for endpoint in shard[2:]] == ids


def test_cluster_slots_starts_with_the_leader_and_omits_offline_nodes(session: Session) -> None:
    assert [each[:2] for each in session.do("CLUSTER SLOTS")[0][2:]] == [
        [b"10.0.0.1", 7000],
        [b"10.0.0.1", 7001],
    ]
    session.node.cluster.elect("node2")
    ((low, high, *endpoints),) = session.do("CLUSTER SLOTS")
    assert (low, high) == (0, 16383)
    assert [each[1] for each in endpoints] == [7001, 7000]


def test_the_last_leader_keeps_the_slots_until_there_is_another(degraded: Cluster) -> None:
    degraded.isolate("node1")
    session = Session(degraded.advance(2_000).nodes["node2"], 3)
    assert session.do("CLUSTER SLOTS")[0][2][1] == 7000
    assert b"cluster_state:fail" in session.do("CLUSTER INFO")
    assert session.do("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster") is None
    assert session.do("SENTINEL MASTER mymaster")[b"flags"] == b"master,s_down,o_down"


def test_slots_are_unassigned_before_the_first_leader(make_cluster: Maker) -> None:
    session = Session(make_cluster(on_follower_write="redirect").boot("node1").nodes["node1"])
    client = session.node.client().send("CLUSTER SLOTS")
    assert client.take() == [], "it waits for a moment, because a member may be about to connect"
    session.node.cluster.advance(1_100)
    assert client.take() == [[]]
    assert b"cluster_slots_assigned:0" in session.do("CLUSTER INFO")
    assert session.do("SENTINEL MASTERS") == []


def test_a_node_that_restarts_alone_still_names_a_master(degraded: Cluster) -> None:
    degraded.crash("node1")
    degraded.crash("node2")
    client = degraded.boot("node1").nodes["node1"].client().send("CLUSTER SLOTS")
    degraded.advance(1_100)
    ((slots,),) = client.take()
    assert slots[:2] == [0, 16383]


def test_cluster_nodes_has_one_line_for_each_node(session: Session) -> None:
    term = str(session.node.core.term)
    one, two, three = (line.split() for line in session.do("CLUSTER NODES").decode().splitlines())
    assert one[1:] == ["10.0.0.1:7000@8000", "myself,master", "-", "0", "0", term, "connected", "0-16383"]
    assert two[1:] == ["10.0.0.1:7001@8001", "slave", one[0], "0", "0", term, "connected"]
    assert three[1:] == ["10.0.0.1:7002@8002", "slave,fail", one[0], "0", "0", term, "disconnected"]
    assert session.do(f"CLUSTER REPLICAS {one[0]}") == [" ".join(line).encode() for line in (two, three)]
    assert session.do(f"CLUSTER COUNT-FAILURE-REPORTS {three[0]}") == 1


def test_slot_stats_count_keys(session: Session) -> None:
    database = session.node.keyspace.database(0)
    session.do("FLUSHALL")
    for key in (b"{a}1", b"{a}2", b"{b}1"):
        database.set(key, b"v")
    a = session.do("CLUSTER KEYSLOT a")
    b = session.do("CLUSTER KEYSLOT b")
    session.client.proto = 3
    assert session.do(f"CLUSTER SLOT-STATS SLOTSRANGE {a} {a}") == [[a, {b"key-count": 2}]]
    first, second, third = session.do("CLUSTER SLOT-STATS ORDERBY key-count LIMIT 3")
    assert (first, second) == ([a, {b"key-count": 2}], [b, {b"key-count": 1}])
    assert third == [0, {b"key-count": 0}]
    assert session.do("CLUSTER SLOT-STATS ORDERBY key-count ASC LIMIT 1") == [[0, {b"key-count": 0}]]
    assert len(session.do("CLUSTER SLOT-STATS ORDERBY key-count")) == 16384
    for line, error in {
        "SLOTSRANGE 5 4": "ERR Start slot number 5 is greater than end slot number 4",
        "SLOTSRANGE 0 16384": "ERR Invalid or out of range slot",
        "ORDERBY cpu-usec": "ERR Unrecognized sort metric for ORDERBY.",
        "ORDERBY key-count LIMIT 0": "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).",
        "ORDERBY key-count ASC DESC": "ERR syntax error",
        "SLOTSRANGE 1": "ERR syntax error",
    }.items():
        assert session.do(f"CLUSTER SLOT-STATS {line}") == error


def test_cluster_shards_shows_the_health_of_nodes(session: Session) -> None:
    session.client.proto = 3
    (shard,) = session.do("CLUSTER SHARDS")
    last = session.node.core.last_index
    assert shard[b"slots"] == [0, 16383]
    assert [(n[b"role"], n[b"health"], n[b"replication-offset"]) for n in shard[b"nodes"]] == [
        (b"master", b"online", last),
        (b"replica", b"online", last),
        (b"replica", b"fail", last - 1),
    ]


def test_cluster_links_has_the_format_of_redis(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    """A redis-server 7 with two nodes sends flat lists in RESP2, and maps in RESP3."""
    links = [LinkView("node2", True, 1_700_000_000_000, 0), LinkView("node2", False, 1_700_000_000_007, 512)]
    monkeypatch.setattr(session.node.group.links, "view", lambda: links)
    flat = session.do("CLUSTER LINKS")
    session.client.proto = 3
    to, back = session.do("CLUSTER LINKS")
    assert to == {
        b"direction": b"to",
        b"node": Session(session.node.cluster.nodes["node2"]).do("CLUSTER MYID"),
        b"create-time": 1_700_000_000_000,
        b"events": b"r",
        b"send-buffer-allocated": 0,
        b"send-buffer-used": 0,
    }
    assert (back[b"direction"], back[b"events"], back[b"send-buffer-used"]) == (b"from", b"rw", 512)
    assert flat == [[word for pair in link.items() for word in pair] for link in (to, back)]


INVALID = [
    ("CLUSTER COUNTKEYSINSLOT 16384", "ERR Invalid slot"),
    ("CLUSTER COUNTKEYSINSLOT x", "ERR value is not an integer or out of range"),
    ("CLUSTER GETKEYSINSLOT 0 -1", "ERR Invalid slot or number of keys"),
    ("CLUSTER REPLICAS nobody", "ERR Unknown node nobody"),
    ("CLUSTER FOO", "ERR unknown subcommand 'FOO'. Try CLUSTER HELP."),
    ("SELECT 1", "ERR SELECT is not allowed in cluster mode"),
    ("SENTINEL MASTER nobody", "ERR No such master with that name"),
]


def test_invalid_requests_are_rejected(session: Session) -> None:
    for line, error in INVALID:
        assert session.ask(line.encode().split()) == f"-{error}\r\n".encode()


def test_keys_of_a_slot_are_counted_and_listed(session: Session) -> None:
    database = session.node.keyspace.database(0)
    for key in (b"{foo}1", b"{foo}2", b"bar"):
        database.restore(key, b"v", None)
    slot = session.do("CLUSTER KEYSLOT foo")
    assert slot == 12182
    assert session.do(f"CLUSTER COUNTKEYSINSLOT {slot}") == 2
    assert session.do(f"CLUSTER GETKEYSINSLOT {slot} 1") == [b"{foo}1"]


def test_sentinel_lists_all_other_nodes(session: Session) -> None:
    session.client.proto = 3
    assert session.do("SENTINEL GET-MASTER-ADDR-BY-NAME c") == [b"10.0.0.1", b"7000"]
    assert session.do("SENTINEL GET-MASTER-ADDR-BY-NAME nobody") is None
    for name, alias in (("MASTERS", "PRIMARIES"), ("MASTER mymaster", "PRIMARY mymaster")):
        assert session.do(f"SENTINEL {alias}") == session.do(f"SENTINEL {name}")
    assert session.do("SENTINEL GET-PRIMARY-ADDR-BY-NAME mymaster") == [b"10.0.0.1", b"7000"]
    assert [m[b"name"] for m in session.do("SENTINEL MASTERS")] == [b"c", b"mymaster"]
    assert [r[b"flags"] for r in session.do("SENTINEL REPLICAS mymaster")] == [
        b"slave",
        b"slave,s_down,disconnected",
    ]
    assert [s[b"port"] for s in session.do("SENTINEL SENTINELS mymaster")] == [b"7001", b"7002"]
    assert session.ask(b"SENTINEL CKQUORUM mymaster".split()).startswith(b"+OK 2 usable Sentinels.")


def test_sentinel_ckquorum_reports_a_missing_quorum(session: Session) -> None:
    session.node.cluster.crash("node2")
    assert session.do("SENTINEL CKQUORUM mymaster").startswith("NOQUORUM 1 usable Sentinels.")


def test_cluster_commands_are_disabled_without_redirect_mode(node: VirtualNode) -> None:
    for line in ("CLUSTER SLOTS", "CLUSTER KEYSLOT x", "ASKING", "CLUSTER HELP"):
        assert Session(node).do(line) == "ERR This instance has cluster support disabled"


def test_redirects_use_announced_names() -> None:
    """Behind NAT or in containers, clients cannot use a node's own address."""
    leader: str | None = "node2"
    settings = load(["--cluster"], {})
    settings.server.on_follower_write = "redirect"
    for member in settings.cluster.nodes:
        member.announce_host = f"{member.id}.example.org"
        member.announce_port = 7000
    redirects = Redirects(settings, AddressBook(settings), lambda: leader)
    assert str(redirects.not_leader(12182)) == "MOVED 12182 node2.example.org:7000"
    leader = None
    assert str(redirects.not_leader()).startswith("CLUSTERDOWN ")
    leader = "node3"
    assert str(redirects.write_lost()).startswith("TRYAGAIN ")
    settings.server.on_follower_write = "readonly"
    assert str(redirects.not_leader()) == "READONLY You can't write against a read only replica."


def test_sentinel_events_use_announced_names(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = make_cluster()
    plain = cluster._settings

    def announcing(name: str) -> Settings:
        settings = plain(name)
        for member in settings.cluster.nodes:
            member.announce_host = f"{member.id}.example.org"
            member.announce_port = 7000
        return settings

    monkeypatch.setattr(cluster, "_settings", announcing)
    subscriber = cluster.boot().elect("node2").client()
    subscriber.ask("SUBSCRIBE +switch-master")
    cluster.elect("node3")
    change = b" node2.example.org 7000 node3.example.org 7000"
    assert subscriber.take() == [
        [b"message", b"+switch-master", name + change] for name in (b"c", b"mymaster")
    ]


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("line", "slot"),
    [
        ("SET foo bar", 12182),
        ("EVAL x 1 {foo}1", 12182),
        ("EVAL x nonsense", None),
        ("FLUSHALL", None),
        ("MSET foo 1 bar 2", 12182),
    ],
)
def test_the_slot_of_a_request_is_that_of_its_first_key(line: str, slot: int | None) -> None:
    args = line.encode().split()
    assert find(args).slot_of(args) == slot
