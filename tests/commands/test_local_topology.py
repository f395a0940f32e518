"""CLUSTER and SENTINEL: the members, in the form that clients of Redis Cluster and Sentinel expect."""

from __future__ import annotations

import pytest

from ironkv.commands.cluster.cluster_view import slot_of_request
from ironkv.commands.table import find
from ironkv.config.sources import load
from ironkv.node.address_book import AddressBook
from ironkv.node.redirects import Redirects
from tests.commands.fakes import FakeNode, FakeSession


@pytest.fixture
def session() -> FakeSession:
    """Return a session on node1, which leads node2 and node3. node3 is offline."""
    node = FakeNode()
    node.settings.server.on_follower_write = "redirect"
    return FakeSession(node)


def _id(name: str) -> bytes:
    node = FakeNode("--cluster", "--node-id", name)
    node.settings.server.on_follower_write = "redirect"
    found = FakeSession(node).do("CLUSTER MYID")
    assert isinstance(found, bytes)
    return found


def test_node_ids_are_unique_and_the_same_on_every_node(session: FakeSession) -> None:
    ids = [_id(f"node{n}") for n in (1, 2, 3)]
    assert len(set(ids)) == 3
    assert all(len(each) == 40 for each in ids)
    (shard,) = session.do("CLUSTER SLOTS")
    assert [endpoint[2] for endpoint in shard[2:]] == ids[:2]


def test_cluster_slots_starts_with_the_leader_and_omits_offline_nodes(session: FakeSession) -> None:
    assert [each[:2] for each in session.do("CLUSTER SLOTS")[0][2:]] == [
        [b"10.0.0.1", 7001],
        [b"10.0.0.2", 7002],
    ]
    session.node.follow("node2")
    ((low, high, *endpoints),) = session.do("CLUSTER SLOTS")
    assert (low, high) == (0, 16383)
    assert [each[1] for each in endpoints] == [7002, 7001]


def test_the_last_leader_keeps_the_slots_until_there_is_another(session: FakeSession) -> None:
    session.node.follow("node2")
    session.node.follow(None)
    assert session.do("CLUSTER SLOTS")[0][2][1] == 7002
    assert b"cluster_state:fail" in session.do("CLUSTER INFO")
    assert session.do("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster") is None
    session.proto = 3
    assert session.do("SENTINEL MASTER mymaster")[b"flags"] == b"master,s_down,o_down"


def test_slots_are_unassigned_before_the_first_leader(session: FakeSession) -> None:
    session.node.follow(None)
    session.node.raft["last_leader"] = None
    assert session.do("CLUSTER SLOTS") == []
    assert b"cluster_slots_assigned:0" in session.do("CLUSTER INFO")
    assert session.do("SENTINEL MASTERS") == []


def test_cluster_nodes_has_one_line_for_each_node(session: FakeSession) -> None:
    one, two, three = (line.split() for line in session.do("CLUSTER NODES").decode().splitlines())
    assert one[1:] == ["10.0.0.1:7001@6380", "myself,master", "-", "0", "0", "3", "connected", "0-16383"]
    assert two[1:] == ["10.0.0.2:7002@6382", "slave", one[0], "0", "0", "3", "connected"]
    assert three[1:] == ["10.0.0.3:7003@6384", "slave,fail?", one[0], "0", "0", "3", "disconnected"]
    assert session.do(f"CLUSTER REPLICAS {one[0]}") == [" ".join(line).encode() for line in (two, three)]
    assert session.do(f"CLUSTER COUNT-FAILURE-REPORTS {three[0]}") == 1


def test_slot_stats_count_keys(session: FakeSession) -> None:
    database = session.node.keyspace.database(0)
    for key in (b"{a}1", b"{a}2", b"{b}1"):
        database.set(key, b"v")
    a, b = session.do("CLUSTER KEYSLOT a"), session.do("CLUSTER KEYSLOT b")
    session.proto = 3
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


def test_cluster_shards_shows_the_health_of_nodes(session: FakeSession) -> None:
    session.proto = 3
    (shard,) = session.do("CLUSTER SHARDS")
    assert shard[b"slots"] == [0, 16383]
    assert [(n[b"role"], n[b"health"], n[b"replication-offset"]) for n in shard[b"nodes"]] == [
        (b"master", b"online", 40),
        (b"replica", b"online", 38),
        (b"replica", b"failed", 9),
    ]


