"""A real leader that keeps standing still hands over, and one that only has much work does not."""

import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

import pytest

from ironkv.admin.client.connection import Client, info
from ironkv.replication.leadership.automatic_transfer import STABLE_MS
from ironkv.testing import Cluster, Node
from tests.cluster.conftest import VERY_CALM
from tests.support.write_load import WriteLoad

pytestmark = [
    pytest.mark.system,
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="needs Linux"),
]

WATCHED_S = STABLE_MS / 1000 + 8
"""Time after which a leader that took itself for stalled would have handed over."""
SCRIPT = "local n = 0 for i = 1, 2e7 do n = n + i end return redis.call('INCR', 'scripts')"


def pid_of(node: Node) -> int:
    process = node.process()
    assert process is not None
    return process.pid


@contextlib.contextmanager
def stalling(nodes: Sequence[Node]) -> Iterator[None]:
    """Stop these nodes for 180 ms of every 200 during the block."""
    pids = [pid_of(node) for node in nodes]
    is_over = threading.Event()

    def stall() -> None:
        while not is_over.is_set():
            for number, seconds in ((signal.SIGSTOP, 0.18), (signal.SIGCONT, 0.02)):
                for pid in pids:
                    os.kill(pid, number)
                time.sleep(seconds)

    thread = threading.Thread(target=stall)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


@contextlib.contextmanager
def equal_quotas(cluster: Cluster, percent: int) -> Iterator[None]:
    """Give each node a control group with this share of a core. Skip the test where that is not allowed."""
    root = Path("/sys/fs/cgroup")
    is_version_1 = (root / "cpu" / "cpu.cfs_quota_us").exists()
    with contextlib.ExitStack() as stack:
        try:
            for node in cluster.nodes:
                group = (root / "cpu" if is_version_1 else root) / f"ironkv-test-{pid_of(node)}"
                group.mkdir()
                stack.callback(group.rmdir)
                stack.callback(node.kill)  # only an empty group can be removed
                (group / ("cpu.cfs_quota_us" if is_version_1 else "cpu.max")).write_text(str(1000 * percent))
                (group / "cgroup.procs").write_text(str(pid_of(node)))
        except OSError as error:
            pytest.skip(f"NOT TESTED: CPU quotas, which need the right to create control groups ({error})")
        yield


@contextlib.contextmanager
def one_overloaded_core(cluster: Cluster, rivals: int) -> Iterator[None]:
    """Put all nodes on one core, together with processes that compute all the time."""
    core = {min(os.sched_getaffinity(0))}
    for node in cluster.nodes:
        for thread in Path(f"/proc/{pid_of(node)}/task").iterdir():
            os.sched_setaffinity(int(thread.name), core)
    with contextlib.ExitStack() as stack:
        for _ in range(rivals):
            # Each has its own session, as the nodes may have. The kernel may share the core out by session.
            words = [sys.executable, "-c", "import signal; signal.alarm(120)\nwhile True: pass"]
            rival = stack.enter_context(subprocess.Popen(words, start_new_session=True))
            stack.callback(rival.kill)
            os.sched_setaffinity(rival.pid, core)
        yield


def assert_leader_stays(cluster: Cluster, commands: Sequence[Sequence[str | int]]) -> None:
    """Saturate the leader with a pipeline, and check that it never takes itself for stalled."""
    leader = cluster.wait_for_leader()
    with leader.connect(120) as client:
        term = info(client.call("INFO", "raft"))["raft_term"]
        ends_s = time.monotonic() + WATCHED_S
        while time.monotonic() < ends_s:
            *_, host = client.pipeline([*commands, ("INFO", "host")])
            assert info(host)["host_stalled_percent"] == "0"
        assert info(client.call("INFO", "raft"))["raft_term"] == term


def test_stalled_leader_hands_over_without_an_error(tmp_path: Path) -> None:
    with Cluster(parent=tmp_path) as cluster:
        connect = partial(Client, "127.0.0.1", cluster.proxy().port, 60)
        with WriteLoad([connect] * 4) as load:
            load.wait_acknowledged(50)
            sick = cluster.wait_for_leader()
            healthy = cluster.followers(sick)
            began_s = time.monotonic()
            with stalling([sick]):
                while not any((facts := node.facts()) and facts.role == "leader" for node in healthy):
                    assert time.monotonic() - began_s < 30, sick.log_tail()
                    time.sleep(0.2)
                print(f"handed over after {time.monotonic() - began_s:.1f} s")
                load.wait_acknowledged(200)
        assert load.errors == []
        assert "without using the CPU: transferring leadership to" in sick.log_path.read_text()
        with cluster.connect_to_leader() as client:
            assert load.check(client) == []


@pytest.mark.nightly
def test_leader_stays_if_all_nodes_are_stalled(tmp_path: Path) -> None:
    with Cluster(parent=tmp_path, settings=VERY_CALM) as cluster:
        leader = cluster.wait_for_leader()
        with stalling(cluster.nodes):
            time.sleep(WATCHED_S + 6)
        assert cluster.wait_for_leader() is leader
        assert "transferring" not in leader.log_path.read_text()


@pytest.mark.nightly
@pytest.mark.parametrize("work", ["clients", "scripts", "snapshots"])
@pytest.mark.parametrize("machine", ["free", "overloaded", "equal quotas"])
def test_busy_leader_stays(tmp_path: Path, machine: str, work: str) -> None:
    commands: list[Sequence[str | int]] = [("GET", f"key:{number}") for number in range(5_000)]
    if work == "scripts":
        commands = [("EVAL", SCRIPT, 0)]
    elif work == "snapshots":
        commands = [*(("INCR", f"key:{number}") for number in range(3_000)), ("SAVE",)]
    # With long election timeouts, only a handover can change the term.
    with Cluster(parent=tmp_path, settings=VERY_CALM) as cluster, contextlib.ExitStack() as stack:
        if machine == "overloaded":
            stack.enter_context(one_overloaded_core(cluster, rivals=6))
        elif machine == "equal quotas":
            stack.enter_context(equal_quotas(cluster, percent=10))
        assert_leader_stays(cluster, commands)
