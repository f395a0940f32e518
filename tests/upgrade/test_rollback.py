"""An upgrade is taken back by a rolling restart with the previous version (docs/guides/upgrade.md)."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

import pytest

from ironkv.admin.client.connection import Argument, Client, ErrorReply, Reply, info
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.state.machine.receipts import WITHHELD
from ironkv.state.tables import feature_level
from ironkv.storage.directory import AHEAD_FILE
from ironkv.testing import TIMEOUT, Cluster, Node, surroundings, wait_for
from ironkv.testing.proxy import Proxy
from ironkv.testing.workspace import Workspace
from ironkv.version import full_version
from tests.cluster.conftest import VERY_CALM
from tests.long_run import containers
from tests.upgrade import PREVIOUS_COMMIT, PREVIOUS_LEVEL, environment_of
from tests.upgrade.test_rolling_upgrade import PREVIOUS, SETTINGS, has_one_digest, make_leader, versions
from tests.write_load import WriteLoad

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.skipif(feature_level.LEVEL > PREVIOUS_LEVEL, reason="this version raises the feature level"),
]

Environment = Mapping[str, str]

IDS: Final = [str(10**17 + number) for number in range(300)]
"""Enough elements for a collection to be frozen."""
NAMES: Final = [f"name:{number}" for number in range(len(IDS))]
PAIRS: Final = [word for pair in zip(IDS, NAMES, strict=True) for word in pair]
COLLECTIONS: Final = {
    "list": ("RPUSH", IDS, ["LRANGE", 0, -1]),
    "intset": ("SADD", IDS, ["SMEMBERS"]),
    "set": ("SADD", NAMES, ["SORT_RO", "ALPHA"]),
    "hash": ("HSET", PAIRS, ["HGETALL"]),
    "zset": ("ZADD", PAIRS, ["ZRANGE", 0, -1, "WITHSCORES"]),
}
"""For each kind of collection: the command that adds elements, the elements, and a read of all of them."""
CONTAINER_MB: Final = 256
"""Its default `maxmemory` is 64 MB. Version 0.8.0 needs over 200 MB for so much data in frozen lists."""


@pytest.fixture
def previous(tmp_path: Path) -> Environment:
    return {**surroundings(), **environment_of(PREVIOUS_COMMIT, tmp_path)}


def run(client: Client, requests: list[list[Argument]]) -> list[Reply]:
    replies = client.pipeline(requests)
    assert not any(isinstance(reply, ErrorReply) for reply in replies), replies
    return replies


def install(cluster: Cluster, node: Node, version: Environment) -> None:
    node.stop()
    node.environment = version
    cluster.start()


def save_all(cluster: Cluster) -> None:
    for node in cluster.nodes:
        if node.process() is not None:
            with node.connect(TIMEOUT) as client:
                client.call("SAVE")


def status_succeeds(cluster: Cluster) -> bool:
    """Run `ironkv status`, on which the guide's loop depends before and after each node."""
    environment = {**surroundings(), "IRONKV_ENDPOINTS": ",".join(node.address for node in cluster.nodes)}
    command = [sys.executable, "-m", "ironkv.cli", "status"]
    return subprocess.run(command, env=environment, check=False).returncode == 0


# -- there and back again


def add_collections(client: Client, name: str) -> None:
    """Add collections of each kind. They share a slot, so each snapshot encodes the idle ones again."""
    for kind, (command, elements, _) in COLLECTIONS.items():
        run(client, [[command, f"{{c}}{name}:{kind}", *elements]])


def contents(client: Client, name: str) -> list[Reply]:
    reads: list[list[Argument]] = []
    for kind, (_, _, (command, *options)) in COLLECTIONS.items():
        key = f"{{c}}{name}:{kind}"
        reads += [[command, key, *options], ["OBJECT", "ENCODING", key]]
    return run(client, reads)


