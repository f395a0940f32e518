"""The control: the clients of the long run against Redis. A violation here is a fault of the run itself."""

import argparse
import contextlib
import subprocess
import threading
import time
from collections.abc import Iterator
from functools import partial
from random import Random
from typing import Final

from ironkv.admin.client.access import Access
from ironkv.admin.local.proxy import accepts_connections
from ironkv.testing import free_ports, wait_for
from tests.long_run import idle, values
from tests.long_run.clients import CheckingClient, Connections, Endpoint, working
from tests.long_run.clocks import Clocks
from tests.long_run.programs import TIMEOUT_S
from tests.long_run.recording import COMPLETE, NOTE, STAGE, Recorder
from tests.long_run.workload import Workload, memory_mb_for
from tests.programs import REDIS

IDLE_MB: Final = 22
"""Redis freezes nothing, so two idle collections of each kind and size are enough."""


@contextlib.contextmanager
def _redis(policy: str, maxmemory_mb: int, recorder: Recorder) -> Iterator[int]:
    """Run a server, and yield its port."""
    [port] = free_ports(1)
    words = [REDIS.require().program("server"), "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    words += ["--maxmemory", f"{maxmemory_mb}mb", "--maxmemory-policy", policy, "--logfile", f"{policy}.log"]
    with subprocess.Popen(words, cwd=recorder.directory) as server:
        try:
            wait_for(lambda: accepts_connections(port), "Redis listens")
            yield port
        finally:
            server.kill()


def run_control(recorder: Recorder, options: argparse.Namespace, cut_short: threading.Event) -> None:
    """Run the clients through the phases of a long run, without operations and without allowing errors."""
    chance = Random(options.seed)
    maxmemory_mb = memory_mb_for(options) // 2
    recorder.is_strict = True
    # Redis has one policy for all databases, so the cache needs a server of its own.
    with (
        _redis("noeviction", maxmemory_mb, recorder) as port,
        _redis("allkeys-lru", maxmemory_mb, recorder) as cache_port,
    ):
        cache_url = f"redis://127.0.0.1:{cache_port}" if options.cache else None
        url = f"redis://127.0.0.1:{port}"
        workload = Workload(url, url, cache_url, options, recorder, Clocks(), chance)
        connections = Connections(Access(), lambda: [Endpoint("Redis", port, TIMEOUT_S)], chance)
        client = CheckingClient("client", connections, recorder, chance)
        client.adopt(values.keys_of(client.name, values.CORE_KINDS, "app:", options.keys))
        idle_connections = Connections(Access(), lambda: [Endpoint("Redis", port, TIMEOUT_S)], chance)
        idle_client = idle.IdleClient(idle.OWNER, idle_connections, recorder, chance)
        idle_client.adopt(idle.collections_for(IDLE_MB))
        clients = (client, idle_client)
        end = time.monotonic() + 60 * options.minutes
        with (
            working({each.name: partial(each.run, 1 / options.rate) for each in clients}, recorder),
            workload.full(60 * options.minutes),
        ):
            while (time.monotonic() < end or workload.needs_more_time) and not cut_short.is_set():
                time.sleep(1)
        for phase in (workload.with_busy_workers, workload.without_queues, workload.light):
            with phase():
                time.sleep(1)
        for each in clients:
            each.check_at_rest()
    recorder.event(NOTE, f"requests: {dict(client.counts) | workload.counts()}")
    recorder.event(STAGE, COMPLETE)
