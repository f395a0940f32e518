"""The rolling restart procedure of docs/guides/upgrade.md, run verbatim under load."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from ironkv.testing import Cluster, Node, wait_for
from tests.cluster.conftest import CALM, REJECTING
from tests.write_load import REST_S, WriteLoad

ROOT = Path(__file__).resolve().parents[2]
SSH = """\
#!{python}
# Stands in for `ssh NODE systemctl restart ironkv@NODE`.
import sys
from pathlib import Path
from ironkv.testing import surroundings, wait_for
from ironkv.admin.local.nodes import Node, NodeFileSettings
name, *command = sys.argv[1:]
assert command == ["systemctl", "restart", f"ironkv@{{name}}"], command
directory = Path({directory!r})
settings = NodeFileSettings.read(directory / "config" / f"{{name}}.toml")
node = Node(settings, directory, environment=surroundings())
assert node.stop(), "it did not run"
node.start()
wait_for(lambda: (facts := node.facts()) is not None and facts.all["loading"] == "0", "it serves")
"""


def procedure() -> str:
    text = (ROOT / "docs" / "guides" / "upgrade.md").read_text()
    (block,) = re.findall(r"## Rolling restart.*?```bash\n(.*?)```", text, re.DOTALL)
    return str(block)


def restart_all(cluster: Cluster, programs: Path) -> None:
    """Run the documented commands, with stand-ins for ssh, sleep and ironkv."""
    programs.mkdir()
    (programs / "ssh").write_text(SSH.format(python=sys.executable, directory=str(cluster.directory)))
    (programs / "sleep").write_text("#!/bin/sh\nexec /bin/sleep 0.1\n")
    ports = " ".join(f"{node.id}) port={node.port};;" for node in cluster.nodes)
    ctl = shlex.join([sys.executable, "-m", "ironkv.cli"])
    (programs / "ironkv").write_text(
        f'#!/bin/sh\ncase "$3" in {ports} esac\nexec {ctl} "$1" --port "$port"\n'
    )
    for each in programs.iterdir():
        each.chmod(0o755)
    before = {node.id: node.process() for node in cluster.nodes}
    environ = {**os.environ, "PATH": f"{programs}:{os.environ['PATH']}", "PYTHONPATH": str(ROOT)}
    done = subprocess.run(
        ["bash", "-euc", procedure()], env=environ, capture_output=True, text=True, check=False, timeout=300
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert all(node.process() not in (None, before[node.id]) for node in cluster.nodes), (
        "each is another process"
    )


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(parent=tmp_path, settings=CALM | REJECTING) as running:
        yield running


def test_rolling_restart_loses_no_writes(cluster: Cluster, tmp_path: Path) -> None:
    with WriteLoad(cluster.nodes) as load:
        load.wait_acknowledged(200)
        restart_all(cluster, tmp_path / "programs")
        load.wait_acknowledged(200)
    assert load.unknown == 0, "what was in flight was answered, too"
    cluster.wait_until_level()
    for node in cluster.nodes:
        with node.connect() as client:
            assert load.check(client) == []


class Stayer(threading.Thread):
    """A client that increments a counter on one node. It reconnects only after that node was down."""

    def __init__(self, node: Node, stop: threading.Event) -> None:
        super().__init__(daemon=True)
        self.name = f"count at {node.id}"
        self.done = 0
        self.errors: list[str] = []
        self._node = node
        self._stop_asked = stop

    def run(self) -> None:
        client = redis.Redis(port=self._node.port, retry=Retry(ConstantBackoff(0.02), 0))
        while not self._stop_asked.is_set():
            try:
                client.incr(self.name)
                self.done += 1
                time.sleep(REST_S)
            except redis.BusyLoadingError:
                continue
            except redis.ConnectionError:
                time.sleep(0.02)
            except redis.RedisError as error:
                self.errors.append(f"{error!r} {error}")
        client.close()


def test_clients_bound_to_one_node_see_no_errors(tmp_path: Path) -> None:
    """The node forwards writes while leaders change, and is itself restarted."""
    settings = {**CALM, "server": {"on_follower_write": "forward"}}
    over = threading.Event()
    with Cluster(parent=tmp_path, settings=settings) as cluster:
        cluster.wait_for_leader()
        stayers = [Stayer(node, over) for node in cluster.nodes]
        for each in stayers:
            each.start()
        try:
            for again in (False, True):
                before = [each.done for each in stayers]
                wait_for(
                    lambda before=before: all(
                        each.done > was + 50 for each, was in zip(stayers, before, strict=True)
                    ),
                    "all count",
                )
                if not again:
                    restart_all(cluster, tmp_path / "programs")
        finally:
            over.set()
            for each in stayers:
                each.join()
        with cluster.connect_to_leader() as client:
            for each in stayers:
                assert each.errors == [], each.name
                value = client.call("GET", each.name)
                assert value == b"%d" % each.done, "each was done once, and its reply came"
