"""An upgrade is taken back by a rolling restart with the previous version (docs/upgrade.md)."""

import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

import pytest

from ironkv.admin.client.connection import Argument, Client, ErrorReply, Reply
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.state.machine.receipts import WITHHELD
from ironkv.state.tables import feature_level
from ironkv.testing import TIMEOUT, Cluster, Node, surroundings, wait_for
from ironkv.testing.proxy import Proxy
from ironkv.testing.workspace import Workspace
from ironkv.version import full_version
from tests.cluster.conftest import VERY_CALM
from tests.support.upgrades import (
    HOLD,
    PREVIOUS,
    SETTINGS,
    Environment,
    has_one_digest,
    install,
    levels,
    make_leader,
    versions,
)
from tests.support.write_load import WriteLoad
from tests.upgrade import PREVIOUS_COMMIT, PREVIOUS_LEVEL, environment_of

pytestmark = pytest.mark.nightly


IDS: Final = [str(10**17 + number) for number in range(300)]
"""Enough elements for a collection to be compressed."""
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
BURST: Final = 5_000
"""Keys that expire together. Each entry frees only some, so all nodes must agree on how many."""


@pytest.fixture
def previous(tmp_path: Path) -> Environment:
    return {**surroundings(), **environment_of(PREVIOUS_COMMIT, tmp_path)}


def run(client: Client, requests: list[list[Argument]]) -> list[Reply]:
    replies = client.pipeline(requests)
    assert not any(isinstance(reply, ErrorReply) for reply in replies), replies
    return replies


def save_all(cluster: Cluster) -> None:
    for node in cluster.nodes:
        if node.process() is not None:
            with node.connect(TIMEOUT) as client:
                client.call("SAVE")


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


def expire_a_burst(cluster: Cluster, client: Client) -> None:
    """Let keys expire under writes. A change feed records which entry frees each, so the digests tell."""
    run(client, [["SET", f"burst:{number}", "v", "PX", 1] for number in range(BURST)])

    def is_freed() -> bool:
        run(client, [["SET", f"lasting:{number}", "v", "EX", 1_000] for number in range(10)])
        return client.call("XLEN", "{c}expired") == BURST

    wait_for(is_freed, "the burst is freed")
    run(client, [["XTRIM", "{c}expired", "MAXLEN", 0]])


def log_withheld_replies(client: Client) -> None:
    """Let the session store replies that are withheld or shortened."""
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
    present = {**surroundings(), **HOLD}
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
        feed = ["{c}expired", "PREFIX", "burst:", "MAXLEN", str(BURST), "EVENTS", "expired"]
        old_client.call("CHANGEFEED", "CREATE", *feed)
        names = ["moving"]

        def use_as_leader(node: Node) -> None:
            make_leader(cluster, node)
            moved = f"moved{len(names)}"
            run(new_client, [["RENAME", f"{{c}}{names[-1]}:{k}", f"{{c}}{moved}:{k}"] for k in COLLECTIONS])
            add_collections(new_client, names[-1])
            names.append(moved)
            expire_a_burst(cluster, new_client)
            for client in (old_client, new_client):  # last, so that no snapshot trims these entries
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
                assert levels(cluster) == {str(PREVIOUS_LEVEL)}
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


@pytest.mark.skipif(feature_level.LEVEL == PREVIOUS_LEVEL, reason="this version does not raise the level")
def test_the_level_rises_when_the_only_hold_is_released(tmp_path: Path, previous: Environment) -> None:
    with Cluster(parent=tmp_path, settings={**SETTINGS, **VERY_CALM}, environment=previous) as cluster:
        first, *others = cluster.nodes
        install(cluster, first, {**surroundings(), **HOLD})
        for node in others:
            install(cluster, node, surroundings())
        make_leader(cluster, others[0])
        with WriteLoad.on(cluster.nodes) as load:
            load.wait_acknowledged(1_000)
            assert levels(cluster) == {str(PREVIOUS_LEVEL)}
            with first.connect() as client:
                assert client.call("CONFIG", "SET", "cluster.hold_feature_level", "no") == "OK"
            wait_for(lambda: levels(cluster) == {str(feature_level.LEVEL)}, "the level rises")
        assert load.errors == []
