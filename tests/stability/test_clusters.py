"""The directories, backups and archives of the versions 0.3.0 to 0.10.0 give the digests that they had."""

import shutil
from pathlib import Path

import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.offline import verify
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.modules.archive.store import backup_file
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.state.tables import feature_level
from tests.stability import unpack, versions_of
from tests.support.virtual_cluster import Maker

pytestmark = pytest.mark.system

MEMBERS = ("node1", "node2", "node3")
"""Directories of one cluster. The last node was killed, and the others were stopped."""
SHARDS = ("shard1", "shard2")


@pytest.fixture(scope="module", params=versions_of("clusters", since="0.4"))
def recorded(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack("clusters", request.param, tmp_path_factory.mktemp("recorded"))


def digests_of(recorded: Path, name: str) -> list[str]:
    """Return the digests of the earlier version. The first one is that after entry 1."""
    return (recorded / f"{name}.digests").read_text().split()


@pytest.mark.parametrize("name", ["node1", "young-node1", *SHARDS])
def test_each_entry_gives_the_same_digest(recorded: Path, name: str) -> None:
    with OfflineNode(recorded / name) as node:
        machine = node.state(0)
        for entry, digest in zip(node.entries(1, node.committed), digests_of(recorded, name), strict=True):
            machine.apply(entry)
            assert digest_of_keyspace(machine.keyspace).hex() == digest, (entry.index, entry.data[:200])


@pytest.mark.parametrize("name", [*MEMBERS, *SHARDS])
def test_snapshot_and_later_entries_give_the_same_digest(recorded: Path, name: str) -> None:
    found = verify.check(recorded / name, lambda *_: None)
    assert found.problems == []
    assert found.checked_snapshots > 0
    assert found.digest == digests_of(recorded, name)[-1]


@pytest.mark.parametrize("name", [*MEMBERS, *SHARDS])
def test_snapshot_of_level_3_gives_the_same_digest(name: str, tmp_path: Path) -> None:
    unpack("clusters", "0.3.0", tmp_path)
    with OfflineNode(tmp_path / name) as node:
        index = node.manifests[-1].index
        assert digest_of_keyspace(node.state(index).keyspace).hex() == digests_of(tmp_path, name)[index - 1]


def test_cluster_starts_from_the_directories(recorded: Path, make_cluster: Maker) -> None:
    cluster = make_cluster()
    for name in MEMBERS:
        shutil.copytree(recorded / name, cluster.path / name)
    for name, node in cluster.boot().nodes.items():
        assert digest_of_keyspace(node.keyspace).hex() == digests_of(recorded, name)[-1]
    client = cluster.elect().client()
    cluster.advance(2_000)
    assert {node.keyspace.feature_level for node in cluster.nodes.values()} == {feature_level.LEVEL}
    types = client.ask(*(f"TYPE {key}" for key in ("text", "list", "names", "hash", "scores", "stream")))
    assert types == [b"string", b"list", b"set", b"hash", b"zset", b"stream"]
    assert client.ask("GET last", "EXISTS soon", "PEXPIRETIME far") == [b"1", 0, 4_000_000_000_000]
    assert client.ask("FCALL count 1 last", "AUTH reader secret") == [2, b"OK"]
    cluster.advance(500)
    assert len({digest_of_keyspace(node.keyspace) for node in cluster.nodes.values()}) == 1


def test_cluster_without_a_snapshot_starts(recorded: Path, make_cluster: Maker) -> None:
    cluster = make_cluster()
    for name in MEMBERS:
        shutil.copytree(recorded / f"young-{name}", cluster.path / name)
    assert not any(node.group.persistence.snapshots.manifests for node in cluster.boot().nodes.values())
    assert cluster.elect().client().ask("GET number", "JSON.GET document visits") == [b"43", b"3"]


def test_backup_gives_a_digest_of_the_earlier_version(recorded: Path) -> None:
    keyspace = Keyspace()
    with (recorded / "backup").open("rb") as file:
        reader = backup_file.Reader(file, "backup")
        backup_file.load(reader, keyspace, lambda *_: None)
    digests = digests_of(recorded, "node1")
    assert digest_of_keyspace(keyspace).hex() == digests[reader.header.manifest.index - 1]


@pytest.mark.parametrize("version", versions_of("clusters", since="0.6"))
def test_archive_is_restored_with_a_digest_of_the_earlier_version(version: str, tmp_path: Path) -> None:
    recorded = unpack("clusters", version, tmp_path / "recorded")
    url = (recorded / "archive").as_uri()
    assert main(["archive", "verify", url]) == 0
    assert main(["restore", url, "--cluster", "new", "--into", f"node1={tmp_path / 'node1'}"]) == 0
    with OfflineNode(tmp_path / "node1") as node:
        assert digest_of_keyspace(node.state().keyspace).hex() in digests_of(recorded, "archived")
        assert node.state().keyspace.database(0).find(b"last", False) in (b"1", 1)
