"""A backup as the input of the offline tools, and its restore into a running cluster (backup.md)."""

import io
import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ironkv import exit_status
from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Argument
from ironkv.cli.__main__ import main
from ironkv.cli.online.node_queries import read_status
from ironkv.modules.archive.store import backup_file, encryption
from ironkv.modules.migration.cli import backup_import, import_target
from ironkv.state.rdb import file as rdb_file
from ironkv.testing import Cluster, Node, Server, ShardedCluster
from tests.guides.sections import Section, shell

pytestmark = pytest.mark.system

Capture = pytest.CaptureFixture[str]
HEADING = "Restore into a running cluster"
LIBRARY = "#!lua name={0}\nredis.register_function('{0}', function() return 1 end)"
MONDAY: list[list[Argument]] = [
    ["FUNCTION", "LOAD", LIBRARY.format("monday")],
    ["FT.CREATE", "people", "PREFIX", 1, "user:", "SCHEMA", "name", "TAG"],
    ["FT.ALIASADD", "everybody", "people"],
    ["CHANGEFEED", "CREATE", "changes", "PREFIX", "user:", "MAXLEN", 5_000, "VALUES", 64, "EVENTS", "hset"],
    *(["HSET", f"user:{number}", "name", f"n{number}"] for number in range(1_200)),
    ["SET", "session", "s", "PXAT", 4_102_444_800_000],
    ["JSON.SET", "document", "$", "[1]"],
    ["SET", "noise", os.urandom(200_000)],
    ["SELECT", 3],
    ["RPUSH", "list", "a", "b"],
]
KEYS = 1_205
TUESDAY: list[list[Argument]] = [
    ["FUNCTION", "LOAD", LIBRARY.format("tuesday")],
    ["FT.CREATE", "people", "SCHEMA", "other", "TEXT"],
    ["CHANGEFEED", "CREATE", "all", "PREFIX", "", "MAXLEN", 10],
    ["ACL", "SETUSER", "tuesday", "on", "nopass"],
    ["MSET", "user:1", "wrong", "tuesday", 1],
]


def contents(node: Node) -> list[object]:
    """Return all that a restore must bring back. That does not include the last id of a feed."""
    with node.connect(30) as client:
        feeds: Any = client.call("CHANGEFEED", "LIST")
        found = [[feed[:12] for feed in feeds], client.call("XRANGE", "changes", "-", "+")]
        found += client.pipeline([["FUNCTION", "LIST"], ["FT._LIST"], ["PEXPIRETIME", "session"]])
        found.append(client.call("FT.SEARCH", "everybody", "@name:{n7}"))
        for database in (0, 3):
            client.call("SELECT", database)
            keys: Any = client.call("KEYS", "*")
            names = sorted({*keys} - {b"changes"})
            found += names, client.pipeline([["DUMP", key] for key in names])
    return [*found]


def send(node: Node, commands: list[list[Argument]]) -> None:
    with node.connect(30) as client:
        assert not [reply for reply in client.pipeline(commands) if isinstance(reply, Exception)]


@pytest.fixture(scope="module")
def monday(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, list[object], Path]:
    """Return a backup, the `contents` that it was made of, and the data directory of its stopped server."""
    folder = tmp_path_factory.mktemp("monday")
    with Server(parent=folder) as server:
        send(server, MONDAY)
        shell(f"ironkv backup monday.backup -p {server.port}", folder)
        expected = contents(server)
        assert server.stop()
        return folder / "monday.backup", expected, shutil.copytree(server.data_dir, folder / "stopped")


