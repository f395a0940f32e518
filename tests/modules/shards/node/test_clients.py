"""A sharded cluster as clients see it: redirects, CLUSTER, messages, users and functions."""

import pytest

from ironkv.features.pubsub import throttle
from ironkv.modules.shards.node import publishing, replica_reads
from ironkv.state.slots import slot_of
from tests.support.slot_moves import A, moved_to
from tests.support.virtual_shards import Shard, Shards

CROSS_SLOT = "-CROSSSLOT Keys in request don't hash to the same slot"
LIBRARY = b"#!lua name=lib\nredis.register_function('one', function() return 1 end)"


@pytest.fixture
def halves(shards: Shards, first: Shard, second: Shard) -> None:
    """Give the second shard the upper half of the slots, which has `a`. The key `b` is in the lower one."""
    shards.move("8192-16383", second)


@pytest.mark.usefixtures("halves")
def test_requests_are_redirected_as_in_redis_cluster(first: Shard, second: Shard) -> None:
    there = moved_to(second)
    assert first.ask("SET a 1", "MGET a {a}b", "WATCH a", "EVAL return 1 a", "SPUBLISH a m") == [there] * 5
    assert first.ask("MGET b f", "MSET a 1 b 2") == [CROSS_SLOT] * 2
    assert first.ask("MULTI", "SET b 1", "SET f 1", "EXEC", "GET b") == [
        b"OK",
        b"QUEUED",
        b"QUEUED",
        CROSS_SLOT,
        None,
    ]
    assert first.ask("MULTI", "SET a 1", "EXEC")[1:] == [
        there,
        "-EXECABORT Transaction discarded because of previous errors.",
    ]
    assert second.followers()[0].client().ask("SET a 1", "GET b") == [there, moved_to(first, slot_of(b"b"))]


@pytest.mark.sweep
@pytest.mark.usefixtures("halves")
@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("SWAPDB 0 1", "ERR SWAPDB is not allowed in cluster mode"),
        ("MOVE b 1", "ERR MOVE is not allowed in cluster mode"),
        ("COPY b {b}c DB 1", "ERR Copying to another database is not allowed in cluster mode"),
        ("SORT b BY w*", "ERR BY option of SORT denied in Cluster mode"),
        ("SORT_RO b GET {a}*", "ERR GET option of SORT denied in Cluster mode"),
        ("EVAL redis.call('select',1) 0", "ERR SELECT is not allowed in cluster mode"),
        ("EVAL_RO redis.call('get','a') 0", "ERR Script attempted to access a non local key"),
    ],
)
def test_what_could_leave_the_shard_is_refused(first: Shard, command: str, error: str) -> None:
    assert first.ask(command)[0].startswith(f"-{error}")


def test_a_destination_may_be_named_store(shards: Shards) -> None:
    first = shards.add(1)
    second = shards.add(1)
    shards.move(str(slot_of(b"ASC")), second)
    first.ask("GEOADD {store}places 1 2 here")
    reply, count = first.ask("GEORADIUS {store}places 1 2 3 km STORE store ASC", "ZCARD store")
    assert (reply, count) == (1, 1)


@pytest.mark.usefixtures("halves")
def test_every_node_describes_all_shards_also_after_a_failover(
    shards: Shards, first: Shard, second: Shard
) -> None:
    for name in first.names:  # the failover must not need the first shard's log
        if name != first.leader().id and len(first.nodes) > 2:
            first.crash(name)
    second.crash(second.leader().id)
    second.elect()
    shards.advance(200)
    ports = [shard.leader().settings.server.port for shard in (first, second)]
    for node in (*first.nodes.values(), *second.nodes.values()):
        slots, info, nodes = node.client().ask("CLUSTER SLOTS", "CLUSTER INFO", "CLUSTER NODES")
        assert [[*each[:2], each[2][1], len(each)] for each in slots] == [
            [0, 8191, ports[0], 4],
            [8192, 16383, ports[1], 4],
        ]
        assert b"cluster_state:ok\r\n" in info
        assert b"cluster_size:2\r\n" in info
        assert (nodes.count(b"\n"), nodes.count(b"master"), nodes.count(b"myself")) == (6, 2, 1)
    assert first.ask("GET a") == [moved_to(second)]


