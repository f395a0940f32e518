"""The preflight check: what it counts, who sees it, and that no failure of a node silences it."""

import shutil
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.modules.shards.node import growth_check, request_counts
from ironkv.modules.shards.node.request_counts import RequestCounts, RequestKind
from tests.support.sharded_proxy import RoutingProxy
from tests.support.slot_moves import disable
from tests.support.virtual_cluster import Client, Cluster, Maker, VirtualNode
from tests.support.virtual_proxy import VirtualProxy
from tests.support.virtual_shards import Shard, Shards

SET_B = "redis.call('set','b',1)"
SPLIT = "split"
FITS = ""
CASES = [
    # (requests, beginning of the error for a client of the proxy, and for a client of Redis Cluster)
    ("SET a 1; GET b; MSET {a}1 1 {a}2 2; PUBLISH c m; DBSIZE; SCAN 0; SELECT 0", FITS, FITS),
    ("MGET a b", SPLIT, "CROSSSLOT"),
    ("MSET a 1 b 2", SPLIT, "CROSSSLOT"),
    ("MSETNX a 1 b 2", "CROSSSLOT", "CROSSSLOT"),
    ("RPUSH l 1; BRPOP l m 1", "CROSSSLOT", "CROSSSLOT"),
    ("MULTI; SET a 1; PUBLISH c m; INCR {a}n; EXEC", FITS, FITS),
    ("MULTI; PING; SET a 1; SET b 1; SET c 1; EXEC", "CROSSSLOT", "CROSSSLOT"),
    ("MULTI; MGET a b; DISCARD", "CROSSSLOT", "CROSSSLOT"),
    ("WATCH a; GET b; MULTI; SET a 1; EXEC; MULTI; SET b 1; EXEC", FITS, FITS),
    ("WATCH a; MULTI; SET b 1; EXEC", "CROSSSLOT", "CROSSSLOT"),
    ("WATCH a; WATCH b; UNWATCH", "CROSSSLOT", "CROSSSLOT"),
    ("MULTI; DBSIZE; EXEC", "ERR Command not allowed inside", FITS),
    ("MULTI; ACL SETUSER u; EXEC", "ERR Command not allowed inside", "ERR Command not allowed inside"),
    ("SORT_RO {t}l BY {t}w* GET #; SORT {t}l BY nosort; COPY {t}1 {t}2 DB 0", FITS, FITS),
    ("SORT_RO {t}l BY w*", "ERR BY option", "ERR BY option"),
    ("SORT {t}l GET w*", "ERR GET option", "ERR GET option"),
    ("COPY {t}1 {t}2 DB 1", "ERR Copying", "ERR Copying"),
    ("MOVE missing 1", "ERR MOVE", "ERR MOVE"),
    ("SWAPDB 1 2", "ERR SWAPDB", "ERR SWAPDB"),
    ("SPUBLISH c m", "ERR SPUBLISH", FITS),
    ("FT._LIST", "ERR FT._LIST", "ERR FT._LIST"),
    ("CHANGEFEED CREATE f PREFIX p MAXLEN 9; CHANGEFEED DROP f", "ERR with shards", "ERR with shards"),
    (f"EVAL {SET_B} 1 {{b}}; EVAL return(1) 0", FITS, FITS),
    (f"EVAL {SET_B} 2 a b", "CROSSSLOT", "CROSSSLOT"),
    (f"EVAL {SET_B} 1 a", "ERR Script attempted to access keys", "ERR Script attempted to access keys"),
    (f"MULTI; EVAL {SET_B} 1 a; EXEC", "ERR Script attempted", "ERR Script attempted"),
    (
        "EVAL_RO redis.call('get','b') 0",
        "ERR Script attempted to access a",
        "ERR Script attempted to access a",
    ),
    ("EVAL redis.pcall('mget','a','b') 1 a", "ERR Command 'mget'", "ERR Command 'mget'"),
    ("EVAL redis.call('keys','*') 1 a", "ERR Command 'keys'", FITS),
    ("EVAL redis.call('select',1) 0", "ERR SELECT", "ERR SELECT"),
]


