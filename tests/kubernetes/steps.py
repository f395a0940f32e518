"""The steps of docs/kubernetes.md, one after the other, while a client writes through the service."""

import base64
import json
import re
import secrets
import ssl
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import pyrage
import pytest
import trustme
import yaml

from ironkv.admin.client.connection import Client, ErrorReply, info, maps
from ironkv.admin.diagnosis.node_status import fields
from ironkv.testing import wait_for
from tests.kubernetes.api import ADDRESS, apply, get, run
from tests.modules.archive.s3 import S3Server
from tests.support.write_load import Pattern, WriteLoad

WAIT_S: Final = 400
PACKED: Final = Path.home() / "chart.tgz"
"""The chart as a release has it, with its default image. `__main__` has packed it."""
VOLUMES: Final = Path("/var/lib/volumes")
VALUES: Final = {
    "antiAffinity": "preferred", "resources.requests.cpu": "10m",
    "resources.requests.memory": "10Mi", "persistence.storageClass": "local", "persistence.size": "1Gi",
    "tls.enabled": "true", "tls.existingSecret": "tls", "tls.caConfigMap": "authorities",
    "settings.raft.election_timeout_ms": 2000, "settings.raft.heartbeat_ms": 200,
    "proxy.replicas": 1, "proxy.resources.requests.cpu": "10m", "backup.resources.requests.cpu": "10m",
}  # fmt: skip
BACKUP: Final = {"backup.enabled": "true", "backup.storageClass": "local", "backup.size": "1Gi"}
RELEASES: Final = ("shop", "copy", "heir")
WRITES: Final = Pattern(rest_s=0.05, writes_per_connection=5)


def until(reached: Callable[[], object], what: str) -> None:
    wait_for(reached, what, WAIT_S, 1.0)


def certified_names(release: str, namespace: str) -> list[str]:
    """Return the names that the chart asks of cert-manager, for up to three shards."""
    values = {
        **VALUES, "fullnameOverride": release, "auth.existingSecret": "any", "shards": 3,
        "onFollowerWrite": "redirect", "tls.certManager.enabled": "true",
        "tls.certManager.issuerRef.name": "any",
    }  # fmt: skip
    options = [f"--set={name}={value}" for name, value in values.items()]
    text = run(
        "helm", "template", PACKED, "-n", namespace, "--show-only=templates/certificate.yaml", *options
    )
    return list(yaml.safe_load(text)["spec"]["dnsNames"])


class Release:
    """One release of the chart, and what its clients know."""

    def __init__(self, name: str, namespace: str, context: ssl.SSLContext) -> None:
        self.name = name
        self.namespace = namespace
        self.context = context
        self.password = self.service = ""

    def get(self, resource: str, name: str = "", group: str = "api/v1") -> Any:
        return get(f"/{group}/namespaces/{self.namespace}/{resource}/{name or self.name}")

    def kubectl(self, *words: object) -> str:
        return run("kubectl", "-n", self.namespace, *words)

    def helm(self, action: str, values: dict[str, Any], *more: str, chart: Path = PACKED) -> str:
        """Install or upgrade, and return Helm's notes. An installation has VALUES as its defaults."""
        if action == "install":
            values = {**VALUES, "fullnameOverride": self.name, **values}
        options = [f"--set={name}={value}" for name, value in values.items()]
        options += ["--reset-then-reuse-values"] if action == "upgrade" else []
        notes = run("helm", action, self.name, chart, "-n", self.namespace, *options, *more)
        if action == "install":
            self.password = self.secret(self.name, "password")
            self.service = self.get("services")["spec"]["clusterIP"]
        return notes

    def secret(self, name: str, key: str) -> str:
        return base64.b64decode(self.get("secrets", name)["data"][key]).decode()

    def install(self, values: dict[str, Any]) -> None:
        self.helm("install", values)
        self.wait_for_rollout()

    def upgrade(self, values: dict[str, Any]) -> None:
        self.helm("upgrade", values)
        self.wait_for_rollout()

    def wait_for_rollout(self) -> None:
        def is_done() -> bool:
            found = self.get("statefulsets", group="apis/apps/v1")
            status = found["status"]
            count = found["spec"]["replicas"]
            seen = status.get("observedGeneration") == found["metadata"]["generation"]
            return seen and status.get("updatedReplicas", 0) == status.get("availableReplicas", 0) == count

        until(is_done, f"the rollout of {self.name}")

    def pods(self) -> list[Any]:
        count = self.get("statefulsets", group="apis/apps/v1")["spec"]["replicas"]
        return [self.get("pods", f"{self.name}-{number}") for number in range(count)]

    def connect(self, pod: Any = None) -> Client:
        """Connect to a pod, or to the service."""
        host = pod["status"]["podIP"] if pod else self.service
        client = Client(host, 6379, 30, self.context, f"{self.name}.{self.namespace}.svc")
        client.authenticate(self.password)
        return client

    def call(self, *words: str, pod: Any = None) -> Any:
        with self.connect(pod) as client:
            return client.call(*words)

    def wait_for_voters(self, count: int) -> None:
        def votes() -> list[str]:
            return [each["vote"] for each in maps(self.call("RAFT", "MEMBERS"))]

        until(lambda: votes() == ["voter"] * count, f"{count} voters")

    def wait_for_archive(self) -> None:
        """Wait until the archive has all that is committed now, and check that it never had a gap."""
        committed = int(info(self.call("INFO", "raft"))["raft_commit_index"])

        def mark() -> dict[str, str]:
            return fields(info(self.call("INFO", "persistence")).get("ironkv_archive0", ""))

        until(lambda: int(mark().get("uploaded_index", 0)) >= committed, f"the archive of {self.name}")
        assert mark()["last_gap_time"] == "0"