@pytest.fixture
def backup(monday: tuple[Path, list[object], Path], monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setattr(backup_file, "PART_BYTES", 20_000)
    return str(monday[0])


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with Server(parent=tmp_path) as running:
        send(running, TUESDAY)
        yield running


def is_unchanged(server: Server) -> bool:
    with server.connect() as client:
        return client.pipeline([["DBSIZE"], ["GET", "user:1"], ["FCALL", "tuesday", 0]]) == [3, b"wrong", 1]


def encrypted_copy(backup: str, folder: Path) -> list[str]:
    """Return the arguments that name an encrypted copy of a backup, and its key."""
    identity = pytest.importorskip("pyrage").x25519.Identity.generate()
    (folder / "key.txt").write_text(str(identity))
    (folder / "copy.age").write_bytes(encryption.encrypt(Path(backup).read_bytes(), [identity.to_public()]))
    return [str(folder / "copy.age"), "--identity", str(folder / "key.txt")]


def test_one_command_restores_a_running_cluster(cluster: Cluster, monday: Any) -> None:
    section = Section("backup.md", HEADING, cluster.directory)
    follower = cluster.followers()[0]
    send(follower, TUESDAY)
    values = {"monday.backup": monday[0]}
    port = f"-p {follower.port}"
    assert "use --yes" in section.run("ironkv import monday", values, options=port, status=exit_status.USAGE)
    assert "stop all clients" in section.run("ironkv import monday", values, options=f"{port} --yes")
    assert contents(cluster.wait_for_leader()) == monday[1]
    assert cluster.write("ACL", "USERS") == [b"default", b"tuesday"]

    send(follower, [["DEL", "user:1", "session"], ["HSET", "user:2", "name", "changed"]])
    assert "2 keys written" in section.run("ironkv import monday.backup --keys", values, options=port)
    assert cluster.write("EXISTS", "user:1", "session") == 1


def test_an_interrupted_restore_says_so_and_can_be_repeated(
    server: Server, backup: str, monday: Any, tmp_path: Path, capsys: Capture
) -> None:
    words = ["import", *encrypted_copy(backup, tmp_path), "--flush", "--yes", "-p", str(server.port)]
    add = import_target.Import.add

    def add_until_interrupted(todo: import_target.Import, item: Any) -> None:
        if todo.keys:
            raise KeyboardInterrupt
        add(todo, item)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(import_target.Import, "add", add_until_interrupted)
        assert main(words) == exit_status.INTERRUPTED
    assert "the restore was interrupted" in capsys.readouterr().err
    assert main(words) == 0
    assert contents(server) == monday[1]


def test_nothing_is_changed_before_all_checks_have_passed(
    server: Server, backup: str, tmp_path: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refusal(file: str, *words: str, status: int = 1) -> str:
        assert main(["import", file, "--flush", "-p", str(server.port), *words]) == status
        assert is_unchanged(server)
        return capsys.readouterr().err

    truncated = tmp_path / "truncated"
    truncated.write_bytes(Path(backup).read_bytes()[:-10])
    assert "is truncated" in refusal(str(truncated), "--yes", status=exit_status.FATAL_ERROR)

    terminal = io.StringIO("n\n")
    monkeypatch.setattr(terminal, "isatty", lambda: True)
    monkeypatch.setattr("sys.stdin", terminal)
    question = refusal(backup)
    assert "Delete the 3 keys of the cluster ironkv" in question
    assert f"restore the {KEYS:,} keys" in question

    pipe = f"cat {backup} | ironkv import - --flush --yes -p {server.port}"
    assert "cannot be read from a pipe" in shell(pipe, tmp_path, status=1)

    def with_full_disk(*arguments: Any, **options: Any) -> Any:
        (node,) = nodes = read_status(*arguments, **options)
        node.info["ironkv_disk_bytes_spare"] = "100000"  # type: ignore[index]
        return nodes

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(backup_import, "read_status", with_full_disk)
        assert "more free space" in refusal(backup, "--yes")

    send(server, [["CONFIG", "SET", "maxmemory", "300kb"]])
    assert main(["import", backup, "--flush", "--yes", "-p", str(server.port)]) == 1
    assert "Raise maxmemory" in capsys.readouterr().err
    send(server, [["CONFIG", "SET", "maxmemory", "1gb"]])
    assert is_unchanged(server)


@pytest.mark.parametrize(
    ("setting", "text"),
    [
        (["CONFIG", "SET", "proto-max-bulk-len", "1mb"], "but proto-max-bulk-len is 1,048,576"),
        (["CONFIG", "SET", "limits.max_json_document_bytes", 100], "max_json_document_bytes is 100"),
        (["ACL", "SETUSER", "default", "-restore"], "+@all"),
        (["ACL", "SETUSER", "default", "resetkeys", "~user:*"], "~*"),
    ],
)
def test_a_restore_that_the_cluster_would_reject_deletes_nothing(
    server: Server, tmp_path: Path, capsys: Capture, setting: list[Argument], text: str
) -> None:
    send(server, [["SET", "long", os.urandom(2 << 20)], ["JSON.SET", "document", "$", str([0] * 200)]])
    words = [str(tmp_path / "large.backup"), "-p", str(server.port)]
    assert main(["backup", *words]) == 0
    send(server, [["DEL", "long", "document"], setting])
    assert main(["import", *words, "--flush", "--yes"]) == 1
    assert text in capsys.readouterr().err
    assert is_unchanged(server)


def test_a_restore_respects_the_disk_quota(backup: str, tmp_path: Path, capsys: Capture) -> None:
    with Server(parent=tmp_path, settings={"disk": {"quota": "1gb"}}) as server:
        send(server, TUESDAY)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(backup_import, "DISK_FACTOR", (1 << 30) / os.path.getsize(backup) + 1)
            assert main(["import", backup, "--flush", "--yes", "-p", str(server.port)]) == 1
        assert "but disk.quota is 1.00 GiB" in capsys.readouterr().err
        assert is_unchanged(server)


def test_a_restore_that_passes_the_memory_check_fits(server: Server, tmp_path: Path, capsys: Capture) -> None:
    words = [str(tmp_path / "cache.backup"), "-p", str(server.port)]
    send(server, [["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"], ["CHANGEFEED", "DROP", "all"]])
    send(server, [["FLUSHALL"], *(["SET", f"k{number}", number] for number in range(2_000))])
    assert main(["backup", *words]) == 0
    for limit in range(250_000, 600_000, 20_000):
        send(server, [["CONFIG", "SET", "maxmemory", limit]])
        status = main(["import", *words, "--flush", "--yes"])
        if "nothing was changed" not in (errors := capsys.readouterr().err):
            break
    assert status == 0, errors
    with server.connect() as client:
        assert client.call("DBSIZE") >= 2_000


def test_a_failed_restore_does_not_advise_a_mere_repetition(
    server: Server, backup: str, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup_import, "MEMORY_FACTOR", 0)
    send(server, [["CONFIG", "SET", "maxmemory", 100_000]])
    assert main(["import", backup, "--flush", "--yes", "-p", str(server.port)]) == 1
    assert "Correct the error below" in capsys.readouterr().err


def test_a_failed_import_of_a_large_key_leaves_no_part_behind(
    server: Server, tmp_path: Path, capsys: Capture
) -> None:
    send(server, [["RPUSH", "large", *(os.urandom(10_000) for _ in range(1_000))]])
    words = [str(tmp_path / "large.backup"), "-p", str(server.port)]
    assert main(["backup", *words]) == 0
    send(server, [["DEL", "large"], ["CONFIG", "SET", "maxmemory", "4mb"]])
    assert main(["import", *words, "--keys", "large"]) == 1
    assert "OOM" in capsys.readouterr().err
    assert is_unchanged(server)


def test_an_expired_key_does_not_count_as_written(server: Server, tmp_path: Path, capsys: Capture) -> None:
    with (tmp_path / "old.rdb").open("wb") as stream:
        rdb_file.write(stream, [rdb_file.RdbKey(0, b"old", b"v", 1_000)])
    assert main(["import", str(tmp_path / "old.rdb"), "--json", "-p", str(server.port)]) == 0
    result = json.loads(capsys.readouterr().out)
    assert (result["written"], result["expired"]) == (0, 1)
    assert main(["import", str(tmp_path / "old.rdb"), "--replace", "-p", str(server.port)]) == 0
    assert "keys of the same names were deleted" in capsys.readouterr().out


def test_an_import_of_some_keys_names_those_that_it_leaves_out(
    server: Server, backup: str, capsys: Capture
) -> None:
    words = ["import", backup, "-p", str(server.port)]
    assert main([*words, "--keys", "user:?"]) == 1
    assert capsys.readouterr().err == "  db0 user:1\n"
    assert main([*words, "--db", "3", "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    assert (result["written"], result["libraries"], result["indexes"]) == (1, 0, 0)


@pytest.mark.parametrize("option", ["--keys=user", "--db=9"])
def test_a_selection_without_keys_gives_a_warning(
    server: Server, backup: str, capsys: Capture, option: str
) -> None:
    assert main(["import", backup, option, "-p", str(server.port)]) == 0
    assert "warning: no key of the file matches" in capsys.readouterr().err


@pytest.mark.slow
def test_shards_are_imported_file_by_file_and_never_flushed(
    server: Server, tmp_path: Path, capsys: Capture
) -> None:
    folder = tmp_path / "sharded"
    with ShardedCluster(2, 1, parent=tmp_path) as sharded:
        with ClusterClient(Access(*sharded.addresses[0]), any_node=True) as cluster:
            cluster.pipeline([["SET", f"k{number}", number] for number in range(20)])
        port = str(sharded.nodes[0].port)
        assert main(["backup", str(folder), "-p", port]) == 0
        files = [*map(str, folder.iterdir())]
        assert main(["import", files[0], "--flush", "--yes", "-p", port]) == 1
        assert main(["import", files[0], "-p", port]) == 0
    for words in (["dump"], ["import", "-p", str(server.port)]):
        assert main([*words, str(folder)]) == exit_status.NO_INPUT
        assert "name one file" in capsys.readouterr().err
    assert main(["import", files[0], "--flush", "--yes", "-p", str(server.port)]) == 1
    assert is_unchanged(server)
    for file in files:
        assert main(["import", file, "-p", str(server.port)]) == 0
    with server.connect() as client:
        assert client.call("DBSIZE") == 23


def test_the_tools_show_a_backup_like_its_directory(
    backup: str, monday: Any, tmp_path: Path, capsys: Capture
) -> None:
    def printed(*words: str) -> str:
        assert main(words) == 0
        return capsys.readouterr().out

    directory = str(monday[2])
    before = Path(backup).read_bytes()
    for source in ([backup], encrypted_copy(backup, tmp_path)):
        for words in (["--keys", "*"], ["--key", "user:7"], ["--key", "list"]):
            assert printed("dump", *source, *words) == printed("dump", directory, *words)
        assert f"{KEYS:,} keys" in printed("dump", *source)
        assert "the directories agree" in printed("verify", directory, *source)
        assert f"{KEYS:,} keys" in printed("export", *source, str(tmp_path / "dump.rdb"), "--force")
    assert main(["dump", str(tmp_path / "copy.age")]) == exit_status.NO_PERMISSION
    assert main(["dump", backup, "--log"]) == 1
    assert main(["dump", backup, "--at", "1"]) == 1
    assert main(["export", backup, backup, "--force"]) == exit_status.USAGE
    assert Path(backup).read_bytes() == before


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("damage", ["truncated", "corrupt"])
def test_a_damaged_backup_is_reported(
    backup: str, tmp_path: Path, capsys: Capture, damage: str, is_encrypted: bool
) -> None:
    name, *key = encrypted_copy(backup, tmp_path) if is_encrypted else [backup]
    data = bytearray(Path(name).read_bytes())
    if damage == "truncated":
        del data[len(data) // 2 :]
    else:
        data[-200] ^= 1
    file = tmp_path / "damaged"
    file.write_bytes(data)
    for words in (["dump"], ["dump", "--key", "user:7"], ["export", str(tmp_path / "dump.rdb")]):
        assert main([words[0], str(file), *words[1:], *key]) == exit_status.FATAL_ERROR
        assert f"{file} is {'corrupt' if is_encrypted else damage}" in capsys.readouterr().err
    assert not (tmp_path / "dump.rdb").exists()
    assert main(["verify", str(file), *key]) == 1
    assert "DAMAGED" in capsys.readouterr().out