@pytest.mark.usefixtures("halves")
def test_other_shards_serve_and_fail_over_without_the_first(
    shards: Shards, first: Shard, second: Shard
) -> None:
    third = shards.add()
    for name in first.names:
        first.crash(name)
    second.crash(second.leader().id)
    second.elect()
    shards.advance(4_000)
    assert second.ask("SET a 1") == [b"OK"]
    assert third.ask("GET a") == [moved_to(second)]
    (info,) = third.ask("CLUSTER INFO")
    assert b"cluster_state:ok" in info, "else ioredis would not use the other shards"
    assert b"cluster_slots_pfail:0" not in info
    user = third.client().send("ACL SETUSER x")
    shards.advance(7_000)
    assert user.take()[0].startswith("-UNKNOWN")


@pytest.mark.usefixtures("halves")
def test_publish_reaches_all_shards_and_spublish_one(first: Shard, second: Shard) -> None:
    listeners = [node.client() for shard in (first, second) for node in shard.nodes.values()]
    for listener in listeners:
        listener.ask("SUBSCRIBE news")
    sharded = second.followers()[0].client()
    sharded.ask("SSUBSCRIBE a")
    second.ask("PUBLISH news m", "SPUBLISH a n")
    assert [listener.take() for listener in listeners] == [[[b"message", b"news", b"m"]]] * 6
    assert sharded.take() == [[b"smessage", b"a", b"n"]]


@pytest.mark.parametrize("has_heard_before", [False, True])
@pytest.mark.parametrize("is_last", [False, True])
def test_subscriber_is_closed_when_a_message_of_another_shard_is_lost(
    shards: Shards, first: Shard, second: Shard, is_last: bool, has_heard_before: bool
) -> None:
    subscriber = first.client()
    subscriber.ask("SUBSCRIBE news")
    if has_heard_before:
        second.ask("PUBLISH other m")
    shards.passes = lambda envelope, to: False
    second.ask("PUBLISH news lost")
    shards.passes = lambda envelope, to: True
    if is_last:
        shards.advance(publishing.ANNOUNCE_MS + 200)
    else:
        second.ask("PUBLISH news next")
    assert (subscriber.transport.closed, subscriber.take()) == (True, [])


def test_subscriber_stays_although_another_shard_has_published_before_its_node_started(
    shards: Shards, first: Shard, second: Shard
) -> None:
    second.ask("PUBLISH news early")
    shards.advance(100)
    name = first.followers()[0].id
    first.crash(name)
    first.boot(name)
    shards.advance(500)
    subscriber = first.nodes[name].client()
    subscriber.ask("SUBSCRIBE news")
    second.ask("PUBLISH news late")
    assert (subscriber.transport.closed, subscriber.take()) == (False, [[b"message", b"news", b"late"]])


def test_logged_message_reaches_other_shards_once_although_the_leader_changes(
    shards: Shards, first: Shard, second: Shard
) -> None:
    subscriber = first.client()
    subscriber.ask("SUBSCRIBE news")
    former = second.leader()
    as_proxy = former.client()
    [session] = as_proxy.ask("IRONKV SESSION-OPEN")
    second.cut |= {(follower.id, former.id) for follower in second.followers()}  # it sees no commit
    as_proxy.ask(f"IRONKV SESSION-RUN {session.decode()} {former.core.term} 0 1 1", "PUBLISH news m")
    second.isolate(former.id)
    shards.advance(3_000)
    assert second.leader() is not former
    second.heal(lose=True)
    shards.advance(1_000)
    assert (subscriber.transport.closed, subscriber.take()) == (False, [[b"message", b"news", b"m"]])


def test_publisher_waits_for_the_links_to_other_shards(shards: Shards, first: Shard, second: Shard) -> None:
    publisher = second.client()
    shards.is_backlogged = True
    assert publisher.ask(b"PUBLISH news " + bytes(throttle.CREDIT_BYTES), "PUBLISH news next") == [0]
    shards.is_backlogged = False
    shards.advance(10)
    assert publisher.take() == [0]


