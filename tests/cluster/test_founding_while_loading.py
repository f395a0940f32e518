"""Empty nodes found no cluster while a later member is still loading the only copy of the data."""

import shutil
import sys
from pathlib import Path

import pytest

from ironkv.admin.client.connection import ErrorReply
from ironkv.testing import Cluster, wait_for

pytestmark = [pytest.mark.system, pytest.mark.slow]

LOADS_FOR_EVER = """
import itertools, runpy
from ironkv.replication.disk.recovery import Recovery
steps = Recovery.steps
Recovery.steps = lambda self: itertools.chain(itertools.islice(steps(self), 1), iter(wait, None))
def wait():
    __import__("time").sleep(0.02)
    return "loading", 0.5
runpy.run_module("ironkv", run_name="__main__")
"""


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_loading_standby_prevents_a_founding(tmp_path: Path, has_snapshot: bool) -> None:
    with Cluster(1, parent=tmp_path, settings={"cluster": {"enabled": True}}) as cluster:
        (founder,) = cluster.nodes
        standby = cluster.newcomer("node2", founder, {"standby": True})
        cluster.nodes.append(standby)
        standby.start()
        with founder.connect() as client:
            client.call("SET", "k", "v")
        cluster.wait_until_level()
        if has_snapshot:
            with standby.connect() as client:
                client.call("SAVE")
        standby.stop()
        founder.stop()
        shutil.rmtree(founder.data_dir)
        founder.start()
        wait_for(lambda: (facts := founder.facts()) and facts.awaits_founding, "the founder waits")
        standby.command = (sys.executable, "-c", LOADS_FOR_EVER)
        standby.start()
        wait_for(lambda: not founder.facts().awaits_founding, "the standby has called")
        with founder.connect() as client, pytest.raises(ErrorReply, match="the cluster exists"):
            client.call("RAFT", "FOUND")
        with standby.connect() as client, pytest.raises(ErrorReply, match="LOADING"):
            client.call("GET", "k")
