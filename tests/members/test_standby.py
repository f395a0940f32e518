"""A standby as in docs/guides/members.md, with real processes: join, loss of the first region, and return."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from ironkv.admin.local.nodes import Node, NodeFileSettings
from ironkv.cli.__main__ import main
from ironkv.testing import Cluster, wait_for
from tests.cluster.conftest import CALM
from tests.members.test_members import members


def vote_of(node: Node, name: str) -> bytes | None:
    try:
        return members(node).get(name, {}).get("vote")
    except OSError:
        return None


@pytest.mark.nightly
def test_standby_becomes_the_new_cluster_and_hands_back(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with Cluster(parent=tmp_path, settings=CALM) as cluster:
        leader = cluster.wait_for_leader()
        far = cluster.newcomer("far", leader, {"standby": True})
        far.start()
        wait_for(lambda: vote_of(far, "far") == b"standby", "it has joined")
        with cluster.connect_to_leader() as client:
            assert client.pipeline([("SET", "kept", "yes"), ("WAIT", 3, 0)]) == ["OK", 3]
        wait_for(lambda: main(["status", "-p", str(far.port)]) == 0, "all nodes are healthy")
        main(["members", "-p", str(far.port)])
        main(["doctor", "-p", str(far.port)])
        shown = " ".join(capsys.readouterr().out.split())
        assert "all 4 nodes answer" in shown
        assert "far is at most" in shown
        assert " s behind" in shown
        cluster.kill_all()

        far.stop()
        new = tmp_path / "new"
        assert main(["recover", str(far.data_dir), "--into", str(new), "--cluster", "second", "--yes"]) == 0
        lines = far.settings.config.read_text().splitlines()
        far.settings.config.write_text("\n".join(x for x in lines if not x.startswith(("join", "standby"))))
        own = json.dumps([{"id": "far", "port": far.port, "cluster_port": far.settings.cluster_port}])
        renamed = {**(far.environment or {}), "IRONKV_CLUSTER_NAME": "second"}
        far = Node(
            NodeFileSettings.read(far.settings.config), far.directory,
            environment=renamed | {"IRONKV_NODE_DATA_DIR": str(new), "IRONKV_CLUSTER_NODES": own},
        )  # fmt: skip
        cluster.nodes[:] = [far]
        far.start()
        assert cluster.write("APPEND", "kept", "!") == 4

        home = cluster.newcomer("home", far, {"standby": True})
        home.environment = renamed
        cluster.nodes.append(home)
        home.start()
        wait_for(lambda: vote_of(home, "home") == b"standby", "it has joined")
        wait_for(lambda: main(["members", "promote", "home", "-p", str(far.port)]) == 0, "its vote")
        assert main(["members", "transfer", "home", "-p", str(far.port)]) == 0
        assert main(["members", "remove", "far", "--yes", "-p", str(home.port)]) == 0
        with home.connect() as client:
            assert client.call("GET", "kept") == b"yes!"
