"""Scripts that crash or hang a node: the other nodes refuse them before a client can retry there."""

from __future__ import annotations

import hashlib
import os
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.client.connection import ErrorReply
from ironkv.testing import Cluster, Node, Sections, wait_for
from tests.cluster.conftest import CALM
from tests.profiles import scaled
from tests.server.test_tls import Authority
from tests.write_load import REST_S

pytestmark = pytest.mark.system

COMMAND = (sys.executable, "-m", "tests.cluster.crashing_node")
CRASH = "return 'crash'"
HANG = "return 'hang'"
KILLS = scaled(int(os.environ.get("IRONKV_KILLS", "4")), in_ci=2)


def sha(script: str) -> str:
    return hashlib.sha1(script.encode()).hexdigest()


def running(path: Path, size: int = 3, settings: Sections | None = None) -> Cluster:
    cluster = Cluster(size, parent=path, settings={**CALM, **(settings or {})})
    for node in cluster.nodes:
        node.command = COMMAND
    return cluster


@pytest.fixture(params=["plain", "secret", "tls"])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    settings: dict[str, dict[str, Any]] = {}
    if request.param == "secret":
        settings["cluster"] = {"secret": "a secret that all of them know"}
    if request.param == "tls":
        mine = Authority(tmp_path / "authority").files("127.0.0.1")
        files = {"cert_file": mine.certificate, "key_file": mine.key, "ca_cert_file": mine.authority}
        settings["tls"] = {"cluster": True, **files}
    with running(tmp_path, settings=settings) as started:
        yield started


def refused(node: Node) -> dict[str, str]:
    """Return the scripts that a node refuses, by SHA-1."""
    with node.connect() as client:
        flat: Any = client.call("IRONKV", "REFUSED-SCRIPTS")
    return {flat[at].decode(): flat[at + 1].decode() for at in range(0, len(flat), 2)}


def ask(node: Node, script: str) -> str:
    """Run a read-only script on a node. Return the reply, or `gone` if the connection breaks."""
    try:
        with node.connect() as client:
            return str(client.call("EVAL_RO", script, 0))
    except ErrorReply as error:
        return str(error)
    except OSError:
        return "gone"


@pytest.mark.slow
def test_a_script_that_crashes_a_leader_is_refused_by_the_others(cluster: Cluster) -> None:
    leader = cluster.wait_for_leader()
    others = cluster.followers(leader)
    assert ask(leader, CRASH) == "gone"
    until = time.monotonic() + 2
    while time.monotonic() < until:  # long enough to include the election
        for node in others:
            assert ask(node, CRASH).startswith(
                ("REFUSED this script ended a node: Segmentation fault", "CLUSTERDOWN")
            )
        time.sleep(REST_S)
    assert leader.exit_status() == -11
    assert all(node.process() for node in others)
    cluster.start()
    for node in cluster.nodes:
        wait_for(lambda node=node: sha(CRASH) in refused(node), f"{node.id} knows of it")
    wait_for(lambda: not (leader.data_dir / "crashed-scripts").exists(), "the log has it")
    cluster.stop()
    cluster.start()
    assert ask(leader, CRASH).startswith("REFUSED")
    assert cluster.write("IRONKV", "ALLOW-SCRIPT", sha(CRASH)) == "OK"
    cluster.wait_until_level()
    assert [refused(node) for node in cluster.nodes] == [{}, {}, {}]


@pytest.mark.nightly
def test_a_script_that_hangs_a_leader_is_refused_by_the_others(tmp_path: Path) -> None:
    with running(tmp_path) as cluster:
        leader = cluster.wait_for_leader()
        others = cluster.followers(leader)
        asked = threading.Thread(target=ask, args=(leader, HANG))
        asked.start()
        led = others[0].facts()
        process = leader.process()
        assert led is not None
        assert process is not None
        while (now := others[0].facts()) is not None and process.is_alive():
            assert now.term == led.term, "nobody else leads before the script is known"
            time.sleep(0.02)
        assert leader.exit_status(90) == -9
        asked.join()
        for _ in range(100):
            for node in others:
                assert ask(node, HANG).startswith(
                    ("REFUSED this script ended a node: no reaction", "CLUSTERDOWN")
                )
        assert cluster.write("SET", "service", "goes on") == "OK"


def test_single_node_refuses_a_crashing_script_after_its_restart(tmp_path: Path) -> None:
    with running(tmp_path, 1) as cluster:
        node = cluster.nodes[0]
        assert ask(node, CRASH) == "gone"
        node.exit_status()
        node.start()
        cluster.wait_for_leader()
        assert ask(node, CRASH).startswith("REFUSED")
        wait_for(lambda: not (node.data_dir / "crashed-scripts").exists(), "the log has it")
        assert ask(node, CRASH).startswith("REFUSED")


def test_scripts_stay_allowed_after_sigkill(tmp_path: Path) -> None:
    with running(tmp_path) as cluster:
        over = threading.Event()
        answers = 0

        def run_scripts(number: int) -> None:
            nonlocal answers
            while not over.is_set():
                for node in cluster.nodes:
                    answers += ask(
                        node, f"local n = 0 for i = 1, 100000 do n = n + i end return {number}"
                    ) == str(number)

        clients = [threading.Thread(target=run_scripts, args=(number,)) for number in range(3)]
        for client in clients:
            client.start()
        try:
            for _ in range(KILLS):
                before = answers
                leader = cluster.wait_for_leader()
                wait_for(lambda before=before: answers > before, "scripts run")
                leader.kill()
                leader.start()
        finally:
            over.set()
            for client in clients:
                client.join()
        cluster.wait_until_level()
        assert [refused(node) for node in cluster.nodes] == [{}, {}, {}]
        assert not [*cluster.directory.glob("data/*/crashed-scripts")]
