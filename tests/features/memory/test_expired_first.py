"""A full node frees its expired keys before it evicts a key or refuses a write."""

import pytest

from ironkv.admin.client.connection import encode
from ironkv.features.memory import headroom
from ironkv.raft.messages import Persist
from ironkv.server.dry_runs import MeteredRequest
from ironkv.state.commands.costs.model import Cost
from tests.support.purging import limit_purges
from tests.support.virtual_cluster import Cluster, VirtualNode

VALUE = "v" * 1_000
KEYS = 200


@pytest.fixture
def full(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> VirtualNode:
    """Return a leader of whose keys half have just expired. Ticks alone would need seconds to free them."""
    limit_purges(monkeypatch, 2)
    leader = cluster.leader()
    client = leader.client()
    client.ask(*[f"SET lasting:{n} {VALUE}" for n in range(KEYS)])
    client.ask(*[f"SET brief:{n} {VALUE} PX 1000" for n in range(KEYS)])
    leader.driver.expires_actively = False
    cluster.advance(2_500)
    leader.driver.expires_actively = True
    client.ask("SET lasting:0 x")  # the timestamp of this entry shows that the keys have expired
    return leader


def limit_to(leader: VirtualNode, share: float, policy: str = "noeviction") -> None:
    size = int(share * leader.keyspace.settled_bytes())
    # Not through the log, whose entries would free expired keys.
    leader.server.live_settings.change({"limits.maxmemory_policy": policy, "limits.maxmemory": size})


def slow_down_disk(node: VirtualNode, sync_ms: float) -> None:
    def persist(write: Persist) -> None:
        node.persist(write)
        node.cluster.at(sync_ms, lambda: node.do(node.finish))

    node.group.wiring.persist = persist  # type: ignore[method-assign, assignment]


def lasting(leader: VirtualNode) -> object:
    return leader.client().ask("EXISTS " + " ".join(f"lasting:{n}" for n in range(KEYS)))[0]


@pytest.mark.parametrize(
    "requests", [["SET a 1"], ["MULTI", "SET a 1", "EXEC"], ["EVAL return(redis.call('SET','a',1)) 0"]]
)
def test_a_write_waits_for_expired_keys(cluster: Cluster, full: VirtualNode, requests: list[str]) -> None:
    limit_to(full, 0.6)
    client = full.client()
    client.send(*requests)
    cluster.advance(500)
    assert client.take()[-1] in (b"OK", [b"OK"])
    assert not full.server.clients.gates


def test_a_write_is_refused_once_no_expired_key_is_left(cluster: Cluster, full: VirtualNode) -> None:
    limit_to(full, 0.4)
    client = full.client()
    client.send("SET a 1")
    cluster.advance(500)
    assert client.take()[0].startswith("-OOM")
    assert len(full.keyspace.database(0)) == KEYS


def test_no_key_is_evicted_while_expired_keys_wait(cluster: Cluster, full: VirtualNode) -> None:
    limit_to(full, 0.6, "allkeys-random")
    cluster.advance(1_000)
    assert full.keyspace.settled_bytes() <= full.settings.limits.maxmemory
    assert lasting(full) == KEYS


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-random"])
def test_a_large_write_gets_the_memory_of_expired_keys(
    cluster: Cluster, full: VirtualNode, monkeypatch: pytest.MonkeyPatch, policy: str
) -> None:
    monkeypatch.setattr(headroom, "MARGIN_MIN", 0)
    limit_to(full, 1.1, policy)
    client = full.client()
    client.send("SETRANGE large 200000 x")
    cluster.advance(500)
    assert client.take() == [200_001]
    assert lasting(full) == KEYS


def test_a_write_that_can_never_fit_holds_up_no_other(cluster: Cluster, full: VirtualNode) -> None:
    limit_to(full, 1.1)
    client = full.client()
    client.send("SETRANGE huge 400000000 x", "SET a 1")
    cluster.advance(50)
    refusal, reply = client.take()
    assert (refusal[:4], reply) == ("-OOM", b"OK")
    assert len(full.keyspace.database(0)) > KEYS + 1, "expired keys are left"


def test_the_writes_go_on_when_the_leader_changes(cluster: Cluster, full: VirtualNode) -> None:
    cluster.automatic_disk = False
    limit_to(full, 0.6)
    assert full.server.clients.gates
    cluster.automatic_disk = True
    for node in cluster.nodes.values():
        node.do(node.finish)
    cluster.elect(cluster.followers()[0].id)
    cluster.advance(200)
    assert not full.server.clients.gates


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("policy", "request_", "reply"),
    [
        ("noeviction", "SET a 1", "-OOM"),
        ("allkeys-random", "SET a 1", b"OK"),
        ("allkeys-random", "SETRANGE large 20000 x", 20_001),
        ("noeviction", "DEL lasting:0", 1),
        ("noeviction", "KEYS none", []),
        ("noeviction", "EVAL_RO return(redis.call('KEYS','none')) 0", []),
    ],
)
def test_slow_disks_do_not_make_a_request_wait_for_keys_that_expire_later(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, policy: str, request_: str, reply: object
) -> None:
    """Each sync takes 1.1 s, in which four more keys expire."""
    monkeypatch.setattr(headroom, "MARGIN_MIN", 0)
    leader = cluster.leader()
    client = leader.client()
    client.ask(*[f"SET lasting:{n} {VALUE}" for n in range(KEYS)])
    client.ask(*[f"SET brief:{n} x PX {250 * (n + 1)}" for n in range(KEYS)])
    cluster.automatic_disk = False
    for node in cluster.nodes.values():
        slow_down_disk(node, 1_100)
    cluster.advance(3_000)
    limit_to(leader, 0.6, policy)
    client.send(request_)
    cluster.advance(12_000)
    [answer] = client.take()
    assert (answer[:4] if isinstance(answer, str) else answer) == reply
    if policy != "noeviction":
        assert leader.keyspace.counters.evicted > 0


def test_a_script_does_not_start_again_after_each_entry_that_frees_keys(
    cluster: Cluster, full: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All other writes wait while the script runs, and each attempt gets only a few keys further."""
    monkeypatch.setattr(headroom, "MARGIN_MIN", 0)
    shortages: list[Cost] = []
    lacks = MeteredRequest.lacks

    def note(request: MeteredRequest, cost: Cost) -> None:
        shortages.append(cost)
        lacks(request, cost)

    monkeypatch.setattr(MeteredRequest, "lacks", note)
    limit_to(full, 1.01)
    client = full.client()
    script = b"for i = 1, 150 do redis.call('SETRANGE', i, 1000, 'x') end"
    client.raw(encode([b"EVAL", script, b"0"]))
    cluster.advance(500)
    assert client.take() == [None]
    assert len(shortages) == 1
