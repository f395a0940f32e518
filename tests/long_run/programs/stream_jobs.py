"""A stream with a consumer group. The consumer acknowledges few entries until it has caught up."""

import signal
import sys
import threading

import redis

from tests.long_run.programs import TIMEOUT_S, protocol

STREAM = "events"
GROUP = "billing"
BATCH = 100
READS_AHEAD = 10
"""Batches that a consumer with a backlog reads for each one that it finishes."""

timeout_s = None if sys.argv[1] == "worker" else TIMEOUT_S
connection = redis.from_url(sys.argv[2], socket_timeout=timeout_s, protocol=2)


def submit(payloads: list[str]) -> None:
    with connection.pipeline(transaction=False) as pipeline:
        for payload in payloads:
            pipeline.xadd(STREAM, {"payload": payload})
        pipeline.execute()


def read(after: str) -> list[tuple[bytes, dict[bytes, bytes]]]:
    """Return new entries for `>`, and pending ones for `0`."""
    streams = connection.xreadgroup(GROUP, "consumer", {STREAM: after}, count=BATCH, block=1_000)
    return streams[0][1] if streams else []


def finish_batch() -> bool:
    """Carry out and acknowledge the oldest pending entries. Return False if there are none."""
    pending = dict(read("0"))
    if not pending:
        return False
    for fields in pending.values():
        protocol.carry_out(fields[b"payload"].decode())
    acknowledged = connection.xack(STREAM, GROUP, *pending)
    assert acknowledged == len(pending)
    connection.xtrim(STREAM, minid=next(iter(pending)))
    return True


def consume() -> None:
    is_behind = all(len(read(">")) == BATCH for _ in range(READS_AHEAD))
    while finish_batch():
        if is_behind:
            break


def work() -> None:
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    if not connection.exists(STREAM) or not connection.xinfo_groups(STREAM):
        connection.xgroup_create(STREAM, GROUP, 0, mkstream=True)
    while not stopping.is_set():
        consume()


protocol.main(work, submit)
