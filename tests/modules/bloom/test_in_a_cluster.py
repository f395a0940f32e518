"""Bloom filters on nodes: failures, memory, the feature level, permissions and migrations."""

from typing import Any
from unittest import mock

import pytest

from ironkv.modules.bloom.state.paged_bits import PagedBits
from ironkv.modules.migration.cli.import_target import client_for_import
from ironkv.modules.migration.cli.scan_source import Changes, ScanCopy
from ironkv.modules.migration.commands import source_commands
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.state.tables.feature_level import BLOOM_FILTERS
from tests.state.commands.local import Local
from tests.support.import_target import FakeAccess, Nodes
from tests.support.virtual_cluster import Cluster, VirtualNode


def test_no_item_is_lost_by_a_failover_or_a_restart(cluster: Cluster) -> None:
    added: list[str] = []
    cluster.leader().client().ask("BF.RESERVE k 0.001 20")
    for turn in range(3):
        old = cluster.leader()
        client = old.client()
        first, second, third = ([f"{turn}{way}{number}" for number in range(30)] for way in "abc")
        client.send(f"BF.MADD k {' '.join(first)}", "SAVE")
        client.send("MULTI", *(f"BF.ADD k {item}" for item in second), "EXEC")
        client.send(f"EVAL return(redis.call('BF.MADD','k',unpack(ARGV))) 0 {' '.join(third)}")
        cluster.advance(1_000)
        assert [len(reply) for reply in client.take() if type(reply) is list] == [30, 30, 30]
        added += first + second + third
        cluster.crash(old.id)
        assert cluster.elect().client().ask(f"BF.MEXISTS k {' '.join(added)}") == [[1] * len(added)]
        cluster.boot(old.id).advance(1_000)
        assert len({digest_of_keyspace(node.keyspace) for node in cluster.nodes.values()}) == 1


@pytest.mark.sweep
@pytest.mark.parametrize(
    "line",
    [
        "BF.RESERVE new 0.01 300000000",
        "BF.INSERT new CAPACITY 300000000 ITEMS a",
        "BF.ADD k more",
        "EVAL return(redis.call('BF.ADD','k','more')) 0",
    ],
)
def test_a_filter_above_maxmemory_is_refused_before_it_is_allocated(
    node: VirtualNode, line: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = node.client()
    items = " ".join(map(str, range(60)))
    client.ask(f"BF.INSERT k CAPACITY 60 ERROR 1e-300 EXPANSION 32768 ITEMS {items}")
    used = int(client.ask("INFO memory")[0].partition(b"used_memory:")[2].split()[0])
    client.ask(f"CONFIG SET maxmemory {used + (100 << 20)}")
    grow_to = mock.Mock()
    monkeypatch.setattr(PagedBits, "grow_to", grow_to)
    assert client.ask(line)[0].startswith("-OOM")
    assert client.ask("BF.ADD k 1") == [0], "an item that is present needs no room"
    grow_to.assert_not_called()


def test_filters_need_their_feature_level(node: VirtualNode) -> None:
    client = node.client()
    _, dumped = client.ask("BF.ADD k a", "DUMP k")
    node.keyspace.feature_level = BLOOM_FILTERS - 1
    for line in ("BF.ADD k b", "EVAL return(redis.call('BF.ADD','k','b')) 0"):
        assert "needs feature level 5" in client.ask(line)[0]
    assert client.call(b"RESTORE", b"other", b"0", dumped) == "-ERR Bad data format"


def test_rules_name_the_category_and_the_commands(node: VirtualNode) -> None:
    client = node.client()
    client.ask("ACL SETUSER u on nopass ~* +@bloom -bf.loadchunk", "AUTH u any")
    added, loaded, read = client.ask("BF.ADD k a", "BF.LOADCHUNK k 2 x", "GET k")
    assert (added, loaded[:7], read[:7]) == (1, "-NOPERM", "-NOPERM")


def test_a_misspelled_rule_is_accepted_only_as_in_the_last_release() -> None:
    local = Local(1_000)
    assert "Unknown command" in str(local.do("ACL SETUSER u -bf.loadchnk"))
    assert local.ask(b"ACL SETUSER u -bf.load -cf.add".split()) == b"+OK\r\n"
    local.keyspace.feature_level = BLOOM_FILTERS - 1
    assert local.ask(b"ACL SETUSER u -bf.loadchnk +bf.add +@bloom".split()) == b"+OK\r\n"


def test_only_a_new_item_is_a_change(node: VirtualNode) -> None:
    watcher = node.client()
    node.client().ask("BF.ADD k a")
    for item, outcome in (("a", []), ("b", None)):
        watcher.ask("WATCH k")
        node.client().ask(f"BF.ADD k {item}")
        assert watcher.ask("MULTI", "EXEC")[1] == outcome


def test_a_full_filter_does_not_stop_a_migration() -> None:
    """Redis sends these requests to its replicas although they have failed."""
    local = Local(1_000)
    local.do("BF.INSERT k CAPACITY 1 NONSCALING ITEMS a")
    with local.keyspace.writing():
        for line in (b"BF.ADD k b", b"BF.MADD k a b"):
            source_commands.apply(local.db, line.split(), 1_000)


@pytest.mark.parametrize("shows_statistics", [True, False])
def test_a_migration_by_scan_finds_filters_without_events(shows_statistics: bool) -> None:
    redis = Local(1_000)
    calls = 0

    def call(*words: Any) -> Any:
        match words:
            case ("INFO", "commandstats"):
                return b"cmdstat_bf.add:calls=%d\r\n" % calls if shows_statistics else b""
            case ("INFO", _):
                return b"redis_version:8.8.0\r\ndb0:keys=1\r\n"
        return redis.reply([word if type(word) is bytes else str(word).encode() for word in words])

    source = mock.Mock(call=call, pipeline=lambda commands: [call(*words) for words in commands])
    subscriber = mock.Mock(call=lambda *_: 1, read=lambda: [b"pong"])
    nodes = Nodes()
    changes = Changes(subscriber, source, shows_settings=False)
    copy = ScanCopy(source, changes, client_for_import(FakeAccess(nodes=nodes)))
    redis.do("BF.ADD k a")
    calls += 1
    copy.catch_up(to_the_end=True)
    assert nodes.local.do("BF.EXISTS k a") is True
