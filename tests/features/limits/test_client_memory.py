"""The sum of replies: a client that does not read cannot exhaust the memory, and one that reads gets all."""

import resource
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from ironkv.admin.client.connection import encode
from ironkv.features.blocking import pacing
from ironkv.features.limits.spared_replies import PATIENCE_S
from ironkv.server.client import Client as ServerClient
from tests.support.virtual_cluster import Client, Cluster, Maker

MB = 1 << 20
VALUE = b"v" * 500_000
ON_BOTH = pytest.mark.parametrize("node", ["node1", "node2"], ids=["leader", "forwarded"])


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster(on_follower_write="forward", maxmemory_clients=20 * MB).boot()
    client = cluster.elect("node1").client()
    assert client.ask(b"SET big " + VALUE, b"XADD old 1-1 f " + VALUE) == [b"OK", b"1-1"]
    return cluster


def stuck(cluster: Cluster, node: str) -> Client:
    client = cluster.nodes[node].client()
    client.transport.stuck = True
    return client


def read_slowly(cluster: Cluster, clients: list[Client], count: int) -> list[object]:
    """Let each client empty its socket every 10 ms, until `count` replies have arrived."""
    replies: list[object] = []
    for _ in range(500):
        cluster.advance(10)
        for client in clients:
            assert not client.transport.aborted
            client.transport.drain()
            replies += client.take()
        if len(replies) >= count:
            break
    return replies


@pytest.mark.parametrize(("count", "is_closed"), [(30, False), (50, True)])
def test_replies_behind_a_held_confirmation_count(cluster: Cluster, count: int, is_closed: bool) -> None:
    client = cluster.nodes["node1"].client()
    client.ask("HELLO 3")
    cluster.cut = {("node1", "node3")}
    client.ask("SUBSCRIBE a", *count * ["GET big"])
    assert client.transport.aborted is is_closed


def test_dump_that_exceeds_the_limit_alone_is_refused(cluster: Cluster) -> None:
    client = cluster.leader().client()
    assert client.ask(f"SETRANGE big {21 * MB} x") == [21 * MB + 1]
    assert client.ask("DUMP big") == ["-OOM this reply exceeds maxmemory-clients: raise the setting"]
    assert not client.transport.aborted


