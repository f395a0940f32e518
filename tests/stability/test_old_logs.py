"""A log of the feature levels 1 to 3 is left as it is, and opens after the error's advice is followed."""

import json
import re
import shutil
from pathlib import Path
from typing import Final

import pytest

from bench import history
from ironkv.admin.client.connection import info
from ironkv.cli.__main__ import main
from ironkv.errors import FatalError
from ironkv.testing import TIMEOUT, Cluster, surroundings, wait_for
from tests.stability import NODES, unpack
from tests.stability.contents import read_keys
from tests.stability.opening import boot, check, hashes_of, restore, start
from tests.stability.record_contents import caller
from tests.stability.record_logs import SETTINGS, Version
from tests.support.virtual_cluster import Maker

pytestmark = pytest.mark.system

ADVICE: Final = r"version 0\.4\.0 \(Git commit (\w+)\) converts it"
COMMITS: Final = {1: "63d25b54", 2: "07f175d9", 3: "210437b2"}
"""A commit of each of these levels."""


@pytest.mark.parametrize("version", ["0.1.0", "0.2.0", "0.3.0"])
def test_tools_name_the_converter_and_change_nothing(
    version: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = str(unpack("logs", version, tmp_path) / "commands")
    before = hashes_of(tmp_path)
    tools = [["verify"], ["dump"], ["dump", "--accept-loss"], ["skip"]]
    if version != "0.3.0":  # there, no write after the snapshot is known to be committed
        tools.append(["compact", "--force"])
    for words in tools:
        assert main([*words, directory]) != 0, words
        printed = " ".join("".join(capsys.readouterr()).split())
        assert re.search(ADVICE, printed), words
        assert "DAMAGED" not in printed, words
    assert hashes_of(tmp_path) == before


def test_write_before_the_first_level_is_refused(tmp_path: Path, make_cluster: Maker) -> None:
    with pytest.raises(FatalError, match=ADVICE):
        boot(make_cluster, unpack("early-write", "0.4.0", tmp_path / "recorded"))


def version_of(commit: str, parent: Path) -> Version:
    if not history.extract(commit, parent / commit):
        pytest.skip(f"this tree lacks the commit {commit} (git fetch --unshallow)")
    return Version(parent / commit)


@pytest.mark.nightly
@pytest.mark.parametrize("level", COMMITS)
def test_cluster_opens_after_the_advice(level: int, tmp_path: Path) -> None:
    """The nodes are killed, so those of level 1 also leave a journal in an older format."""
    old = version_of(COMMITS[level], tmp_path)
    # Version 0.1.0 needs this constant of Linux to write its data, and conda-forge's Python does not have it.
    (tmp_path / COMMITS[level] / "sitecustomize.py").write_text("import os\nos.RWF_DSYNC = 2\n")
    with Cluster(parent=tmp_path, settings=SETTINGS, environment=old.environment) as cluster:

        def has_level(wanted: int) -> bool:
            with cluster.connect_to_leader() as client:
                return info(client.call("INFO", "raft")).get("raft_feature_level", "1") == str(wanted)

        wait_for(lambda: has_level(level), "the cluster has its level")
        cluster.write("HSET", "hash", "a", "1")
        cluster.write("XADD", "stream", "*", "job", "1")
        cluster.wait_until_level()
        with cluster.connect_to_leader() as client:
            expected = read_keys(caller(client))
        cluster.kill_all()
        before = hashes_of(cluster.directory)
        for node in cluster.nodes:
            node.environment = surroundings()
            node.start()
            assert node.exit_status(TIMEOUT) != 0
            assert "ironkv skip" not in node.log_path.read_text()
        assert hashes_of(cluster.directory) == before

        (commit,) = {re.findall(ADVICE, node.log_path.read_text())[0] for node in cluster.nodes}
        converter = version_of(commit, tmp_path)
        for node in cluster.nodes:
            node.environment = converter.environment
        cluster.start()
        wait_for(lambda: has_level(4), "the level has risen")
        cluster.wait_until_level()
        for node in cluster.nodes:
            with node.connect(TIMEOUT) as client:
                client.call("SAVE")
        cluster.stop()

        # A node that starts empty must get the snapshot instead of the old entries.
        shutil.rmtree(cluster[NODES[2]].data_dir)
        for node in cluster.nodes:
            node.environment = surroundings()
        cluster.start()
        cluster.wait_until_level()
        with cluster[NODES[2]].connect(TIMEOUT) as client:
            check(read_keys, caller(client), expected)
        assert cluster.write("HINCRBY", "hash", "a", 1) == 2


@pytest.mark.nightly
def test_archive_is_restored_after_the_advice(
    tmp_path: Path, make_cluster: Maker, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = unpack("logs", "0.3.0", tmp_path / "recorded")
    url = (folder / "archive").as_uri()
    with pytest.raises(AssertionError):
        restore(url, tmp_path)
    (commit,) = re.findall(ADVICE, " ".join(capsys.readouterr().err.split()))
    into = ["--cluster", "c", "--same-name", "--into", f"node1={tmp_path / 'converted'}"]
    version_of(commit, tmp_path).run_tool("restore", url, *into)
    expected = json.loads((folder / "commands.json").read_text())
    check(read_keys, start(make_cluster, tmp_path / "converted"), expected)