def in_use(cluster: Cluster) -> Cluster:
    """Give a running cluster a key, and then `cluster.sharded` in a restart."""
    assert cluster.leader().client().ask("SET key value") == [b"OK"]
    cluster.sharded = True
    for name in cluster.names:
        cluster.crash(name)
    cluster.boot().elect()
    return cluster.advance(1_100)


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    made = make_cluster(on_follower_write="redirect").boot()
    made.elect()
    return in_use(made)


def fields(reply: list[Any]) -> dict[str, Any]:
    return {name.decode(): value for name, value in zip(reply[::2], reply[1::2], strict=True)}


def has_error(reply: Any) -> bool:
    """Return whether a reply is an error, or holds one. The virtual clients give other strings as bytes."""
    if isinstance(reply, list):
        return any(map(has_error, reply))
    return isinstance(reply, str | Exception)


def rows(client: Client) -> list[dict[str, Any]]:
    return [*map(fields, fields(client.ask("SHARDS CHECK")[0])["requests"])]


def counts(node: VirtualNode) -> dict[bytes, int]:
    return {row["command"]: row["count"] for row in rows(node.client())}


def test_each_request_is_judged_as_the_proxy_or_a_shard_will(cluster: Cluster) -> None:
    operator = cluster.leader().client()
    app = VirtualProxy(cluster).client()
    for requests, *expected in CASES:
        for client, error in zip((app, cluster.leader().client()), expected, strict=True):
            operator.ask("SHARDS RESET-CHECK")
            replies = [client.ask(each) for each in requests.split("; ")]
            assert not has_error(replies), "the check must refuse nothing"
            found = [(row["error"].decode() or SPLIT, row["count"]) for row in rows(operator)]
            assert [(text[: len(error)], count) for text, count in found] == [(error, 1)] * bool(error), (
                requests
            )


def test_shards_refuse_nothing_that_the_check_passes(shards: Shards, first: Shard, second: Shard) -> None:
    shards.move("3300", second)  # the slot of the key b
    for requests, _, error in CASES:
        clients = [first.client(), second.client()]
        replies = [[client.ask(each) for client in clients] for each in requests.split("; ")]
        # Each request must succeed at one shard. A redirect within MULTI aborts that transaction.
        is_refused = any(all(map(has_error, both)) for both in replies)
        assert error or not is_refused, (requests, replies)


def test_proxy_refuses_exactly_what_the_check_reports(shards: Shards, first: Shard, second: Shard) -> None:
    shards.move("3300", second)
    app = RoutingProxy(shards).client()
    for requests, error, _ in CASES:
        replies = []
        for request in requests.split("; "):
            app.send(request)
            shards.advance(20)
            replies += app.take()
        assert len(replies) == requests.count("; ") + 1
        if error in (FITS, SPLIT):
            assert not has_error(replies), requests
        elif "pcall" not in requests:
            assert error in str(replies), requests


def test_other_databases_are_counted(cluster: Cluster) -> None:
    app = VirtualProxy(cluster).client()
    assert app.ask("SELECT 3", "SET a 1", "GET a", "PING") == [b"OK", b"OK", b"1", b"PONG"]
    assert counts(cluster.leader()) == {b"select": 1, b"set": 1, b"get": 1}


def test_a_client_of_the_proxy_is_in_cluster_mode_only_with_shards(shards: Shards) -> None:
    first = shards.start(1)
    in_use(first)
    app = RoutingProxy(shards).client()

    def ask() -> list[Any]:
        app.raw(encode([b"EVAL", b"#!lua flags=no-cluster\nreturn 1", b"0"]))
        app.send("CONFIG GET DATABASES", "CONFIG GET cluster-en*")
        shards.advance(300)
        result, (_, databases), (_, is_enabled) = app.take()
        return [result, databases, is_enabled]

    assert ask() == [1, b"16", b"no"]
    [row] = rows(first.client())
    assert first.ask("CONFIG GET databases") == [[b"databases", b"1"]]
    shards.join(first)
    assert ask() == [f"-{row['error'].decode()}", b"1", b"no"]
    disable(shards, first)
    assert ask() == [1, b"16", b"no"]


