"""Scripts that clear a backlog, at their real size, on three nodes with default settings behind the proxy.

The limits of time hold on two idle cores with 8 GB of available memory. Use `-s` to see the times.
"""

import json
import random
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import islice
from operator import sub
from pathlib import Path
from typing import Final

import pytest

from ironkv.admin.client.connection import Argument, Client, ErrorReply, info
from ironkv.testing import Cluster
from tests.clients.conftest import programs
from tests.long_run.containers import NoContainer, throttled
from tests.programs import NODE
from tests.support.proxy_process import running_proxy

pytestmark = [pytest.mark.system, pytest.mark.nightly, pytest.mark.timeout(1_800)]

PATIENCE_S: Final = 600

type Clearing = Callable[[], None]
"""Sends the script, and checks its reply and its effects."""
type Backlog = Callable[[int], Clearing]
"""Creates a backlog through a port."""


def connect(port: int) -> Client:
    return Client("127.0.0.1", port, PATIENCE_S)


def fill(port: int, commands: Iterable[Sequence[Argument]], at_once: int = 1_000) -> None:
    remaining = iter(commands)
    with connect(port) as client:
        while pipeline := [*islice(remaining, at_once)]:
            assert not [reply for reply in client.pipeline(pipeline) if isinstance(reply, ErrorReply)]


def thousands(count: int) -> list[range]:
    return [range(first, first + 1_000) for first in range(0, count, 1_000)]


def finished_jobs(port: int, count: int = 300_000) -> Clearing:
    """BullMQ's `removeOnComplete` is turned on for a queue that has kept all its jobs."""
    NODE.require()
    data = json.dumps({"to": "user@example.org", "text": "x" * 200})
    fill(port, (("HSET", f"bull:mail:{n}", "name", "mail", "data", data) for n in range(count)))
    scored = ([word for n in numbers for word in (n, n)] for numbers in thousands(count))
    fill(port, (("ZADD", "bull:mail:completed", *words) for words in scored), at_once=5)
    fill(port, [("SET", "bull:mail:id", count)])

    def clear() -> None:
        program = programs("node") / "bullmq_trim.mjs"
        subprocess.run(["node", program, str(port)], check=True, timeout=PATIENCE_S)
        with connect(port) as client:
            assert client.call("ZCARD", "bull:mail:completed") == 1_000
            assert client.call("EVAL", "return #redis.call('KEYS', 'bull:mail:[0-9]*')", 0) == 1_000

    return clear


def due_jobs(port: int) -> Clearing:
    """Laravel's queue moves all due jobs to the list of waiting ones, and returns them."""
    chance = random.Random(0)
    jobs = [chance.randbytes(1_500).hex().encode() for _ in range(50_000)]
    fill(port, (("ZADD", "delayed", n, job) for n, job in enumerate(jobs)))
    script = """
        local jobs = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', '+inf')
        redis.call('ZREMRANGEBYRANK', KEYS[1], 0, #jobs - 1)
        for i = 1, #jobs, 100 do
            redis.call('RPUSH', KEYS[2], unpack(jobs, i, math.min(i + 99, #jobs)))
        end
        return jobs"""

    def clear() -> None:
        with connect(port) as client:
            is_equal = client.call("EVAL", script, 2, "delayed", "waiting") == jobs
            assert is_equal  # pytest would take minutes to show a difference
            assert client.pipeline([("ZCARD", "delayed"), ("LLEN", "waiting")]) == [0, len(jobs)]

    return clear


def long_stream(port: int) -> Clearing:
    fill(port, (("XADD", "events", "*", "event", "completed", "job", n) for n in range(400_000)))
    script = "local all = redis.call('XRANGE', KEYS[1], '-', '+') return {#all, all[#all][2][4]}"

    def clear() -> None:
        with connect(port) as client:
            assert client.call("EVAL", script, 1, "events") == [400_000, b"399999"]

    return clear


