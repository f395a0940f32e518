"""What holds for every table. A new table takes part as soon as it is listed in `Tables`.

Its sample comes from the function `sample()` of its own test module, `test_<name>.py`. That is in this
folder, or for the table of a module in the folder `state` of that module's tests.
"""

from collections.abc import Callable, Container, Iterator
from importlib import import_module
from typing import Any

import pytest

from ironkv.errors import CommandError
from ironkv.message_pack import pack
from ironkv.modules.migration.state.migration import Migration
from ironkv.modules.shards.machine.shared_state import SharedState
from ironkv.modules.shards.state.shard_map import Shard, ShardMap
from ironkv.modules.shards.state.sharding import Sharding
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.observers import Cause
from ironkv.state.slot_ranges import ALL_SLOTS
from ironkv.state.tables.encoding_limits import EncodingLimits
from ironkv.state.tables.feature_level import LEVEL
from ironkv.state.tables.libraries import Libraries, Library
from ironkv.state.tables.refused_scripts import RefusedScripts
from ironkv.state.tables.registry import TABLES, Tables
from ironkv.state.tables.scripts import ScriptCache
from ironkv.state.tables.sessions import Sessions
from ironkv.state.tables.table import Table, TableFields
from ironkv.state.tables.users import User
from tests.sim.mirror import Mirror
from tests.state.commands.local import Local


class TrialTable(Table[dict[bytes, bytes]]):
    """A table with the options that the definitions of indexes would use. Only these tests list it."""

    for_all_shards = True
    blocks_migration = "it has trials"

    def empty(self) -> dict[bytes, bytes]:
        return {}

    def to_fields(self, contents: dict[bytes, bytes]) -> TableFields:
        return {b"trials": sorted(contents.items())} if contents else {}

    def from_fields(self, fields: TableFields) -> dict[bytes, bytes]:
        return dict(fields.pop(b"trials", ()))

    def after_flush(self, contents: dict[bytes, bytes], databases: Container[int]) -> dict[bytes, bytes]:
        return {} if 3 in databases else contents


TRIAL = TrialTable(1_000, "trial")


@pytest.fixture(autouse=True)
def _with_trial_table() -> Iterator[None]:
    TABLES.append(TRIAL)
    yield
    TABLES.remove(TRIAL)


def _sessions() -> Sessions:
    sessions = Sessions()
    sessions.open(b"session", 100)
    return sessions


SAMPLES: dict[str, Callable[[], Any]] = {
    "scripts": lambda: ScriptCache({b"e0e1f9fabfc9d4800c877a703b823ac0578ff8db": b"return 1"}),
    "libraries": lambda: Libraries([Library(b"lib", b"text", ())]),
    "encoding_limits": lambda: EncodingLimits(hash_entries=7),
    "users": lambda: {b"ada": User(b"ada")},
    "refused_scripts": lambda: RefusedScripts({b"a" * 40: b"why"}, {b"b" * 40: b"how"}),
    "feature_level": lambda: LEVEL,
    "migration": lambda: Migration(1, "redis", 6379),
    "sessions": _sessions,
    "sharding": lambda: Sharding("one", b"1", ShardMap(b"1", (Shard("one", b"1", ALL_SLOTS),))),
    "trial": lambda: {b"name": b"definition"},
}

each_table = pytest.mark.parametrize("table", [*TABLES, TRIAL], ids=lambda table: table.name)


def sample_of(table: Table[Any]) -> Any:
    if table.name in SAMPLES:
        return SAMPLES[table.name]()
    folder = type(table).__module__.removeprefix("ironkv.").rpartition(".")[0]
    return import_module(f"tests.{folder}.test_{table.name}").sample()


def holding(table: Table[Any]) -> Keyspace:
    keyspace = Keyspace()
    keyspace.tables.replace(table, sample_of(table))
    return keyspace


