"""The columns of the comparison: each store, and what the libraries need to reach it."""

import json
import socket
from collections.abc import Mapping
from typing import Final, NamedTuple

from bench.faults import outcomes
from bench.faults.deployments import SERVICE, Deployment
from tests.applications.load import Access

Sentinels = list[tuple[str, int]]


class Setup(NamedTuple):
    """A column of the tables."""

    title: str
    servers: outcomes.Setup
    """Its `timeout_s` applies only to the client that counts the jobs."""
    tunes_libraries: bool = False


IRONKV: Final = "ironkv"
REDIS: Final = "redis"
TUNED: Final = "tuned"
MIN_REPLICAS: Final = "min-replicas"
SETUPS: Final = {
    IRONKV: Setup("IronKV", outcomes.IRONKV._replace(timeout_s=60)),
    # 5 s is the value in the examples of Sentinel's documentation.
    REDIS: Setup("Redis with Sentinel", outcomes.REDIS._replace(timeout_s=10, down_after_ms=5000)),
    TUNED: Setup("Redis, tuned", outcomes.REDIS._replace(timeout_s=10), tunes_libraries=True),
    MIN_REPLICAS: Setup(
        "Redis, tuned, with `min-replicas-to-write`",
        outcomes.REDIS_WITH_MIN_REPLICAS._replace(timeout_s=10),
        tunes_libraries=True,
    ),
}

_TUNED_REDIS_PY: Final = """
from redis.backoff import NoBackoff
from redis.retry import Retry
to_primary = dict(socket_timeout=2, socket_connect_timeout=2, socket_keepalive=True)
to_sentinels = dict(socket_timeout=0.5, socket_connect_timeout=0.5, retry=Retry(NoBackoff(), 0))
"""
"""By default, redis-py asks a dead Sentinel eleven times, which took 28 s with timeouts of 2 s."""


def access(library: str, setup: Setup, deployment: Deployment, db: int) -> Access:
    """Return the address and the settings with which a library uses a database of the deployment."""
    if setup.servers.is_ironkv:
        return Access(f"redis://127.0.0.1:{deployment.proxy_port}/{db}", {}, deployment.connect(db))
    settings_of = {"Celery": _of_celery, "RQ": _of_rq, "BullMQ": _of_bullmq}[library]
    environment = settings_of(deployment.sentinels, db, is_tuned=setup.tunes_libraries)
    return Access("", environment, deployment.connect(db))


def _of_celery(sentinels: Sentinels, db: int, *, is_tuned: bool) -> Mapping[str, str]:
    url = ";".join(f"sentinel://{host}:{port}/{db}" for host, port in sentinels)
    code = f"""
broker_url = result_backend = {url!r}
broker_transport_options = dict(master_name={SERVICE!r})
result_backend_transport_options = dict(master_name={SERVICE!r})
"""
    if is_tuned:
        # Without the health check, a worker that only waits for a job would not notice a dead machine.
        code += f"""{_TUNED_REDIS_PY}
broker_transport_options |= dict(to_primary, sentinel_kwargs=to_sentinels, health_check_interval=2)
task_publish_retry_policy = dict(max_retries=50, interval_start=0, interval_step=0.2, interval_max=0.2)
"""
    return {"SETTINGS": code}


def _of_rq(sentinels: Sentinels, db: int, *, is_tuned: bool) -> Mapping[str, str]:
    code = "to_primary = to_sentinels = {}"
    if is_tuned:
        # A worker raises any `socket_timeout` to seven minutes, so only TCP can notice a dead machine.
        # A `retry` would make it worse: redis-py 8 repeats a pipeline at the address of the dead primary.
        tcp = {socket.TCP_KEEPIDLE: 1, socket.TCP_KEEPINTVL: 1, socket.TCP_USER_TIMEOUT: 2000}
        code = f"{_TUNED_REDIS_PY}to_primary |= dict(socket_keepalive_options={tcp})"
    code += f"""
from redis import Sentinel
from rq import Queue
sentinel = Sentinel({sentinels}, sentinel_kwargs=to_sentinels, **to_primary)
queue = Queue(connection=sentinel.master_for({SERVICE!r}, db={db}))
SENTINEL = dict(
    INSTANCES={sentinels}, MASTER_NAME={SERVICE!r}, DB={db},
    CONNECTION_KWARGS=to_primary, SENTINEL_KWARGS=to_sentinels,
)
"""
    return {"SETTINGS": code, "RQ_CONFIG": "rq_sentinel"}


def _of_bullmq(sentinels: Sentinels, db: int, *, is_tuned: bool) -> Mapping[str, str]:
    connection = {"name": SERVICE, "db": db, "sentinels": [{"host": h, "port": p} for h, p in sentinels]}
    if is_tuned:
        connection |= {"failoverDetector": True, "sentinelCommandTimeout": 1000, "connectTimeout": 2000}
    options = json.dumps({"connection": connection})
    return {"SETTINGS": f"const queueOptions = {options}, workerOptions = {options}"}