class Operator:
    """The steps. Each run has a namespace of its own, so that it can be repeated after `--keep`."""

    def __init__(self, s3: S3Server) -> None:
        self.namespace = f"test-{secrets.token_hex(2)}"
        self._s3 = s3
        self._identity = pyrage.x25519.Identity.generate()
        self.first = trustme.CA()
        self.second = trustme.CA()
        context = ssl.create_default_context()
        for authority in (self.first, self.second):
            authority.configure_trust(context)
        self.shop, self.copy, self.heir = (Release(name, self.namespace, context) for name in RELEASES)
        self.load = WriteLoad([self.shop.connect], pattern=WRITES)
        self._certified = [name for each in RELEASES for name in certified_names(each, self.namespace)]

    def _object(self, kind: str, name: str, **more: object) -> dict[str, Any]:
        metadata = {"name": name, "namespace": self.namespace}
        return {"apiVersion": "v1", "kind": kind, "metadata": metadata, **more}

    def _path(self, claim: str) -> Path:
        """Return the folder of the volume that is bound to a claim."""
        return VOLUMES / str(self.shop.get("persistentvolumeclaims", claim)["spec"]["volumeName"])

    def _volume(self, number: int, gigabytes: int) -> dict[str, Any]:
        """Mount a file system that looks like a new disk, and return its PersistentVolume."""
        path = VOLUMES / f"{self.namespace}-{number}"
        path.mkdir(parents=True)
        run("mount", "-t", "tmpfs", "-o", f"size={gigabytes}g,uid=10001,gid=10001,mode=0750", "tmpfs", path)
        (path / "lost+found").mkdir(0o700)
        spec = {
            "capacity": {"storage": f"{gigabytes}Gi"}, "accessModes": ["ReadWriteOnce"],
            "storageClassName": "local", "hostPath": {"path": str(path)},
        }  # fmt: skip
        return self._object("PersistentVolume", path.name, spec=spec)

    def _issue(self, authority: trustme.CA) -> bytes:
        """Replace the TLS Secret as cert-manager does, and return the certificate in DER."""
        made = authority.issue_cert(*self._certified)
        certificate = made.cert_chain_pems[0].bytes().decode()
        files = {"tls.crt": certificate, "tls.key": made.private_key_pem.bytes().decode()}
        apply(self._object("Secret", "tls", type="kubernetes.io/tls", stringData=files))
        return ssl.PEM_cert_to_DER_cert(certificate)

    def _trust(self, *authorities: trustme.CA) -> None:
        bundle = "".join(each.cert_pem.bytes().decode() for each in authorities)
        apply(self._object("ConfigMap", "authorities", data={"ca.crt": bundle}))

    def _back_up(self, job: str) -> str:
        """Run the CronJob once, and return the name of its file."""
        self.shop.kubectl("create", "job", job, "--from=cronjob/shop-backup")

        def status() -> Any:
            return self.shop.get("jobs", job, "apis/batch/v1")["status"]

        until(lambda: status().get("succeeded") or status().get("failed"), "the backup")
        assert not status().get("failed"), "the backup has failed"
        return max(each.name for each in self._path("shop-backup").glob("*.backup"))

    def _archive(self, prefix: str) -> dict[str, str]:
        return {
            "archive.url": f"s3://backups/{prefix}", "archive.existingSecret": "s3",
            "archive.recipients[0]": str(self._identity.to_public()), "archive.snapshotEverySeconds": "60",
            "archive.resources.requests.cpu": "10m",
        }  # fmt: skip

    def report(self, step: str, began: float) -> None:
        done = f"{self.load.acknowledged:,} writes, {len(self.load.errors)} errors"
        print(f"{time.monotonic() - began:4.0f} s  {step.replace('_', ' ')}: {done}", flush=True)

    def prepare(self) -> None:
        """Create what the chart expects. As in a cloud, a claim gets its volume only when a pod uses it."""
        local = {
            "provisioner": "kubernetes.io/no-provisioner", "allowVolumeExpansion": True,
            "volumeBindingMode": "WaitForFirstConsumer",
        }  # fmt: skip
        namespace = self._object("Namespace", self.namespace)
        namespace["metadata"]["labels"] = {"pod-security.kubernetes.io/enforce": "restricted"}
        sizes = [1] * 22 + [2] * 2  # the larger ones are for the nodes that join after `enlarge_volumes`
        apply(
            namespace,
            self._object("StorageClass", "local", apiVersion="storage.k8s.io/v1", **local),
            self._object("Secret", "s3", stringData=self._s3.environment),
            self._object("Secret", "age", stringData={"identity": str(self._identity)}),
            *(self._volume(number, size) for number, size in enumerate(sizes)),
        )
        self._trust(self.first)
        self._issue(self.first)

    def install(self, **more: str) -> None:
        self.prepare()
        self.shop.install(BACKUP | self._archive("shop") | more)
        self.load.start()

    def rolling_upgrade(self) -> None:
        self.shop.upgrade({"settings.limits.maxclients": 500})
        for pod in self.shop.pods():
            assert self.shop.call("CONFIG", "GET", "maxclients", pod=pod)[1] == b"500"

    def renew_certificate_and_authority(self) -> None:
        pods = self.shop.pods()

        def reloads(pod: Any) -> int:
            (log,) = Path("/var/log/pods").glob(f"*_{pod['metadata']['uid']}/ironkv/*.log")
            return log.read_text().count("certificates reloaded")

        def served(pod: Any) -> bytes | None:
            with self.shop.connect(pod) as client:
                assert isinstance(client.socket, ssl.SSLSocket)
                return client.socket.getpeercert(binary_form=True)

        def issue(authority: trustme.CA) -> None:
            certificate = self._issue(authority)
            until(lambda: all(served(pod) == certificate for pod in pods), "the new certificate")

        def trust(*authorities: trustme.CA) -> None:
            before = [(pod, reloads(pod)) for pod in pods]
            self._trust(*authorities)
            until(lambda: all(reloads(pod) > count for pod, count in before), "the new authorities")

        issue(self.first)
        trust(self.first, self.second)
        issue(self.second)
        trust(self.second)

    def rotate_secrets(self) -> None:
        shop = self.shop
        old = self.shop.password
        new = {
            f"auth.{name}": f"x{secrets.token_hex(16)}" for name in ("password", "clusterSecret", "httpToken")
        }
        shop.helm("upgrade", new)
        with pytest.raises(RuntimeError, match="some pods may still need the previous secrets"):
            shop.helm("upgrade", {"auth.dropPrevious": "true"})
        shop.wait_for_rollout()
        self._back_up("between")
        shop.password = new["auth.password"]
        shop.upgrade({"auth.dropPrevious": "true"})
        for pod in shop.pods():
            with pytest.raises(ErrorReply, match="WRONGPASS"):
                shop.call("AUTH", old, pod=pod)
            lines = (self._path(f"data-{pod['metadata']['name']}") / "audit.log").read_text().splitlines()
            assert json.loads(lines[-1])["result"] == "WRONGPASS"

    def enlarge_volumes(self) -> None:
        shop = self.shop
        larger = {"persistence.size": "2Gi"}
        with pytest.raises(RuntimeError, match="--cascade=orphan"):
            shop.helm("upgrade", larger)
        before = [pod["metadata"]["uid"] for pod in shop.pods()]
        request = json.dumps({"spec": {"resources": {"requests": {"storage": "2Gi"}}}})
        for claim in (f"data-shop-{number}" for number in range(3)):
            shop.kubectl("patch", "pvc", claim, "-p", request)
            run("mount", "-o", "remount,size=2g", self._path(claim))  # the work of a storage driver
        shop.kubectl("delete", "statefulset", "shop", "--cascade=orphan")
        shop.upgrade(larger)
        assert [pod["metadata"]["uid"] for pod in shop.pods()] == before, "pods have restarted"
        for pod in shop.pods():
            assert info(shop.call("INFO", "host", pod=pod))["host_disk_total"] == str(2 << 30)

    def add_nodes(self) -> None:
        self.shop.upgrade({"replicas": 5})
        self.shop.wait_for_voters(5)

    def verify_archive(self) -> None:
        shop = self.shop
        verify = {"enabled": "true", "schedule": "* * * * *", "identitySecret": "age"}
        shop.upgrade({f"archive.verify.{name}": value for name, value in verify.items()})

        def has_succeeded() -> bool:
            return "lastSuccessfulTime" in shop.get("cronjobs", "shop-verify", "apis/batch/v1")["status"]

        until(has_succeeded, "a scheduled verification")
        said = shop.kubectl("logs", "--selector=app.kubernetes.io/name=ironkv-verify")
        assert re.search("reproduced by replaying the log: [1-9]", said), said

    def back_up_and_restore(self) -> None:
        keys = self.load.written_keys()
        file = self._back_up("last")
        self.load.stop()
        with self.shop.connect() as client:
            assert self.load.check(client) == []
        self.shop.wait_for_archive()
        run("helm", "uninstall", "shop", "-n", self.namespace)
        source = {"restore.from": file, "restore.claim": "shop-backup"}
        self.copy.install({**source, "clusterName": "copy", "founders": 1, "replicas": 1})
        self.copy.upgrade({"restore.from": "", "replicas": 3})
        self.copy.wait_for_voters(3)
        for pod in self.copy.pods():
            assert self.copy.call("EXISTS", *keys, pod=pod) == len(keys), "the backup lacks writes"
        run("helm", "uninstall", "copy", "-n", self.namespace)

    def restore_archive(self) -> None:
        heir = self.heir
        keys = self.load.written_keys()
        values = {
            "restore.from": "s3://backups/shop", "restore.identitySecret": "age", "clusterName": "heir",
            "founders": 1, "replicas": 1,
        }  # fmt: skip
        heir.install(values | self._archive("shop"))
        heir.upgrade({"restore.from": "", "replicas": 3})
        heir.wait_for_voters(3)
        for pod in heir.pods():
            assert heir.call("EXISTS", *keys, pod=pod) == len(keys), "the archive lacks writes"
        heir.wait_for_archive()


def run_steps(operator: Operator) -> None:
    began = time.monotonic()
    for step in (
        operator.install, operator.rolling_upgrade, operator.renew_certificate_and_authority,
        operator.rotate_secrets, operator.enlarge_volumes, operator.add_nodes, operator.verify_archive,
        operator.back_up_and_restore, operator.restore_archive,
    ):  # fmt: skip
        step()
        if operator.load.is_running:
            operator.shop.wait_for_archive()
        operator.report(step.__name__, began)
    assert not operator.load.errors, operator.load.errors


def main() -> None:
    with tempfile.TemporaryDirectory(dir=Path.home()) as folder, S3Server(Path(folder), ADDRESS) as s3:
        run_steps(Operator(s3))


if __name__ == "__main__":
    main()
