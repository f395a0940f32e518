"""This version applies every recorded write as the recording version did, and loads every feature level.

If a test of the results fails, a handler gives another reply or another state than before. Old logs would
then rebuild other data, so the change needs a new feature level (design/recipes.md#add-a-command).
"""

import json
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import Any, Final

import pytest

from ironkv import __version__
from ironkv.cli.__main__ import main
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.modules.archive.store import backup_file
from ironkv.modules.archive.store.bucket import Bucket
from ironkv.modules.archive.store.objects import Archive
from ironkv.state.commands.scripting.effects import EFFECTS, HANDLERS
from ironkv.state.commands.table import RETIRED, Route, commands
from ironkv.state.commands.transactions import EXEC
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.state.machine import entry_codec
from ironkv.state.tables.feature_level import LEVEL, OLDEST, OLDEST_PEER
from tests.stability import unpack, versions_of
from tests.stability.contents import Call, read_keys, read_keys_and_index
from tests.stability.opening import boot, check, restore, start
from tests.stability.results import results_of
from tests.stability.writes import SEARCH
from tests.support.virtual_cluster import Maker

pytestmark = pytest.mark.system

type Recorded = Callable[[str], Path]
VERSIONS: Final = versions_of("logs")
REPLAYED: Final = versions_of("logs", since="0.4")
COMPLETE: Final = versions_of("logs", since="0.10")
"""Versions that have an imported directory, a held one and shards."""
LOGS: Final = [(version, "commands") for version in REPLAYED] + [
    (version, name) for version in COMPLETE for name in ("imported", "held", "shard1", "shard2")
]


@pytest.fixture(scope="module")
def recorded(tmp_path_factory: pytest.TempPathFactory) -> Recorded:
    return cache(lambda version: unpack("logs", version, tmp_path_factory.mktemp("logs")))


def read_json(path: Path) -> Any:
    return json.loads(path.read_text())


def check_keys(call: Call, path: Path) -> None:
    """Check that clients read what the file has, and can write."""
    expected = read_json(path)
    check(read_keys_and_index if SEARCH in expected else read_keys, call, expected)
    assert call(b"INCR", b"after the upgrade") == 1


# -- logs


@pytest.mark.parametrize(("version", "name"), LOGS)
def test_each_entry_gives_the_same_replies_and_digest(recorded: Recorded, version: str, name: str) -> None:
    folder = recorded(version)
    expected = read_json(folder / f"{name}.results")
    for (items, result), before in zip(results_of(folder / name), expected, strict=True):
        assert result == before, f"{items!r:.200}"


@pytest.mark.parametrize("version", REPLAYED)
def test_killed_nodes_replay_their_log(recorded: Recorded, version: str, make_cluster: Maker) -> None:
    folder = recorded(version)
    check_keys(start(make_cluster, folder / "killed"), folder / "commands.json")


@pytest.mark.parametrize("version", COMPLETE)
def test_imported_cluster_starts(recorded: Recorded, version: str, make_cluster: Maker) -> None:
    folder = recorded(version)
    check_keys(start(make_cluster, folder / "imported-cluster"), folder / "imported.json")


@pytest.mark.parametrize("version", COMPLETE)
def test_node_with_a_held_level_starts(recorded: Recorded, version: str, make_cluster: Maker) -> None:
    folder = recorded(version)
    check_keys(start(make_cluster, folder / "held"), folder / "held.json")


@pytest.mark.parametrize("version", REPLAYED)
def test_archived_log_is_replayed(
    recorded: Recorded, version: str, make_cluster: Maker, tmp_path: Path
) -> None:
    folder = recorded(version)
    directory = restore((folder / "archive").as_uri(), tmp_path)
    check_keys(start(make_cluster, directory), folder / "commands.json")


@pytest.mark.parametrize("options", [["--log"], ["--key", "number"], ["--log", "--key", "number"]])
def test_dump_reads_a_log_with_retired_commands(recorded: Recorded, options: list[str]) -> None:
    assert main(["dump", str(recorded("0.10.0") / "commands"), *options]) == 0


def test_no_client_can_send_a_retired_command(make_cluster: Maker) -> None:
    """A node of the previous version would exit if it met one in the log."""
    client = make_cluster(1).boot().elect().client()
    assert "unknown subcommand" in client.ask(f"IRONKV REFUSE-SCRIPT {'a' * 40} why")[0]


# -- snapshots of every level


