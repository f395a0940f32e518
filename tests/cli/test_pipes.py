"""`-` in place of a file: the data goes through a pipe, and everything else to stderr."""

import contextlib
import io
import json
import os
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from ironkv.cli.__main__ import main
from ironkv.raft.messages import Persist, WriteId
from ironkv.testing import Cluster
from tests.cli.conftest import Builder, fill


class Pipe(io.BytesIO):
    """Input that can be read only in order."""

    def tell(self) -> int:
        raise io.UnsupportedOperation

    def seek(self, *_: int) -> int:
        raise io.UnsupportedOperation


def feed(monkeypatch: pytest.MonkeyPatch, data: bytes) -> None:
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=Pipe(data), isatty=lambda: False))


@pytest.mark.smoke
def test_backup_verify_and_restore(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsysbinary: pytest.CaptureFixture[bytes]
) -> None:
    with Cluster(1, parent=tmp_path) as cluster:
        cluster.write("SET", "a", "1")
        assert main(["backup", "-", "-u", f"redis://{cluster.nodes[0].address}", "--json", "-q"]) == 0
    data, report = capsysbinary.readouterr()
    made = json.loads(report)
    assert (made["keys"], made["bytes"]) == (1, len(data))
    for words in (["backup", "--verify"], ["restore", "--cluster", "new", "--into", f"n={tmp_path / 'new'}"]):
        feed(monkeypatch, data[:-1])
        assert main([*words, "-"]) == 70
        feed(monkeypatch, data)
        assert main([*words, "-", "--json"]) == 0
        assert json.loads(capsysbinary.readouterr().out)["digest"] == made["digest"]


@pytest.mark.smoke
def test_export_and_import(
    builder: Builder,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsysbinary: pytest.CaptureFixture[bytes],
) -> None:
    fill(builder)
    assert main(["export", str(builder.stop()), "-", "--json", "-q"]) == 0
    data, report = capsysbinary.readouterr()
    feed(monkeypatch, data)
    assert main(["import", "-", "--into", f"n={tmp_path / 'new'}", "--json"]) == 0
    imported = json.loads(capsysbinary.readouterr().out)
    assert imported["written"] + imported["expired"] == json.loads(report)["keys"] > 30


@pytest.mark.smoke
@pytest.mark.parametrize("keys", [b"", b"\x00\x01k\x03old"])
def test_the_beginning_of_an_append_only_file_is_not_taken_for_the_whole(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], keys: bytes
) -> None:
    base = b"REDIS0010\xfa\x08aof-base\xc0\x01" + keys + b"\xff" + bytes(8)
    into = "--into", f"n={tmp_path / 'new'}"
    feed(monkeypatch, base + b"*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n")
    assert main(["import", "-", *into]) == 1
    assert "cannot be read from a pipe" in capsys.readouterr().err
    (tmp_path / "base.rdb").write_bytes(base)
    assert main(["import", str(tmp_path / "base.rdb"), *into]) == 0
    assert "skipped: all writes after this base file" in capsys.readouterr().out


@pytest.mark.smoke
def test_a_recovering_node_is_not_exported(builder: Builder, capsys: pytest.CaptureFixture[str]) -> None:
    builder.journal.write(Persist(WriteId(1, 1, 0), 1, None, 0, (), recovering=True))
    path = str(builder.stop())
    for words in (["export", path, "-"], ["dump", path, "--format", "resp"]):
        assert main(words) == 1
        assert "is recovering" in capsys.readouterr().err


@pytest.mark.system
def test_a_reader_that_ends_early_is_a_failure(builder: Builder, capsys: pytest.CaptureFixture[str]) -> None:
    fill(builder)
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "w") as closed, contextlib.redirect_stdout(closed):
        assert main(["export", str(builder.stop()), "-"]) == 1
    assert "the data is incomplete" in capsys.readouterr().err


def test_binary_data_stays_off_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    outside, inside = os.openpty()
    with open(outside, "rb"), open(inside, "w") as terminal, contextlib.redirect_stdout(terminal):
        monkeypatch.setattr(sys, "stdin", terminal)
        assert main(["backup", "-"]) == main(["backup", "-", "--verify"]) == 64
