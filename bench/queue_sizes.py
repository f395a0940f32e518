"""Whether the work on a queue costs more if the queue is long.

Each operation runs through the proxy, on a short and on a long queue of Celery's jobs in the same cluster.
Its cost is the CPU time of the three nodes and the proxy, less what they use meanwhile when they are idle.
"""

import base64
import json
import socket
import subprocess
import sys
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from itertools import batched
from pathlib import Path
from typing import Final

from bench.cost import Server
from bench.goals import Goal
from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.resp.replies import encode
from ironkv.testing import Cluster, wait_for

QUEUES: Final = ("short", "long")
SHARE: Final = 20
"""Jobs of the long queue for each job of the short one. Both must be long enough to be refused a job."""
RATIO_MAX: Final = 2
FILL: Final = 0.93
"""Share of `maxmemory` at which new jobs are refused, and all other writes are still accepted."""


def _job(queue: str) -> str:
    """Return a message like those of Celery."""
    job_id = str(uuid.uuid4())
    return json.dumps(
        {
            "body": base64.b64encode(json.dumps([[job_id], {}, {}]).encode()).decode(),
            "content-type": "application/json",
            "headers": {"task": "mail.send", "id": job_id, "argsrepr": f"({job_id!r},)", "kwargsrepr": "{}"},
            "properties": {
                "delivery_info": {"exchange": "", "routing_key": queue},
                "body_encoding": "base64",
                "delivery_tag": job_id,
            },
        }
    )


class _Operations:
    def __init__(self, client: Client, port: int) -> None:
        self._client = client
        self._port = port

    def fill(self, queue: str, jobs: int) -> None:
        self._client.call("SADD", f"_kombu.binding.{queue}", f"{queue}\x06\x16\x06\x16{queue}")
        for chunk in batched((_job(queue) for _ in range(jobs)), 200, strict=False):
            self._client.call("LPUSH", queue, *chunk)

    def list_jobs(self, queue: str) -> None:
        command = [sys.executable, "-m", "ironkv.cli", "queues", queue, "-n", "1000", "-p", str(self._port)]
        subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=True)

    def leave_after_pop(self, queue: str) -> None:
        """Send BRPOP and close the connection, until a job has been popped and returned."""
        before = self._returns()

        def is_returned() -> bool:
            with socket.create_connection(("127.0.0.1", self._port)) as worker:
                worker.sendall(b"PING\r\n")
                worker.recv(100)
                worker.sendall(encode([b"BRPOP", queue.encode(), b"0"]))
                time.sleep(0.0002)  # a client that leaves even sooner gets no pop
            time.sleep(0.02)
            return self._returns() != before

        wait_for(is_returned, "a popped job has returned", 60, pause=0.0)

    def _returns(self) -> str | None:
        return info(self._client.call("INFO", "commandstats")).get("cmdstat_ironkv|session-return")

    def push_in_vain(self, queue: str) -> None:
        with suppress(ErrorReply):
            self._client.call("LPUSH", queue, _job(queue))
            raise SystemExit(f"the queue {queue} has accepted a job although the memory is nearly full")


def _cpu_us(server: Server, operation: Callable[[str], None], queue: str, times: int) -> float:
    """Return the CPU time for one call of `operation`."""
    began, began_us = time.monotonic(), server.cpu_us()
    for _ in range(times):
        operation(queue)
    ended_us = server.cpu_us()
    time.sleep(time.monotonic() - began)
    return (ended_us - began_us - (server.cpu_us() - ended_us)) / times


def measure(parent: Path, jobs: int, log: Callable[[str], None]) -> list[tuple[Goal, float]]:
    """Return for each operation the ratio of its costs, with `jobs` jobs in the long queue."""
    found = []
    with Cluster(3, parent=parent) as cluster:
        cluster.wait_for_leader()
        proxy = cluster.proxy()
        nodes = [process.pid for node in cluster.nodes if (process := node.process())]
        server = Server(proxy.port, [proxy.child.pid, *nodes])

        def compare(name: str, operation: Callable[[str], None], times: int) -> None:
            short, long = (_cpu_us(server, operation, queue, times) for queue in QUEUES)
            log(f"{name}: {short / 1000:.2f} ms for the short queue, {long / 1000:.2f} ms for the long one")
            found.append((Goal(f"{name}: CPU time, a long to a short queue", RATIO_MAX), long / short))

        with Client("127.0.0.1", proxy.port, timeout=60) as client:
            operations = _Operations(client, proxy.port)
            operations.fill("short", jobs // SHARE)
            operations.fill("long", jobs)
            wait_for(
                lambda: info(client.call("INFO", "health")).get("queues_count") == str(len(QUEUES)),
                "the queues are listed",
                120,
                pause=0.2,
            )
            compare("listing 1,000 jobs", operations.list_jobs, 5)
            compare("returning a popped job", operations.leave_after_pop, 50)
            used = int(info(client.call("INFO", "memory"))["used_memory"])
            client.call("CONFIG", "SET", "maxmemory", str(int(used / FILL)))
            compare("refusing a job", operations.push_in_vain, 1_000)
    return found
