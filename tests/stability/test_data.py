"""This version loads the data sets of all versions 1.x, with the same keys, values and TTLs.

The nodes run in virtual time, which begins a minute after the recording. So today's date does not matter.
"""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec
import pytest

from ironkv import __version__
from ironkv.cli.__main__ import main
from ironkv.modules.archive.store import backup_file
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.tables.registry import TABLES
from ironkv.state.types.value_types import VALUE_TYPES
from tests.node.virtual import WALL_MS, Maker
from tests.stability import CLUSTER_NAME, FOLDER, NODES, Expected
from tests.stability.contents import Call, read_all, read_keys
from tests.upgrade import unpack_recording

pytestmark = pytest.mark.system

VERSIONS: Final = sorted(
    path.name.removeprefix("written-by-").removesuffix(".tar.xz") for path in FOLDER.glob("written-by-*")
)
TABLES_WITHOUT_PROMISE: Final = {"indexes", "sharding", "former_sharding"}
"""The tables of the experimental modules, and a table that no version 1.x can fill."""
ENCODINGS: Final = {
    "string int", "string embstr", "string raw", "list listpack", "list quicklist",
    "set intset", "set listpack", "set hashtable", "hash listpack", "hash listpackex", "hash hashtable",
    "zset listpack", "zset skiplist",
}  # fmt: skip


def minor_of(version: str) -> int:
    return int(re.split(r"\D", version)[1])


REPLAYED_VERSIONS: Final = [each for each in VERSIONS if minor_of(__version__) - minor_of(each) <= 1]
"""Versions whose log this version must replay: those of its own and of the previous minor version."""


class DataSet(NamedTuple):
    """An unpacked data set."""

    path: Path
    expected: Expected


@pytest.fixture(scope="module")
def data_sets(tmp_path_factory: pytest.TempPathFactory) -> dict[str, DataSet]:
    found = {}
    for version in VERSIONS:
        path = unpack_recording(FOLDER / f"written-by-{version}.tar.xz", tmp_path_factory.mktemp("data-set"))
        expected = msgspec.json.decode((path / "expected.json").read_bytes(), type=Expected)
        found[version] = DataSet(path, expected)
    return found


def start(make_cluster: Maker, data: DataSet, directories: Path) -> Call:
    """Start a node from a copy of each directory in `directories`, and connect to the leader."""
    ahead_ms = data.expected.recorded_ms + 60_000 - WALL_MS
    names = [path.name for path in directories.iterdir()]
    cluster = make_cluster(len(names), walls=dict.fromkeys(names, ahead_ms))
    shutil.copytree(directories, cluster.path, dirs_exist_ok=True)
    client = cluster.boot().elect().client()
    cluster.advance(2_000)  # a later version raises the feature level in this time
    return client.call


def restore(source: Path | str, into: Path, *options: str) -> Path:
    """Restore a backup or an archive as one node, and return the folder with its data directory."""
    target = f"{NODES[0]}={into / NODES[0]}"
    arguments = [str(source), "--cluster", CLUSTER_NAME, "--same-name", "--into", target, *options]
    assert main(["restore", *arguments]) == 0
    return into


def check(read: Callable[[Call], dict[str, Any]], call: Call, expected: dict[str, Any]) -> None:
    """Compare one key at a time, because pytest would take minutes to print a difference of all data."""
    found = read(call)
    assert sorted(found) == sorted(expected)
    assert not [name for name in expected if found[name] != expected[name]]


# -- what every later 1.x must load


@pytest.mark.parametrize("version", VERSIONS)
def test_nodes_start_from_snapshots(data_sets: dict[str, DataSet], version: str, make_cluster: Maker) -> None:
    """A snapshot stores its feature level, and must load even if no log of that level is replayed."""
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


# -- what only the next minor version must replay


@pytest.mark.parametrize("version", REPLAYED_VERSIONS)
def test_nodes_replay_their_log(data_sets: dict[str, DataSet], version: str, make_cluster: Maker) -> None:
    data = data_sets[version]
    check(read_all, start(make_cluster, data, data.path / "killed"), data.expected.after_log)


@pytest.mark.parametrize("version", REPLAYED_VERSIONS)
def test_archived_log_is_replayed(
    data_sets: dict[str, DataSet], version: str, make_cluster: Maker, tmp_path: Path
) -> None:
    data = data_sets[version]
    call = start(make_cluster, data, restore((data.path / "archive").as_uri(), tmp_path))
    check(read_all, call, data.expected.after_log)


# -- the data sets are complete


def test_data_sets_have_every_value_type(data_sets: dict[str, DataSet]) -> None:
    """If this fails for a new type, add the type to `record` and `contents`, and record this version."""
    encodings = {each for data in data_sets.values() for each in data.expected.encodings}
    assert {each.split()[0].encode() for each in encodings} == set(VALUE_TYPES)
    assert encodings >= ENCODINGS


def test_data_sets_have_every_stable_table(data_sets: dict[str, DataSet]) -> None:
    """If this fails for a new table, fill the table in `record`, and record this version."""
    missing = {table.name for table in TABLES} - TABLES_WITHOUT_PROMISE
    for data in data_sets.values():
        for name in ("backup", "migrating.backup"):
            with (data.path / name).open("rb") as file, closing(Keyspace()) as keyspace:
                backup_file.load(backup_file.Reader(file, name), keyspace, lambda *_: None)
                for table in TABLES:
                    if table.to_fields(keyspace.tables.contents(table)) != table.to_fields(table.empty()):
                        missing.discard(table.name)
    assert not missing