def largest_delivery(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return a list whose only element is the most replies that one entry has had for one client."""
    most = [0]
    deliver = ServerClient.deliver

    def counted(client: ServerClient, settled: list[object]) -> None:
        most[0] = max(most[0], len(settled))
        deliver(client, settled)

    monkeypatch.setattr(ServerClient, "deliver", counted)
    return most


@ON_BOTH
@pytest.mark.slow
@pytest.mark.parametrize(
    ("request_", "reply"),
    [
        (["EVAL", "return redis.call('GET', 'big')", 0], VALUE),
        (["EVAL_RO", "return redis.call('GET', 'big')", 0], VALUE),
        (["GETRANGE", "big", 1, -1], VALUE[1:]),
        (["GET", "big"], VALUE),
    ],
    ids=["EVAL", "EVAL_RO", "GETRANGE", "GET"],
)
def test_a_slow_reader_gets_all_replies_behind_a_write(
    cluster: Cluster, node: str, request_: list[str | int], reply: bytes
) -> None:
    client = stuck(cluster, node).raw(encode(["INCR", "n"]) + encode(request_) * 60)
    assert read_slowly(cluster, [client], 61) == [1, *[reply] * 60]


@pytest.mark.sweep
@pytest.mark.parametrize("shape", ["x", "{{x}}", "{map={a=x}}", "{ok=x}", "{err=x}"])
def test_an_entry_holds_few_large_replies_of_scripts(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, shape: str
) -> None:
    most = largest_delivery(monkeypatch)
    client = stuck(cluster, "node1")
    client.raw(encode(["EVAL", f"local x = redis.call('GET', 'big') return {shape}", 0]) * 8)
    assert len(read_slowly(cluster, [client], 8)) == 8
    assert most[0] <= 3


def test_a_pipeline_of_small_scripts_needs_few_rounds(cluster: Cluster) -> None:
    leader = cluster.leader()
    before = leader.stats.proposals
    client = leader.client().raw(encode(["EVAL", "return redis.call('INCR', 'n')", 0]) * 200)
    assert read_slowly(cluster, [client], 200) == [*range(1, 201)]
    assert leader.stats.proposals - before <= 4


def test_replies_behind_a_write_are_delivered_above_the_limit(cluster: Cluster) -> None:
    leader = cluster.leader()
    leader.client().ask(b"HSET hash f " + VALUE)
    client = leader.client()  # all its replies are computed at once
    client.send("INCR n", *["HGET hash f"] * 100)
    assert read_slowly(cluster, [client], 101) == [1, *[VALUE] * 100]


@pytest.mark.parametrize("read", ["GETRANGE big 1 -1", "XRANGE old - +"])
def test_a_transaction_stops_reading_at_the_limit(cluster: Cluster, read: str) -> None:
    *_, replies = cluster.leader().client().ask("MULTI", *[read] * 60, "EXEC")
    assert not any(isinstance(reply, Exception) for reply in replies[:40])
    assert all("maxmemory-clients" in str(reply)[:80] for reply in replies[43:])


def blocked_readers(cluster: Cluster, node: str, command: str, timeout_ms: int = 0) -> list[Client]:
    """Return 30 readers, for whom an entry of 1.5 MB has just been sent."""
    writer = cluster.leader().client()
    readers = [stuck(cluster, node) for _ in range(30)]
    for number, reader in enumerate(readers):
        writer.ask(f"XGROUP CREATE s g{number} $ MKSTREAM")
        group, start = (f"GROUP g{number} c", ">") if command == "XREADGROUP" else ("", "$")
        assert reader.ask(f"{command} {group} BLOCK {timeout_ms} STREAMS s {start}") == []
    writer.send(b"XADD s 1-1 f " + VALUE * 3)
    return readers


@ON_BOTH
@pytest.mark.slow
@pytest.mark.parametrize("command", ["XREAD", "XREADGROUP"])
def test_all_blocked_readers_get_a_large_entry(cluster: Cluster, node: str, command: str) -> None:
    readers = blocked_readers(cluster, node, command, timeout_ms=20)
    assert read_slowly(cluster, readers, 30) == [[[b"s", [[b"1-1", [b"f", VALUE * 3]]]]]] * 30


@pytest.mark.slow
@pytest.mark.parametrize("command", ["XREAD", "XREADGROUP"])
def test_blocked_clients_that_do_not_read_give_way(cluster: Cluster, command: str) -> None:
    *others, last = blocked_readers(cluster, "node1", command)
    elsewhere = cluster.leader().client()
    elsewhere.ask("XREAD BLOCK 0 STREAMS t $")
    cluster.leader().client().ask("XADD t 1-1 a b")
    assert elsewhere.take() == [[[b"t", [[b"1-1", [b"a", b"b"]]]]]]
    assert not last.transport.sent
    last.transport.stuck = False
    cluster.advance(pacing.PATIENCE_MS + 10 * pacing.SHORT_PATIENCE_MS)
    assert last.take() == [[[b"s", [[b"1-1", [b"f", VALUE * 3]]]]]]
    cluster.advance(1000 * PATIENCE_S + 500)
    assert sum(not each.transport.aborted for each in others) * 3 * len(VALUE) <= 20 * MB


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.parametrize("kind", [resource.RLIMIT_DATA, resource.RLIMIT_AS], ids=["data", "address space"])
def test_the_default_follows_the_limits_of_the_process(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, kind: int
) -> None:
    cluster = make_cluster(1).boot()
    memory = cluster.elect().features.client_memory
    pages = [*map(int, Path("/proc/self/statm").read_text().split())]
    mapped = (pages[0] - pages[5]) * resource.getpagesize() if kind == resource.RLIMIT_AS else 0
    limits = {kind: mapped + 600 * MB}
    monkeypatch.setattr(resource, "getrlimit", lambda each: (limits.get(each, resource.RLIM_INFINITY),) * 2)
    statm = SimpleNamespace(read_text=lambda: " ".join(map(str, pages)))  # other threads may map more
    monkeypatch.setattr("ironkv.system.cgroups.Path", lambda path: statm)
    cluster.advance(400)
    assert memory.maximum == 75 * MB
