"""`ironkv cluster start` founds its cluster exactly once, also if that is interrupted."""

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.local import lifecycle
from tests.support.ports import port_for_a_cluster

pytestmark = [
    pytest.mark.system,
    pytest.mark.filterwarnings("ignore:subprocess .* is still running"),  # the nodes outlive the command
]

Run = Callable[..., int]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Run]:
    def run(*words: str) -> int:
        return main(["cluster", *words, "--dir", str(tmp_path)])

    yield run
    run("stop")


def create(cluster: Run) -> int:
    return cluster("start", "--port", str(port_for_a_cluster()), "--proxy-port", "0")


def test_interrupted_first_start_is_completed(cluster: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(lifecycle, "_found", interrupt)
        assert create(cluster) != 0
    assert cluster("start") == 0


@pytest.mark.parametrize("words", [["start"], ["restart", "--rolling"], ["status"]])
def test_cluster_of_an_earlier_version_is_not_founded_again(
    cluster: Run, words: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert create(cluster) == 0
    for mark in tmp_path.glob("data/*found*"):  # 1.0.0rc1 wrote none
        mark.unlink()
    assert cluster(*words) == 0
    assert cluster("stop") == 0
    for directory in tmp_path.glob("data/node?"):
        shutil.rmtree(directory)
    assert cluster("start") != 0
    assert "all nodes have lost their data" in capsys.readouterr().err
    assert cluster("stop") == 0
    if words == ["start"]:
        shutil.rmtree(tmp_path / "data")
    else:
        (tmp_path / "data" / "node1.founded").unlink()
    assert cluster("start") == 0
