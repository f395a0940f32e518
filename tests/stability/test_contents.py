"""This version loads the data sets of all versions 1.x, with the same keys, values and TTLs.

The nodes run in virtual time, which begins a minute after the recording. So today's date does not matter.
"""

from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import pytest

from ironkv.modules.archive.store import backup_file
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.tables.registry import TABLES
from ironkv.state.types.value_types import VALUE_TYPES
from tests.stability import SETTINGS_USERS, Expected, opening, unpack, versions_of
from tests.stability.contents import Call, read_all, read_keys
from tests.stability.opening import check, restore
from tests.support.virtual_cluster import Maker

pytestmark = pytest.mark.system

VERSIONS: Final = versions_of("contents")
TABLES_OF_LOGS: Final = {"indexes", "sharding", "former_sharding", "refused_scripts"}
"""Tables that only the recordings of `test_logs` have."""
ENCODINGS: Final = {
    "string int", "string embstr", "string raw", "list listpack", "list quicklist",
    "set intset", "set listpack", "set hashtable", "hash listpack", "hash listpackex", "hash hashtable",
    "zset listpack", "zset skiplist",
}  # fmt: skip


class DataSet(NamedTuple):
    """An unpacked data set."""

    path: Path
    expected: Expected


@pytest.fixture(scope="module")
def data_sets(tmp_path_factory: pytest.TempPathFactory) -> dict[str, DataSet]:
    found = {}
    for version in VERSIONS:
        path = unpack("contents", version, tmp_path_factory.mktemp("data-set"))
        expected = msgspec.json.decode((path / "expected.json").read_bytes(), type=Expected)
        found[version] = DataSet(path, expected)
    return found


def start(make_cluster: Maker, data: DataSet, directories: Path) -> Call:
    if directories.parent == data.path:  # the same nodes, and not a restore
        make_cluster = partial(make_cluster, server={"users": SETTINGS_USERS})
    return opening.start(make_cluster, directories, data.expected.recorded_ms + 60_000)


# -- snapshots


@pytest.mark.parametrize("version", VERSIONS)
def test_nodes_start_from_snapshots(data_sets: dict[str, DataSet], version: str, make_cluster: Maker) -> None:
    data = data_sets[version]
    call = start(make_cluster, data, data.path / "compacted")
    check(read_all, call, data.expected.at_snapshot)
    assert call(b"INCR", b"number") == -41


@pytest.mark.parametrize("version", VERSIONS)
def test_backup_is_restored(
    data_sets: dict[str, DataSet], version: str, make_cluster: Maker, tmp_path: Path
) -> None:
    data = data_sets[version]
    call = start(make_cluster, data, restore(data.path / "backup", tmp_path))
    check(read_all, call, data.expected.at_snapshot)
    assert call(b"INCR", b"number") == -41


@pytest.mark.parametrize("version", VERSIONS)
def test_backup_from_a_migration_is_restored(
    data_sets: dict[str, DataSet], version: str, make_cluster: Maker, tmp_path: Path
) -> None:
    data = data_sets[version]
    call = start(make_cluster, data, restore(data.path / "migrating.backup", tmp_path))
    check(read_keys, call, data.expected.during_migration)


@pytest.mark.parametrize("version", VERSIONS)
def test_archived_snapshot_is_restored(
    data_sets: dict[str, DataSet], version: str, make_cluster: Maker, tmp_path: Path
) -> None:
    data = data_sets[version]
    url = (data.path / "archive").as_uri()
    call = start(make_cluster, data, restore(url, tmp_path, "--at", str(data.expected.archived_snapshot)))
    check(read_all, call, data.expected.at_snapshot)


# -- logs


@pytest.mark.parametrize("version", VERSIONS)
def test_nodes_replay_their_log(data_sets: dict[str, DataSet], version: str, make_cluster: Maker) -> None:
    data = data_sets[version]
    check(read_all, start(make_cluster, data, data.path / "killed"), data.expected.after_log)


@pytest.mark.parametrize("version", VERSIONS)
def test_archived_log_is_replayed(
    data_sets: dict[str, DataSet], version: str, make_cluster: Maker, tmp_path: Path
) -> None:
    data = data_sets[version]
    call = start(make_cluster, data, restore((data.path / "archive").as_uri(), tmp_path))
    check(read_all, call, data.expected.after_log)


# -- the data sets are complete


def test_data_sets_have_every_value_type(data_sets: dict[str, DataSet]) -> None:
    """If this fails for a new type, add it to `record_contents` and `contents`, and record again."""
    encodings = {each for data in data_sets.values() for each in data.expected.encodings}
    assert {each.split()[0].encode() for each in encodings} == set(VALUE_TYPES)
    assert encodings >= ENCODINGS


def test_data_sets_have_every_table(data_sets: dict[str, DataSet]) -> None:
    """If this fails for a new table, fill the table in `record_contents`, and record this version."""
    missing = {table.name for table in TABLES} - TABLES_OF_LOGS
    for data in data_sets.values():
        for name in ("backup", "migrating.backup"):
            with (data.path / name).open("rb") as file, closing(Keyspace()) as keyspace:
                backup_file.load(backup_file.Reader(file, name), keyspace, lambda *_: None)
                for table in TABLES:
                    if table.to_fields(keyspace.tables.contents(table)) != table.to_fields(table.empty()):
                        missing.discard(table.name)
    assert not missing
