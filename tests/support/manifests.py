"""Values for the Helm chart, and searches in the objects that it renders."""

from pathlib import Path
from typing import Any

from ironkv.config import sources
from ironkv.config.settings import Settings
from tests.support.containers import image_environment

REQUIRED: dict[str, Any] = {
    "image": {"repository": "registry.example/ironkv"},
    "auth": {"password": "clients", "clusterSecret": "secret of the nodes", "httpToken": "console"},
}
"""Values without defaults. Random secrets need access to Kubernetes: test_kubernetes_api.py."""
EVERYTHING: dict[str, Any] = {
    **REQUIRED,
    "replicas": 5,
    "image": {"repository": "registry.example/ironkv", "tag": "1.2.3", "pullSecrets": [{"name": "pull"}]},
    "settings": {
        "raft": {"election_timeout_ms": 1000},
        "limits": {"maxclients": 20000, "proto_max_bulk_len": "64mb"},
        "server": {"timeout": 300},
    },
    "tls": {
        "enabled": True, "authClients": "optional", "caConfigMap": "bundle",
        "certManager": {"enabled": True, "issuerRef": {"name": "ca", "kind": "Issuer"}},
    },
    "persistence": {"storageClass": "fast"},
    "antiAffinity": "preferred",
    "nodeSelector": {"disk": "nvme"},
    "tolerations": [{"key": "db", "operator": "Exists", "effect": "NoSchedule"}],
    "priorityClassName": "database",
    "podAnnotations": {"example.com/owner": "us"},
    "commonLabels": {"team": "shop"},
    "podLabels": {"tier": "data"},
    "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [
        {"weight": 1, "preference": {"matchExpressions": [{"key": "fast", "operator": "Exists"}]}},
    ]}},
    "service": {"type": "LoadBalancer", "annotations": {"a": "b"}},
    "backup": {"enabled": True, "storageClass": "slow"},
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
}  # fmt: skip
CUSTOM = {"ServiceMonitor", "PodMonitor", "Certificate"}
"""Kinds that are not part of Kubernetes."""
VALUES = {"image": REQUIRED["image"]}
SET = "/apis/apps/v1/namespaces/prod/statefulsets/ironkv"


def of_kind(found: list[dict[str, Any]], kind: str) -> list[dict[str, Any]]:
    return [each for each in found if each["kind"] == kind]


def one(found: list[dict[str, Any]], kind: str) -> dict[str, Any]:
    (it,) = of_kind(found, kind)
    return it


def job_named(found: list[dict[str, Any]], word: str) -> dict[str, Any]:
    return one([each for each in found if word in each["metadata"]["name"]], "Job")


def named(found: list[dict[str, Any]], kind: str, name: str) -> dict[str, Any]:
    return one([each for each in found if each["metadata"]["name"] == name], kind)


def settings_of(
    found: list[dict[str, Any]], pod: str, folder: Path, files: list[dict[str, Any]] | None = None
) -> Settings:
    """Load the settings as a pod does. `files` has the ConfigMap, if that is of another revision."""
    name = pod.rpartition("-")[0]
    spec = named(found, "StatefulSet", name)["spec"]["template"]["spec"]
    container = spec["containers"][0]
    assert {"name": "config", "mountPath": "/etc/ironkv/nodes", "readOnly": True} in container["volumeMounts"]
    (volume,) = (each for each in spec["volumes"] if each["name"] == "config")
    for file, text in named(files or found, "ConfigMap", volume["configMap"]["name"])["data"].items():
        (folder / file).write_text(text)
    arguments = [
        each.replace("/etc/ironkv/nodes", str(folder)).replace("$(IRONKV_NODE_ID)", pod)
        for each in container["args"]
    ]
    given = {**image_environment(), "IRONKV_NODE_ID": pod, "IRONKV_SERVER_REQUIREPASS": "x"}
    return sources.load(arguments, given)