def test_request_that_waits_or_is_offered_to_the_shortcut_counts_once(cluster: Cluster) -> None:
    leader = cluster.leader()
    leader.client().ask(*["MSET a 1 b 2"] * 8)
    leader.client().ask(*["MSETNX a 1 b 2"] * 7, "MSETNX a 1 b")
    leader.client().ask("CLIENT PAUSE 1500 WRITE")
    waiting = leader.client().send("RENAME a b")
    cluster.advance(2_000)
    assert waiting.take() == [b"OK"]
    assert counts(leader) == {b"mset": 8, b"msetnx": 8, b"rename": 1}


def test_only_a_user_who_may_read_all_keys_sees_samples(cluster: Cluster) -> None:
    client = cluster.leader().client()
    users = (
        "app on nopass +@all -@admin ~*",
        "some on nopass +@all ~{a}* (+ping ~*)",
        "all on nopass +shards %R~*",
    )
    client.ask(*(f"ACL SETUSER {each}" for each in users))
    assert client.ask("AUTH app x", "MGET {a}1 {a}2 b c", "SHARDS CHECK")[2].startswith("-NOPERM")
    assert client.ask("SHARDS RESET-CHECK")[0].startswith("-NOPERM")
    for user, keys in (("some", []), ("all", [b"{a}1", b"b"])):
        client.ask(f"AUTH {user} x")
        assert [(row["user"], row["keys"]) for row in rows(client)] == [(b"app", keys)]


def test_counts_outlive_the_leader_and_its_disk(cluster: Cluster) -> None:
    for number, name in enumerate(cluster.names, 1):
        leader = cluster.elect(name)
        leader.client().ask("MGET a b")
        cluster.crash(name)
        shutil.rmtree(cluster.path / name)
        cluster.boot(name).elect()
        for node in cluster.nodes.values():
            assert sum(row["count"] for row in rows(node.client())) == number


def test_counts_and_their_period_outlive_a_stop_of_all_nodes(cluster: Cluster) -> None:
    cluster.advance(3_000)
    cluster.leader().client().ask("MGET a b")
    for name in cluster.names:
        cluster.crash(name)
    cluster.advance(60_000)
    leader = cluster.boot().elect()
    assert counts(leader) == {b"mget": 1}
    assert 4 <= fields(leader.client().ask("SHARDS CHECK")[0])["seconds"] < 10
    (leader.persistence.directory.path / growth_check.FILE).write_bytes(b"damaged")
    cluster.crash(leader.id)
    assert counts(cluster.boot(leader.id).elect(leader.id)) == {b"mget": 1}


def test_reset_reaches_a_node_that_was_down(cluster: Cluster) -> None:
    leader = cluster.leader()
    leader.client().ask("MGET a b")
    absent = cluster.followers()[0].id
    cluster.crash(absent)
    leader.client().ask("SHARDS RESET-CHECK", "DEL a b")
    cluster.boot(absent).advance(200)
    assert [*map(counts, cluster.nodes.values())] == [{b"del": 1}] * 3


def test_check_ends_with_shards_and_begins_anew_without_them(shards: Shards) -> None:
    first = shards.start()
    assert "counts no requests" in first.ask("SHARDS CHECK")[0]
    assert first.leader().server.clients.gates == ()
    in_use(first)
    first.ask("MGET a b")
    late = first.followers()[0].id
    first.crash(late)
    shards.join(first)
    assert "counts no requests" in first.ask("SHARDS CHECK")[0]
    disable(shards, first)
    first.ask("DEL a b")
    first.boot(late).advance(11_000)  # it applies both changes only now
    assert [*map(counts, first.nodes.values())] == [{b"del": 1}] * 3


def test_full_table_stays_bounded_and_still_shows_a_refusal() -> None:
    ours = RequestCounts()
    theirs = RequestCounts()
    for number in range(2 * request_counts.ROWS_MAX):
        ours.add(RequestKind("node1", b"%d" % number + bytes(9_999), "mget", ""), [bytes(9_999), b"b"], 0)
    theirs.add(RequestKind("node2", b"", "rename", "CROSSSLOT"), [], 0)
    assert [ours.merge(theirs.rows.values()) for _ in "12"] == [True, False]
    assert len(ours.rows) == request_counts.ROWS_MAX + 2
    assert sum(row.count for row in ours.rows.values() if row.kind.error) == 1
    assert len(repr(ours.rows)) < 2_000 * request_counts.ROWS_MAX