def test_cluster_links_has_the_format_of_redis(session: FakeSession) -> None:
    """A redis-server 7 with two nodes sends flat lists in RESP2, and maps in RESP3."""
    flat = session.do("CLUSTER LINKS")
    session.proto = 3
    to, back = session.do("CLUSTER LINKS")
    assert to == {
        b"direction": b"to",
        b"node": _id("node2"),
        b"create-time": 1_700_000_000_000,
        b"events": b"r",
        b"send-buffer-allocated": 0,
        b"send-buffer-used": 0,
    }
    assert (back[b"direction"], back[b"events"], back[b"send-buffer-used"]) == (b"from", b"rw", 512)
    assert flat == [[word for pair in link.items() for word in pair] for link in (to, back)]


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("CLUSTER COUNTKEYSINSLOT 16384", "ERR Invalid slot"),
        ("CLUSTER COUNTKEYSINSLOT x", "ERR value is not an integer or out of range"),
        ("CLUSTER GETKEYSINSLOT 0 -1", "ERR Invalid slot or number of keys"),
        ("CLUSTER REPLICAS nobody", "ERR Unknown node nobody"),
        ("CLUSTER FOO", "ERR unknown subcommand 'FOO'. Try CLUSTER HELP."),
        ("SELECT 1", "ERR SELECT is not allowed in cluster mode"),
        ("SENTINEL MASTER nobody", "ERR No such master with that name"),
    ],
)
def test_invalid_requests_are_rejected(session: FakeSession, line: str, error: str) -> None:
    assert session.ask(line.encode().split()) == f"-{error}\r\n".encode()


def test_keys_of_a_slot_are_counted_and_listed(session: FakeSession) -> None:
    database = session.node.keyspace.database(0)
    for key in (b"{foo}1", b"{foo}2", b"bar"):
        database.restore(key, b"v", None)
    slot = session.do("CLUSTER KEYSLOT foo")
    assert slot == 12182
    assert session.do(f"CLUSTER COUNTKEYSINSLOT {slot}") == 2
    assert session.do(f"CLUSTER GETKEYSINSLOT {slot} 1") == [b"{foo}1"]


@pytest.mark.parametrize("line", ["CLUSTER SLOTS", "CLUSTER KEYSLOT x", "ASKING", "CLUSTER HELP"])
def test_cluster_commands_are_disabled_without_redirect_mode(line: str) -> None:
    refused = FakeSession().ask(line.encode().split())
    assert refused == b"-ERR This instance has cluster support disabled\r\n"


def test_sentinel_lists_all_other_nodes(session: FakeSession) -> None:
    session.proto = 3
    assert session.do("SENTINEL GET-MASTER-ADDR-BY-NAME ironkv") == [b"10.0.0.1", b"7001"]
    assert session.do("SENTINEL GET-MASTER-ADDR-BY-NAME nobody") is None
    for name, alias in (("MASTERS", "PRIMARIES"), ("MASTER mymaster", "PRIMARY mymaster")):
        assert session.do(f"SENTINEL {alias}") == session.do(f"SENTINEL {name}")
    assert session.do("SENTINEL GET-PRIMARY-ADDR-BY-NAME mymaster") == [b"10.0.0.1", b"7001"]
    assert [m[b"name"] for m in session.do("SENTINEL MASTERS")] == [b"ironkv", b"mymaster"]
    assert [r[b"flags"] for r in session.do("SENTINEL REPLICAS mymaster")] == [
        b"slave",
        b"slave,s_down,disconnected",
    ]
    assert [s[b"port"] for s in session.do("SENTINEL SENTINELS mymaster")] == [b"7002", b"7003"]
    assert session.ask(b"SENTINEL CKQUORUM mymaster".split()).startswith(b"+OK 2 usable Sentinels.")


def test_sentinel_ckquorum_reports_a_missing_quorum(session: FakeSession) -> None:
    nodes = [{**member, "online": member["id"] == "node1"} for member in session.node.raft["nodes"]]
    session.node.raft["nodes"] = nodes
    assert session.ask(b"SENTINEL CKQUORUM mymaster".split()).startswith(b"-NOQUORUM 1 usable Sentinels.")


def test_redirects_and_events_use_announced_names() -> None:
    """Behind NAT or in containers, clients cannot use a node's own address."""
    leader: str | None = "node2"
    said: list[tuple[bytes, bytes]] = []
    settings = load(["--cluster"], {})
    settings.server.on_follower_write = "redirect"
    for member in settings.cluster.nodes:
        member.announce_host, member.announce_port = f"{member.id}.example.org", 7000
    whereabouts = Redirects(
        settings, AddressBook(settings), lambda: leader, lambda *message: said.append(message)
    )
    assert str(whereabouts.not_leader(12182)) == "MOVED 12182 node2.example.org:7000"
    whereabouts.changed()
    assert said == []
    leader = None
    whereabouts.changed()
    assert str(whereabouts.not_leader()).startswith("CLUSTERDOWN ")
    leader = "node3"
    whereabouts.changed()
    whereabouts.changed()
    change = b"node2.example.org 7000 node3.example.org 7000"
    assert said == [(b"+switch-master", name + b" " + change) for name in (b"ironkv", b"mymaster")]
    assert str(whereabouts.write_lost()).startswith("TRYAGAIN ")
    settings.server.on_follower_write = "readonly"
    assert str(whereabouts.not_leader()) == "READONLY You can't write against a read only replica."


@pytest.mark.parametrize(
    ("line", "slot"),
    [
        ("SET foo bar", 12182),
        ("EVAL x 1 {foo}1", 12182),
        ("EVAL x nonsense", 0),
        ("FLUSHALL", 0),
        ("MSET foo 1 bar 2", 12182),
    ],
)
def test_the_slot_of_a_request_is_that_of_its_first_key(line: str, slot: int) -> None:
    args = line.encode().split()
    assert slot_of_request(find(args), args) == slot
