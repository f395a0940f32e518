"""Nodes of 512 MB that clients have filled: no step whose memory follows from the data may end one.

The cases without `maxmemory` show that garbage and snapshots give way even beyond half of the memory.
"""

import contextlib
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
import trustme

from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.testing import Cluster, wait_for
from tests.long_run import containers
from tests.sizes.campaign import MEMORY_MB, TIMEOUT_S
from tests.support.certificates import MountedSecret

pytestmark = [pytest.mark.nightly, pytest.mark.skipif(sys.platform != "linux", reason="needs RLIMIT_DATA")]


def add_strings(client: Client, count: int, size: int) -> None:
    for number in range(count):
        client.call("SETRANGE", f"{{b}}{number}", size, "x")  # in a low slot, which is freed last


def finish_snapshot(client: Client) -> None:
    def has_ended() -> bool:
        return info(client.call("INFO", "persistence"))["rdb_bgsave_in_progress"] == "0"

    wait_for(has_ended, "the end of the snapshot", TIMEOUT_S, 0.1)


def flush_and_refill(client: Client) -> None:
    client.call("MSET", *(word for number in range(10_001) for word in (number, 1)))
    add_strings(client, 8, 35_000_000)
    client.call("FLUSHALL")
    wait_for(lambda: info(client.call("INFO", "memory"))["lazyfree_pending_objects"] == "0", "the sweep")
    add_strings(client, 8, 35_000_000)


def grow_a_set(client: Client) -> None:
    for first in range(0, 3_000_000, 10_000):
        (reply,) = client.pipeline([("SADD", "set", *range(first, first + 10_000))])
        if isinstance(reply, ErrorReply):
            assert reply.code == "OOM"
            return
    raise AssertionError("the set is too large for the node")


