"""An exception in one write costs the other clients only a pause, through the proxy and at any node."""

import pytest

from ironkv.state.commands.lists import lists
from tests.support.exceptions import Planted
from tests.support.proxy_outages import SCRIPT, Outage
from tests.support.proxy_outages import outage as outage
from tests.support.virtual_cluster import Maker

pytestmark = pytest.mark.extended

LMOVE = "LMOVE jobs working LEFT LEFT"
OTHERS = {
    (SCRIPT,): [1],
    ("INCR b", "GET b", "INCR b"): [1, b"1", 2],
    ("INCR a",): [1],
    ("MULTI", "INCR c", "EXEC"): [b"OK", b"QUEUED", [1]],
    ("RPOP other",): [b"x"],
    ("SET d 1", "PING"): [b"OK", b"PONG"],
    ("SADD e 1 2",): [2],
}


def plant_exception(outage: Outage, monkeypatch: pytest.MonkeyPatch, *names: str) -> None:
    """Let LMOVE fail on these nodes after the job has left the first list, but not on a draft."""
    outage.read("RPUSH jobs job")
    outage.read("RPUSH other x")
    outage.cluster.advance(200)
    victims = [outage.cluster.nodes[name].keyspace for name in names]
    new_list = lists.new_list

    def fail_once(db, *arguments):
        if db.keyspace in victims:
            victims.remove(db.keyspace)
            raise Planted
        return new_list(db, *arguments)

    monkeypatch.setattr(lists, "new_list", fail_once)


def send_in_one_batch(outage: Outage, pipelines) -> list:
    cluster = outage.cluster
    clients = [outage.connect() for _ in pipelines]
    cluster.advance(200)
    outage.hang_disks(10)
    for client, pipeline in zip(clients, pipelines, strict=True):
        client.send(*pipeline)
        cluster.advance(5)
    assert len(cluster.leader().proposals.waiting_origins()) == len(pipelines)
    cluster.automatic_disk = True
    return clients


@pytest.mark.sweep
@pytest.mark.parametrize("comparison_ms", [0, 30_000])
def test_other_clients_wait_for_the_comparison_and_get_their_replies(
    outage: Outage, monkeypatch: pytest.MonkeyPatch, comparison_ms: int
) -> None:
    cluster = outage.cluster
    leader = cluster.leader()
    plant_exception(outage, monkeypatch, *cluster.names)
    blocked = outage.connect().send("BLPOP q 0")
    first, second, *rest = OTHERS
    clients = send_in_one_batch(outage, [first, second, (LMOVE,), *rest])
    faulty = clients.pop(2)
    with monkeypatch.context() as patch:
        patch.setattr(leader.features.comparison, "_compare", lambda: None)
        cluster.advance(5)
        assert leader.group.is_suspect
        late = outage.connect().send("GET a", "RPUSH q j")
        assert outage.codes("INCR z", ms=comparison_ms) == []
        assert not any(client.take() for client in (faulty, clients[1], late, blocked))
    assert outage.codes(ms=2_000) == [1]
    assert [client.take() for client in clients] == [*OTHERS.values()]
    assert faulty.take()[0].startswith("-UNKNOWN")
    assert (late.take(), blocked.take()) == ([b"1", 1], [[b"q", b"j"]])


@pytest.mark.parametrize("way", ["proxy", "follower", "leader"])
def test_no_reply_comes_from_data_that_turns_out_to_be_wrong(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    """Only the leader loses the job, so its list is too short. The other nodes store the right reply."""
    outage = Outage(make_cluster, way, timeout_ms=10_000)
    plant_exception(outage, monkeypatch, "node1")
    _, client = send_in_one_batch(outage, [(LMOVE,), ("RPUSH working x",)])
    outage.cluster.advance(3_000)
    (reply,) = client.take()
    assert reply.startswith("-UNKNOWN") if way == "leader" else reply == 2


def test_a_script_that_has_relied_on_the_failed_write_gets_no_invented_reply(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    outage = Outage(make_cluster, "leader")
    plant_exception(outage, monkeypatch, *outage.cluster.names)
    _, client = send_in_one_batch(outage, [(LMOVE,), ("EVAL return(redis.call('LLEN','working')) 0",)])
    outage.cluster.advance(2_000)
    assert outage.read("LLEN working") == 0
    assert client.take()[0].startswith("-UNKNOWN")
