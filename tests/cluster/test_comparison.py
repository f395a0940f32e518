"""State comparison of real nodes: a node that has diverged fetches the state again."""

import contextlib
import sys
from pathlib import Path

import pytest

from ironkv.admin.client.connection import ErrorReply
from ironkv.testing import Cluster, Node, wait_for

pytestmark = pytest.mark.system

SETTINGS = {"raft": {"election_timeout_ms": 1_000}, "cluster": {"compare_every_s": 2}}
COMMAND = (sys.executable, "-m", "tests.cluster.differing_node")


def read(node: Node, key: str) -> str:
    with node.connect() as client:
        try:
            client.call("READONLY")
            return str(client.call("GET", key))
        except ErrorReply as error:
            return str(error)


@pytest.mark.parametrize("leads", [False, True])
def test_diverged_node_serves_nothing_until_it_is_repaired(tmp_path: Path, leads: bool) -> None:
    cluster = Cluster(parent=tmp_path, settings=SETTINGS)
    wrong = cluster.nodes[1]
    wrong.command = COMMAND
    with cluster:
        cluster.wait_for_leader()
        target = wrong if leads else cluster.nodes[0]
        with target.connect() as client:
            client.call("RAFT", "TRANSFER", target.id)
        wait_for(lambda: (leader := cluster.leader()) and leader.id == target.id, f"{target.id} leads")
        with cluster.connect_to_leader() as client:
            client.pipeline([("SET", f"key:{n}", "x" * 300) for n in range(3_000)])
            client.call("SET", "planted", "right")
        wait_for(lambda: "wrong" in read(wrong, "planted"), "the states differ")

        def found() -> bool:
            """Keep writing, because nodes compare nothing without new entries."""
            with cluster.connect_to_leader() as client, contextlib.suppress(ErrorReply):
                client.call("INCR", "writes")
            return "wrong" not in read(wrong, "planted")

        wait_for(found, "the difference is found")
        wait_for(lambda: "right" in read(wrong, "planted"), "the state is right again")
        log = wrong.log_path.read_text()
        assert "this node's data differs" in log
        assert "replaced this node's data" in log
