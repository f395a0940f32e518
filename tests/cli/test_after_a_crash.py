"""After `kill -9`, each offline tool shows what a restart would serve."""

import csv
import io
import json
import random
import shutil
from pathlib import Path

import pytest

from ironkv.admin.local.nodes import Node
from ironkv.cli.__main__ import main
from ironkv.cli.offline.create import write_snapshot
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.testing import Cluster, Server
from tests.cli.conftest import Builder
from tests.support.offline_tools import POISON, append, held

pytestmark = pytest.mark.system

Capture = pytest.CaptureFixture[str]
MEMBERS = ("n1", "n2", "n3")


def dump(capsys: Capture, path: Path, *words: str) -> tuple[str, str]:
    capsys.readouterr()
    assert main(["dump", str(path), *words]) == 0
    printed = capsys.readouterr()
    return printed.out, printed.err


def listed(capsys: Capture, path: Path, *words: str) -> tuple[set[str], str]:
    lines, warnings = dump(capsys, path, "--keys", "*", "--json", *words)
    return {json.loads(line)["key"] for line in lines.splitlines()}, warnings


def write_at_random(node: Node, chance: random.Random) -> dict[str, str]:
    """Send writes around a snapshot, and return the keys that they leave."""
    expected: dict[str, str] = {}
    count = chance.randrange(40, 90)
    saved_at = chance.randrange(count)
    with node.connect() as client:
        for number in range(count):
            key = f"key{chance.randrange(10, 40)}"
            if chance.random() < 0.2:
                client.call("DEL", key)
                expected.pop(key, None)
            else:
                client.call("APPEND", key, f"<{number}>")
                expected[key] = f"{expected.get(key, '')}<{number}>"
            if number == saved_at:
                client.call("SAVE")
        client.call("SET", "last", "write")
    return {**expected, "last": "write"}


@pytest.mark.parametrize("size", [pytest.param(1, marks=pytest.mark.smoke), 3])
def test_all_tools_and_a_restart_have_each_acknowledged_write(
    size: int, tmp_path: Path, capsys: Capture
) -> None:
    with Cluster(size, parent=tmp_path) as cluster:
        expected = write_at_random(cluster.wait_for_leader(), random.Random(size))
        cluster.kill_all()
        path = max((node.data_dir for node in cluster.nodes), key=last_entry)
        encoded = {key.encode(): value.encode() for key, value in expected.items()}

        assert listed(capsys, path)[0] == {*expected}
        rows = csv.DictReader(io.StringIO(dump(capsys, path, "--format", "csv")[0]))
        assert {row["key"] for row in rows} == {*expected}
        assert {*expected} <= {*dump(capsys, path, "--keys", "*")[0].split()}
        assert json.loads(dump(capsys, path, "--json")[0])["state"]["keys"] == len(expected)
        assert "write" in dump(capsys, path, "--key", "last")[0]
        commands = dump(capsys, path, "--format", "resp")[0]
        assert all(f"{key}\r\n${len(value)}\r\n{value}\r\n" in commands for key, value in expected.items())

        assert main(["export", str(path), str(tmp_path / "dump.rdb")]) == 0
        assert main(["import", str(tmp_path / "dump.rdb"), "--into", f"copy={tmp_path / 'copy'}"]) == 0
        assert held(tmp_path / "copy") == encoded

        for node in cluster.nodes:
            assert main(["compact", str(node.data_dir)]) == 0
        assert held(path) == encoded
        cluster.start()
        with cluster.connect_to_leader() as client:
            assert client.call("MGET", *encoded) == [*encoded.values()]
            assert client.call("DBSIZE") == len(expected)


def last_entry(path: Path) -> tuple[int, int]:
    with OfflineNode(path) as node:
        return node.last_term, node.last


def test_a_single_server_gets_no_warning(tmp_path: Path, capsys: Capture) -> None:
    with Server(parent=tmp_path) as server, server.connect() as client:
        client.call("SET", "a", "1")
        server.kill()
        assert listed(capsys, server.data_dir) == ({"a"}, "")


def test_unconfirmed_entries_of_a_member_are_counted_and_can_be_left_out(
    tmp_path: Path, capsys: Capture
) -> None:
    builder = Builder(tmp_path / "n1", members=MEMBERS)
    builder.write("SET a 1")
    builder.write("SET b 1", commit=False)
    builder.write("SET c 1", commit=False)
    path = builder.stop()
    for _ in ("before compact", "after it"):
        keys, warnings = listed(capsys, path)
        assert keys == {"a", "b", "c"}
        (warning,) = warnings.splitlines()
        assert warning.startswith(
            "note: the last 2 entries are unconfirmed (not known to be committed), which is normal"
        )
        assert "whose client got OK will take effect" in warning
        assert "--certain" in warning
        assert listed(capsys, path, "--certain") == ({"a"}, "")
        assert main(["compact", str(path)]) == 0


def test_unconfirmed_entries_without_a_write_are_not_mentioned(tmp_path: Path, capsys: Capture) -> None:
    """Such entries remain when all nodes stop cleanly at the same time."""
    builder = Builder(tmp_path / "n1", members=MEMBERS)
    builder.write("SET a 1")
    builder.write(commit=False)
    path = builder.stop()
    assert listed(capsys, path) == ({"a"}, "")
    assert main(["verify", str(path)]) == 0
    assert "note" not in capsys.readouterr().out


def test_dump_stops_before_an_unconfirmed_entry_that_fails(builder: Builder, capsys: Capture) -> None:
    builder.write("SET a 1")
    builder.write("SET b 1", commit=False)
    append(builder, POISON)
    builder.write("SET c 1", commit=False)
    keys, warning = listed(capsys, builder.stop())
    assert keys == {"a", "b"}
    assert "entry 3 cannot be applied" in warning
    assert main(["dump", str(builder.path), "--at", "4"]) == 70
    assert "--at 2" in capsys.readouterr().err


def test_entries_that_a_received_snapshot_replaces_are_not_shown(tmp_path: Path, capsys: Capture) -> None:
    """A former leader has ended after it stored a received snapshot, and before it emptied its journal."""
    successor = Builder(tmp_path / "n2", members=MEMBERS)
    former = Builder(tmp_path / "n1", members=MEMBERS)
    for each in (successor, former):
        each.write("SET a 1")
    successor.write("SET b 1", term=2)
    former.write("SET never 1", commit=False)
    former.write("SET never 2", commit=False)
    successor.stop()
    path = former.stop()
    shutil.rmtree(path / "snapshots")
    write_snapshot(path / "snapshots", successor.machine, 2, lambda doing, done: None, received=True)
    assert listed(capsys, path) == ({"a", "b"}, "")
    assert main(["compact", str(path)]) == 0
    assert listed(capsys, path) == ({"a", "b"}, "")


def test_a_folder_of_data_directories_leads_to_them(tmp_path: Path, capsys: Capture) -> None:
    path = Builder(tmp_path / "node1").stop()
    assert main(["dump", str(tmp_path)]) == 66
    assert f"Try {path}" in capsys.readouterr().err
