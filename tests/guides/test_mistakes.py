"""The sections of docs/guides/repair.md on a mistaken flush, a forgotten skip, slowness and memory."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from ironkv import exit_status
from ironkv.testing import Cluster, Server
from tests.guides.history import assert_has_all_data
from tests.guides.sections import Section, commands_in, shell
from tests.programs import ANY_REDIS

pytestmark = pytest.mark.system


def test_undo_a_flush(cluster: Cluster) -> None:
    section = Section("repair.md", "Undo a FLUSHALL", cluster.directory)
    cluster.write("SET", "rewritten", "old")
    cluster.write("FLUSHALL")
    cluster.write("SET", "rewritten", "new")
    cluster.wait_until_level()
    leader = cluster.wait_for_leader()
    follower = cluster.followers(leader)[0]
    follower.stop()

    directory = {"data/node2": follower.data_dir}
    (logged,) = re.findall(r"entry (\d+) has flushed db0", follower.log_tail(100))
    assert re.match(rf"{logged}\b", section.run("ironkv dump", directory))
    section.run("ironkv export", {**directory, "4710": int(logged) - 1})
    follower.start()
    section.run("ironkv import", options=f"--port {leader.port}", status=1)
    cluster.start()
    assert_has_all_data(cluster)
    assert cluster.write("GET", "rewritten") == b"new"


def test_a_node_that_was_left_out_of_a_skip_stops_until_it_is_replaced(cluster: Cluster) -> None:
    cluster.write("SET", "skipped", "1")
    cluster.wait_until_level()
    cluster.stop()
    folder = cluster.directory
    index = shell("ironkv dump data/node1 --log | grep skipped", folder).split()[0].rstrip("?")
    command = shell(f"ironkv skip data/node1 --index {index}", folder).splitlines()[-1]
    for name in ("node1", "node2"):
        shell(command.replace("node1", name), folder)
    for node in cluster.nodes:
        node.start()

    left_out = cluster["node3"]
    assert left_out.exit_status(60) == exit_status.FAULT
    assert f"holds another form of entry {index}" in left_out.log_tail()
    shutil.rmtree(left_out.data_dir)
    cluster.start()
    assert_has_all_data(cluster)
    with left_out.connect() as client:
        assert client.call("GET", "skipped") is None


@pytest.mark.parametrize("heading", ["It is slow", "What takes the memory"])
def test_the_commands_of_a_diagnosis_work(heading: str, tmp_path: Path) -> None:
    redis_cli = ANY_REDIS.require().program("cli")
    section = Section("repair.md", heading, tmp_path)
    with Server(parent=tmp_path) as server, server.connect() as client:
        client.call("SET", "KEY", "value")
        printed = "".join(
            shell(command.replace("redis-cli", f"{redis_cli} -e -p {server.port}"), tmp_path)
            for command in commands_in(section.text)
            if command.startswith("redis-cli")
        )
    assert printed
    for field in re.findall(r"`([a-z]+_\w+)`", section.text):
        assert field in printed