def many_keys(port: int) -> Clearing:
    pairs = ([word for n in numbers for word in (f"cache:{n}", "v")] for numbers in thousands(1_000_000))
    fill(port, (("MSET", *words) for words in pairs), at_once=5)
    script = """
        local deleted = 0
        for _, key in ipairs(redis.call('KEYS', 'cache:*')) do
            deleted = deleted + redis.call('DEL', key)
        end
        return deleted"""

    def clear() -> None:
        with connect(port) as client:
            assert client.call("EVAL", script, 0) == 1_000_000
            assert client.call("KEYS", "cache:*") == []

    return clear


BACKLOGS: Final = (finished_jobs, due_jobs, long_stream, many_keys)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(parent=tmp_path) as running:
        yield running


@contextmanager
def other_client(port: int) -> Iterator[set[str]]:
    """Write and read ten times a second. Yield the set that collects the codes of the errors."""
    codes: set[str] = set()
    over = threading.Event()

    def work() -> None:
        with connect(port) as client:
            while not over.wait(0.1):
                replies = client.pipeline([("INCR", "other"), ("GET", "other")])
                codes.update(reply.code for reply in replies if isinstance(reply, ErrorReply))

    with ThreadPoolExecutor(1) as thread:
        working = thread.submit(work)
        try:
            yield codes
        finally:
            over.set()
        working.result()


def terms_when_level(cluster: Cluster) -> list[int | None]:
    """Wait until all nodes have applied a further write, and return their terms. No node may have ended."""
    assert all(node.process() for node in cluster.nodes)
    cluster.write("SET", "level", 1, timeout=PATIENCE_S)
    cluster.wait_until_level(PATIENCE_S)
    assert all(node.process() for node in cluster.nodes)
    return [None if facts is None else facts.term for facts in cluster.facts().values()]


def processor_times_s(cluster: Cluster) -> list[float]:
    times_s = []
    for node in cluster.nodes:
        with node.connect(PATIENCE_S) as client:
            fields = info(client.call("INFO", "cpu"))
        times_s.append(float(fields["used_cpu_sys"]) + float(fields["used_cpu_user"]))
    return times_s


def check_clearing(cluster: Cluster, backlog: Backlog, limit_s: float) -> None:
    with running_proxy(cluster.addresses, cluster.directory / "proxy.log") as port:
        clear = backlog(port)
        terms = terms_when_level(cluster)
        with other_client(port) as codes:
            before_s = processor_times_s(cluster)
            began_s = time.monotonic()
            clear()
            took_s = time.monotonic() - began_s
            used_s = [round(each, 1) for each in map(sub, processor_times_s(cluster), before_s)]
            print(f"cleared in {took_s:.1f} s, in which the nodes have used {used_s} s of CPU time")
            assert terms_when_level(cluster) == terms
    assert not codes
    assert not any("ironkv skip" in node.log_path.read_text() for node in cluster.nodes)
    assert took_s < limit_s


@pytest.mark.parametrize("backlog", BACKLOGS)
def test_backlog_is_cleared_within_a_minute(cluster: Cluster, backlog: Backlog) -> None:
    check_clearing(cluster, backlog, 60)


def test_a_million_jobs_are_trimmed_within_five_minutes(cluster: Cluster) -> None:
    check_clearing(cluster, partial(finished_jobs, count=1_000_000), 300)


@pytest.mark.parametrize("backlog", BACKLOGS)
def test_no_node_ends_on_a_fifth_of_a_core(cluster: Cluster, backlog: Backlog) -> None:
    with running_proxy(cluster.addresses, cluster.directory / "proxy.log") as port, ExitStack() as throttles:
        clear = backlog(port)
        for node in cluster.nodes:
            process = node.process()
            assert process is not None
            try:
                throttles.enter_context(throttled(process.pid, 0.2))
            except NoContainer as error:
                pytest.skip(str(error))
        try:
            clear()
        except (ErrorReply, ConnectionError, subprocess.CalledProcessError) as error:
            print(f"not cleared: {error}")
        terms_when_level(cluster)