def add_strings_until_refused(client: Client) -> None:
    for number in range(MEMORY_MB // 10):
        (reply,) = client.pipeline([("SETRANGE", number, 10 << 20, "x")])
        if isinstance(reply, ErrorReply):
            assert reply.code == "OOM"
            return
    raise AssertionError("the strings are too large for the node")


def save_lists_in_one_slot(client: Client) -> None:
    for _ in range(5):
        client.call("RPUSH", "{a}0", *[1] * 100_000)
    for number in range(1, 66):
        client.call("COPY", "{a}0", f"{{a}}{number}")
    client.call("SAVE")


def change_a_filter_during_a_snapshot(client: Client) -> None:
    client.call("BF.RESERVE", "filter", "0.01", 220_000_000)
    client.call("BGSAVE")
    client.pipeline([("BF.MADD", "filter", *range(first, first + 300)) for first in range(0, 48_000, 300)])
    finish_snapshot(client)


def save_a_huge_element(client: Client) -> None:
    client.call("XADD", "stream", "*", "field", b"x" * 55_000_000)
    client.pipeline([("SETRANGE", number, 10_000_000, "x") for number in range(22)])
    client.pipeline([("BGSAVE",)])
    finish_snapshot(client)


@pytest.mark.parametrize(
    ("fill", "has_maxmemory"),
    [
        (grow_a_set, True),
        (grow_a_set, False),
        (flush_and_refill, False),
        (save_lists_in_one_slot, False),
        (change_a_filter_during_a_snapshot, False),
        (save_a_huge_element, False),
    ],
)
def test_nodes_survive_and_start_again(
    tmp_path: Path, fill: Callable[[Client], None], has_maxmemory: bool
) -> None:
    cluster = Cluster(3, parent=tmp_path, settings={} if has_maxmemory else {"limits": {"maxmemory": 0}})
    for node in cluster.nodes:
        node.command = sys.executable, "-m", "tests.cluster.limited_node", f"memory={MEMORY_MB}"
    with cluster:
        with cluster.wait_for_leader(TIMEOUT_S).connect(TIMEOUT_S) as client:
            fill(client)
            keys = client.call("DBSIZE")
        cluster.wait_until_level(TIMEOUT_S)
        assert all(node.process() for node in cluster.nodes)
        cluster.kill_all()
        for node in cluster.nodes:
            node.start()
        with cluster.wait_for_leader(TIMEOUT_S).connect(TIMEOUT_S) as client:
            assert client.call("DBSIZE") == keys
        cluster.wait_until_level(TIMEOUT_S)
        assert all(node.process() for node in cluster.nodes)


@pytest.mark.parametrize("fill", [grow_a_set, add_strings_until_refused])
def test_followers_survive_a_leader_with_more_memory(tmp_path: Path, fill: Callable[[Client], None]) -> None:
    cluster = Cluster(3, parent=tmp_path, settings={"limits": {"maxmemory": 0}})
    large, *small = cluster.nodes
    for node in small:
        node.command = sys.executable, "-m", "tests.cluster.limited_node", f"memory={MEMORY_MB}"
    with cluster:
        if (leader := cluster.wait_for_leader(TIMEOUT_S)) is not large:
            cluster.wait_until_level(TIMEOUT_S)
            with leader.connect(TIMEOUT_S) as client:
                client.call("RAFT", "TRANSFER", large.id)
        wait_for(lambda: cluster.wait_for_leader(TIMEOUT_S) is large, "the transfer", TIMEOUT_S)
        with large.connect(TIMEOUT_S) as client:
            fill(client)
            client.call("FLUSHALL")
        cluster.wait_until_level(TIMEOUT_S)
        assert all(node.process() for node in cluster.nodes)


@pytest.mark.parametrize("fill", [add_strings_until_refused, grow_a_set])
def test_a_full_follower_survives_the_snapshot_of_a_full_leader(
    tmp_path: Path, fill: Callable[[Client], None]
) -> None:
    short_log = {"trailing_log_entries": 0, "trailing_log_bytes": 0}
    cluster = Cluster(3, parent=tmp_path, settings={"snapshot": short_log})
    for node in cluster.nodes:
        node.command = sys.executable, "-m", "tests.cluster.limited_node", f"memory={MEMORY_MB}"
    with cluster:
        leader = cluster.wait_for_leader(TIMEOUT_S)
        follower = cluster.followers(leader)[0]
        with leader.connect(TIMEOUT_S) as client:
            fill(client)
            cluster.wait_until_level(TIMEOUT_S)
            follower.stop()  # after a kill, it would not know that its entries are committed
            missed = int(info(client.call("INFO", "raft"))["raft_last_index"]) + 2

            def is_trimmed() -> bool:
                client.pipeline([("DEL", "missing"), ("SAVE",)])
                return int(info(client.call("INFO", "persistence"))["ironkv_journal_first_index"]) > missed

            wait_for(is_trimmed, "the leader has trimmed its log", TIMEOUT_S, 1.0)
        follower.start()
        cluster.wait_until_level(TIMEOUT_S)
        assert "together with the old keys" in follower.log_tail()


@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize(
    "head", [("XADD", "key", "*", "f"), ("EVAL", "redis.call('xadd', KEYS[1], '*', 'f', ARGV[1])", 1, "key")]
)
def test_nodes_survive_the_largest_write_that_is_accepted(
    tmp_path: Path, head: tuple[str | int, ...], has_tls: bool
) -> None:
    secret = MountedSecret(tmp_path / "tls")
    secret.renew(trustme.CA())
    files = secret.files
    tls = {"cert_file": files.certificate, "key_file": files.key, "ca_cert_file": files.authority}
    cluster = Cluster(3, parent=tmp_path, settings={"tls": {"cluster": True, **tls}} if has_tls else {})
    for node in cluster.nodes:
        node.command = sys.executable, "-m", "tests.cluster.limited_node", f"memory={MEMORY_MB}"
    with cluster:
        for megabytes in range(76, 0, -3):
            with cluster.wait_for_leader(TIMEOUT_S).connect(TIMEOUT_S) as client:
                try:
                    (reply,) = client.pipeline([(*head, b"x" * (megabytes << 20))])
                except ConnectionError:  # `maxmemory-clients` has ended the connection
                    continue
            if not isinstance(reply, ErrorReply):
                break
            assert reply.code in ("OOM", "ERR")
        assert megabytes >= 20
        cluster.wait_until_level(TIMEOUT_S)
        assert all(node.process() for node in cluster.nodes)


def test_full_nodes_in_containers_survive_huge_requests(tmp_path: Path) -> None:
    cluster = Cluster(3, parent=tmp_path)
    with contextlib.ExitStack() as stack:
        try:
            for node in cluster.nodes:
                inside = stack.enter_context(containers.control_group(node.id, MEMORY_MB))
                node.command = *inside, sys.executable, "-m", "ironkv"
        except containers.NoContainer as error:
            pytest.skip(f"NOT TESTED: {error}")
        stack.enter_context(cluster)
        with cluster.wait_for_leader(TIMEOUT_S).connect(TIMEOUT_S) as client:
            add_strings(client, 19, 10 << 20)
        cluster.wait_until_level(TIMEOUT_S)
        for node in cluster.nodes:
            for megabytes in (40, 55, 62):
                with node.connect(TIMEOUT_S) as client:
                    (reply,) = client.pipeline([("XADD", "key", "*", "f", b"x" * (megabytes << 20))])
                assert isinstance(reply, ErrorReply)
                assert reply.code == "OOM"
        assert all(node.process() for node in cluster.nodes)
