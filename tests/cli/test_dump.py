"""`ironkv-dump`: contents of a stopped node's directory, for people, for programs and for another Redis."""

import csv
import io
import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.admin.client.connection import encode
from ironkv.cli.__main__ import main
from ironkv.cli.offline import key_listing
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.state.commands.scripting.effects import CHECK, EFFECTS, LIBRARIES, SESSION_END, SESSION_OPEN
from ironkv.state.keyspace import slot_codec
from ironkv.state.tables.feature_level import LEVEL
from ironkv.state.tables.libraries import Function, Library
from tests.cli.conftest import Builder, fill
from tests.state.commands.oracle import running_oracle
from tests.state.commands.wire import meaning

pytestmark = pytest.mark.system


def told(capsys: pytest.CaptureFixture[str], *words: str) -> str:
    assert main(["dump", *list(words)]) == 0
    return capsys.readouterr().out


@pytest.mark.smoke
def test_overview_has_node_journal_snapshots_and_state(
    builder: Builder, capsys: pytest.CaptureFixture[str]
) -> None:
    fill(builder)
    path = str(builder.stop())
    facts = json.loads(told(capsys, path, "--json"))
    assert (facts["node"]["node"], facts["node"]["cluster"], facts["node"]["term"]) == ("n1", "c", 1)
    assert (facts["journal"]["last entry"], facts["journal"]["last term"]) == (builder.index, 1)
    assert [each["index"] for each in facts["snapshots"]] == [builder.index - 2]
    assert facts["state"]["keys"] == sum(each["keys"] for each in facts["state"]["types"])
    assert facts["state"]["with_deadline"] == 2
    assert facts["state"]["biggest"][0]["bytes"] >= facts["state"]["biggest"][-1]["bytes"]
    shown = told(capsys, path)
    assert "committed up to" in shown
    assert "keys by type" in shown


def test_state_can_be_shown_at_every_index_of_a_complete_journal(
    builder: Builder, capsys: pytest.CaptureFixture[str]
) -> None:
    """Snapshots do not limit this, as long as the journal has all entries from the first."""
    for number in range(5):
        builder.write(f"SET key{number} x")
    builder.disk.snapshot()
    path = str(builder.stop())
    facts = json.loads(told(capsys, path, "--json"))
    assert facts["journal"]["states available"] == "0 to 5"
    for index in (0, 2):
        assert json.loads(told(capsys, path, "--json", "--at", str(index)))["state"]["keys"] == index


def test_log_shows_commands_and_marks_uncommitted_entries(
    builder: Builder, capsys: pytest.CaptureFixture[str]
) -> None:
    fill(builder)
    builder.write("SET unsure x", commit=False)
    path = str(builder.stop())
    lines = told(capsys, path, "--log", "--from", str(builder.index - 2)).splitlines()
    assert [line.partition("Z ")[2] for line in lines] == [
        'db0 SET "behind" "x"', 'db0 DEL "key1"', 'db0 APPEND "behind" "y"', 'db0 SET "unsure" "x"',
    ][-len(lines) :]  # fmt: skip
    assert "?" in lines[-1]
    assert "?" not in lines[-2]
    records = [json.loads(line) for line in told(capsys, path, "--log", "--json").splitlines()]
    assert records[-1]["command"] == ["SET", "unsure", "x"]
    assert not records[-1]["committed"]
    one = told(capsys, path, "--log", "--from", "33", "--to", "33", "--format", "csv")
    assert next(csv.reader(io.StringIO(one)))[0] == "33"


def test_log_names_internal_entries(builder: Builder, capsys: pytest.CaptureFixture[str]) -> None:
    builder.write("SET a 1")
    builder.write([EFFECTS, [[SESSION_OPEN, b"secret", 1000]]], CHECK)
    builder.write([EFFECTS, [[SESSION_END, b"secret"]]])
    path = str(builder.stop())
    assert [line.partition("Z ")[2] for line in told(capsys, path, "--log").splitlines()] == [
        f'- FEATURE-LEVEL "{LEVEL}"',
        'db0 SET "a" "1"',
        "- SESSION-OPEN",
        "- COMPARE-REPLICAS",
        "- SESSION-END",
    ]
    commands = encode([b"SELECT", b"0"]) + encode([b"SET", b"a", b"1"])
    assert told(capsys, path, "--log", "--format", "resp").encode() == commands


