"""The cost of watching queues: 1,000 queues with backlogs among a million other keys, on an idle node.

The node counts the CPU time of that work itself. The log also has that of the whole process.
"""

import json
import time
import uuid
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path
from typing import Final

from bench.goals import Goal
from ironkv import testing
from ironkv.admin.client.connection import Client, ErrorReply, info

QUEUES: Final = 1_000
JOBS: Final = 20
"""Waiting jobs of each queue."""
CPU: Final = Goal("watching 1,000 queues: CPU time, of one core", 1, " %")
STEP: Final = Goal("watching 1,000 queues: CPU time of the longest step", 5, " ms")
APPEARS: Final = Goal("watching 1,000 queues: longest time until a new queue appears", 60, " s")
NEW_QUEUES: Final = 20
"""Queues that are created at once. They lie in different slots, so one of them needs a whole search."""


def _queue(number: int) -> Iterator[list[str]]:
    """Yield the writes of a queue of Celery, RQ or BullMQ, with keys like those of the library."""
    name = f"queue{number}"
    ids = [str(uuid.uuid4()) for _ in range(JOBS)]
    if number % 3 == 0:
        yield ["SADD", f"_kombu.binding.{name}", f"{name}\x06\x16\x06\x16{name}"]
        yield ["LPUSH", name, *(f'{{"body": "{"x" * 900}", "delivery_tag": "{each}"}}' for each in ids)]
    elif number % 3 == 1:
        yield ["SADD", "rq:queues", f"rq:queue:{name}"]
        yield ["RPUSH", f"rq:queue:{name}", *ids]
        yield ["HSET", f"rq:job:{ids[0]}", "enqueued_at", "2026-01-01T00:00:00.000000Z", "data", "x" * 200]
    else:
        yield ["HSET", f"bull:{name}:meta", "opts.maxLenEvents", "10000"]
        yield ["LPUSH", f"bull:{name}:wait", *ids]
        yield ["HSET", f"bull:{name}:{ids[0]}", "timestamp", "1767225600000", "data", "x" * 200]
        yield ["XADD", f"bull:{name}:events", "*", "event", "added"]


def _other_keys(count: int) -> Iterator[list[str]]:
    for _ in range(count // 500):
        yield ["MSET", *(word for _ in range(500) for word in (f"celery-task-meta-{uuid.uuid4()}", "done"))]


def _write(client: Client, requests: Iterator[list[str]]) -> None:
    while chunk := [*islice(requests, 20)]:
        for reply in client.pipeline(chunk):
            if isinstance(reply, ErrorReply):
                raise SystemExit(f"the server has refused a request: {reply}")


def _wait_for_queues(client: Client, count: int) -> None:
    def are_listed() -> bool:
        return int(info(client.call("INFO", "health")).get("queues_count", 0)) == count

    testing.wait_for(are_listed, f"{count} queues are listed", 300, pause=0.2)


def _cpu_s(client: Client) -> tuple[float, float]:
    """Return the CPU time of the queues' work, and of the process."""
    fields = info(client.call("INFO", "queues", "cpu"))
    return int(fields["queue_cpu_usec"]) / 1e6, float(fields["used_cpu_user"]) + float(fields["used_cpu_sys"])


def measure(parent: Path, keys: int, seconds: int, log: Callable[[str], None]) -> list[tuple[Goal, float]]:
    """Return the figures with `keys` other keys. The CPU time is measured for `seconds`."""
    with testing.Server(parent=parent) as server, server.connect(60) as client:
        _write(client, _other_keys(keys))
        _write(client, (write for number in range(QUEUES) for write in _queue(number)))
        _wait_for_queues(client, QUEUES)
        log(f"{QUEUES:,} queues are listed among {keys:,} other keys")
        began = time.monotonic()
        _write(client, (write for number in range(NEW_QUEUES) for write in _queue(QUEUES + number)))
        _wait_for_queues(client, QUEUES + NEW_QUEUES)
        appeared_s = time.monotonic() - began
        before = _cpu_s(client)
        time.sleep(seconds)
        own, process = (100 * (new - old) / seconds for new, old in zip(_cpu_s(client), before, strict=True))
        fields = info(client.call("INFO", "queues"))
    if {row["waiting"] for row in json.loads(fields["queue_table"])["rows"]} != {JOBS}:
        raise SystemExit("the table of queues shows a wrong backlog")
    log(f"the whole process has used {process:.2f} % of a core")
    step_ms = int(fields["queue_step_max_usec"]) / 1000
    return [(CPU, own), (STEP, step_ms), (APPEARS, appeared_s)]
