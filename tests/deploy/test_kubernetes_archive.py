"""Helm chart: the uploader of the archive, and its scheduled verification."""

from typing import Any

import pytest

from ironkv.cli.parser import parse
from tests.deploy.chart import objects
from tests.support.manifests import REQUIRED, named, one

ARCHIVE: dict[str, Any] = {
    "url": "s3://backups/shop",
    "existingSecret": "s3",
    "env": {"AWS_REGION": "eu-west-1", "AWS_VIRTUAL_HOSTED_STYLE_REQUEST": True},
    "serviceAccountName": "archive",
    "recipients": ["ssh-ed25519 AAAA a: comment"],
    "verify": {"enabled": True, "latest": True, "identitySecret": "age"},
}
PLAIN = {"url": "s3://backups/shop", "verify": {"enabled": True}}


def test_nothing_runs_without_a_url() -> None:
    found = objects({**REQUIRED, "archive": {"verify": {"enabled": True}}})
    assert not [each for each in found if each["metadata"]["name"].endswith(("-archive", "-verify"))]


@pytest.mark.parametrize("archive", [PLAIN, ARCHIVE], ids=["plain", "everything"])
def test_commands_are_valid_and_only_the_verification_has_the_private_key(archive: dict[str, Any]) -> None:
    kubernetes_validate = pytest.importorskip("kubernetes_validate")
    is_full = archive is ARCHIVE
    found = objects({**REQUIRED, "archive": archive, "tls": {"enabled": is_full}})
    deployment = named(found, "Deployment", "ironkv-archive")
    job = one(found, "CronJob")
    for each in (deployment, job) * is_full:
        kubernetes_validate.validate(each, "1.25", strict=True)
    pods = deployment["spec"]["template"], job["spec"]["jobTemplate"]["spec"]["template"]
    running, verifying = (parse(pod["spec"]["containers"][0]["command"][1:]) for pod in pods)
    assert running.archive == verifying.archive == "s3://backups/shop"
    assert (running.host, running.keep_days, running.snapshot_every) == ("ironkv.ironkv.svc", 7, 86_400)
    assert running.recipient == archive.get("recipients", [])
    assert bool(verifying.identity) == verifying.latest == hasattr(running, "tls") == is_full
    secrets = [
        [each["secret"]["secretName"] for each in pod["spec"]["volumes"] if "secret" in each] for pod in pods
    ]
    assert secrets == ([["ironkv-tls"], ["age"]] if is_full else [[], []])
    nodes = one(found, "StatefulSet")["spec"]["selector"]["matchLabels"]
    assert not any(nodes.items() <= pod["metadata"]["labels"].items() for pod in pods)


def test_uploader_can_start_from_the_service_of_any_shard() -> None:
    found = objects({**REQUIRED, "archive": PLAIN, "shards": 2, "onFollowerWrite": "redirect"})
    deployment = named(found, "Deployment", "ironkv-archive")
    running = parse(deployment["spec"]["template"]["spec"]["containers"][0]["command"][1:])
    assert running.node == [("ironkv-shard2.ironkv.svc", 6379)]


def test_verification_of_an_encrypted_archive_needs_the_key() -> None:
    with pytest.raises(Exception, match="needs its private key"):
        objects({**REQUIRED, "archive": {**PLAIN, "recipients": ["age1"]}})