def test_keys_are_shown_at_the_requested_index(builder: Builder, capsys: pytest.CaptureFixture[str]) -> None:
    fill(builder)
    path = str(builder.stop())
    names = [json.loads(line)["key"] for line in told(capsys, path, "--keys", "key1?", "--json").splitlines()]
    assert sorted(names) == [f"key1{n}" for n in range(10)]
    (found,) = json.loads(told(capsys, path, "--key", "hash", "--json"))
    assert (found["type"], found["encoding"], found["value"]) == ("hash", "listpack", {"a": "1", "b": "2"})
    assert "(no" not in told(capsys, path, "--key", "stream")
    snapshot = str(builder.index - 2)
    assert json.loads(told(capsys, path, "--key", "key1", "--at", snapshot, "--json"))[0]["value"] == "value1"
    assert main(["dump", path, "--key", "key1"]) == 1, "deleted since"
    assert main(["dump", path, "--at", "3"]) == 1, "out of reach"
    assert "out of reach" in capsys.readouterr().err


def test_the_length_of_a_key_has_the_right_noun(builder: Builder, capsys: pytest.CaptureFixture[str]) -> None:
    builder.write("SADD one a", "SET two ab")
    path = str(builder.stop())
    assert "1 element" in told(capsys, path, "--key", "one").splitlines()
    assert "2 bytes" in told(capsys, path, "--key", "two").splitlines()


@pytest.mark.system
def test_real_redis_accepts_the_commands_of_a_dump(builder: Builder) -> None:
    fill(builder)
    library = b"#!lua name=lib\nredis.register_function('f', function() return 'here' end)"
    plain = Library(b"lib", library, (Function(b"f", None, ()),)).plain()
    builder.write("SET {x}big " + "y" * 30_000, [b"EFFECTS", [0, [LIBRARIES, False, [plain]]]])
    path = builder.stop()
    words = [sys.executable, "-m", "ironkv.cli", "dump", str(path), "--format", "resp"]
    commands = subprocess.run(words, capture_output=True, check=True).stdout
    with running_oracle() as oracle, OfflineNode(path) as node:
        keyspace = node.state().keyspace
        count = 0
        for key in key_listing.keys(keyspace):
            for command in key_listing.commands(key):
                count += 1
                assert b"-" not in oracle.ask(command)[:1], command
                assert all(word in commands for word in command)
        assert count > 40
        assert encode([b"FUNCTION", b"LOAD", b"REPLACE", library]) in commands
        assert meaning(oracle.ask([b"DBSIZE"])) == sum(1 for _ in key_listing.keys(keyspace))
        assert meaning(oracle.ask([b"LRANGE", b"list", b"0", b"-1"])) == [b"x", b"y", b"z"]
        assert meaning(oracle.ask([b"ZSCORE", b"z", b"a"])) == b"1.5"
        assert meaning(oracle.ask([b"XLEN", b"stream"])) == 1
        assert meaning(oracle.ask([b"PEXPIRETIME", b"later"])) == 1_900_000_000_000


def test_markup_in_names_and_infinite_scores_are_escaped(
    builder: Builder, capsys: pytest.CaptureFixture[str]
) -> None:
    builder.write("SET [/red]x 1", "ZADD [bold]z inf a -inf b 1.5 c", "XADD [/s] 5-1 f v")
    path = str(builder.stop())
    for words in ([], ["--keys", "*"], ["--key", "[/red]x"], ["--key", "[bold]z"]):
        assert main(["dump", path, *words]) == 0
        styled = capsys.readouterr().out
        assert "[/red]x" in styled or "[bold]z" in styled
    assert main(["dump", path, "--key", "[bold]z", "--json"]) == 0

    def refuse(word: str) -> None:
        raise AssertionError(f"{word} is no JSON")

    (found,) = json.loads(capsys.readouterr().out, parse_constant=refuse)
    assert found["value"] == {"a": "inf", "b": "-inf", "c": 1.5}
    assert main(["dump", path, "--key", "[/s]", "--format", "csv"]) == 0
    assert capsys.readouterr().out.split() == ["5-1,f,v"]
    assert main(["dump", str(builder.path / "[/none]")]) == 66
    assert "[/none]" in capsys.readouterr().err


