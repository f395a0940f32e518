"""What a new user of the chart meets: mistakes in the values, a rollback, a restore and a migration."""

import os
import re
import signal
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import pytest
import yaml

from ironkv.admin.client.connection import Client, ErrorReply
from tests.deploy.chart import CHART, CHART_VERSION
from tests.kubernetes.api import ADDRESS, DOMAIN, apply, run
from tests.kubernetes.image import REPOSITORY, ROOT
from tests.kubernetes.machine import NAME
from tests.kubernetes.steps import BACKUP, WAIT_S, WRITES, Operator, Release, until
from tests.modules.archive.s3 import S3Server
from tests.programs import ANY_REDIS
from tests.support.write_load import WriteLoad

WAIT: Final = ("--wait", f"--timeout={WAIT_S}s")
USERS: Final = {"auth.users.app": "~* &* +@all -@admin"}
REDIS_PORT: Final = 7379


def is_ready(pod: Any) -> bool:
    conditions = pod.get("status", {}).get("conditions", ())
    return any((each["type"], each["status"]) == ("Ready", "True") for each in conditions)


def container_of(pod: Any) -> Any:
    """Return the status of a pod's first container, which is empty until the kubelet has seen the pod."""
    return pod.get("status", {}).get("containerStatuses", [{}])[0]


def crash(node: str) -> None:
    """Kill the process of a node. The test sees only the processes within its private namespaces."""
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            if f"/{node}.toml".encode() in file.read_bytes():
                os.kill(int(file.parent.name), signal.SIGKILL)
        except FileNotFoundError, ProcessLookupError:
            continue


def take_down(release: Release, pod: str) -> None:
    """Delete a pod. Its successor finds no machine until `kubectl uncordon`."""
    run("kubectl", "cordon", NAME)
    release.kubectl("delete", "pod", pod)
    until(lambda: ready_replicas(release) == 2, f"the loss of {pod}")


def ready_replicas(release: Release) -> int:
    return int(release.get("statefulsets", group="apis/apps/v1")["status"].get("readyReplicas", 0))


def ironkv(release: Release, words: str) -> str:
    """Run the program in the first pod, and return its output whatever its exit status is."""
    script = f"IRONKV_PASSWORD=$IRONKV_SERVER_REQUIREPASS ironkv {words} 2>&1 || true"
    return " ".join(release.kubectl("exec", f"{release.name}-0", "--", "sh", "-c", script).split())


