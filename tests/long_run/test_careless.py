"""Careless requests end no node, in containers of 512 MB with default settings."""

import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from ironkv.admin.client.connection import ErrorReply, info
from ironkv.features.memory.machine_memory import OTHERS_IN_CONTAINER
from ironkv.testing import Cluster
from tests.long_run.attacker import Attacker
from tests.long_run.attacks import ATTACKS, KEY, fill, fill_stream
from tests.long_run.containers import NoContainer, control_group
from tests.sizes.campaign import MEMORY_MB

pytestmark = [pytest.mark.system, pytest.mark.nightly]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(parent=tmp_path)
    with ExitStack() as groups:
        try:
            for node in cluster.nodes:
                inside = groups.enter_context(control_group(node.id, MEMORY_MB))
                node.command = (*inside, sys.executable, "-m", "ironkv")
        except NoContainer as error:
            cluster.close()
            pytest.skip(str(error))
        with cluster:
            yield cluster


@contextmanager
def careless_client(cluster: Cluster) -> Iterator[Attacker]:
    """Yield a client of the leader. Afterwards, all nodes must run, and apply a further write."""
    leader = cluster.wait_for_leader()

    def kill_scripts() -> None:
        with leader.connect() as client, suppress(ErrorReply):
            client.call("SCRIPT", "KILL")

    refusals: set[str] = set()
    try:
        with ExitStack() as stack:
            yield Attacker(leader.connect, kill_scripts, stack, refusals)
        cluster.write("DEL", "missing")
        cluster.wait_until_level()
    finally:
        ended = [node.id for node in cluster.nodes if node.process() is None]
        assert not ended, f"{ended} have ended; {leader.id} has refused {refusals}"


@pytest.mark.parametrize("name", ATTACKS)
def test_careless_requests_end_no_node(cluster: Cluster, name: str) -> None:
    with careless_client(cluster) as client:
        ATTACKS[name].send(client)


@pytest.mark.parametrize(
    "step",
    [
        "redis.call('incr', 'n')",
        "redis.call('set', i, i .. string.rep('x', 3000))",
        "redis.call('incr', 'n') kept[i] = string.rep(i .. ' ', 3000)",
    ],
    ids=["small writes", "large writes", "memory of Lua"],
)
def test_endless_script_that_writes_gets_oom_and_changes_nothing(cluster: Cluster, step: str) -> None:
    with careless_client(cluster), cluster.wait_for_leader().connect(300) as client:
        with pytest.raises(ErrorReply, match=r"^OOM"):
            client.call("EVAL", f"local kept = {{}} for i = 1, math.huge do {step} end", 0)
        assert client.call("DBSIZE") == 0


def test_huge_reads_on_a_full_leader_stay_within_its_share_of_the_container(cluster: Cluster) -> None:
    """It is chance how long before a check a read reaches the reserve, so one read would prove little."""
    with careless_client(cluster) as client, cluster.wait_for_leader().connect(300) as reader:
        fill_stream(client)
        fill(client, 1_000_000)
        process = Path("/proc", info(reader.call("INFO", "server"))["process_id"])
        for _ in range(20):
            (process / "clear_refs").write_text("5")  # resets the peak
            with pytest.raises(ErrorReply, match=r"^OOM"):
                reader.call("XRANGE", KEY, "-", "+")
            sizes_kb = dict(re.findall(r"(\w+):\s+(\d+) kB", (process / "status").read_text()))
            peak = (int(sizes_kb["VmHWM"]) - int(sizes_kb["RssFile"])) << 10
            assert peak < (MEMORY_MB << 20) - OTHERS_IN_CONTAINER


def test_refill_through_a_change_of_leader_ends_no_node(cluster: Cluster) -> None:
    with careless_client(cluster) as client:
        client.prepare(["DEL", *fill(client, 4_000)])
    killed = cluster.kill_leader()
    cluster.wait_for_leader(other_than=killed)
    killed.start()
    with careless_client(cluster) as client:
        fill(client, 50_000)
