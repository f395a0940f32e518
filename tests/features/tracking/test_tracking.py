"""Client-side caching on leaders and followers: no client keeps a stale value."""

import random
from typing import Any
from unittest import mock

import pytest

from ironkv.admin.client.connection import encode
from ironkv.state.commands.scripting import read_keys
from tests.support.exceptions import PlantedMemoryError
from tests.support.virtual_cluster import Client, Cluster, Maker, VirtualNode

ALL = [b"invalidate", None]


def invalid(*keys: bytes) -> list[Any]:
    return [b"invalidate", [*keys]]


def tracking(node: VirtualNode, *options: str) -> Client:
    """Return a RESP3 client that has turned tracking on."""
    client = node.client()
    client.ask("HELLO 3")
    assert client.ask(" ".join(("CLIENT TRACKING ON", *options))) == [b"OK"]
    return client


def totals(node: VirtualNode) -> tuple[int, int, int, int]:
    tracking = node.features.tracking
    return len(tracking.clients), len(tracking._table), tracking._items, len(tracking._prefixes)


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster(on_follower_write="forward").boot()
    cluster.elect("node1")
    return cluster


def test_lack_of_memory_in_one_read_leaves_no_cache_stale(cluster: Cluster) -> None:
    leader = cluster.leader()
    client = tracking(leader)
    with mock.patch.object(leader.features.tracking, "_add_deadline", side_effect=PlantedMemoryError):
        client.ask("GET a")
    assert client.ask("GET a", "GET b") == [None, None]
    leader.client().ask("MSET a 1 b 2")
    assert client.take() == [invalid(b"a"), invalid(b"b")]


# -- followers


def test_follower_invalidates_no_later_than_it_returns_the_new_value(cluster: Cluster) -> None:
    follower = tracking(cluster.nodes["node2"])
    other = cluster.nodes["node2"].client()
    leader = cluster.nodes["node1"].client()
    leader.ask("SET a 1")
    assert follower.ask("GET a") == [b"1"]
    cluster.isolate("node2")
    assert leader.ask("SET a 2") == [b"OK"]
    assert follower.take() == []
    other.send("GET a")
    cluster.settle()
    assert other.take() == []
    cluster.cut.clear()
    while not other.take():
        assert cluster.turn() or any(cluster.deliver(*pair, 1) for pair in [*cluster.wires])
    assert other.replies[-1] == b"2"
    assert follower.take() == [invalid(b"a")]


def test_invalidation_precedes_the_new_value_that_the_same_client_waits_for(cluster: Cluster) -> None:
    """The follower applies the change while the client's read waits for the leader's read index."""
    client = tracking(cluster.nodes["node2"])
    assert client.ask("GET a") == [None]
    cluster.isolate("node2")
    assert cluster.nodes["node1"].client().ask("SET a 1") == [b"OK"]
    client.send("GET a")
    cluster.settle()
    cluster.cut.clear()
    cluster.advance(100)
    assert client.take() == [invalid(b"a"), b"1"]


def test_key_read_in_a_forwarded_pipeline_is_invalidated_behind_the_reply(cluster: Cluster) -> None:
    """The leader may have read it before a change that this node has already applied."""
    client = tracking(cluster.nodes["node2"])
    assert client.ask("SET x 1", "GET a", "GET b") == [b"OK", None, None, invalid(b"a", b"b")]
    assert client.ask("MULTI", "SET x 1", "GET a", "EXEC")[-2:] == [[b"OK", None], invalid(b"a")]
    assert client.ask("EVAL return{redis.call('set',KEYS[1],1),redis.call('get',KEYS[2])} 2 x a")[-1] == (
        invalid(b"x", b"a")
    )
    assert client.ask("SET x 2") == [b"OK"]
    broadcast = tracking(cluster.nodes["node2"], "BCAST PREFIX a")
    assert broadcast.ask("SET x 1", "GET a", "GET b") == [b"OK", None, None, invalid(b"a")]
    chosen = tracking(cluster.nodes["node2"], "OPTIN")
    assert chosen.ask("SET x 1", "GET a") == [b"OK", None]


