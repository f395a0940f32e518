"""`ironkv dump` shows its progress until the output is complete, unless that output goes to the terminal."""

import os
import pty
import subprocess
import sys

import pytest

from ironkv.cli import output
from ironkv.cli.__main__ import main

pytestmark = pytest.mark.system


@pytest.mark.parametrize(
    ("options", "last_report"),
    [
        ("--log", "reading the log: entry 3 of 3"),
        ("--log --key nothing --tail 1", "reading the log: entry 3 of 3"),
        ("--keys nothing*", "reading keys: 200 of 210"),
        ("--keys * --format json", "reading keys: 200 of 210"),
        ("--format csv", "reading keys: 200 of 210"),
        ("--format resp", "reading keys: 200 of 210"),
    ],
)
def test_progress_goes_to_standard_error(builder, capsys, monkeypatch, options, last_report):
    for entry in range(3):
        builder.write("MSET " + " ".join(f"{entry}:{number} v" for number in range(70)))
    command = ["dump", str(builder.stop()), *options.split()]
    monkeypatch.setattr(output, "LINE_S", 0)

    def dump(*more):
        assert main([*command, *more]) == 0
        return capsys.readouterr()

    shown, quiet = dump(), dump("--quiet")
    assert shown.err.splitlines()[-1].startswith(last_report)
    assert (quiet.out, quiet.err) == (shown.out, "")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert last_report not in dump().err


@pytest.mark.parametrize("is_pipe", [False, True])
def test_no_bar_is_drawn_where_the_reader_of_a_pipe_prints(builder, tmp_path, is_pipe):
    builder.write("SET k v")
    command = [sys.executable, "-m", "ironkv.cli", "dump", str(builder.stop()), "--log"]
    ours, its = pty.openpty()
    with (
        open(ours, "rb", buffering=0) as terminal,
        open(its, "wb") as errors,
        (tmp_path / "out").open("w") as file,
    ):
        stdout = subprocess.PIPE if is_pipe else file
        subprocess.run(command, stdout=stdout, stderr=errors, env=os.environ | {"TERM": "xterm"}, check=True)
        os.write(its, b"\0")
        shown = b"".join(iter(lambda: terminal.read(1), b"\0"))
    assert (b"reading the log" in shown) is not is_pipe
