"""A log that cannot be written raises nothing, counts its lost lines, and resumes by itself."""

import errno
import logging
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.system.log_output import LogOutput, LogStatus
from ironkv.testing import surroundings


@pytest.fixture
def path(tmp_path: Path) -> Path:
    (tmp_path / "logs").mkdir()
    return tmp_path / "logs" / "ironkv.log"


@pytest.fixture
def output(path: Path) -> Iterator[LogOutput]:
    made = LogOutput(str(path))
    yield made
    made.close()


def write(output: LogOutput, text: str) -> None:
    output.handle(logging.makeLogRecord({"msg": text}))


def test_rotated_file_is_reopened(output: LogOutput, path: Path) -> None:
    write(output, "one")
    old = path.rename(path.with_suffix(".1"))
    write(output, "two")
    assert (old.read_text(), path.read_text()) == ("one\n", "two\n")
    assert output.status() == LogStatus(0, "")


def test_log_resumes_with_the_next_line(output: LogOutput, path: Path) -> None:
    write(output, "one")
    away = path.parent.rename(path.parent.with_name("away"))
    write(output, "two")
    write(output, "three")
    reason = f"{path}: No such file or directory"
    assert output.status() == LogStatus(2, reason)
    away.rename(path.parent)
    write(output, "four")
    assert path.read_text() == f"one\nthe log works again; lines lost: 2 (cause: {reason})\nfour\n"
    assert output.status() == LogStatus(2, "")


def test_repair_is_noticed_without_a_new_line(output: LogOutput, path: Path) -> None:
    path.mkdir()
    write(output, "one")
    assert output.status().error
    path.rmdir()
    assert output.status() == LogStatus(1, "")


def test_line_that_a_full_disk_has_cut_off_does_not_spoil_the_next(
    output: LogOutput, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_write = os.write

    def write_three_bytes_in_all(descriptor: int, data: bytes) -> int:
        if path.stat().st_size:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return real_write(descriptor, data[:3])

    with monkeypatch.context() as patch:
        patch.setattr(os, "write", write_three_bytes_in_all)
        write(output, "a long line")
    write(output, "next")
    cut_off, notice, last = path.read_text().splitlines()
    assert (cut_off, last) == ("a l", "next")
    assert "No space left on device" in notice


@pytest.mark.system
@pytest.mark.parametrize("redirection", ["2>/dev/full", "2>&-"])
def test_tool_keeps_its_exit_status_without_standard_error(redirection: str, tmp_path: Path) -> None:
    def status(redirection: str) -> int:
        command = f"{sys.executable} -m ironkv.cli cluster stop --dir {tmp_path}/missing {redirection}"
        return subprocess.run(["sh", "-c", command], env=surroundings(), check=False).returncode

    assert status(redirection) == status("2>/dev/null") != 0