READS_ARGUMENT = "return(redis.call('get',ARGV[1])) 0 a"


@pytest.mark.parametrize(
    "requests",
    [
        [f"EVAL {READS_ARGUMENT}"],
        ["SET x 1", f"EVAL_RO {READS_ARGUMENT}"],
        ["MULTI", "SET x 1", f"EVAL {READS_ARGUMENT}", "EXEC"],
    ],
)
def test_key_that_a_forwarded_script_does_not_declare_is_invalidated(
    cluster: Cluster, requests: list[str]
) -> None:
    client = tracking(cluster.nodes["node2"])
    assert client.ask(*requests)[-1] == invalid(b"a")
    assert client.ask("EVAL return(1) 0") == [1], "a script without reads leaves the cache alone"
    chosen = tracking(cluster.nodes["node2"], "OPTIN")
    assert invalid(b"a") not in chosen.ask(*requests)


@pytest.mark.parametrize("name", ["node1", "node2"])
def test_all_keys_are_invalidated_if_a_script_reads_too_many(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    """A short script can make up gigabytes of names, which no node may keep or send."""
    monkeypatch.setattr(read_keys, "BYTES_MAX", read_keys.KEY_BYTES + 1)
    client = tracking(cluster.nodes[name])
    assert ALL not in client.ask("EVAL return(redis.call('exists','a','a')) 0")
    assert client.ask("EVAL return(redis.call('exists','a','b')) 0") == [0, ALL]
    assert ALL not in client.ask(f"EVAL {READS_ARGUMENT}")


def test_limit_of_keys_holds_for_all_scripts_of_a_group(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(read_keys, "BYTES_MAX", read_keys.KEY_BYTES + 10)
    client = tracking(cluster.nodes["node2"])
    assert client.ask(f"EVAL {READS_ARGUMENT}", f"EVAL {READS_ARGUMENT}b") == [None, None, ALL]


def test_all_keys_are_invalidated_behind_the_kept_reply_of_a_script(cluster: Cluster) -> None:
    """The next leader has the reply, but does not know which keys the script has read."""
    client = tracking(cluster.nodes["node2"])
    client.ask("SET a 1")
    cluster.cut.add(("node1", "node2"))
    client.ask("EVAL return{redis.call('incr','n'),redis.call('get','a')} 0")
    cluster.crash("node1")
    cluster.advance(3_000)
    assert client.take()[-2:] == [[1, b"1"], ALL]


@pytest.mark.sweep
@pytest.mark.parametrize("name", ["node1", "node2"])
@pytest.mark.parametrize("in_script", [False, True])
@pytest.mark.parametrize("in_transaction", [False, True])
def test_reads_are_tracked_in_scripts_and_transactions(
    cluster: Cluster, name: str, in_script: bool, in_transaction: bool
) -> None:
    """A follower invalidates the keys of a forwarded script at once, because the leader has read them."""
    writer = cluster.nodes["node1"].client()
    writer.ask("SET a 1", "HSET h f 1")
    client = tracking(cluster.nodes[name])
    if in_transaction:
        client.ask("MULTI")
    if in_script:
        text = "return {redis.call('GET', KEYS[1]), redis.call('HGET', KEYS[2], 'f')}"
        client.raw(encode(["EVAL", text, "2", "a", "h"]))
    else:
        client.send("GET a", "HGET h f")
    if in_transaction:
        client.send("EXEC")
    cluster.advance(20)
    assert "b'1', b'1'" in str(client.take())
    writer.ask("SET a 2 IFEQ 1", "HEXPIRE h 0 FIELDS 1 f")
    cluster.advance(100)
    client.take()
    kinds = [isinstance(reply, list) and reply[0] == b"invalidate" for reply in client.replies]
    keys = {key for reply, is_push in zip(client.replies, kinds, strict=True) if is_push for key in reply[1]}
    assert keys == {b"a", b"h"}
    assert kinds == sorted(kinds), "an invalidation follows the reply with the old value"


def test_messages_wait_for_the_end_of_a_large_reply_from_the_leader(cluster: Cluster) -> None:
    """The leader sends large replies in parts, which end anywhere."""
    node = cluster.nodes["node2"]
    client = tracking(node)
    writer = cluster.nodes["node1"].client()
    writer.ask("SET a 1", "SETRANGE large 5000000 x")
    client.ask("GET a", "SUBSCRIBE news")
    client.transport.stuck = True
    client.send("GETDEL large")
    cluster.settle()
    writer.ask("SET a 2", "PUBLISH news x")
    client.transport.drain()
    cluster.settle()
    client.transport.drain()
    cluster.advance(100)
    client.transport.drain()
    cluster.advance(100)
    large, *messages = client.take()
    assert len(large) == 5_000_001
    assert sorted(map(str, messages)) == sorted(map(str, [invalid(b"a"), [b"message", b"news", b"x"]]))


# -- changes of the leader


def test_clients_drop_everything_when_the_leader_is_lost(cluster: Cluster) -> None:
    """The old leader is cut off from the next one, which changes the key."""
    clients = [tracking(node) for node in cluster.nodes.values()]
    for client in clients:
        assert client.ask("GET a") == [None]
    cluster.isolate("node1")
    cluster.advance(600)
    assert [ALL in client.take() for client in clients] == [True] * 3
    leader = cluster.elect()
    assert leader.id != "node1"
    leader.client().ask("SET a 1")
    clients[0].send("GET a")
    cluster.advance(100)
    assert clients[0].take() == [], "a node that is cut off answers no reads"
    cluster.heal()
    cluster.advance(500)
    assert clients[0].take()[-1] == b"1"


def test_planned_change_of_leader_leaves_nothing_stale(cluster: Cluster) -> None:
    clients = [tracking(node) for node in cluster.nodes.values()]
    for client in clients:
        client.ask("GET a")
    cluster.elect("node3")
    for client in clients:
        client.take()
        client.ask("GET a")
    cluster.nodes["node3"].client().ask("SET a 1")
    cluster.advance(100)
    assert [client.take() for client in clients] == [[invalid(b"a")]] * 3


def test_new_state_from_a_snapshot_invalidates_everything(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    cluster.elect("node1")
    client = tracking(cluster.nodes["node2"])
    writer = cluster.nodes["node1"].client()
    client.ask("GET a")
    node = cluster.nodes["node2"]
    writer.ask("SET a 1")
    cluster.advance(100)
    client.take()
    assert client.ask("GET a") == [b"1"]
    comparison = node.features.comparison
    comparison._reports[node.id] = node.state_machine.applied, b"wrong"
    comparison._accept(node.state_machine.applied, b"right")
    cluster.settle()
    assert client.take() == [ALL]
    assert totals(node)[1] == 0


@pytest.mark.parametrize("seed", range(6))
def test_random_faults_leave_no_stale_value(make_cluster: Maker, seed: int) -> None:
    """Clients on all nodes cache what they read. Once the cluster is calm, all caches are right."""
    chance = random.Random(seed)
    cluster = make_cluster(on_follower_write="forward").boot()
    cluster.elect()
    options = ("", "", "BCAST", "", "BCAST PREFIX k1", "NOLOOP")
    caches = [
        Cache(tracking(node, option), option[13:]) for node in cluster.nodes.values() for option in options
    ]
    writers = [node.client() for node in cluster.nodes.values()]
    for _ in range(150):
        cache = chance.choice(caches)
        keys = [f"k{chance.randrange(4)}" for _ in range(chance.randint(1, 6))]
        match chance.randrange(9):
            case 0 | 1 | 2:
                cache.send(*(f"GET {key}" for key in keys))
            case 3:
                cache.send(*(chance.choice(["GET", "INCR"]) + f" {key}" for key in keys))
            case 4 | 5:
                chance.choice(writers).send(*(f"INCR {key}" for key in keys))
            case 6:
                chance.choice(writers).send(
                    chance.choice(
                        [f"SET {keys[0]} 0 PX 300", f"DEL {keys[0]}", "FLUSHALL", f"SET {keys[0]} 5"]
                    )
                )
            case 7:
                cluster.advance(chance.choice([1, 10, 200]))
            case 8 if chance.random() < 0.3:
                cluster.heal()
                cluster.isolate(chance.choice(cluster.names))
        for pair in [*cluster.wires]:
            if pair not in cluster.cut:
                cluster.deliver(*pair, chance.randrange(3))
        if chance.random() < 0.5:
            cluster.settle()
    cluster.heal()
    cluster.advance(6_000)
    cluster.elect()
    cluster.advance(2_000)
    reader = cluster.leader().client()
    truth = dict(zip(KEYS, reader.ask(*(f"GET {key.decode()}" for key in KEYS)), strict=True))
    for place, cache in enumerate(caches):
        for key, value in cache.values().items():
            assert value == truth[key], (place, key)


KEYS = [b"k0", b"k1", b"k2", b"k3"]


class Cache:
    """A client that caches the replies to GET, as client libraries do, and drops what it changes itself."""

    def __init__(self, client: Client, prefix: str = "") -> None:
        self._client = client
        self._prefix = prefix.encode()
        self._asked: list[tuple[bytes, bool]] = []
        """For each request without a reply: its key, and whether it is a GET."""
        self._values: dict[bytes, Any] = {}

    def send(self, *commands: str) -> None:
        self._asked += [(line.split()[1].encode(), line.startswith("GET")) for line in commands]
        self._client.send(*commands)

    def values(self) -> dict[bytes, Any]:
        """Return what the cache contains after all replies and messages so far."""
        for reply in self._client.take():
            if isinstance(reply, list) and reply[0] == b"invalidate":
                for key in KEYS if reply[1] is None else reply[1]:
                    self._values.pop(key, None)
                continue
            key, is_read = self._asked.pop(0)
            self._values.pop(key, None)
            if is_read and key.startswith(self._prefix) and not (type(reply) is str and reply[0] == "-"):
                self._values[key] = reply
        assert not self._asked, "each request has a reply"
        return self._values


# -- one node


@pytest.fixture
def node(make_cluster: Maker) -> VirtualNode:
    return make_cluster(size=1).boot().elect()


def test_invalidation_follows_the_reply_with_the_old_value(node: VirtualNode) -> None:
    """All three requests are in one batch, and the read is answered when the batch is applied."""
    client = tracking(node)
    other = node.client()
    client.send("SET b 1", "GET a")
    other.send("SET a 2")
    client.send("GET a")
    node.cluster.settle()
    assert client.take() == [b"OK", None, invalid(b"a"), b"2"]
    assert client.ask("GET a", "SET a 3", "GET a", "SET a 4") == [
        b"2", b"OK", b"3", b"OK", invalid(b"a"), invalid(b"a"),
    ]  # fmt: skip


def test_expired_key_is_invalidated_with_the_first_read_that_misses_it(node: VirtualNode) -> None:
    client = tracking(node)
    other = node.client()
    other.ask("SET a 1 PX 500")
    assert client.ask("GET a") == [b"1"]
    node.cluster.advance(499)
    assert client.take() == []
    node.cluster.advance(1)
    assert other.ask("GET a") == [None]
    assert client.take() == [invalid(b"a")]


def test_expired_key_is_invalidated_without_any_access(node: VirtualNode) -> None:
    plain = tracking(node)
    broadcast = tracking(node, "BCAST")
    plain.ask("SET a 1 PX 500", "GET a")
    broadcast.take()
    node.cluster.advance(2_000)
    assert invalid(b"a") in plain.take()
    assert broadcast.take() == [invalid(b"a")]


def test_many_new_deadlines_do_not_fill_the_memory(node: VirtualNode) -> None:
    client = tracking(node)
    for at in range(150):
        client.ask(f"SET a 1 PX {5_000 - at}", "GET a")
    assert len(node.features.tracking._deadlines) < 70
    client.take()
    node.cluster.advance(4_849)
    assert client.take() == []
    node.cluster.advance(2)
    assert node.client().ask("GET a") == [None]
    assert client.take() == [invalid(b"a")]


def test_full_table_invalidates_the_oldest_keys(node: VirtualNode) -> None:
    client = tracking(node)
    assert client.ask("CONFIG SET tracking-table-max-keys 3", "CONFIG GET tracking-table-max-keys")[1] == {
        b"tracking-table-max-keys": b"3"
    }
    assert client.ask("GET a", "GET b", "GET c") == [None, None, None]
    assert client.ask("GET d") == [None, invalid(b"a")]
    assert client.ask("MGET 1 2 3 4") == [[None] * 4, *(invalid(key) for key in (b"b", b"c", b"d", b"1"))]
    assert totals(node) == (1, 3, 3, 0)
    info = node.client().ask("INFO")[0].decode()
    for line in (
        "tracking_clients:1",
        "tracking_total_keys:3",
        "tracking_total_items:3",
        "tracking_total_prefixes:0",
    ):
        assert f"{line}\r\n" in info


def test_replaced_databases_invalidate_everything_once(node: VirtualNode) -> None:
    clients = [tracking(node), tracking(node, "BCAST")]
    other = node.client()
    other.ask("SET a 1", "SELECT 1", "SET a 2")
    for line in "SWAPDB 0 1", "FLUSHDB", "FLUSHALL", "FLUSHALL":
        for client in clients:
            client.ask("GET a")
        other.ask(line)
        assert [client.take() for client in clients] == [[ALL]] * 2, line


def test_nodes_listen_only_while_there_is_something_to_invalidate(node: VirtualNode) -> None:
    client = tracking(node)
    other = node.client()
    assert not node.keyspace.observers.want_keys
    client.ask("GET a")
    assert node.keyspace.observers.want_keys
    other.ask("SET a 1")
    assert not node.keyspace.observers.want_keys
    client.ask("GET a")
    client.vanish()
    assert not node.keyspace.observers.want_keys
    assert totals(node) == (0, 0, 0, 0)
    broadcast = tracking(node, "BCAST")
    assert node.keyspace.observers.want_keys
    broadcast.ask("RESET")
    assert not node.keyspace.observers.want_keys


def test_noloop_still_reports_later_changes_by_others(node: VirtualNode) -> None:
    client = tracking(node, "NOLOOP")
    other = node.client()
    assert client.ask("GET a", "SET a 1") == [None, b"OK"]
    client.send("SET b 1", "SET a 2")
    other.send("SET c 1")
    node.cluster.settle()
    assert client.take() == [b"OK", b"OK"]
    other.ask("SET a 3")
    assert client.take() == [invalid(b"a")]


def test_caching_concerns_one_command_even_if_that_has_to_wait(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect("node1")
    follower = cluster.nodes["node2"]
    chosen = tracking(follower, "OPTIN")
    refused = tracking(follower, "OPTOUT")
    for client, word in (chosen, "YES"), (refused, "NO"):
        assert client.ask(f"CLIENT CACHING {word}", "GET a", "GET b") == [b"OK", None, None]
        client.ask(f"CLIENT CACHING {word}", "MULTI", "GET c", "GET d", "EXEC", "GET e")
        client.ask("MULTI", "GET f", f"CLIENT CACHING {word}", "GET g", "EXEC", "GET h")
        client.ask(f"CLIENT CACHING {word}", "PING")
        client.ask("GET i")
    leader.client().ask(*(f"SET {key} 1" for key in "abcdefghi"))
    cluster.advance(100)
    assert chosen.take() == [invalid(key) for key in (b"a", b"c", b"d", b"g")]
    assert refused.take() == [invalid(key) for key in (b"b", b"e", b"f", b"h", b"i")]


def test_caching_is_not_used_up_by_a_pipeline_of_one_command(node: VirtualNode) -> None:
    client = tracking(node, "OPTOUT")
    other = node.client()
    client.ask("CLIENT CACHING NO")
    client.ask(*["SET x 1"] * 8)
    client.ask("GET a")
    other.ask("SET a 1")
    assert invalid(b"a") in client.take()


def test_scripts_track_the_keys_that_they_read(node: VirtualNode) -> None:
    client = tracking(node)
    other = node.client()
    for name in "EVAL", "EVAL_RO":
        client.ask(f"{name} return(redis.call('get',KEYS[1])) 2 a b", f"{name} redis.call('get','c') 1 b")
        other.ask("SET a 1", "SET b 1", "SET c 1")
        assert client.take() == [invalid(b"a"), invalid(b"c")]
    client.ask("EVAL redis.call('set','d',1) 1 a", "MULTI", "GET b", "EVAL redis.call('get','c') 1 a", "EXEC")
    other.ask("SET a 1", "SET b 1", "SET c 1")
    assert client.take() == [invalid(b"b"), invalid(b"c")]
    assert client.ask("EVAL return(redis.call('incr',KEYS[1])) 1 a") == [2]
    assert client.ask("MULTI", "GET a", "EVAL return(redis.call('incr',KEYS[1])) 1 a", "EXEC")[-2:] == [
        [b"2", 3], invalid(b"a"),
    ]  # fmt: skip


def test_client_that_does_not_read_its_messages_is_closed(node: VirtualNode) -> None:
    client = tracking(node, "BCAST")
    other = node.client()
    node.server.clients.output_limit = node.server.clients.output_limit._replace(hard=1_000)
    client.transport.stuck = True
    for at in range(100):
        other.ask(f"SET key{at} 1")
    assert client.transport.aborted
    assert totals(node) == (0, 0, 0, 0)


def test_expired_field_is_invalidated_with_the_first_read_that_misses_it(node: VirtualNode) -> None:
    client = tracking(node)
    other = node.client()
    other.ask("HSET h f 1 g 2 h 3", "HPEXPIRE h 500 FIELDS 1 f", "HPEXPIRE h 700 FIELDS 1 g")
    for wait_ms, field in ((500, "f"), (200, "g")):
        client.ask("HGETALL h")
        node.cluster.advance(wait_ms)
        assert other.ask(f"HGET h {field}") == [None]
        assert client.take() == [invalid(b"h")]


@pytest.mark.parametrize("command", ["HDEL h f", "HGETDEL h FIELDS 1 f", "PING"])
def test_expired_field_is_invalidated_however_it_goes(node: VirtualNode, command: str) -> None:
    reader = tracking(node)
    writer = node.client()
    writer.ask("HSET h f 1 g 2", "HPEXPIRE h 200 FIELDS 1 f")
    reader.ask("HGETALL h")
    node.cluster.advance(300)
    writer.ask(command)
    node.cluster.advance(5000)
    assert reader.take() == [invalid(b"h")]


def test_noloop_reports_fields_that_expire_with_an_own_write(node: VirtualNode) -> None:
    reader = tracking(node, "NOLOOP")
    node.client().ask("HSET h f 1 g 2", "HPEXPIRE h 200 FIELDS 1 f")
    reader.ask("HGETALL h")
    found = []
    for _ in range(250):
        found += [reply for reply in reader.ask("SET x 1") if reply == invalid(b"h")]
        node.cluster.advance(10)
    assert len(found + reader.take()) == 1


@pytest.mark.parametrize("requests", [["GET a"], ["GET a", "GET b"]])
def test_caching_concerns_a_get_in_the_next_chunk(node: VirtualNode, requests: list[str]) -> None:
    client = tracking(node, "OPTIN")
    other = node.client()
    other.ask("MSET a 0 b 0")
    client.ask("CLIENT CACHING YES")
    client.ask(*requests)
    other.ask("MSET a 1 b 1")
    assert client.take() == [invalid(b"a")]
