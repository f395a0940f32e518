"""Job queues, caches, sessions, locks and rate limiters from PyPI and npm, unmodified."""

import sys
import threading
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest

from ironkv.admin.client.connection import Client, info
from ironkv.testing import Cluster, wait_for
from tests.clients.conftest import programs
from tests.clients.crew import Crew
from tests.profiles import chosen, scaled
from tests.programs import NODE

pytestmark = pytest.mark.system

# The slowest programs start first, and the others run beside them.
PYTHON = (
    "celery_tasks", "dramatiq_tasks", "rq_queue", "redis_py", "redis_py_asyncio", "django_cache",
    "valkey_glide", "page_cache",
)  # fmt: skip
NODE_PROGRAMS = ("bullmq", "rate_limiter", "ioredis", "node_redis", "connect_redis", "glide")
CACHE = 15
"""Database from which keys are evicted while the programs run."""
CACHE_BYTES = scaled(64, in_ci=32) << 20
DATABASES = {name: i for i, name in enumerate((*PYTHON, *NODE_PROGRAMS))} | {"page_cache": CACHE}
POLICIES = f"{CACHE} allkeys-lru {DATABASES['connect_redis']} allkeys-lru"
"""Eviction policies: a cache and a store of sessions lose their oldest keys, other databases none."""


@pytest.fixture(scope="module")
def cache(cluster: Cluster) -> Iterator[Client]:
    """Add keys to a database from which they are evicted, while the programs use the others."""
    for node in cluster.nodes:
        with node.connect() as client:
            used = int(info(client.call("INFO", "memory"))["used_memory"])
            client.call("CONFIG", "SET", "limits.maxmemory_policy_by_db", POLICIES)
            client.call("CONFIG", "SET", "maxmemory", used + CACHE_BYTES)
    over = threading.Event()

    def fill() -> None:
        with cluster.connect_to_leader() as client:
            client.call("SELECT", CACHE)
            for number in count():
                client.pipeline([("SET", f"{number}:{i}", "x" * 10_000) for i in range(50)])
                if number * 50 * 10_000 > CACHE_BYTES and over.wait(1):
                    return

    filling = threading.Thread(target=fill)
    filling.start()
    with cluster.connect_to_leader() as client:
        yield client
    over.set()
    filling.join()
    for node in cluster.nodes:
        with node.connect() as client:
            client.call("CONFIG", "SET", "maxmemory", 0)


@pytest.fixture(scope="module")
def crew(
    cluster: Cluster,
    cache: Client,
    request: pytest.FixtureRequest,
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Crew]:
    """Start the programs of all selected tests."""
    crew = Crew(tmp_path_factory.mktemp("crew"))
    node_is_here = NODE.find() is not None
    port = cluster.wait_for_leader().port
    for item in request.session.items:
        if item.path != Path(__file__) or not hasattr(item, "callspec"):
            continue
        name = item.callspec.params["name"]
        url = f"redis://127.0.0.1:{port}/{DATABASES[name]}"
        if name in PYTHON:
            crew.send(name, [sys.executable, str(programs("python") / f"{name}.py"), url])
        elif node_is_here:
            crew.send(name, ["node", str(programs("node") / f"{name}.mjs"), url])
    yield crew
    crew.close()


# tests/applications runs Celery, RQ and BullMQ with each change.
@pytest.mark.slow
@pytest.mark.parametrize("name", chosen(PYTHON, in_ci=["redis_py", "django_cache", "page_cache"]))
def test_python_program_succeeds(name: str, crew: Crew) -> None:
    crew.outcome(name)


@pytest.mark.parametrize("name", chosen(NODE_PROGRAMS, in_ci=["ioredis", "node_redis"]))
def test_node_program_succeeds(name: str, crew: Crew) -> None:
    NODE.require()
    crew.outcome(name)


def test_programs_shared_the_cluster_with_an_evicting_cache(crew: Crew, cache: Client) -> None:
    wait_for(lambda: int(info(cache.call("INFO", "stats"))["evicted_keys"]) > 0, "keys are evicted")
