"""Helm chart: a rollout waits for 30 s after each pod, on every version of Kubernetes."""

from contextlib import closing
from http.client import HTTPConnection

import pytest
import yaml

from ironkv.testing import Cluster, wait_for
from tests.deploy import kubernetes_api
from tests.deploy.chart import CHART, PLAIN, helm
from tests.support.manifests import SET, VALUES

pytestmark = pytest.mark.system

WAITING = "/readyz?min_ready_s=30"


def probe_of(stateful_set):
    assert stateful_set["spec"]["minReadySeconds"] == 30
    return stateful_set["spec"]["template"]["spec"]["containers"][0]["readinessProbe"]["httpGet"]["path"]


@pytest.mark.parametrize(
    ("version", "path"), [("v1.25.0", WAITING), ("v1.33.9-gke.1", WAITING), ("v1.34.0-eks-1", "/readyz")]
)
def test_probe_waits_where_kubernetes_does_not(version, path, monkeypatch):
    discovery = kubernetes_api._discovery
    known = {"/version": {"major": "1", "minor": version.split(".")[1], "gitVersion": version}}
    monkeypatch.setattr(kubernetes_api, "_discovery", lambda asked: known.get(asked) or discovery(asked))
    with (
        kubernetes_api.KubernetesApi() as api,
        helm().Config(
            kubeconfig_content=api.kubeconfig, namespace="prod", storage_driver="memory"
        ) as connected,
    ):
        connected.install(CHART, "ironkv", VALUES, namespace="prod")
        assert probe_of(api.objects[SET]) == path


def test_probe_waits_if_the_version_is_unknown():
    (stateful_set,) = (
        each for each in yaml.safe_load_all(PLAIN.read_text()) if each["kind"] == "StatefulSet"
    )
    assert probe_of(stateful_set) == WAITING


def test_node_answers_the_probe():
    with Cluster(settings={"http": {"enabled": True}}) as cluster:

        def status(query):
            with closing(
                HTTPConnection("127.0.0.1", cluster.nodes[0].settings.http_port, timeout=30)
            ) as connection:
                connection.request("GET", f"/readyz?min_ready_s={query}")
                return connection.getresponse().status

        wait_for(lambda: status(1) == 200, "the node has been ready for a second")
        assert [status(query) for query in (99_999, 0, "soon", -1)] == [503, 200, 400, 400]