def idle_bytes(client: Client) -> int:
    size = client.call("MEMORY", "USAGE", "{c}idle:zset")
    assert isinstance(size, int)
    return size


def log_withheld_replies(client: Client) -> None:
    """Let the session store replies that this version withholds or shortens, and the previous one keeps."""
    secrets: list[list[Argument]] = [["CONFIG", "GET", "requirepass"], ["ACL", "GENPASS"]]
    write: list[Argument] = ["INCR", "beside-secrets"]
    run(client, [*secrets, write, ["MULTI"], *secrets, write, ["EXEC"]])
    client.pipeline([write, ["CONFG", "SET", "requirepass", "x"], ["ACL", "SETUSER", "app", "x"], write])


def install_after_a_snapshot(cluster: Cluster, node: Node, version: Environment, load: WriteLoad) -> None:
    """Keep a follower down until it needs a snapshot from the leader, which runs the other version."""
    node.stop()
    transfers = node.log_path.read_text().count("sends snapshot")
    load.wait_acknowledged(100)
    save_all(cluster)
    load.wait_acknowledged(100)
    save_all(cluster)
    install(cluster, node, version)
    assert node.log_path.read_text().count("sends snapshot") > transfers


def test_rollback_loses_no_write_and_causes_no_error(tmp_path: Path, previous: Environment) -> None:
    """Proxies of both versions keep their sessions throughout, and each node leads after its restart."""
    present = surroundings()
    settings = {**SETTINGS, **VERY_CALM, "snapshot": {"trailing_log_entries": 10}}
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(parent=tmp_path, settings=settings, environment=previous))
        workspace = Workspace(tmp_path, None)
        stack.callback(workspace.delete)
        new_proxy = Proxy(workspace, cluster.nodes)
        stack.callback(new_proxy.kill)
        connects = [partial(Client, "127.0.0.1", each.port, TIMEOUT) for each in (cluster.proxy(), new_proxy)]
        old_client, new_client = (stack.enter_context(connect()) for connect in connects)
        add_collections(old_client, "idle")
        add_collections(old_client, "moving")
        expected = contents(old_client, "idle")
        old_bytes = idle_bytes(old_client)
        names = ["moving"]

        def use_as_leader(node: Node) -> None:
            make_leader(cluster, node)
            moved = f"moved{len(names)}"
            run(new_client, [["RENAME", f"{{c}}{names[-1]}:{k}", f"{{c}}{moved}:{k}"] for k in COLLECTIONS])
            add_collections(new_client, names[-1])
            names.append(moved)
            for client in (old_client, new_client):
                log_withheld_replies(client)

        first, second, third = cluster.nodes
        make_leader(cluster, third)
        with WriteLoad(connects) as load:
            for version, reported in ((present, full_version()), (previous, PREVIOUS)):
                install_after_a_snapshot(cluster, first, version, load)
                use_as_leader(first)
                second.kill()  # the other version finds a write-ahead log and unused lock files
                install(cluster, second, version)
                use_as_leader(second)
                use_as_leader(third)  # the last node of its version
                install(cluster, third, version)
                use_as_leader(third)
                load.wait_acknowledged(100)
                assert versions(cluster) == [reported] * 3
                is_frozen = idle_bytes(old_client) < old_bytes / 2
                assert is_frozen == (version is present)
        assert load.errors == []
        wait_for(lambda: has_one_digest(cluster), "all nodes have the same digest")
        for node in cluster.nodes:
            with node.connect() as client:
                assert load.check(client, exact=True) == []
                assert client.call("GET", "beside-secrets") == b"64", "four INCRs, two proxies, eight leaders"
                for name in ("idle", *names):
                    assert contents(client, name) == expected, name
        cluster.stop()
        with OfflineNode(third.data_dir) as stopped:
            assert any(str(WITHHELD).encode() in entry.data for entry in stopped.entries())
        for node in cluster.nodes:
            verify = [sys.executable, "-m", "ironkv.cli", "verify", str(node.data_dir)]
            subprocess.run(verify, env=previous, cwd=tmp_path, check=True)


