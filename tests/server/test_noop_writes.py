"""No-op writes: answered like reads, not logged, and never answered from a stale state."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from ironkv.resp import replies
from ironkv.state.commands import missing_keys
from ironkv.state.commands.table import TABLE
from ironkv.state.machine.state_machine import StateMachine
from tests.support.virtual_cluster import Cluster, Maker
from tests.support.virtual_proxy import VirtualProxy

ON_MISSING_KEYS = [
    "LPOP a", "RPOP a", "LPOP a 2", "RPOP a 0", "SPOP a", "SPOP a 2", "ZPOPMIN a", "ZPOPMAX a", "ZPOPMIN a 2",
    "LMPOP 2 a b LEFT", "ZMPOP 2 a b MIN COUNT 2", "RPOPLPUSH a held", "LMOVE a held LEFT LEFT", "GETDEL a",
    "DEL a", "DEL a b", "UNLINK a b", "PERSIST a", "HDEL a f", "SREM a m n", "ZREM a m",
    "ZREMRANGEBYSCORE a 0 1", "EXPIRE a 5", "PEXPIRE a -5 GT", "EXPIREAT a 5", "PEXPIREAT a 5",
]  # fmt: skip
"""Requests that change nothing while only the string `held` exists."""
WAYS = ["direct", "follower", "proxy"]


@pytest.fixture(params=["lease", "read_index"])
def make_cluster(make_cluster: Maker, request: pytest.FixtureRequest) -> Maker:
    """Run each test in both read modes, which follow the same rules."""
    return partial(make_cluster, reads=request.param)


def _connect(make_cluster: Maker, way: str) -> tuple[Cluster, Any]:
    """Return a cluster that node1 leads, and a client that has set the key `held`."""
    cluster = make_cluster(on_follower_write="forward").boot()
    cluster.elect("node1")
    client: Any
    if way == "proxy":
        client = VirtualProxy(cluster).client()
    else:
        client = cluster.nodes["node1" if way == "direct" else "node2"].client()
    assert client.ask("SET held me") == [b"OK"]
    return cluster, client


def _entry_counter(cluster: Cluster) -> Callable[[], int]:
    """Return a function that counts the entries which the leader has applied from now on."""
    machine = cluster.leader().state_machine
    before = machine.applied
    return lambda: machine.applied - before


@pytest.mark.parametrize("proto", [2, 3])
def test_the_replies_for_missing_keys_are_those_of_the_handlers(proto: int) -> None:
    assert {line.split()[0] for line in ON_MISSING_KEYS} == missing_keys.NAMES
    machine = StateMachine()
    machine.run(1, 1_000, [[b"SET", b"held", b"me"]])
    for index, line in enumerate(ON_MISSING_KEYS, 2):
        args = line.encode().split()
        check = TABLE[args[0]].noop_check
        assert check is not None
        (checked,) = check(machine.keyspace.database(0), [args])
        (applied,) = machine.run(index, 1_000, [args])
        assert replies.encode(checked, proto) == replies.encode(applied, proto), line
    assert machine.keyspace.counters.changes == 1


@pytest.mark.parametrize("way", WAYS)
def test_no_ops_have_no_entry_on_any_way(make_cluster: Maker, way: str) -> None:
    cluster, client = _connect(make_cluster, way)
    entries = _entry_counter(cluster)
    for line in "SET held you NX", *ON_MISSING_KEYS:
        (reply,) = client.ask(line)
        assert not reply, line
        assert client.ask(*[line] * 5) == [reply] * 5, line
    assert client.ask("RPOP a", "GET held", "del a", "expire a 5") == [None, b"me", 0, 0]
    assert entries() == 0


@pytest.mark.parametrize("way", WAYS)
def test_a_write_in_flight_is_seen_by_the_next_request_of_its_client(make_cluster: Maker, way: str) -> None:
    _, client = _connect(make_cluster, way)
    pipeline = ["RPOP a", "RPUSH a x", "RPOP a", "SET b 1", "EXPIRE b 5", "DEL b held", "SET held you NX"]
    assert client.ask(*pipeline) == [None, 1, b"x", b"OK", 1, 2, b"OK"]


@pytest.mark.parametrize("way", WAYS)
def test_a_missing_key_hides_no_error_and_no_other_key(make_cluster: Maker, way: str) -> None:
    _, client = _connect(make_cluster, way)
    for line in "PEXPIRE a 9223372036854775807", "LPOP a -1", "LPOP held", "LMPOP 2 a held LEFT":
        assert str(client.ask(line)[0]).startswith(("-ERR", "-WRONGTYPE")), line
    assert client.ask("DEL a held") == [1]


@pytest.mark.parametrize("way", ["follower", "proxy"])
def test_a_deposed_leader_answers_no_forwarded_no_op(make_cluster: Maker, way: str) -> None:
    cluster, client = _connect(make_cluster, way)
    old = cluster.leader()
    cluster.cut |= {("node2", "node1"), ("node3", "node1")}  # its heartbeats arrive, but get no answer
    while old.driver.readable_until > cluster.now:
        cluster.advance(5)
    assert old.driver.leading
    assert client.send("RPOP a").take() == []
    cluster.advance(3_000)
    cluster.heal()
    cluster.advance(1_000)
    assert client.take() == [None]


@pytest.mark.sweep
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("pop", ["BRPOP a b 0", "BLMOVE b c RIGHT LEFT 0", "BLMPOP 0 2 a b LEFT"])
def test_a_job_for_a_waiting_worker_costs_one_entry(make_cluster: Maker, way: str, pop: str) -> None:
    cluster, worker = _connect(make_cluster, way)
    entries = _entry_counter(cluster)
    worker.send(pop)
    cluster.settle()
    assert (worker.take(), entries()) == ([], 0)
    assert cluster.leader().client().ask("LPUSH b job") == [1]
    cluster.advance(1)
    assert "job" in str(worker.take())
    assert entries() == 1


def test_a_worker_gets_a_job_that_was_in_flight_when_it_began_to_wait(make_cluster: Maker) -> None:
    cluster, worker = _connect(make_cluster, "direct")
    cluster.automatic_disk = False
    producer = cluster.leader().client().send("LPUSH a job")
    cluster.settle()
    worker.send("BRPOP a 0")
    cluster.settle()
    assert worker.connection.blocked
    cluster.automatic_disk = True
    cluster.advance(200)
    assert (producer.take(), worker.take()) == ([1], [[b"a", b"job"]])


def test_a_blocking_pop_sees_the_writes_of_its_own_pipeline(make_cluster: Maker) -> None:
    _, client = _connect(make_cluster, "direct")
    assert client.ask("SET a 1", "BRPOP a 0")[1].startswith("-WRONGTYPE")


def test_a_blocking_pop_does_not_time_out_on_the_state_of_a_deposed_leader(make_cluster: Maker) -> None:
    cluster, client = _connect(make_cluster, "direct")
    old = cluster.leader()
    cluster.isolate("node1")
    while old.driver.readable_until > cluster.now:
        cluster.advance(5)
    client.send("BRPOP a 0.001")
    cluster.advance(10)
    assert old.driver.leading
    assert client.take() == []


def test_a_session_counts_each_reply_of_a_pipeline_of_no_ops(make_cluster: Maker) -> None:
    client = make_cluster().boot().elect().client()
    term = client.ask("IRONKV LEADER")[0][0]
    session = client.ask("IRONKV SESSION-OPEN")[0].decode()
    assert client.ask(f"IRONKV SESSION-RUN {session} {term} 0 1 6") == [b"OK"]
    assert client.ask(*["DEL n"] * 5) == [0] * 5  # a chunk of its own, which the shortcut takes
    assert client.ask("INCR n") == [1]
    assert client.ask(f"IRONKV SESSION-RESUME {session} 0 1") == [[b":0\r\n"] * 5 + [b":1\r\n"]]


def test_a_no_op_is_refused_during_a_migration_like_any_write(make_cluster: Maker) -> None:
    client = make_cluster().boot().elect().client()
    assert client.ask("IRONKV FOLLOW redis 6379") == [b"OK"]
    for line in "DEL a", "RPOP a", "DELEX a":
        assert client.ask(line)[0].startswith("-READONLY"), line


def test_an_expired_key_is_left_to_the_log(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    client = cluster.elect().client()
    assert client.ask("SET a 1 PX 5") == [b"OK"]
    cluster.advance(6)
    assert client.ask("DEL a") + client.ask("DBSIZE") == [0, 0]


def test_noop_writes_are_not_logged(make_cluster: Maker) -> None:
    leader = make_cluster().boot().elect()
    client = leader.client()
    assert client.ask("SADD set a b", "SET lock me NX PX 60000", "SETNX flag 1") == [2, b"OK", 1]
    applied = leader.state_machine.applied
    last = leader.driver.proposals.stats.proposals
    assert client.ask("SADD set a") == [0]
    assert client.ask("SADD set b a b") == [0]
    assert client.ask(*["SADD set b"] * 8) == [0] * 8
    assert client.ask("SET lock you PX 5 NX") == [None]
    assert client.ask("SETNX flag 2") == [0]
    assert (leader.state_machine.applied, leader.driver.proposals.stats.proposals) == (applied, last)
    assert client.ask("SADD set c", "SCARD set", "GET lock", "GET flag") == [1, 3, b"me", b"1"]


def test_a_lease_spares_the_log_the_no_ops_at_the_head_of_a_pipeline(make_cluster: Maker) -> None:
    leader = make_cluster(reads="lease").boot().elect()
    client = leader.client()
    assert client.ask("SADD set a b", "SETNX flag 1") == [2, 1]
    logged = leader.driver.proposals.stats.batches
    before = logged.total
    added = ["SADD set a", "SADD set b", "SADD set b a", "SADD set c", "SADD set a", "SADD set c"]
    assert client.ask(*added) == [0, 0, 0, 1, 0, 0]
    assert logged.total == before + 3
    assert client.ask(*["SETNX flag 2"] * 4, "SETNX other 1", "SETNX other 2") == [0, 0, 0, 0, 1, 0]
    assert logged.total == before + 5
    locks = ["SET flag 3 NX"] * 5 + ["SET flag 4"]
    assert client.ask(*locks) == [None] * 5 + [b"OK"]
    assert logged.total == before + 6


def test_all_other_writes_take_the_usual_path(make_cluster: Maker) -> None:
    client = make_cluster().boot().elect().client()
    assert client.ask("SET text 1", "SADD set a") == [b"OK", 1]
    (reply,) = client.ask("SADD text a")
    assert reply.startswith("-WRONGTYPE")
    assert client.ask(*["SADD set a", "SADD set a", "SADD set b", "SADD set a"]) == [0, 0, 1, 0]
    assert client.ask("SET text 2 NX GET") == [b"1"]
    assert client.ask("SET text 2 XX") == [b"OK"]
    assert client.ask("GET text") == [b"2"]
    for later in "PX 9223372036854775807", "EX 9223372036854775", "PX 0":
        assert client.ask(f"SET text 3 NX {later}") == ["-ERR invalid expire time in 'set' command"]


def test_noop_check_sees_earlier_writes_of_the_same_client(make_cluster: Maker) -> None:
    client = make_cluster().boot().elect().client()
    assert client.ask("SADD set a", "SET lock 1") == [1, b"OK"]
    assert client.ask("SREM set a", "SADD set a", "DEL lock", "SET lock 2 NX") == [1, 1, 1, b"OK"]


def test_expired_lock_can_be_taken(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    client = cluster.elect().client()
    assert client.ask("SET lock me NX PX 500") == [b"OK"]
    cluster.advance(400)
    assert client.ask("SET lock you NX PX 500") == [None]
    cluster.advance(200)
    assert client.ask("SET lock you NX PX 500") == [b"OK"]


def test_replaced_leader_does_not_answer_from_its_old_state(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    old = cluster.elect("node1")
    client = old.client()
    assert client.ask("SADD set a", "SET lock me") == [1, b"OK"]
    cluster.isolate("node1")
    while old.driver.readable_until > cluster.now:
        cluster.advance(5)
    assert old.driver.leading  # as far as it knows
    unsure = [old.client().send(what) for what in ("SADD set a", "SET lock you NX")]
    cluster.settle()
    assert [order.take() for order in unsure] == [[], []]
    cluster.advance(3_000)
    new = next(node for node in cluster.nodes.values() if node is not old and node.driver.leading)
    assert new.client().ask("DEL set lock") == [2]
    add = old.client().send("SADD set a")
    lock = old.client().send("SET lock you NX")
    cluster.advance(100)
    for order in add, lock:
        assert all(str(reply).startswith("-") for reply in order.take())


def test_writes_with_a_false_condition_are_not_logged(make_cluster: Maker) -> None:
    leader = make_cluster().boot().elect()
    client = leader.client()
    assert client.ask("SET lock me", "MSETEX 1 other 1") == [b"OK", 1]
    logged = leader.driver.proposals.stats.batches
    before = logged.total
    false = {
        "SET lock you IFEQ you": None, "SET lock you IFNE me": None, "SET none 1 XX": None,
        "SET none 1 IFEQ 1": None, "SET lock you IFDEQ 0123456789abcdef": None, "DELEX lock IFEQ you": 0,
        "DELEX none": 0, "DELIFEQ lock you": 0, "MSETEX 2 new 1 lock 1 NX": 0,
        "MSETEX 2 new 1 lock 1 XX EX 9": 0,
    }  # fmt: skip
    for line, reply in false.items():
        assert client.ask(line) == [reply], line
        assert client.ask(*[line] * 5) == [reply] * 5, line
    assert logged.total == before
    pipeline = ["SET lock 1 IFEQ me", "SET lock 2 IFEQ me", "DELEX lock IFEQ 2", "DELEX lock IFEQ 1"]
    assert client.ask(*pipeline) == [b"OK", None, 0, 1]
    assert client.ask("SET n 1 NX", *["SET n 2 IFEQ 1"] * 5) == [b"OK", b"OK", None, None, None, None]
