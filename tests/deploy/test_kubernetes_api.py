"""Helm chart with access to Kubernetes: what an upgrade keeps."""

import base64
import copy
from collections.abc import Iterator
from typing import Any

import pytest

from tests.deploy.chart import CHART, helm
from tests.deploy.kubernetes_api import KubernetesApi
from tests.support.manifests import SET, VALUES

pytestmark = pytest.mark.system

SECRET = "/api/v1/namespaces/prod/secrets/ironkv"


def test_random_secrets_survive_an_upgrade() -> None:
    library = helm()
    with KubernetesApi() as api:
        with library.Config(
            kubeconfig_content=api.kubeconfig, namespace="prod", storage_driver="memory"
        ) as connected:
            connected.install(CHART, "ironkv", VALUES, namespace="prod")
            first = copy.deepcopy(api.objects[SECRET]["data"])
            assert {len(base64.b64decode(text)) for text in first.values()} == {32}
            assert len(set(first.values())) == len(first) == 3
            connected.upgrade(CHART, "ironkv", {**VALUES, "replicas": 5}, namespace="prod")
        assert api.objects[SECRET]["data"] == first
        assert api.objects["/apis/apps/v1/namespaces/prod/statefulsets/ironkv"]["spec"]["replicas"] == 5


def test_fewer_replicas_need_a_confirmation_that_the_nodes_were_removed() -> None:
    library = helm()
    with (
        KubernetesApi() as api,
        library.Config(
            kubeconfig_content=api.kubeconfig, namespace="prod", storage_driver="memory"
        ) as connected,
    ):
        connected.install(CHART, "ironkv", {**VALUES, "replicas": 5}, namespace="prod")
        fewer = {**VALUES, "replicas": 3}
        with pytest.raises(library.HelmError, match=r"remove the last 2 nodes .*, ironkv-4 first"):
            connected.upgrade(CHART, "ironkv", fewer, namespace="prod")
        connected.upgrade(CHART, "ironkv", {**fewer, "shrinkTo": 3}, namespace="prod")
        assert api.objects["/apis/apps/v1/namespaces/prod/statefulsets/ironkv"]["spec"]["replicas"] == 3


OLD, NEW, THIRD = (f"the {which} secret of all nodes" for which in ("old", "new", "third"))


class Installed:
    """A release on the small API server. No controller runs there, so the test ends each rollout."""

    def __init__(self, api: KubernetesApi, connected: Any) -> None:
        self.objects = api.objects
        self._connected = connected

    def apply(self, **values: Any) -> Any:
        """Install or upgrade, and return Helm's description of the release."""
        action = self._connected.upgrade if SET in self.objects else self._connected.install
        done = action(CHART, "ironkv", {**VALUES, "backup": {"enabled": True}, **values}, namespace="prod")
        self.objects[SET]["status"] = {}
        return done

    def uninstall(self) -> None:
        self._connected.uninstall("ironkv")

    def roll_back(self) -> None:
        self._connected.rollback("ironkv", timeout=1)

    def set_ready(self, *numbers: int) -> None:
        """Report that these pods are ready, and that the others are not."""
        self.objects[SET]["status"] = {"readyReplicas": len(numbers)}
        for number in range(self.objects[SET]["spec"]["replicas"]):
            self.objects[f"/api/v1/namespaces/prod/pods/ironkv-{number}"] = {
                "apiVersion": "v1", "kind": "Pod", "metadata": {"name": f"ironkv-{number}"},
                "status": {"conditions": [{"type": "Ready", "status": str(number in numbers)}]},
            }  # fmt: skip

    def refuses(self, reason: str, **values: Any) -> None:
        with pytest.raises(helm().HelmError, match=reason):
            self.apply(**values)

    def finish_rollout(self) -> None:
        self.objects[SET]["status"] = {"updatedReplicas": 3}

    @property
    def secrets(self) -> dict[str, str]:
        return {key: base64.b64decode(text).decode() for key, text in self.objects[SECRET]["data"].items()}

    @property
    def pod(self) -> Any:
        return copy.deepcopy(self.objects[SET]["spec"]["template"]["metadata"])


@pytest.fixture
def release() -> Iterator[Installed]:
    with (
        KubernetesApi() as api,
        helm().Config(
            kubeconfig_content=api.kubeconfig, namespace="prod", storage_driver="memory"
        ) as connected,
    ):
        yield Installed(api, connected)


def test_rotation_keeps_the_old_secrets_until_all_pods_have_restarted(release: Installed) -> None:
    release.apply(auth={"clusterSecret": OLD})
    first = release.pod
    password = release.secrets["password"]
    release.apply()
    assert release.pod == first, "random values restart nothing"
    new = {"clusterSecret": NEW, "password": "new"}
    release.refuses("at least 16 characters", auth={"clusterSecret": "short"})
    release.refuses("dropPrevious=false", auth={**new, "dropPrevious": True})
    release.apply(auth=new)
    second = release.pod
    assert (release.secrets["previous-cluster-secret"], release.secrets["previous-password"]) == (
        OLD,
        password,
    )
    assert "previous-password" in str(
        release.objects["/apis/batch/v1/namespaces/prod/cronjobs/ironkv-backup"]
    )
    release.refuses("is not finished", auth={"clusterSecret": THIRD})
    release.refuses("rollout status", auth={**new, "dropPrevious": True})
    release.finish_rollout()
    release.apply(auth={**new, "dropPrevious": True})
    assert set(release.secrets) == {"cluster-secret", "password", "http-token"}
    assert first != second != release.pod


