"""Exit statuses, which are the same for the same cause in all programs, and messages about wrong usage."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from ironkv.cli.__main__ import main
from ironkv.exit_status import NO_INPUT, USAGE
from ironkv.testing import free_ports


def test_an_unknown_flag_is_named_without_its_value(capsys: pytest.CaptureFixture[str]) -> None:
    """The value may be a password, and the output of a scheduled job is mailed and stored."""
    for words in (["status", "--pasword", "hidden"], ["status", "--pasword=hidden"]):
        assert main(words) == USAGE
        message = "ironkv status: error: unknown option --pasword (see `ironkv status --help`)\n"
        assert capsys.readouterr().err == message


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize(
    "flags",
    [
        ["ironkv", "--config", "missing"],
        ["ironkv", "--config", "secret.toml"],
        ["ironkv", "--config", "tls.toml"],
        ["ironkv.cli", "export", "missing", "x.rdb"],
    ],
)
def test_a_missing_file_has_a_status_of_its_own(flags: list[str], tmp_path: Path) -> None:
    client, peers, tls = free_ports(3)
    node = f'id = "node1"\nhost = "127.0.0.1"\nport = {client}\ncluster_port = {peers}\n'
    secret = f'[cluster]\nenabled = true\nsecret_file = "missing"\n[[cluster.nodes]]\n{node}'
    (tmp_path / "secret.toml").write_text(secret)
    files = f'[tls]\nport = {tls}\ncert_file = "missing"\nkey_file = "missing"\n'
    (tmp_path / "tls.toml").write_text(f"{files}[server]\nport = {client}\n")
    command = [sys.executable, "-m", *flags]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode == NO_INPUT, ended.stderr
    assert re.search("missing: no such file or directory", ended.stderr, re.IGNORECASE)