class NewUser(Operator):
    """The steps."""

    def _connect_by_url(self, release: Release, secret: str, key: str = "REDIS_URL") -> Client:
        """Connect as an application does, but with the service's full name."""
        url = urlsplit(release.secret(secret, key))
        assert url.hostname == f"{release.name}-proxy.{self.namespace}.svc"
        assert url.port
        address = release.get("services", f"{release.name}-proxy")["spec"]["clusterIP"]
        context = release.context if url.scheme == "rediss" else None
        client = Client(address, url.port, 30, context, f"{url.hostname}.{DOMAIN}")
        client.call("AUTH", url.username or "", url.password or "")
        return client

    def correct_image_and_anti_affinity(self) -> None:
        shop = self.shop
        shop.helm("install", {"image.tag": "misspelled", "antiAffinity": "required", **USERS})
        until(lambda: all(shop.pods()), "the pods")
        with pytest.raises(RuntimeError, match=r"backup.*'enable' not allowed"):
            shop.helm("upgrade", {"backup.enable": "true"})
        notes = shop.helm("upgrade", {"image.tag": CHART_VERSION, "antiAffinity": "preferred"})
        assert f"Clients: shop-proxy.{self.namespace}.svc:6379" in notes
        (command,) = re.findall(r"kubectl .* delete statefulsets .*", notes)
        run("sh", "-c", command)
        until(lambda: ready_replicas(shop) == 3, "the corrected pods")
        shop.call("SET", "kept", "yes")

    def reinstall_with_backups_as_flux_does(self) -> None:
        shop = self.shop
        password = shop.password
        run("helm", "uninstall", "shop", "-n", self.namespace, "--cascade=foreground", *WAIT)
        version = f"{CHART_VERSION}+3f2a9c1d"
        with tempfile.TemporaryDirectory() as folder:
            run("helm", "package", CHART, f"--version={version}", f"--destination={folder}")
            package = Path(folder, f"ironkv-{version}.tgz")
            values = BACKUP | USERS | {"image.repository": REPOSITORY}  # the chart in Git has no default
            shop.helm("install", values, *WAIT, "--wait-for-jobs", chart=package)
        assert shop.password == password
        assert shop.call("GET", "kept") == b"yes"
        until(lambda: [*self._path("shop-backup").glob("*.backup")], "the first backup")

    def connect_with_the_url(self) -> None:
        for key in ("REDIS_URL", "REDIS_FAIL_FAST_URL"):
            with self._connect_by_url(self.shop, "shop-url-app", key) as client:
                assert client.call("GET", "kept") == b"yes"
                with pytest.raises(ErrorReply, match="NOPERM"):
                    client.call("CONFIG", "GET", "maxclients")
        self.load = WriteLoad([lambda: self._connect_by_url(self.shop, "shop-url")], pattern=WRITES)
        self.load.start()

    def edit_a_user(self) -> None:
        self.shop.upgrade({"auth.users.app": f"{USERS['auth.users.app']} -strlen"})
        with self._connect_by_url(self.shop, "shop-url-app") as client:
            assert client.call("GET", "kept") == b"yes"
            with pytest.raises(ErrorReply, match="NOPERM"):
                client.call("STRLEN", "kept")

    def misspell_a_setting(self) -> None:
        shop = self.shop
        shop.helm("upgrade", {"settings.limits.maxclient": 500})
        until(lambda: container_of(shop.get("pods", "shop-2")).get("restartCount"), "the failure of shop-2")
        said = ironkv(shop, "status")
        assert f"kubectl -n {self.namespace} describe pod shop-2" in said, said
        time.sleep(15)  # longer than this kubelet takes to update the files of a ConfigMap
        crash("shop-0")
        until(lambda: container_of(shop.get("pods", "shop-0")).get("restartCount"), "the restart of shop-0")
        until(lambda: is_ready(shop.get("pods", "shop-0")), "shop-0 with its old settings")
        shop.helm("upgrade", {"settings.limits.maxclient": "null"})
        shop.wait_for_rollout()

    def upgrade_while_a_pod_is_down(self) -> None:
        shop = self.shop
        take_down(shop, "shop-0")
        with pytest.raises(RuntimeError, match="writes would stop while this upgrade restarts shop-2"):
            shop.helm("upgrade", {"settings.limits.maxclients": 500})
        shop.helm("upgrade", {"backup.keepDays": 30})  # restarts no node
        run("kubectl", "uncordon", NAME)
        until(lambda: ready_replicas(shop) == 3, "the return of shop-0")

    def roll_back_after_growth(self) -> None:
        shop = self.shop
        run("helm", "rollback", "shop", "-n", self.namespace)  # harmless, so it succeeds
        shop.helm("upgrade", {"replicas": 5})
        shop.wait_for_voters(5)
        with pytest.raises(RuntimeError, match="shop-3 is a member of the cluster"):
            run("helm", "rollback", "shop", "-n", self.namespace)
        run("helm", "rollback", "shop", "-n", self.namespace)  # as the message says
        shop.helm("upgrade", {"backup.keepDays": 20})
        assert len(shop.pods()) == 5
        assert "cannot be written" not in shop.kubectl("logs", "shop-0")

    def replace_the_volume_of_a_founder(self) -> None:
        shop = self.shop
        shop.kubectl("delete", "pvc", "data-shop-0", "--wait=false")
        shop.kubectl("delete", "pod", "shop-0")
        until(lambda: is_ready(shop.get("pods", "shop-0")), "shop-0 with a new volume")
        shop.wait_for_voters(5)
        assert shop.call("GET", "kept", pod=shop.get("pods", "shop-0")) == b"yes"

    def remove_two_nodes(self) -> None:
        """Check that the volume of a removed node has no secret, because pods get those from Kubernetes."""
        shop = self.shop
        removed = ("shop-4", "shop-3")
        for pod in removed:
            ironkv(shop, f"members remove {pod} --yes")
        shop.wait_for_voters(3)
        shop.upgrade({"replicas": 3, "shrinkTo": 3})
        shop.kubectl("wait", "--for=delete", *(f"pod/{pod}" for pod in removed), f"--timeout={WAIT_S}s")
        secrets = [shop.secret("shop", key).encode() for key in shop.get("secrets")["data"]]
        assert len(secrets) >= 4
        for pod in removed:
            files = [file for file in self._path(f"data-{pod}").rglob("*") if file.is_file()]
            assert files
            for file in files:
                content = file.read_bytes()
                assert not any(secret in content for secret in secrets), f"{file} has a secret"

    def lose_all_volumes(self) -> None:
        """Check that no write succeeds, even after an upgrade that runs the founding job again."""
        heir = self.heir
        heir.helm("install", {}, *WAIT, "--wait-for-jobs")
        with self._connect_by_url(heir, "heir-url") as client:
            assert client.call("INCR", "order") == 1
        heir.kubectl("delete", "pvc", "--selector=app.kubernetes.io/instance=heir", "--wait=false")
        heir.kubectl("delete", "pod", "heir-0", "heir-1", "heir-2", "--now")
        heir.helm("upgrade", {"commonLabels.sync": "again"}, "--no-hooks")
        heir.kubectl(
            "wait", "job", "--selector=ironkv/job=found,sync=again", "--for=condition=complete", *WAIT[1:]
        )
        until(lambda: all(container_of(pod).get("started") for pod in heir.pods()), "the empty pods")
        until(lambda: ironkv(heir, "doctor").count("waits for a cluster"), "the doctor's advice")
        with pytest.raises((ErrorReply, OSError)), self._connect_by_url(heir, "heir-url") as client:
            client.call("INCR", "order")
        assert ready_replicas(heir) == 0
        run("helm", "uninstall", "heir", "-n", self.namespace, "--cascade=foreground", *WAIT)
        heir.kubectl("delete", "pvc", "--selector=app.kubernetes.io/instance=heir")
        heir.kubectl("delete", "secret", "heir")

    def start_a_proxy_without_the_only_founder(self) -> None:
        """Restore into a release that has other passwords than the backup."""
        copy = self.copy
        old_password = self.shop.secret("shop", "password-app")
        self.load.stop()
        with self.shop.connect() as client:
            assert self.load.check(client) == []
        file = max(each.name for each in self._path("shop-backup").glob("*.backup"))
        run("helm", "uninstall", "shop", "-n", self.namespace)
        source = {"restore.from": file, "restore.claim": "shop-backup"}
        values = {**source, "clusterName": "copy", "founders": 1, "replicas": 1, "proxy.enabled": "false"}
        copy.helm("install", values | USERS, *WAIT)
        assert copy.call("AUTH", "app", copy.secret("copy", "password-app"))
        with pytest.raises(ErrorReply, match="WRONGPASS"):
            copy.call("AUTH", "app", old_password)
        copy.upgrade({"restore.from": "", "replicas": 3})
        copy.wait_for_voters(3)
        take_down(copy, "copy-0")
        copy.helm("upgrade", {"proxy.enabled": "true", "proxy.tolerations[0].operator": "Exists"})
        copy.kubectl("rollout", "status", "deployment/copy-proxy", f"--timeout={WAIT_S}s")

        def serves() -> bool:
            try:
                with self._connect_by_url(copy, "copy-url") as client:
                    return client.call("GET", "kept") == b"yes"
            except ConnectionRefusedError:  # kube-proxy has not seen the new pod yet
                return False

        until(serves, "the new proxy")
        run("helm", "uninstall", "copy", "-n", self.namespace)
        run("kubectl", "uncordon", NAME)

    def migrate_from_redis(self) -> None:
        """Redis runs outside Kubernetes here, because the image has none, but behind a service."""
        heir = self.heir
        source = f"redis://redis-master.{self.namespace}.svc:6379"
        endpoints = self._object(
            "EndpointSlice", "redis-master", apiVersion="discovery.k8s.io/v1", addressType="IPv4",
            ports=[{"port": REDIS_PORT}], endpoints=[{"addresses": [ADDRESS]}],
        )  # fmt: skip
        endpoints["metadata"]["labels"] = {"kubernetes.io/service-name": "redis-master"}
        apply(self._object("Service", "redis-master", spec={"ports": [{"port": 6379}]}), endpoints)
        program = ANY_REDIS.require().program("server")
        command = [program, "--port", str(REDIS_PORT), "--requirepass", "old", "--save", ""]
        with subprocess.Popen(command, cwd=Path.home(), stdout=subprocess.DEVNULL) as redis:
            try:
                values = {"tls.enabled": "false", "founders": 1, "replicas": 1, "auth.password": "old"}
                heir.helm("install", {**values, "proxy.extraArgs": f"{{--relay-to={source}}}"}, *WAIT)
                with Client(ADDRESS, REDIS_PORT, 30) as client:
                    client.authenticate("old")
                    client.call("SET", "count", "1")
                migrate = "export IRONKV_PASSWORD=$IRONKV_SERVER_REQUIREPASS "
                migrate += "IRONKV_SOURCE_PASSWORD=$IRONKV_SERVER_REQUIREPASS; ironkv migrate"
                heir.kubectl("exec", "heir-0", "--", "sh", "-c", f"{migrate} {source}")
                with self._connect_by_url(heir, "heir-url") as client:
                    assert client.call("INCR", "count") == 2
                    heir.kubectl("exec", "heir-0", "--", "sh", "-c", f"{migrate} --finish")
                    assert client.call("INCR", "count") == 3
                heir.helm("upgrade", {}, "--set-json=proxy.extraArgs=[]", *WAIT)
            finally:
                redis.kill()
        with self._connect_by_url(heir, "heir-url") as client:
            assert client.call("INCR", "count") == 4

    def run_the_sidecar_of_the_guide(self) -> None:
        """Start it in the namespace, which enforces the restricted Pod Security Standard."""
        guide = (ROOT / "docs" / "proxy.md").read_text()
        (text,) = re.findall(r"^initContainers:.*?(?=^```)", guide, re.MULTILINE | re.DOTALL)
        spec = yaml.safe_load(text.replace("ironkv.ironkv.svc", f"heir.{self.namespace}.svc"))
        application = {
            "name": "application", "image": f"{REPOSITORY}:{CHART_VERSION}", "command": ["sleep", "infinity"],
            "securityContext": spec["initContainers"][0]["securityContext"],
        }  # fmt: skip
        apply(self._object("Pod", "application", spec={**spec, "containers": [application]}))
        until(lambda: is_ready(self.heir.get("pods", "application")), "the sidecar")
        self.heir.kubectl("delete", "pod", "application", "--now")
        run("helm", "uninstall", "heir", "-n", self.namespace)


def main() -> None:
    with tempfile.TemporaryDirectory(dir=Path.home()) as folder, S3Server(Path(folder), ADDRESS) as s3:
        user = NewUser(s3)
        began = time.monotonic()
        for step in (
            user.prepare, user.lose_all_volumes,
            user.correct_image_and_anti_affinity, user.reinstall_with_backups_as_flux_does,
            user.connect_with_the_url, user.edit_a_user, user.misspell_a_setting,
            user.upgrade_while_a_pod_is_down,
            user.roll_back_after_growth, user.replace_the_volume_of_a_founder, user.remove_two_nodes,
            user.start_a_proxy_without_the_only_founder,
            user.migrate_from_redis, user.run_the_sidecar_of_the_guide,
        ):  # fmt: skip
            step()
            user.report(step.__name__, began)
        assert not user.load.errors, user.load.errors


if __name__ == "__main__":
    main()
