"""Cost of a request: the function calls that it needs on all nodes must not grow.

Processor time varies by more than 15 % between runs on a shared machine, while the number of calls is exact.
It tells most of the cost: each call touches code and data that are rarely in the processor's caches.
"""

from random import Random

import pytest

from bench import workloads
from bench.driver import Chunk, chunk_of
from tests.node.conftest import Maker
from tests.support.call_counts import calls_in
from tests.support.virtual_cluster import Client, Cluster

CALLS = {"SET, one client": 344, "SET, 50 clients": 24.4, "GET, one client": 14, "EVAL, 50 clients": 126}
"""Calls per request on all three nodes. Update them when a change is worth its cost, or saves some."""
FORWARDED_CALLS = 204
"""Calls per SET on all three nodes, when 50 clients write through a follower."""
REQUESTS = {"SET": "SET key value", "GET": "GET key", "EVAL": "EVAL return(redis.call('incr','count')) 0"}
APPLICATIONS = {
    "cache": 26, "sessions": 55, "rate limiter": 166, "queue": 88,
    "leaderboard": 49, "events": 58, "counters": 111, "locks": 199,
}  # fmt: skip
"""Calls per operation of multiplexing clients, on a single node."""
GROWTH = 1.15


def send(cluster: Cluster, clients: list[Client], request: str) -> None:
    for client in clients:
        client.send(request)
    cluster.settle()
    for client in clients:
        client.take()


@pytest.mark.extended
@pytest.mark.parametrize("what", CALLS)
def test_calls_per_request_do_not_grow(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    cluster = make_cluster(3).boot()
    cluster.clock.stop_stopwatch()
    leader = cluster.elect()
    clients = [leader.client() for _ in range(50 if "50" in what else 1)]
    request = REQUESTS[what[:4].strip(",")]
    for _ in range(3):
        send(cluster, clients, request)
    calls = calls_in(lambda: send(cluster, clients, request)) / len(clients)
    assert calls <= GROWTH * CALLS[what]


def test_calls_per_forwarded_request_do_not_grow(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(3, on_follower_write="forward").boot()
    cluster.clock.stop_stopwatch()
    cluster.elect("node1")
    cluster.advance(100)
    clients = [cluster.nodes["node2"].client() for _ in range(50)]
    for _ in range(3):
        send(cluster, clients, REQUESTS["SET"])
    calls = calls_in(lambda: send(cluster, clients, REQUESTS["SET"])) / len(clients)
    assert calls <= GROWTH * FORWARDED_CALLS


@pytest.mark.parametrize("name", workloads.APPLICATIONS)
def test_calls_per_operation_of_an_application_do_not_grow(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr(workloads, "KEYS", 100)
    cluster = make_cluster(1).boot()
    cluster.clock.stop_stopwatch()
    leader = cluster.elect()
    client = leader.client()
    for request in (*workloads.SETUP, workloads.LOGIN):
        client.raw(chunk_of([request]).data)
        cluster.settle()
    leader.client().raw(chunk_of([workloads.WAITING]).data)

    def run(chunks: list[Chunk]) -> None:
        for chunk in chunks:
            client.take()
            client.raw(chunk.data)
            cluster.settle()
            assert len(client.take()) == chunk.replies

    load = workloads.chunks(workloads.APPLICATIONS[name], Random(1), 32, 320)
    run(load[:5])
    calls = calls_in(lambda: run(load[5:])) / 160
    assert calls <= GROWTH * APPLICATIONS[name]


@pytest.mark.parametrize("state", ["BLPOP other 0", "WATCH other"])
def test_client_that_waits_for_another_key_costs_a_pipeline_nothing(make_cluster: Maker, state: str) -> None:
    cluster = make_cluster(1).boot()
    cluster.clock.stop_stopwatch()
    client = cluster.elect().client()

    def calls() -> int:
        pipeline = [f"SET key{n} value" for n in range(200)]
        client.ask(*pipeline)
        return calls_in(lambda: client.ask(*pipeline))

    alone = calls()
    cluster.leader().client().ask(state)
    assert calls() < alone + 50


@pytest.mark.parametrize("form", ["SET key{} value", "MSET other value key{} value"])
def test_run_of_writes_still_touches_a_watched_key(make_cluster: Maker, form: str) -> None:
    node = make_cluster(1).boot().elect()
    watcher = node.client()
    watcher.ask("WATCH key7")
    node.client().ask(*map(form.format, range(20)))
    assert watcher.ask("MULTI", "SET a 1", "EXEC") == [b"OK", b"QUEUED", None]
