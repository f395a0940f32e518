"""The scripts with which the compose file and the chart found a cluster, on real nodes."""

import shutil
import subprocess
import sys

import pytest

from ironkv.testing import Cluster, surroundings, wait_for
from tests.deploy.chart import objects
from tests.support.containers import compose
from tests.support.manifests import REQUIRED, job_named

pytestmark = [pytest.mark.system, pytest.mark.extended]


def of_compose(folder):
    (script,) = compose()["services"]["found"]["command"]
    return script.replace("/data", str(folder)).replace("--host=node1", "")


def of_chart(folder, **values):
    """Return the job's script, with a file in place of the annotation."""
    (container,) = job_named(objects(REQUIRED | values), "found")["spec"]["template"]["spec"]["containers"]
    mark = f'founded() {{ cd {folder}; [ "$1" = GET ] || echo true > "$2"; cat "$2" || true; }}\nfirst='
    return container["command"][-1].replace("\nfirst=", f"\n{mark}").replace('--host="$service"', "")


@pytest.fixture
def node(tmp_path):
    cluster = Cluster(1, parent=tmp_path, settings={"cluster": {"enabled": True}})
    cluster.nodes[0].start()
    yield cluster.nodes[0]
    cluster.close()


def awaits_founding_after(script, node):
    wait_for(lambda: (facts := node.facts()) and facts.role != "loading", "the node runs")
    program = f'ironkv() {{ {sys.executable} -m ironkv.cli "$@" --port={node.port}; }}\n'
    subprocess.run(["sh", "-euc", program + script], env=surroundings(), timeout=120, check=True)
    return node.facts().awaits_founding


@pytest.mark.parametrize("launcher", [of_compose, of_chart])
def test_launcher_founds_only_once(launcher, node, tmp_path):
    script = launcher(tmp_path)
    assert not awaits_founding_after(script, node)
    node.kill()
    shutil.rmtree(node.data_dir)
    node.start()
    assert awaits_founding_after(script, node)


def test_release_that_was_installed_for_a_restore_never_founds(node, tmp_path):
    restoring = {"founders": 1, "replicas": 1, "clusterName": "new", "restore": {"from": "old.backup"}}
    assert awaits_founding_after(of_chart(tmp_path, **restoring), node)
    assert awaits_founding_after(of_chart(tmp_path), node)