def test_rollback_does_not_begin_while_a_node_is_ahead(tmp_path: Path) -> None:
    """Version 0.8.0 ignores the file that protects such a node's writes, so the loop must not reach it."""
    with Cluster(parent=tmp_path, settings=VERY_CALM) as cluster:
        node = cluster.followers()[0]
        node.stop()
        (node.data_dir / AHEAD_FILE).write_text("this node has committed writes\n")
        node.start()
        assert node.exit_status(TIMEOUT) != 0
        assert not status_succeeds(cluster)


# -- a full container


def fill_with_timelines(client: Client) -> int:
    """Add lists until the leader refuses one, and return their number."""
    count = 0
    while True:
        replies = client.pipeline([["RPUSH", f"timeline:{count + n}", *IDS] for n in range(50)])
        refused = [reply for reply in replies if isinstance(reply, ErrorReply)]
        if refused:
            assert refused[0].code == "OOM"
            return count + replies.index(refused[0])
        count += len(replies)


def data_fits(cluster: Cluster, node: Node, previous: Environment) -> bool:
    """Take one follower back, and compare its memory with its limit as the guide says."""
    node.stop()
    node.environment = previous
    node.start()
    with cluster.connect_to_leader() as client:
        leader = info(client.call("INFO"))

    def has_caught_up() -> bool:
        facts = node.facts()
        applied = 0 if facts is None else int(facts.all.get("raft_applied_index", 0))
        return applied >= int(leader["raft_commit_index"])

    wait_for(lambda: node.process() is None or has_caught_up(), "the follower exits or catches up", 120)
    if node.process() is None:
        return False
    with node.connect(TIMEOUT) as client:
        return int(info(client.call("INFO", "memory"))["used_memory"]) < int(leader["maxmemory"])


def test_first_follower_shows_whether_the_data_fits(tmp_path: Path, previous: Environment) -> None:
    with ExitStack() as stack:
        cluster = Cluster(parent=tmp_path, settings={**SETTINGS, **VERY_CALM})
        try:
            for node in cluster.nodes:
                inside = stack.enter_context(containers.control_group(node.id, CONTAINER_MB))
                node.command = (*inside, *node.command)
        except containers.NoContainer as error:
            cluster.close()
            pytest.skip(str(error))
        stack.enter_context(cluster)
        leader = cluster.wait_for_leader()
        first, second = cluster.followers(leader)
        client = stack.enter_context(leader.connect(TIMEOUT))
        count = fill_with_timelines(client)

        # The old version is OOM-killed. The other nodes keep serving, and the follower can return.
        assert not data_fits(cluster, first, previous)
        assert client.call("LLEN", f"timeline:{count - 1}") == len(IDS)
        install(cluster, first, surroundings())
        wait_for(lambda: has_one_digest(cluster), "all nodes have the same digest")

        # A third of the data fits into the container, but only a tenth fits below `maxmemory`.
        for kept, fits in ((count // 3, False), (count // 10, True)):
            run(client, [["DEL", *(f"timeline:{number}" for number in range(kept, count + 50))]])
            cluster.wait_until_level()
            save_all(cluster)  # otherwise the old version would load the deleted keys first
            assert data_fits(cluster, first, previous) == fits
            assert first.process() is not None
            if not fits:
                install(cluster, first, surroundings())

        wait_for(lambda: status_succeeds(cluster), "the guide's loop continues", pause=1)
        for node in (second, leader):
            install(cluster, node, previous)
        assert versions(cluster) == [PREVIOUS] * 3
        with cluster.connect_to_leader() as client:
            assert run(client, [["LLEN", f"timeline:{n}"] for n in range(kept)]) == [len(IDS)] * kept
            assert client.call("RPUSH", "timeline:new", *IDS) == len(IDS)
        wait_for(lambda: has_one_digest(cluster), "all nodes have the same digest")
