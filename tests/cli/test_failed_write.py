"""No tool makes the loss of a write permanent that fails in this version, and perhaps only in this one."""

import json
from pathlib import Path

import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.offline.data_source import silent
from ironkv.errors import FatalError
from ironkv.modules.archive.cli.restore_steps import NewShard, section_of_directory, write_shards
from ironkv.state.commands.lists import lists
from tests.cli.conftest import Builder
from tests.support.exceptions import Planted
from tests.support.offline_tools import held

pytestmark = pytest.mark.system

RECOVER = "recover n1 --into new --cluster new --yes"


@pytest.fixture
def bug(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    """Leave the directory `n1` with a push in its log, and let such a push fail until `undo` is called."""
    monkeypatch.chdir(tmp_path)
    builder = Builder(tmp_path / "n1")
    builder.write("RPUSH jobs job")
    builder.write("SET key value")
    builder.crash()

    def fail(*arguments):
        raise Planted

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lists, "new_list", fail)
        yield patch


@pytest.mark.parametrize("command", ["compact n1", "compact n1 --into new", "export n1 new", RECOVER])
def test_a_tool_writes_no_data_without_the_write(bug, command: str, capsys) -> None:
    assert main(command.split()) != 0
    assert "repair.md#a-write-fails-during-an-upgrade" in "".join(capsys.readouterr().err.split())
    assert not Path("new").is_file()
    assert not Path("new/identity").exists()
    bug.undo()
    assert b"jobs" in held(Path("n1"))


def test_the_operator_can_accept_the_loss(bug) -> None:
    assert main([*RECOVER.split(), "--accept-loss"]) == 0
    assert [*held(Path("new"))] == [b"key"]


def test_a_restore_leaves_the_write_out_only_on_request(bug) -> None:
    with OfflineNode(Path("n1")) as node:
        plan = [NewShard("new", {"n1": Path("new")}, section_of_directory(node))]
        with pytest.raises(FatalError, match="restore with --accept-loss"):
            write_shards(plan, silent)
        write_shards(plan, silent, accept_loss=True)
    assert [*held(Path("new"))] == [b"key"]


def test_verify_calls_the_directory_neither_ok_nor_damaged(bug, capsys) -> None:
    assert main(["verify", "n1"]) == 1
    assert capsys.readouterr().out.startswith("n1: WRITE FAILS")
    main(["verify", "n1", "--json"])
    assert json.loads(capsys.readouterr().out)["directories"][0]["has_failed_write"]
