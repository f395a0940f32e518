"""ReadIndex rounds of a leader without a lease: what waits for them, and how many there are."""

import pytest

from ironkv.replication.reads.read_index import GATHER_FROM, GATHER_S
from tests.support.virtual_cluster import Client, Cluster, Maker, VirtualNode

NOTHING_TO_LOG = ["GET a", "RPOP a", "SET held you NX", "BRPOP a 0.001"]


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster(reads="read_index", on_follower_write="forward").boot()
    assert cluster.elect("node1").client().ask("SET held me") == [b"OK"]
    return cluster.advance(20)


def _rounds(leader: VirtualNode) -> int:
    return leader.core.followers["node2"].round


def _crowd(cluster: Cluster, size: int) -> list[Client]:
    """Return clients that have just read together."""
    clients = [cluster.leader().client() for _ in range(size)]
    cluster.settle()
    for client in clients:
        client.send("GET held")
    cluster.settle()
    assert [client.take() for client in clients] == [[b"me"]] * size
    return clients


@pytest.mark.parametrize("line", NOTHING_TO_LOG)
def test_neither_disks_nor_a_slow_follower_delay_a_request_with_nothing_to_log(
    cluster: Cluster, line: str
) -> None:
    leader = cluster.leader()
    cluster.automatic_disk = False
    writer = leader.client().send("SET other 1")
    cluster.settle()
    last = leader.core.last_index
    for slow in "node2", "node3":
        cluster.isolate(slow)
        client = leader.client().send(line)
        cluster.advance(2 if line.startswith("BRPOP") else 0)
        assert client.take() == [None]
        cluster.heal()
    assert (writer.take(), leader.core.last_index) == ([], last)


def test_a_script_without_effects_needs_no_commit(cluster: Cluster) -> None:
    leader = cluster.leader()
    client = leader.client()
    plain = b"return redis.call('RPOP', 'a')"
    declared = b"#!lua flags=no-writes\nreturn redis.call('GET', 'a')"
    for script in plain, declared:
        assert client.call(b"EVAL", script, b"0") is None  # the log gets the script's text
    cluster.automatic_disk = False
    last = leader.core.last_index
    assert client.call(b"EVAL", plain, b"0") is None
    assert leader.core.last_index == last
    leader.client().ask("SET other 1")
    assert client.call(b"EVAL", declared, b"0") is None


def test_a_mixed_pipeline_shares_one_round(cluster: Cluster) -> None:
    leader = cluster.leader()
    client = leader.client()
    cluster.settle()
    before = _rounds(leader), leader.core.last_index
    assert client.ask("RPOP a", "GET held", "DEL a", "SET held you NX") == [None, b"me", 0, None]
    assert (_rounds(leader) - 1, leader.core.last_index) == before


def test_a_real_write_waits_for_no_round(cluster: Cluster) -> None:
    leader = cluster.leader()
    last = leader.core.last_index
    cluster.isolate("node1")
    leader.client().ask("DEL held")
    assert leader.core.last_index == last + 1


@pytest.mark.parametrize("first", ["GET a", "RPOP a"])
@pytest.mark.parametrize("later", [["GET a"], ["RPOP a"], ["RPOP a"] * 5])
def test_a_round_confirms_no_request_that_arrives_later(
    cluster: Cluster, first: str, later: list[str]
) -> None:
    client = cluster.leader().client().send(first)
    cluster.turn()
    cluster.deliver("node1", "node2")
    client.send(*later)
    cluster.isolate("node1")
    cluster.deliver("node2", "node1")
    cluster.settle()
    assert client.take() == [None]


def test_a_finished_round_confirms_no_pipeline_of_no_ops(cluster: Cluster) -> None:
    client = cluster.leader().client()
    assert client.ask("EXISTS a") == [0]
    cluster.isolate("node1")
    assert client.ask(*["RPOP a"] * 5) == []


@pytest.mark.parametrize(
    ("line", "reply"),
    [("GET held", None), ("RPOP a", b"job"), ("SET held you NX", b"OK"), ("BRPOP a 0.001", [b"a", b"job"])],
)
@pytest.mark.parametrize("hears_first", [False, True])
def test_a_paused_leader_sends_no_reply_from_its_old_state(
    cluster: Cluster, line: str, reply: object, hears_first: bool
) -> None:
    """With `hears_first`, it learns of the new leader before its round starts, which then succeeds there."""
    old = cluster.leader()
    client = old.client()
    cluster.settle()
    old.pause()
    cluster.advance(1000)
    new = cluster.leader()
    assert new.client().ask("RPUSH a job", "DEL held") == [1, 1]
    cluster.advance(100)
    cluster.wires[new.id, old.id].rotate(1)  # a recent heartbeat, which names the leader
    old.resume()
    client.send(line)
    if hears_first:
        cluster.deliver(new.id, old.id, 1)
    cluster.advance(2000)
    assert client.take() == [reply]