def test_own_secret_must_keep_the_value_of_the_running_pods(release: Installed) -> None:
    def store(current: str, previous: str = "") -> None:
        data = {"cluster-secret": current} | ({"previous-cluster-secret": previous} if previous else {})
        encoded = {key: base64.b64encode(text.encode()).decode() for key, text in data.items()}
        metadata = {"name": "own"}
        release.objects["/api/v1/namespaces/prod/secrets/own"] = {
            "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": encoded
        }  # fmt: skip

    auth = {"existingSecret": "own"}
    store(OLD)
    release.apply(auth=auth)
    first = release.pod
    store(NEW)
    release.refuses("would lock out", auth=auth)
    store(NEW, OLD + "\n")
    release.apply(auth=auth)
    assert release.pod != first
    store(NEW)
    release.refuses("rollout status", auth=auth)
    release.finish_rollout()
    release.apply(auth=auth)
    release.refuses("--cascade=orphan", auth=auth, persistence={"size": "40Gi"})


def test_the_url_has_the_password_as_the_nodes_read_it(release: Installed) -> None:
    release.apply(auth={"password": "two words\r\n"})
    url = base64.b64decode(release.objects[f"{SECRET}-url"]["data"]["REDIS_URL"]).decode()
    assert url == "redis://default:two%20words@ironkv-proxy.prod.svc:6379"


def test_secrets_are_kept_with_the_volumes(release: Installed) -> None:
    auth = {"users": {"shop": "~shop:* +@all"}}
    release.apply(auth=auth)
    first = release.secrets
    release.uninstall()
    release.apply(auth=auth)
    assert release.secrets == first
    url = base64.b64decode(release.objects[f"{SECRET}-url-shop"]["data"]["REDIS_URL"]).decode()
    assert url == f"redis://shop:{first['password-shop']}@ironkv-proxy.prod.svc:6379"
    release.apply()
    assert release.secrets == first, "the pods that have not been replaced yet need the user's password"


CHANGE = {"limits": {"maxclients": 500}}


def test_upgrade_that_would_stop_the_writes_is_refused(release: Installed) -> None:
    release.apply()
    release.set_ready(1, 2)
    release.refuses("only 2 of 3 pods .* restarts ironkv-2.* allowDowntimeInRevision=2", settings=CHANGE)
    release.apply(settings=CHANGE, allowDowntimeInRevision=2)
    release.set_ready(1, 2)
    release.refuses("allowDowntimeInRevision=3", allowDowntimeInRevision=2)


@pytest.mark.parametrize(
    ("replicas", "ready", "settings"),
    [(3, (1, 2), {}), (3, (0, 1), CHANGE), (3, (), CHANGE), (5, (1, 2, 3, 4), CHANGE), (1, (0,), CHANGE)],
    ids=["no restart", "the last pod is down", "all are down", "one pod to spare", "single node"],
)
def test_harmless_upgrades_succeed_while_pods_are_down(
    release: Installed, replicas: int, ready: tuple[int, ...], settings: dict[str, Any]
) -> None:
    release.apply(replicas=replicas, founders=1)
    release.set_ready(*ready)
    release.apply(replicas=replicas, founders=1, settings=settings)


@pytest.mark.parametrize("has_tls", [False, True])
def test_tls_changes_only_with_a_confirmed_downtime(release: Installed, has_tls: bool) -> None:
    before = {"enabled": has_tls}
    after = {"enabled": not has_tls}
    release.apply(tls=after)
    release.apply(tls=before)  # no pod has become ready
    release.set_ready(0, 1, 2)
    release.refuses("allowDowntimeInRevision=3, and then run: kubectl -n prod delete statefulsets", tls=after)
    release.apply(tls=after, allowDowntimeInRevision=3)


def test_confirmation_of_a_removal_does_not_outlast_the_next_growth(release: Installed) -> None:
    release.apply(shrinkTo=3)
    release.refuses("shrinkTo=0", replicas=5, shrinkTo=3)


def test_notes_lead_to_the_proxy_and_out_of_a_stuck_rollout(release: Installed) -> None:
    notes = release.apply()["notes"]
    assert notes.startswith("Clients: ironkv-proxy.prod.svc:6379. Web processes use port 6380")
    assert "the loss of a proxy's pod disconnects its clients" in notes
    assert "kubectl -n prod delete statefulsets " in release.apply()["notes"]


def test_rollback_waits_for_the_check_of_the_members(release: Installed) -> None:
    """Nothing runs the job here. tools/kubernetes-test runs it, with both outcomes."""
    release.apply()
    release.apply(replicas=5)
    with pytest.raises(helm().HelmError):
        release.roll_back()
    assert release.objects[SET]["spec"]["replicas"] == 5
    job = release.objects["/apis/batch/v1/namespaces/prod/jobs/ironkv-check-rollback"]
    assert "for number in 3 4 " in job["spec"]["template"]["spec"]["containers"][0]["command"][-1]