@pytest.mark.slow
def test_closed_pipe_and_invalid_directories_are_handled(builder: Builder, tmp_path: Path) -> None:
    fill(builder)
    builder.write(*(f"SET key{number} value{number}" for number in range(2_000)))
    assert main(["dump", str(builder.path)]) == 69, "in use"
    path = builder.stop()
    shell = f"{sys.executable} -m ironkv.cli dump {path} -q --keys '*' | head -1"
    done = subprocess.run(
        ["bash", "-o", "pipefail", "-c", shell], capture_output=True, text=True, check=False
    )
    assert done.stderr == ""
    assert main(["dump", str(tmp_path / "nowhere")]) == 66
    assert main(["dump", str(tmp_path)]) == 66


def test_empty_directory_has_no_keys_and_no_log(builder: Builder, capsys: pytest.CaptureFixture[str]) -> None:
    path = str(builder.stop())
    assert json.loads(told(capsys, path, "--json"))["state"]["keys"] == 0
    assert told(capsys, path, "--log") == ""


def test_dump_does_not_change_the_directory(builder: Builder, capsys: pytest.CaptureFixture[str]) -> None:
    fill(builder)
    path = builder.stop()
    before = {file: file.read_bytes() for file in path.rglob("*.mdb") if file.name == "data.mdb"}
    told(capsys, str(path))
    assert {file: file.read_bytes() for file in before} == before
    with OfflineNode(path) as node:
        assert slot_codec.digest_of_keyspace(node.state().keyspace)


@pytest.mark.smoke
def test_deadlines_of_hash_fields_are_shown(builder: Builder, capsys: pytest.CaptureFixture[str]) -> None:
    builder.write("HSET h a 1 b 2 c 3", "HPEXPIREAT h 1900000000000 FIELDS 2 a b", "HPEXPIRE h 1 FIELDS 1 c")
    builder.write("SET x y")
    path = str(builder.stop())
    (shown,) = json.loads(told(capsys, path, "--key", "h", "--json"))
    assert shown["value"] == {"a": "1", "b": "2"}
    assert shown["field_deadlines_ms"] == {"a": 1_900_000_000_000, "b": 1_900_000_000_000}
    assert "a expires 2030-03-17" in told(capsys, path, "--key", "h")
    with OfflineNode(Path(path)) as node:
        keys = key_listing.keys(node.state().keyspace)
        commands = [command for key in keys if key.name == b"h" for command in key_listing.commands(key)]
    assert commands == [
        [b"HSET", b"h", b"a", b"1", b"b", b"2"],
        [b"HPEXPIREAT", b"h", b"1900000000000", b"FIELDS", b"2", b"a", b"b"],
    ]


def test_table_of_keys_begins_before_all_keys_are_read(
    builder: Builder, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def keys(*_: object) -> Iterator[key_listing.Key]:
        yield from [key_listing.Key(0, b"first", b"value", None)] * 2_000
        assert capsys.readouterr().out.splitlines()[:2] == [
            "db  key    type    encoding  elements  bytes  expires",
            "0   first  string  embstr           5     10  -",
        ]
        yield key_listing.Key(0, b"last", b"value", None)

    monkeypatch.setattr(key_listing, "keys", keys)
    assert "last" in told(capsys, str(builder.stop()), "--keys", "*")


def test_expiry_time_beyond_the_calendar_is_shown_as_a_number(
    builder: Builder, capsys: pytest.CaptureFixture[str]
) -> None:
    builder.write("SET far x EXAT 1800000000000")
    path = str(builder.stop())
    assert "1800000000000000 (Unix ms)" in told(capsys, path, "--keys", "*")
    assert "1800000000000000 (Unix ms)" in told(capsys, path, "--key", "far")