def image_of(table: Table[Any], keyspace: Keyspace) -> bytes:
    return pack(table.to_fields(keyspace.tables.contents(table)))


def test_order_of_the_tables_is_that_of_earlier_versions() -> None:
    """The order is part of the digest, which replicas of different versions compare."""
    assert [table.name for table in TABLES][:14] == [
        "scripts", "libraries", "encoding_limits", "users", "refused_scripts", "feature_level", "migration",
        "sessions", "sharding", "indexes", "master_name", "change_feeds", "keyspace_events",
        "former_sharding",
    ]  # fmt: skip


def test_unused_tables_leave_no_trace_in_a_snapshot() -> None:
    assert Tables().to_fields() == {b"scripts": []}


@each_table
def test_no_other_table_has_its_fields(table: Table[Any]) -> None:
    others = {name for other in TABLES if other is not table for name in other.to_fields(sample_of(other))}
    assert others.isdisjoint(table.to_fields(sample_of(table)))


@each_table
def test_the_digest_covers_it(table: Table[Any]) -> None:
    digest = slot_codec.digest_of_keyspace(holding(table))
    assert digest != slot_codec.digest_of_keyspace(Keyspace())
    assert digest == slot_codec.digest_of_keyspace(holding(table))


@each_table
def test_a_follower_gets_it_with_a_snapshot_and_loses_it_with_the_next(table: Table[Any]) -> None:
    follower = Keyspace()
    mirror = Mirror(follower)
    for leader in (holding(table), Keyspace()):
        follower.adopt(slot_codec.reread(leader), Cause.SNAPSHOT)
        assert image_of(table, follower) == image_of(table, leader)
        mirror.check("after a snapshot")


@each_table
def test_a_draft_sees_it_but_does_not_change_it(table: Table[Any]) -> None:
    keyspace = holding(table)
    before = image_of(table, keyspace)
    draft = Draft(keyspace, 1, 1)
    assert image_of(table, draft) == before
    with draft.tables.changing(table) as contents:
        _empty_in_place(contents)
    draft.tables.replace(table, table.empty())
    Draft(keyspace, 1, 1).flush()
    assert image_of(table, keyspace) == before


def _empty_in_place(contents: object) -> None:
    """Empty each container that an object is or has."""
    names = [*getattr(contents, "__slots__", ()), *getattr(contents, "__dict__", ())]
    for each in (contents, *(getattr(contents, name, None) for name in names)):
        if isinstance(each, dict | list | set):
            each.clear()


@each_table
def test_other_shards_get_it_if_it_is_for_all(table: Table[Any]) -> None:
    other = Keyspace()
    for first in (holding(table), Keyspace()):
        SharedState.of(other).after(SharedState.of(first).encode()).install(other)
        assert image_of(table, other) == image_of(table, first if table.for_all_shards else Keyspace())
        assert SharedState.of(other).digest == SharedState.of(first).digest
    assert SharedState.of(Keyspace()).is_of(holding(table)) != table.for_all_shards


@each_table
def test_it_blocks_a_migration_if_it_says_so(table: Table[Any]) -> None:
    if table.blocks_migration:
        local = Local(now_ms=1_000)
        local.keyspace.tables.replace(table, sample_of(table))
        reply = local.do("IRONKV FOLLOW redis 6379")
        assert isinstance(reply, CommandError)
        assert str(reply) == f"ERR the cluster is in use: {table.blocks_migration}"


@pytest.mark.parametrize(("flush", "is_dropped"), [("FLUSHALL", True), ("FLUSHDB", False)])
def test_a_flush_reaches_a_table_even_if_this_replica_never_used_the_database(
    flush: str, is_dropped: bool
) -> None:
    local = Local(now_ms=1_000)
    local.keyspace.tables.replace(TRIAL, sample_of(TRIAL))
    local.do(flush)
    assert TRIAL.is_empty(local.keyspace.tables.contents(TRIAL)) == is_dropped
