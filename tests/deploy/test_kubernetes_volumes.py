"""Settings of the Helm chart on real nodes: the cluster grows, and pods restart with empty volumes."""

import json
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
import tomlkit

from ironkv.admin.client.connection import ErrorReply, maps
from ironkv.admin.local.nodes import Node, NodeFileSettings
from ironkv.cli.__main__ import main
from ironkv.testing import NodeSet, Server, free_ports, surroundings, wait_for
from tests.deploy.chart import objects
from tests.support.manifests import REQUIRED, one

PASSWORD = "of the clients"


class Release(NodeSet):
    """Nodes with the settings of the chart's pods. Only addresses, paths and ports differ."""

    def __init__(self, directory: Path, **values: str) -> None:
        super().__init__([], is_new=True)
        self._values = values
        self.directory = directory
        self._ports = [free_ports(3) for _ in range(5)]
        (directory / "secret").write_text("a secret of the nodes")

    def upgrade(self, replicas: int, founders: int) -> None:
        """Write the pods' files for this number of pods, and start the new pods."""
        values = {**REQUIRED, **self._values, "replicas": replicas, "founders": founders}
        found = objects(values)
        _, *arguments = one(found, "StatefulSet")["spec"]["template"]["spec"]["containers"][0]["args"]
        for name, text in sorted(one(found, "ConfigMap")["data"].items()):
            path = self.directory / name
            path.write_text(self._local(path.stem, _with_arguments(text, arguments)))
            if all(node.id != path.stem for node in self.nodes):
                node = Node(
                    NodeFileSettings.read(path), self.directory, environment=self._environment(path.stem)
                )
                self.nodes.append(node)
                node.start()

    def _environment(self, pod: str) -> dict[str, str]:
        return {**surroundings(), "IRONKV_NODE_ID": pod, "IRONKV_SERVER_REQUIREPASS": PASSWORD}

    def _local(self, pod: str, text: str) -> str:
        head, *members = text.split("[[cluster.nodes]]")
        port, _, http_port = self._ports[int(pod[-1])]
        head = head.replace("0.0.0.0", "127.0.0.1").replace("/etc/ironkv/secret/cluster-secret", "secret")
        head = head.replace("port = 6379", f"port = {port}").replace("port = 8379", f"port = {http_port}")
        # The service connects to any ready pod: here to the first of the others.
        other = self._ports[1 if pod[-1] == "0" else 0][0]
        head = head.replace("ironkv.ironkv.svc:6379", f"127.0.0.1:{other}")
        for place, member in enumerate(members):
            (number,) = re.findall(r'id = "ironkv-(\d)"', member)
            ports = dict(zip(("6379", "6380", "8379"), map(str, self._ports[int(number)]), strict=True))
            member = re.sub("|".join(ports), lambda found, ports=ports: ports[found[0]], member)
            members[place] = re.sub(r'host = ".*"', 'host = "127.0.0.1"', member)
        return "[[cluster.nodes]]".join([head, *members])

    def wait_for_voters(self, count: int) -> None:
        def voters() -> bool:
            with self.connect_to_leader() as client:
                members = maps(client.call("RAFT", "MEMBERS"))
            return [each["vote"] for each in members] == ["voter"] * count

        wait_for(lambda: _quietly(voters), f"{count} voters")
        self.wait_until_level()

    def restart_empty(self, pod: str) -> None:
        """Kill a pod, and start it with an empty volume."""
        node = self[pod]
        node.kill()
        shutil.rmtree(node.data_dir)
        node.start()


def _with_arguments(text: str, arguments: list[str]) -> str:
    """Add a pod's arguments to its file, from which `Node` learns the ports."""
    tree = tomllib.loads(text)
    for argument in arguments:
        name, _, value = argument.removeprefix("--").partition("=")
        section, key = name.split(".")
        is_text = not (value.isdigit() or value in ("true", "false"))
        tree.setdefault(section, {})[key] = value if is_text else json.loads(value)
    members = tree["cluster"].pop("nodes")
    return f"{tomlkit.dumps(tree)}\n{tomlkit.dumps({'cluster': {'nodes': members}})}"


def _quietly(question: object) -> bool:
    assert callable(question)
    try:
        return bool(question())
    except OSError, ErrorReply:
        return False


@pytest.mark.nightly
def test_release_grows_from_three_to_five_pods_that_may_lose_their_volumes(tmp_path: Path) -> None:
    release = Release(tmp_path)
    try:
        release.upgrade(replicas=3, founders=3)
        release.start()
        release.write("SET", "kept", "yes")
        release.upgrade(replicas=5, founders=3)
        release.wait_for_voters(5)
        for pod in ("ironkv-4", "ironkv-0"):  # one that joined, and one that began the cluster
            release.restart_empty(pod)
            release.wait_for_voters(5)
            assert release.write("GET", "kept") == b"yes"
    finally:
        release.kill_all()


@pytest.mark.nightly
def test_single_founder_with_an_empty_volume_begins_no_second_cluster(tmp_path: Path) -> None:
    release = Release(tmp_path)
    try:
        release.upgrade(replicas=1, founders=1)
        release.start()
        release.write("SET", "kept", "yes")
        release.upgrade(replicas=3, founders=1)
        release.wait_for_voters(3)
        release.restart_empty("ironkv-0")
        release.wait_for_voters(3)
        with release["ironkv-0"].connect() as client:
            assert client.call("GET", "kept") == b"yes"
    finally:
        release.kill_all()


@pytest.mark.nightly
def test_restored_pod_keeps_its_data_and_becomes_a_cluster(tmp_path: Path) -> None:
    with Server(parent=tmp_path) as old, old.connect() as client:
        client.call("SET", "kept", "yes")
        assert main(["backup", str(tmp_path / "old.backup"), "--port", str(old.port)]) == 0
    values = {
        **REQUIRED,
        "founders": 1,
        "replicas": 1,
        "restore": {"from": "old.backup"},
        "clusterName": "new",
    }
    (container,) = one(objects(values), "StatefulSet")["spec"]["template"]["spec"]["initContainers"]
    volume = tmp_path / "data" / "ironkv-0"
    for left in ("lost+found", "create.new", "snapshots"):  # the last two by a restore that was killed
        (volume / left).mkdir(parents=True)
    program = f"exec {sys.executable} -m ironkv.cli"
    command = [
        word.replace("/data", str(volume)).replace("exec ironkv", program) for word in container["command"]
    ]
    for said in ("1 key", "nothing is restored"):
        assert said in subprocess.check_output(command, cwd=tmp_path, env=surroundings(), text=True)
    release = Release(tmp_path, clusterName="new")
    try:
        release.upgrade(replicas=1, founders=1)
        release.wait_until_level()
        release.upgrade(replicas=3, founders=1)
        release.wait_for_voters(3)
        release.restart_empty("ironkv-0")
        release.wait_for_voters(3)
        assert release.write("GET", "kept") == b"yes"
    finally:
        release.kill_all()
