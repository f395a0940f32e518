"""CONFIG REWRITE: the file has the changed settings, and is otherwise unchanged."""

import errno
import os
import stat
import tomllib
from pathlib import Path
from typing import Any

import pytest

from ironkv.config import settings as config
from ironkv.errors import CommandError
from ironkv.features.management.config_rewrite import rewrite, rewritten
from ironkv.testing import Server

ROOT = Path(__file__).resolve().parents[3]
TIMEOUT_5 = config.validate({"server": {"timeout": 5}})


@pytest.mark.parametrize("name", ["default", "node1", "node2", "node3"])
def test_rewrite_changes_only_the_lines_of_changed_settings(name: str) -> None:
    """Change all live settings in each configuration file of this repository."""
    before = (ROOT / "config" / f"{name}.toml").read_text()
    settings = config.Settings()
    wanted: dict[str, Any] = {}
    for key in sorted(config.LIVE):
        value = settings.value(key)
        wanted[key] = (
            not value if isinstance(value, bool) else value + 1 if isinstance(value, int) else f"{value}1"
        )
    after = rewritten(before, wanted)
    was = tomllib.loads(before)
    now = tomllib.loads(after)
    for key, value in wanted.items():
        section, _, setting = key.partition(".")
        assert now[section].pop(setting) == value
        was.get(section, {}).pop(setting, None)
    assert {name: values for name, values in now.items() if values} == {n: v for n, v in was.items() if v}
    comments = [line for line in before.splitlines() if line.lstrip().startswith("#")]
    assert [line for line in after.splitlines() if line.lstrip().startswith("#")] == comments
    new = iter(after.splitlines())
    assert all(line in new for line in before.splitlines() if line in after.splitlines()), "in the same order"
    assert rewritten(after, wanted) == after


def test_comments_beside_a_value_stay() -> None:
    before = '# mine\n[server]\ntimeout = 0   # never\nport = 7000\n\n[[cluster.nodes]]\nid = "a" # one\n'
    after = rewritten(before, {"server.timeout": 60, "limits.maxclients": 5})
    assert after.startswith(
        '# mine\n[server]\ntimeout = 60   # never\nport = 7000\n\n[[cluster.nodes]]\nid = "a" # one\n'
    )
    assert tomllib.loads(after)["limits"] == {"maxclients": 5}
    dotted = rewritten("server.timeout = 1\n", {"server.timeout": 2, "limits.maxclients": 7})
    assert tomllib.loads(dotted) == {"server": {"timeout": 2}, "limits": {"maxclients": 7}}
    inline = rewritten("server = { timeout = 1, port = 7 }\n", {"server.timeout": 2})
    assert tomllib.loads(inline) == {"server": {"timeout": 2, "port": 7}}


@pytest.mark.parametrize(("before", "after"), [(0o644, 0o600), (0o640, 0o600), (0o400, 0o400)])
def test_rewrite_makes_the_file_private_and_follows_symlinks(tmp_path: Path, before: int, after: int) -> None:
    file = tmp_path / "real.toml"
    link = tmp_path / "link.toml"
    file.write_text("[server]\ntimeout = 0\n")
    file.chmod(before)
    link.symlink_to(file)
    rewrite(str(link), TIMEOUT_5, ["server.timeout"])
    assert link.is_symlink()
    assert tomllib.loads(file.read_text()) == {"server": {"timeout": 5}}
    assert stat.S_IMODE(file.stat().st_mode) == after
    assert sorted(each.name for each in tmp_path.iterdir()) == ["link.toml", "real.toml"]


@pytest.mark.parametrize("number", [errno.EACCES, errno.EROFS])
def test_error_for_a_protected_file_says_to_edit_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    def refuse(path: Path) -> None:  # a mode would not stop a test that runs as root
        raise OSError(number, os.strerror(number))

    file = tmp_path / "x.toml"
    file.write_text("")
    monkeypatch.setattr("ironkv.features.management.config_rewrite.replacing", refuse)
    with pytest.raises(CommandError, match=f"file: {os.strerror(number)}. .* {file}. .* edit that file"):
        rewrite(str(file), TIMEOUT_5, ["server.timeout"])


def test_failed_rewrite_reports_an_error_and_changes_nothing(tmp_path: Path) -> None:
    file = tmp_path / "x.toml"
    with pytest.raises(CommandError, match="ERR Rewriting config file: No such file"):
        rewrite(str(file), TIMEOUT_5, ["server.timeout"])
    file.write_text("[server\n")
    with pytest.raises(CommandError, match="not valid TOML"):
        rewrite(str(file), TIMEOUT_5, ["server.timeout"])
    assert file.read_text() == "[server\n"


@pytest.mark.system
def test_node_restarts_with_the_rewritten_file(tmp_path: Path) -> None:
    with Server(parent=tmp_path) as node:
        before = node.settings.config.read_text()
        os.chmod(node.settings.config, 0o600)
        with node.connect() as client:
            assert client.call("CONFIG", "REWRITE") == "OK"
            assert node.settings.config.read_text() == before, "nothing was set"
            client.call("CONFIG", "SET", "timeout", 77, "maxclients", 500, "protected-mode", "no")
            client.call("CONFIG", "SET", "timeout", 0)
            assert client.call("CONFIG", "REWRITE") == "OK"
        text = node.settings.config.read_text()
        assert tomllib.loads(text)["limits"] == {"maxclients": 500}
        node.stop()
        node.start()
        with node.connect() as client:
            assert client.call("CONFIG", "GET", "maxclients", "protected-mode", "timeout") == [
                b"maxclients", b"500", b"protected-mode", b"no", b"timeout", b"0"
            ]  # fmt: skip