@pytest.mark.usefixtures("halves")
def test_users_functions_and_limits_are_the_same_on_all_shards(
    shards: Shards, first: Shard, second: Shard
) -> None:
    follower = second.followers()[0].client()
    assert (
        follower.ask("ACL SETUSER ada on >secret +@all ~*", "CONFIG SET set-max-intset-entries 7")
        == [b"OK"] * 2
    )
    for shard in (second, first):  # as a cluster client does
        assert shard.client().call(b"FUNCTION", b"LOAD", LIBRARY) == b"lib"
    for text in (LIBRARY + b" ", LIBRARY):
        assert first.client().call(b"FUNCTION", b"LOAD", text) == "-ERR Library 'lib' already exists"
    assert first.client().call(b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY) == b"lib"
    third = shards.add()
    for shard in (first, second, third):
        replies = shard.ask("AUTH ada secret", "FCALL one 0", "CONFIG GET set-max-intset-entries")
        assert replies == [b"OK", 1, [b"set-max-intset-entries", b"7"]]
    assert first.ask("ACL DELUSER ada", "FUNCTION DELETE lib") == [1, b"OK"]
    assert third.ask("ACL USERS", "FUNCTION LIST", "FUNCTION DELETE lib") == [[b"default"], [], b"OK"]
    assert [shard.client().call(b"FUNCTION", b"LOAD", LIBRARY) for shard in (third, first)] == [b"lib"] * 2
    assert "inside a transaction" in second.ask("MULTI", "ACL SETUSER x")[1]


def test_cluster_that_cannot_become_a_shard_is_refused(shards: Shards, first: Shard) -> None:
    other, (known,) = shards.start(), first.ask("SHARDS MAP")
    client = other.client()
    client.ask("SET a 1")
    assert "without keys" in client.call(b"SHARDS", b"JOIN", b"shard2", other.token, known)
    assert "cluster.name, shard2" in client.call(b"SHARDS", b"JOIN", b"shard1", other.token, known)
    assert "reply to SHARDS MAP" in client.call(b"SHARDS", b"JOIN", b"shard2", other.token, b"?")
    assert client.ask("SHARDS STATUS", "SHARDS CANCEL") == ["-ERR this cluster has no shards"] * 2
    client.ask("MOVE a 1")
    assert "database 1 has keys" in client.call(b"SHARDS", b"INIT", b"shard2", other.token)


def test_wrong_changes_of_the_map_are_refused(shards: Shards, first: Shard, second: Shard) -> None:
    shards.passes = lambda envelope, to: False
    assert first.ask(f"SHARDS MOVE shard2 {A}") == [[1]]
    for command, error in {
        f"MOVE shard2 0-{A}": f"slot {A} is moving already",
        "MOVE shard9 1": "no shard named shard9",
        "MOVE shard2 5-1": "slots must be numbers",
        "MOVE shard2 16384": "slots must be numbers",
        "REMOVE shard1": "cannot be removed",
        "REMOVE shard2": "cancel these moves first",
        "ADD shard2 " + "x" * 16: "another shard is named shard2",
    }.items():
        assert error in first.ask(f"SHARDS {command}")[0]
    assert "only the first shard" in second.ask("SHARDS CANCEL")[0]
    assert len(first.sharding.map.moves) == 1


def test_replica_has_an_occasional_write_when_the_client_has_its_reply(shards: Shards, first: Shard) -> None:
    reader = first.followers()[0].client()
    assert reader.ask("READONLY") == [b"OK"]
    for _ in range(2):
        for _ in range(replica_reads.BUSY_STREAK - 1):
            (number,) = first.ask("INCR a")
            assert reader.ask("GET a") == [b"%d" % number]
        first.ask("INCR a")
        assert reader.ask("GET a") == [b"%d" % number], "constant writes cause no further messages"
        shards.advance(100)