def test_a_replaced_leader_does_not_run_a_proxys_pop_without_its_header(cluster: Cluster) -> None:
    """The proxy repeats the pop at the next leader, so a job that this one took would be lost."""
    old = cluster.leader()
    client = old.client()
    session = client.ask("IRONKV SESSION-OPEN")[0].decode()
    header = f"IRONKV SESSION-RUN {session} {old.core.term} 0"
    assert client.ask(f"{header} 1 1", "RPOP a") == [b"OK", None]
    cluster.isolate("node1")
    assert client.ask(f"{header} 2 1", "RPOP a") == []
    counted = old.server.statistics.commands_processed
    cluster.advance(1000)
    producer = cluster.leader().client()
    assert producer.ask("RPUSH a job") == [1]
    cluster.heal()
    cluster.advance(1000)
    (refusal,) = client.take()
    assert refusal.startswith(("-NOTLEADER", "-CLUSTERDOWN"))
    assert client.transport.closed
    assert producer.ask("LLEN a") == [1]
    assert old.server.statistics.commands_processed == counted


@pytest.mark.parametrize(
    ("before", "line", "reply"),
    [
        ("MULTI", "RPOP a", "QUEUED"),
        ("ACL SETUSER default -rpop", "RPOP a", "-NOPERM"),
        ("PING", "RPOP a x", "-ERR value is"),
        ("PING", "RPOPLPUSH a", "-ERR wrong number"),
        ("CONFIG SET maxmemory 1", "RPOPLPUSH a b", "-OOM"),
    ],
)
def test_an_empty_pop_passes_the_usual_checks(cluster: Cluster, before: str, line: str, reply: str) -> None:
    client = cluster.leader().client()
    client.ask(before)
    cluster.advance(500)
    client.take()
    assert reply in str(client.ask(line)[0])


def test_a_new_leader_answers_no_no_op_from_an_incomplete_state(cluster: Cluster) -> None:
    old = cluster.leader()
    assert old.client().ask("RPUSH a job") == [1]
    cluster.crash("node1")  # before the followers have heard of the commit
    while not any(node.driver.leading for node in cluster.nodes.values()):
        cluster.now += 1
        cluster.turn()
        for node in cluster.nodes.values():
            node.finish()
        cluster.deliver("node2", "node3")
        cluster.deliver("node3", "node2")
    new = cluster.leader()
    assert new.state_machine.applied == new.core.commit < old.core.commit
    client = new.client().send("RPOP a")
    cluster.advance(100)
    assert client.take() == [b"job"]


def test_a_no_op_does_not_miss_a_write_that_a_follower_has_shown(cluster: Cluster) -> None:
    leader = cluster.leader()
    leader.group.pin_state(lambda reason: None)  # as a long read-only script does
    leader.client().ask("RPUSH a job")
    assert cluster.nodes["node2"].client().ask("LLEN a") == [1]
    client = leader.client().send("RPOP a")
    cluster.settle()
    leader.group.pin_state(None)
    cluster.settle()
    assert client.take() == [b"job"]


def test_a_cached_value_is_not_older_than_its_invalidation(cluster: Cluster) -> None:
    leader = cluster.leader()
    client = leader.client()
    client.ask("HELLO 3", "CLIENT TRACKING ON BCAST")
    cluster.cut |= {("node2", "node1"), ("node3", "node1")}
    leader.client().ask("SET held you")
    client.ask("GET held")
    cluster.heal()
    cluster.settle()
    assert client.take() == [[b"invalidate", [b"held"]], b"you"]


def test_a_crowd_of_readers_is_gathered_for_one_round(cluster: Cluster) -> None:
    leader = cluster.leader()
    clients = _crowd(cluster, 20)
    before = _rounds(leader)
    for client in clients:
        client.send("GET held")
        cluster.settle()
    assert [client.take() for client in clients] == [[b"me"]] * 20
    assert _rounds(leader) == before + 1


def test_a_reader_waits_only_briefly_for_a_crowd_that_has_left(cluster: Cluster) -> None:
    client = _crowd(cluster, 20)[0]
    assert client.ask("GET held") == []
    cluster.advance(1000 * GATHER_S)
    assert client.take() == [b"me"]
    assert client.ask("GET held") == [b"me"]


def test_a_crowd_delays_no_script_and_so_no_write_behind_it(cluster: Cluster) -> None:
    client = cluster.leader().client()
    assert client.call(b"EVAL", b"return 1", b"0") == 1
    _crowd(cluster, 20)
    assert client.call(b"EVAL", b"return 1", b"0") == 1


def test_few_readers_never_wait_for_each_other(cluster: Cluster) -> None:
    for client in _crowd(cluster, GATHER_FROM - 1):
        assert client.ask("GET held") == [b"me"]


def test_the_only_voter_needs_no_round(make_cluster: Maker) -> None:
    client = make_cluster(size=1, reads="read_index").boot().elect().client()
    assert client.send("GET a").take() + client.send("RPOP a").take() == [None, None]