@pytest.mark.parametrize("version", VERSIONS)
def test_nodes_start_from_snapshots(recorded: Recorded, version: str, make_cluster: Maker) -> None:
    folder = recorded(version)
    cluster = boot(make_cluster, folder / "compacted")
    client = cluster.elect().client()
    cluster.advance(2_000)
    check_keys(client.call, folder / "at-snapshot.json")
    cluster.advance(500)
    nodes = cluster.nodes.values()
    assert {node.keyspace.feature_level for node in nodes} == {LEVEL}
    assert len({digest_of_keyspace(node.keyspace) for node in nodes}) == 1
    assert all(node.core.configuration.cluster_id for node in nodes), "proxies and archives need the id"


@pytest.mark.parametrize("version", VERSIONS)
def test_backup_is_restored(recorded: Recorded, version: str, make_cluster: Maker, tmp_path: Path) -> None:
    folder = recorded(version)
    assert main(["verify", str(folder / "backup")]) == 0
    check_keys(start(make_cluster, restore(folder / "backup", tmp_path)), folder / "at-snapshot.json")


@pytest.mark.parametrize("version", versions_of("logs", since="0.3"))
def test_archived_snapshot_is_restored(
    recorded: Recorded, version: str, make_cluster: Maker, tmp_path: Path
) -> None:
    folder = recorded(version)
    url = (folder / "archive").as_uri()
    snapshot = Archive(Bucket(url)).catalog().ranges[0].begin
    directory = restore(url, tmp_path, "--at", str(snapshot.entry))
    check_keys(start(make_cluster, directory), folder / "at-snapshot.json")


@pytest.mark.parametrize("name", ["shards-backup", "shards-archive"])
@pytest.mark.parametrize("version", COMPLETE)
def test_shards_are_restored(recorded: Recorded, version: str, name: str, tmp_path: Path) -> None:
    folder = recorded(version)
    source = (folder / name).as_uri() if name == "shards-archive" else str(folder / name)
    into = [f"--into={shard}/n={tmp_path / shard}" for shard in ("shard1", "shard2")]
    assert main(["restore", source, "--cluster=new", *into, "--address=shard1/n=localhost:1:2"]) == 0
    keys = []
    for shard in ("shard1", "shard2"):
        with OfflineNode(tmp_path / shard) as node:
            keys.append([f"db0 {key.decode()}" for key in node.state().keyspace.database(0).keys()])  # noqa: SIM118
    assert all(keys)
    assert sorted(keys[0] + keys[1]) == sorted(read_json(folder / "shards.json"))


# -- the recordings are complete


def names_in(items: list[Any]) -> Iterator[bytes]:
    """Yield the name of each command and effect, also with its first argument, which may be a subcommand."""
    for item in items:
        if isinstance(item, list):
            yield item[0]
            if item[0] in (EFFECTS, EXEC):
                yield from names_in(item[-1])
            else:
                yield b" ".join(word for word in item[:2] if isinstance(word, bytes)).upper()


def test_every_write_command_is_in_a_recording(recorded: Recorded) -> None:
    """If this fails for a new command, add a request to `writes`, and record this version."""
    succeeded: set[bytes] = set()
    for version, name in LOGS:
        results = {each[0]: each[3] for each in read_json(recorded(version) / f"{name}.results")}
        with OfflineNode(recorded(version) / name) as node:
            for entry in node.entries(min(results)):
                replies = results[entry.index]
                if replies and not any(reply.startswith("-") for reply in replies):
                    succeeded.update(names_in(entry_codec.decode(entry.data)[1]))
    # A command that runs on the leader, such as EVAL, is logged as its effects.
    writes = {
        each.name.replace("|", " ").encode()
        for command in commands()
        for each in (command.subcommands.values() if command.subcommands else [command])
        if each.route is Route.WRITE and not each.runs_on_leader
    }
    assert len(writes) > 150
    assert {*writes, *HANDLERS, *RETIRED} - succeeded == set()


def test_every_released_level_has_a_snapshot_and_a_log(recorded: Recorded) -> None:
    """If this fails after a change of the version, record this version."""
    released = OLDEST_PEER if __version__ in VERSIONS else LEVEL
    snapshots = set()
    for version in VERSIONS:
        with (recorded(version) / "backup").open("rb") as file, closing(Keyspace()) as keyspace:
            backup_file.load(backup_file.Reader(file, version), keyspace, lambda *_: None)
            snapshots.add(keyspace.feature_level)
    assert snapshots >= set(range(1, released + 1))
    logs = {read_json(recorded(version) / "commands.results")[-1][1] for version in REPLAYED}
    assert logs >= set(range(4, released + 1))
    assert OLDEST == 4, "users have logs of this level"
