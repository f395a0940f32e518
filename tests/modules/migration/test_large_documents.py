"""An import or a migration names the JSON documents above the cluster's limit, and stops."""

from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from ironkv.cli.__main__ import main
from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.json.state.large_documents import LargeDocuments
from ironkv.modules.migration.cli.import_target import client_for_import
from ironkv.modules.migration.cli.scan_source import ScanCopy
from ironkv.modules.migration.commands.follow import EffectKind
from ironkv.modules.migration.node.source import SourceLink
from ironkv.state.rdb import file, payload
from ironkv.state.types.write_limits import WriteLimits
from ironkv.testing import Server
from tests.modules.migration.redis_with_modules import ScriptedRedis
from tests.support.import_target import FakeAccess, Nodes
from tests.support.migration_links import REPLID, TOKEN, link_of, post, status
from tests.support.virtual_cluster import Maker

SETTING = "limits.max_json_document_bytes"
NAMED = f'larger than {SETTING}: "b" in database 0 (300 bytes), "a" in database 0 (101 bytes)'
SIZES = {b"a": 101, b"fits": 100, b"b": 300}
NOT_JSON = JsonDocument(b"x" * 101)
"""A document that would cause another error if it were decoded before it is measured."""


def document(size: int) -> JsonDocument:
    return JsonDocument(b'"%b"' % (b"x" * (size - 2)))


def written(path: Path, sizes: dict[bytes, int]) -> Path:
    with path.open("wb") as stream:
        file.write(stream, [(0, key, document(size), None) for key, size in sizes.items()])
    return path


def test_the_message_names_the_largest_and_counts_all() -> None:
    large = LargeDocuments()
    for size in range(100, 112):
        large.add(0, b"k", size)
    assert "(102 bytes), and 2 more" in str(large)


def test_a_file_skips_large_documents_without_decoding_them(tmp_path: Path) -> None:
    path = tmp_path / "dump.rdb"
    with path.open("wb") as stream:
        file.write(stream, [(0, b"a", NOT_JSON, None), (0, b"fits", document(100), None)])
    skipped = mock.Mock()
    with path.open("rb") as stream:
        reading = file.read(stream)
        reading.skip_documents_above(100, skipped)
        assert [each.key for each in reading] == [b"fits"]
    skipped.assert_called_once_with(0, b"a", 101)


@pytest.mark.parametrize(
    "write",
    [
        b'JSON.STRAPPEND k $ "x"'.split(),
        [b"JSON.SET", b"k", b"$", NOT_JSON.text()],
        [*b"JSON.MSET a $ 1 k $".split(), NOT_JSON.text()],
        [b"RESTORE", b"k", b"0", payload.dump(NOT_JSON), b"REPLACE"],
    ],
    ids=lambda write: write[0].decode(),
)
def test_a_document_that_grows_at_the_source_stops_the_migration(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, write: list[bytes]
) -> None:
    monkeypatch.setattr(SourceLink, "run", lambda link: None)
    cluster = make_cluster(1)
    cluster.boot().elect()
    cluster.advance(1_000).leader().client().ask(f"CONFIG SET {SETTING} 100", "IRONKV FOLLOW a 1")
    cluster.advance(2_000)
    post(cluster, EffectKind.BEGIN, TOKEN)
    link_of(cluster).token = TOKEN
    post(cluster, EffectKind.FOLLOW, 0, REPLID, 0, [], 0)
    post(cluster, EffectKind.COMMANDS, 0, 1, 0, [[b"JSON.SET", b"k", b"$", document(100).text()]])
    assert status(cluster.leader())["migration_state"] == "following"
    post(cluster, EffectKind.COMMANDS, 1, 2, 0, [write])
    fields = status(cluster.leader())
    assert fields["migration_state"] == "stopped"
    assert f'{SETTING}: "k" in database 0 (101 bytes)' in fields["migration_error"]


def test_a_scan_names_all_and_does_not_reach_the_switch() -> None:
    def dumps(commands: list[list[Any]]) -> list[Any]:
        return [payload.dump(document(SIZES[key])) if name == "DUMP" else -1 for name, key in commands]

    nodes = Nodes()
    nodes.local.keyspace.limits = WriteLimits(json_document_bytes=100)
    source = mock.Mock(call=lambda *_: b"redis_version:8.4.0", pipeline=dumps)
    copy = ScanCopy(source, mock.MagicMock(), client_for_import(FakeAccess(nodes=nodes)))
    copy._copy(0, [*SIZES])
    with pytest.raises(OSError, match="JSON documents") as raised:
        copy.catch_up()
    assert NAMED in str(raised.value)


@pytest.mark.system
def test_the_tools_name_all_and_succeed_with_a_higher_limit(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = written(tmp_path / "dump.rdb", SIZES)
    with Server(parent=tmp_path) as server, server.connect() as client, ScriptedRedis() as source:
        source.take_snapshot = path.read_bytes
        for words in (["import", str(path)], ["migrate", source.url]):
            command = ["--port", str(server.port), *words]
            client.call("FLUSHALL")
            client.call("CONFIG", "SET", SETTING, 100)
            assert main(command) != 0
            assert NAMED in capsys.readouterr().err
            client.call("CONFIG", "SET", SETTING, 300)
            assert main(command) == 0
            assert client.call("DBSIZE") == 3


@pytest.mark.system
def test_an_import_into_directories_warns(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = written(tmp_path / "dump.rdb", {b"k": (4 << 20) + 1})
    assert main(["import", str(path), "--into", f"node1={tmp_path / 'node1'}"]) == 0
    assert '"k" in database 0 (4194305 bytes)' in capsys.readouterr().err
