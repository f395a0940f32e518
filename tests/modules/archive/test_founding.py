"""`ironkv members found` founds nothing if the archive holds a cluster."""

import shutil

import pytest

from ironkv.cli.__main__ import main
from ironkv.testing import Cluster
from tests.support.archives import archiving, wait_until_uploaded

pytestmark = [pytest.mark.system, pytest.mark.extended]


def test_node_that_has_lost_its_data_is_founded_again_only_by_force(tmp_path, capsys):
    settings = {**archiving((tmp_path / "archive").as_uri()), "cluster": {"enabled": True}}
    cluster = Cluster(1, parent=tmp_path, settings=settings)
    (node,) = cluster.nodes
    found = ["members", "found", "--port", str(node.port)]
    try:
        node.start()
        assert main(found) == 0
        assert cluster.write("INCR", "order") == 1
        wait_until_uploaded(node)
        node.kill()
        shutil.rmtree(node.data_dir)
        node.start()
        assert main(found) == 1
        assert "holds a cluster: restore it" in capsys.readouterr().err
        assert node.facts().awaits_founding
        assert main([*found, "--force"]) == 0
        assert cluster.write("DBSIZE") == 0
    finally:
        cluster.close()
