"""Helm chart with shards: its objects, what an upgrade keeps, and the scripts of its jobs on real nodes."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from ironkv.testing import ShardedCluster
from tests.deploy.chart import CHART, helm, objects
from tests.deploy.kubernetes_api import KubernetesApi
from tests.support.manifests import CUSTOM, EVERYTHING, REQUIRED, job_named, of_kind, one, settings_of

REDIRECT = {"onFollowerWrite": "redirect"}
NAMES = ["ironkv", "ironkv-shard2", "ironkv-shard3"]


def selects(selector: dict[str, Any], labels: dict[str, str]) -> bool:
    expressions = selector.get("matchExpressions", ())
    return selector["matchLabels"].items() <= labels.items() and all(
        labels.get(each["key"]) in each["values"] for each in expressions
    )


def script_of(job: dict[str, Any]) -> list[str]:
    return list(job["spec"]["template"]["spec"]["containers"][0]["command"])


def job_that_adds(found: list[dict[str, Any]]) -> dict[str, Any]:
    return one([each for each in found if "-add-shards-" in each["metadata"]["name"]], "Job")


@pytest.fixture(scope="module")
def found() -> list[dict[str, Any]]:
    return objects(EVERYTHING | REDIRECT | {"shards": 3})


@pytest.mark.extended
def test_manifests_match_the_kubernetes_schemas(found: list[dict[str, Any]]) -> None:
    kubernetes_validate = pytest.importorskip("kubernetes_validate")
    for each in found:
        if each["kind"] not in CUSTOM and "shard3" not in each["metadata"]["name"]:
            kubernetes_validate.validate(each, "1.25", strict=True)


def test_each_shard_is_a_cluster_whose_first_pod_leads(found: list[dict[str, Any]], tmp_path: Path) -> None:
    assert [each["metadata"]["name"] for each in of_kind(found, "StatefulSet")] == NAMES
    certified = one(found, "Certificate")["spec"]["dnsNames"]
    for name in NAMES:
        for number in (0, 1, 4):
            settings = settings_of(found, f"{name}-{number}", tmp_path)
            assert (settings.cluster.name, settings.raft.priority) == (name, int(number == 0))
            assert (settings.raft.election_timeout_ms, settings.cluster.sharded) == (1000, True)
            assert settings.cluster.join == (f"{name}.ironkv.svc:6379" if number == 4 else "")
            assert {node.host.partition(".")[2] for node in settings.cluster.nodes} == {
                f"{name}-nodes.ironkv.svc"
            }
        assert {f"{name}.ironkv.svc", f"*.{name}-nodes.ironkv.svc"} <= {*certified}


def test_selectors_match_one_shard_or_all(found: list[dict[str, Any]]) -> None:
    templates = [each for kind in ("StatefulSet", "Deployment", "Job") for each in of_kind(found, kind)]
    pods = {each["metadata"]["name"]: each["spec"]["template"]["metadata"]["labels"] for each in templates}

    def selected(selector: dict[str, Any]) -> list[str]:
        return [name for name, labels in pods.items() if selects(selector, labels)]

    for each in (*of_kind(found, "StatefulSet"), *of_kind(found, "PodDisruptionBudget")):
        assert selected(each["spec"]["selector"]) == [each["metadata"]["name"]]
    services = of_kind(found, "Service")
    for each in services:
        name = each["metadata"]["name"]
        assert selected({"matchLabels": each["spec"]["selector"]}) == [name.removesuffix("-nodes")]
        assert (each["spec"].get("type") == "LoadBalancer") == (name == "ironkv"), (
            "only the first is for clients"
        )
    policy = one(found, "NetworkPolicy")["spec"]
    monitor = one(found, "ServiceMonitor")["spec"]
    assert (
        selected(policy["podSelector"]) == selected(policy["ingress"][1]["from"][0]["podSelector"]) == NAMES
    )
    scraped = [
        each["metadata"] for each in services if selects(monitor["selector"], each["metadata"]["labels"])
    ]
    assert [each["labels"].get(monitor["jobLabel"], each["name"]) for each in scraped] == ["ironkv-nodes"] * 3


def test_release_becomes_the_first_shard_without_a_restart(found: list[dict[str, Any]]) -> None:
    alone = objects(EVERYTHING | REDIRECT)
    assert "shard" not in str(alone).lower()
    for kind in ("StatefulSet", "Service", "PodDisruptionBudget", "Secret"):
        assert all(each in found for each in of_kind(alone, kind))


def test_proxies_are_not_restarted_for_a_third_shard() -> None:
    values = REQUIRED | REDIRECT | {"proxy": {"enabled": True}}
    assert one(objects(values | {"shards": 3}), "Deployment") == one(
        objects(values | {"shards": 2}), "Deployment"
    )


def test_long_names_stay_valid() -> None:
    found = objects(REQUIRED | REDIRECT | {"shards": 2, "fullnameOverride": "x" * 60})
    assert max(len(each["metadata"]["name"]) for each in of_kind(found, "StatefulSet")) <= 52
    assert max(len(each["metadata"]["name"]) for each in found) <= 63


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ({}, "set onFollowerWrite=redirect"),
        (
            REDIRECT | {"settings": {"server": {"on_follower_write": "forward"}}},
            "set onFollowerWrite=redirect",
        ),
        (REDIRECT | {"restore": {"from": "s3://b/p"}}, "set founders=1"),
        ({"shards": 0}, "at least 1"),
    ],
)
def test_values_that_do_not_work_with_shards_are_refused(values: dict[str, Any], reason: str) -> None:
    with pytest.raises(helm().HelmRenderError, match=reason):
        objects(REQUIRED | {"shards": 2} | values)


@pytest.mark.system
def test_restored_shards_start_only_after_their_job() -> None:
    library = helm()
    values = REQUIRED | REDIRECT | {"shards": 2, "founders": 1}
    restoring = values | {"restore": {"from": "s3://b/p", "identitySecret": "age"}}
    with (
        KubernetesApi() as api,
        library.Config(
            kubeconfig_content=api.kubeconfig, namespace="ironkv", storage_driver="memory"
        ) as connected,
    ):

        def replicas() -> list[int]:
            return [each["spec"]["replicas"] for each in of_kind([*api.objects.values()], "StatefulSet")]

        connected.install(CHART, "ironkv", restoring, namespace="ironkv")
        assert replicas() == [0, 0]
        job = job_named([*api.objects.values()], "restore")
        assert "--into=ironkv-shard2/ironkv-shard2-0=/volumes/2" in script_of(job)
        with pytest.raises(library.HelmError, match="the restore has not succeeded"):
            connected.upgrade(CHART, "ironkv", values, namespace="ironkv")
        job["status"] = {"succeeded": 1}
        connected.upgrade(CHART, "ironkv", values, namespace="ironkv")
        assert replicas() == [3, 3]
        claims = of_kind([*api.objects.values()], "PersistentVolumeClaim")
        assert sorted(each["metadata"]["name"] for each in claims) == [
            "data-ironkv-0",
            "data-ironkv-shard2-0",
        ]
        with pytest.raises(library.HelmError, match="needs a new release"):
            connected.upgrade(CHART, "ironkv", restoring, namespace="ironkv")


def check_of_lowering(values: dict[str, Any]) -> dict[str, Any]:
    """Return the hook of an upgrade from three shards to one."""
    library = helm()
    with (
        KubernetesApi() as api,
        library.Config(
            kubeconfig_content=api.kubeconfig, namespace="ironkv", storage_driver="memory"
        ) as connected,
    ):
        connected.install(CHART, "ironkv", values | {"shards": 3}, namespace="ironkv")
        with pytest.raises(library.HelmError, match="the job that adds shards still runs"):
            connected.upgrade(CHART, "ironkv", values, namespace="ironkv")
        job = job_that_adds([*api.objects.values()])
        job["status"] = {"conditions": [{"type": "Complete", "status": "True"}]}
        release = connected.upgrade(CHART, "ironkv", values, namespace="ironkv", dry_run="server")
        with pytest.raises(library.HelmError, match="pre-upgrade hooks failed"):  # nothing runs the job here
            connected.upgrade(CHART, "ironkv", values, namespace="ironkv", timeout=1)
    assert "-exec rm -r {} +" in release["manifest"], "the backups of the remaining shard are still folders"
    assert len(of_kind([*api.objects.values()], "StatefulSet")) == 3
    return api.objects["/apis/batch/v1/namespaces/ironkv/jobs/ironkv-check-shards"]


@pytest.mark.nightly
def test_jobs_add_a_shard_and_keep_it_until_it_is_removed(tmp_path: Path) -> None:
    """The test runs the jobs' scripts with other addresses and names."""
    values = REQUIRED | REDIRECT | {"backup": {"enabled": True}}
    add = script_of(job_that_adds(objects(values | {"shards": 2})))
    check = script_of(check_of_lowering(values))
    with ShardedCluster(1, 1, parent=tmp_path) as cluster:
        first = cluster.nodes[0]
        second = cluster.spare().nodes[0]

        def run(shell: str, options: str, script: str) -> subprocess.CompletedProcess[str]:
            script = script.replace("ironkv-shard2.ironkv.svc:6379", f"127.0.0.1:{second.port}")
            script = script.replace('"$service"', f"127.0.0.1 --port={first.port}")
            script = script.replace("ironkv-shard", "shard").replace(
                "{ ironkv ", f"{{ {sys.executable} -m ironkv.cli "
            )
            return subprocess.run(
                [shell, options, script], capture_output=True, text=True, timeout=120, check=False
            )

        assert (done := run(*add)).returncode == 0, done.stderr
        assert [each.slot_count for each in cluster.status().shards] == [8192, 8192]
        cluster.move("0-16383", "shard1")
        refused = run(*check)
        assert (refused.returncode, refused.stdout[:35]) == (1, "shard2 is still part of the cluster")
        cluster.first.write("SHARDS", "REMOVE", "shard2")
        assert (done := run(*check)).returncode == 0, done.stdout
        first.kill()
        assert run(*check).returncode == 1
