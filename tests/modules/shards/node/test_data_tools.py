"""What leaves a shard as an RDB file, and what a shard takes from a Redis server."""

import io

import pytest

from ironkv.modules.migration.commands.follow import EffectKind
from ironkv.modules.migration.node.importer import _without_functions
from ironkv.modules.migration.node.source import Received
from ironkv.modules.migration.state.migration import Phase
from ironkv.modules.shards.state.shard_map import Shard as InMap
from ironkv.modules.shards.state.shard_map import ShardMap
from ironkv.modules.shards.state.sharding import Sharding
from ironkv.state.rdb import file
from ironkv.state.tables.libraries import Libraries, Library
from tests.support.migration_links import TOKEN, Replica
from tests.support.slot_moves import A, begin, without_report
from tests.support.virtual_shards import Shard, Shards


def test_rdb_file_lacks_the_keys_that_arrive(shards: Shards, first: Shard, second: Shard) -> None:
    first.ask("SET a 1", "SET b 1")
    begin(shards, second, without_report)
    assert len(second.leader().keyspace.database(0)) == 1
    for shard, expected in ((first, {b"a", b"b"}), (second, set())):
        client = shard.client()
        client.ask("REPLCONF capa eof")
        client.send("SYNC")
        shards.advance(500)
        body = bytes(client.transport.sent).partition(b"$EOF:")[2][42:-40]
        assert {each.key for each in file.read(io.BytesIO(body))} == expected


@pytest.fixture
def replica() -> Replica:
    """Return a further shard that owns slot A."""
    replica = Replica()
    shards = InMap("one", b"1", ((0, A - 1), (A + 1, 16383))), InMap("two", b"2", ((A, A),))
    replica.keyspace.tables.sharding = Sharding("two", b"2", ShardMap(b"1", shards))
    return replica


def assert_stopped(replica: Replica, text: str) -> None:
    state = replica.keyspace.tables.migration
    assert state is not None
    assert state.phase is Phase.STOPPED
    assert text in state.error
    assert sum(map(len, replica.keyspace.used())) == replica.keyspace.database(0).key_count()


@pytest.mark.parametrize("line", ["SET b 1", "DEL a b", "XGROUP CREATE b g 0 MKSTREAM"])
def test_write_for_a_foreign_slot_stops_the_migration(replica: Replica, line: str) -> None:
    replica.follow()
    replica.stream(100, 120, "SET a 1", "FLUSHDB", line)
    assert_stopped(replica, "the key 'b' of slot 3300, which this shard does not own")


@pytest.mark.parametrize(
    ("keys", "text"), [([0, [b"b", 0, b"1"]], "slot 3300"), ([1, [b"a", 0, b"1"]], "database 1")]
)
def test_foreign_key_stops_the_transfer(replica: Replica, keys: list[object], text: str) -> None:
    replica.run("IRONKV FOLLOW redis 6379")
    replica.source(EffectKind.BEGIN, 1, TOKEN)
    replica.source(EffectKind.KEYS, TOKEN, 0, keys)
    assert_stopped(replica, text)


def test_further_shard_keeps_the_functions_of_the_first(replica: Replica) -> None:
    replica.keyspace.tables.libraries = Libraries([Library(b"lib", b"text", ())])
    replica.follow()
    assert len(replica.keyspace.tables.libraries) == 1
    part = Received(EffectKind.COMMANDS, [0, 9, 0, [[b"FUNCTION", b"FLUSH"], 0, [b"DEL", b"a"]]])
    assert _without_functions(part) == [0, 9, 0, [0, [b"DEL", b"a"]]]
