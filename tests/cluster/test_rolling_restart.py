"""The rolling restart and the upgrade of docs/upgrade.md, run verbatim under load."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.admin.client.connection import ErrorReply
from ironkv.exit_status import TEMPORARY_FAILURE
from ironkv.testing import Cluster, surroundings, wait_for
from tests.cluster.conftest import CALM, REJECTING
from tests.cluster.planted_exceptions import PlantedExceptions, pid_of
from tests.health.observers import tool
from tests.support.write_load import WriteLoad

ROOT = Path(__file__).resolve().parents[2]
SSH = """\
#!{python}
# Stands in for `ssh root@NODE systemctl VERB ironkv@NODE`. Other commands are only recorded.
import sys
from pathlib import Path
from ironkv.testing import surroundings, wait_for
from ironkv.admin.local.nodes import Node, NodeFileSettings
target, *command = sys.argv[1:]
name = target.removeprefix("root@")
directory = Path({directory!r})
with (directory / "commands").open("a") as record:
    print(name, command[1], file=record)
if command[0] != "systemctl":
    sys.exit()
assert command[2:] == [f"ironkv@{{name}}"], command
settings = NodeFileSettings.read(directory / "config" / f"{{name}}.toml")
node = Node(settings, directory, environment=surroundings())
if command[1] in ("stop", "restart"):
    assert node.stop(), "it did not run"
if command[1] in ("start", "restart"):
    node.start()
    wait_for(lambda: (facts := node.facts()) is not None and facts.all["loading"] == "0", "it serves")
"""


def procedure(heading: str) -> str:
    text = (ROOT / "docs" / "upgrade.md").read_text()
    (block,) = re.findall(rf"## {heading}.*?```bash\n(.*?)```", text, re.DOTALL)
    return str(block)


def restart_all(cluster: Cluster, programs: Path, heading: str = "Rolling restart") -> None:
    """Run the commands below a heading, with stand-ins for ssh, scp and sleep."""
    programs.mkdir()
    (programs / "ssh").write_text(SSH.format(python=sys.executable, directory=str(cluster.directory)))
    (programs / "scp").write_text("#!/bin/sh\n")
    (programs / "sleep").write_text("#!/bin/sh\nexec /bin/sleep 0.1\n")
    for each in programs.iterdir():
        each.chmod(0o755)
    before = {node.id: node.process() for node in cluster.nodes}
    environ = {
        **surroundings(),
        "PATH": f"{programs}:{Path(sys.executable).parent}:{os.environ['PATH']}",
        "IRONKV_ENDPOINTS": ",".join(node.address for node in cluster.nodes),
    }
    done = subprocess.run(
        ["bash", "-euc", procedure(heading)],
        env=environ,
        capture_output=True,
        text=True,
        check=False,
        timeout=300,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert all(node.process() not in (None, before[node.id]) for node in cluster.nodes), (
        "each is another process"
    )


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(parent=tmp_path, settings=CALM | REJECTING) as running:
        yield running


@pytest.mark.system
@pytest.mark.slow
def test_rolling_restart_works_while_all_nodes_ask_for_a_restart(tmp_path: Path) -> None:
    planted = PlantedExceptions(tmp_path, "ironkv.features.memory.eviction.Eviction.check")
    with Cluster(parent=tmp_path, settings=CALM, environment=planted.environment) as cluster:
        for node in cluster.nodes:
            planted.raise_once("check", pid_of(node))

        def all_ask() -> bool:
            status, document = tool("status", cluster.nodes[0])
            return status == TEMPORARY_FAILURE and len(document["problems"]) == len(cluster.nodes)

        wait_for(all_ask, "all nodes ask for a restart", pause=0.2)
        restart_all(cluster, tmp_path / "programs")
        assert tool("status", cluster.nodes[0])[0] == 0


@pytest.mark.nightly  # the next test runs the upgrade's loop in the default mode
def test_rolling_restart_loses_no_writes(cluster: Cluster, tmp_path: Path) -> None:
    with WriteLoad.on(cluster.nodes) as load:
        load.wait_acknowledged(200)
        restart_all(cluster, tmp_path / "programs")
        load.wait_acknowledged(200)
    assert load.unknown == 0, "what was in flight was answered, too"
    cluster.wait_until_level()
    for node in cluster.nodes:
        with node.connect() as client:
            assert load.check(client) == []


@pytest.mark.system
@pytest.mark.slow
def test_clients_bound_to_one_node_see_no_errors(tmp_path: Path) -> None:
    """The node forwards writes while leaders change, and is itself restarted."""
    settings = {**CALM, "server": {"on_follower_write": "forward"}}
    with Cluster(parent=tmp_path, settings=settings) as cluster:
        with WriteLoad([node.connect for node in cluster.nodes]) as load:
            wait_for_each_writer(load)
            leader = cluster.wait_for_leader()
            restart_all(cluster, tmp_path / "programs", "Upgrade to a new version")
            wait_for_each_writer(load)
        assert (cluster.directory / "commands").read_text().splitlines() == [
            f"{node.id} {verb}"
            for node in sorted(cluster.nodes, key=lambda node: node is leader)
            for verb in ("stop", "install", "IRONKV_CLUSTER_HOLD_FEATURE_LEVEL=true", "start")
        ]
        replies = [error for error in load.errors if isinstance(error, ErrorReply)]
        assert [error for error in replies if error.code != "LOADING"] == []
        with cluster.connect_to_leader() as client:
            assert load.check(client, exact=True) == [], "a node answers what it has read before it stops"


def wait_for_each_writer(load: WriteLoad) -> None:
    goals = [(writer.ledger, len(writer.ledger.acknowledged) + 20) for writer in load.writers]
    wait_for(lambda: all(len(ledger.acknowledged) >= goal for ledger, goal in goals), "all clients write")
