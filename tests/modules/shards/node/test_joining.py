"""Joining shards: every setting and user that decides about access is compared."""

from pathlib import Path
from typing import Any

import pytest

from ironkv.config import access
from ironkv.config.settings import Settings
from ironkv.config.validation import keys
from ironkv.modules.shards.cli.shard_requirements import NodeAccess, access_differences
from tests.support.virtual_cluster import Cluster
from tests.support.virtual_shards import Shard, Shards

DIFFERENT: dict[str, Any] = {
    "server.requirepass": "another-password",
    "server.previous_requirepass": "an old password",
    "server.protected_mode": False,
    "server.enable_debug_command": "yes",
    "server.unixsocketperm": "777",
    "cluster.secret": "another secret",
    "cluster.previous_secret": "an old secret",
    "cluster.allow_insecure": False,
    "tls.port": 1,
    "tls.ca_cert_file": "/no such file",
    "tls.auth_clients": "no",
    "tls.min_version": "TLSv1.3",
    "tls.cluster": True,
    "http.token": "another token",
    "http.previous_token": "an old token",
    "http.tls": False,
    "server.sentinel_discovery": "open",
    "archive.url": "file:///another/archive",
    "archive.uploader": "external",
    "archive.keep_days": 1,
    "archive.snapshot_every_s": 60,
    "archive.interval_ms": 50,
    "archive.recipients": "another recipient",
    "archive.recipients_file": "/no such file",
}
"""A second value for each access setting."""


def report(shard: Shard, password: str = "") -> list[NodeAccess]:
    reply = shard.ask(f"AUTH default {password or 'any'}", "SHARDS ACCESS")[1]
    assert not password or password not in str(reply)
    return [NodeAccess.of(shard.name, reply)]


def open_all_ports(settings: Settings) -> Settings:
    settings.server.unixsocket = "socket"
    settings.server.requirepass = "a-password"
    settings.http.enabled = settings.http.tls = settings.cluster.allow_insecure = True
    return settings


def test_each_setting_is_compared_unless_it_is_named() -> None:
    assert set(access.access_settings(open_all_ports(Settings()))) == DIFFERENT.keys()
    assert {*keys(Settings)} >= access.UNRELATED | access.OF_ONE_NODE


def test_each_access_setting_must_be_equal(shards: Shards) -> None:
    first = shards.start(1)
    new = shards.start(1)
    open_all_ports(first.leader().settings)
    settings = open_all_ports(new.leader().settings)
    identity = new.leader().links.identity
    ours = report(first, "a-password")
    assert [*access_differences(ours, report(new, "a-password"))] == []
    for key, value in DIFFERENT.items():
        section, _, name = key.partition(".")
        with pytest.MonkeyPatch.context() as patch:
            if key in ("cluster.secret", "cluster.previous_secret"):
                patch.setattr(identity, "saved_secret" if name == "secret" else name, value.encode())
            else:
                patch.setattr(getattr(settings, section), name, value)
            steps = " ".join(access_differences(ours, report(new, settings.server.requirepass)))
        assert ("the user default" if key == "server.previous_requirepass" else key) in steps


def test_new_shard_has_no_token_if_the_first_has_no_console(shards: Shards) -> None:
    first = shards.start(1)
    new = shards.start(1)
    first.leader().settings.http.enabled = False
    new.leader().settings.http.enabled = True
    assert [*access_differences(report(first), report(new))] == []
    new.leader().settings.http.token = "a token"
    (step,) = access_differences(report(first), report(new))
    assert "http.token" in step


def test_password_in_the_log_of_the_first_shard_may_be_a_setting_of_the_new_one(shards: Shards) -> None:
    first = shards.start(1)
    new = shards.start(1)
    first.ask("CONFIG SET requirepass hunter2")
    (step,) = access_differences(report(first, "hunter2"), report(new))
    assert "the user default" in step
    new.leader().settings.server.requirepass = "hunter2"
    assert [*access_differences(report(first, "hunter2"), report(new, "hunter2"))] == []


def test_user_of_the_new_cluster_does_not_inherit_other_rights(shards: Shards) -> None:
    first = shards.start(1)
    new = shards.start(1)
    first.ask("ACL SETUSER ada on >one +@all", "ACL SETUSER bob on >b", "ACL SETUSER only-first")
    new.ask("ACL SETUSER ada on >two", "ACL SETUSER bob on >b", "ACL SETUSER only-new")
    (step,) = access_differences(report(first), report(new))
    assert "the user ada" in step


def test_order_of_authorities_does_not_matter(shards: Shards, tmp_path: Path) -> None:
    one, two = (f"-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n" for text in "AB")
    shard = shards.start(1)
    file = tmp_path / "ca.pem"
    shard.leader().settings.tls.cluster = True
    shard.leader().settings.tls.ca_cert_file = str(file)
    reports = []
    for text in (one + two, f"{two}# a comment\n{one}", one):
        file.write_text(text)
        reports.append(report(shard))
    assert reports[0] == reports[1] != reports[2]


def test_new_shard_keeps_no_user_of_its_file(shards: Shards, monkeypatch: pytest.MonkeyPatch) -> None:
    """The file would apply again once the first shard's empty table has replaced the users."""
    first = shards.start(1)
    without = Cluster._settings

    def with_user(cluster: Cluster, name: str) -> Settings:
        settings = without(cluster, name)
        settings.server.users = "old on nopass ~* +@all"
        return settings

    monkeypatch.setattr(Cluster, "_settings", with_user)
    new = shards.start(1)
    (step,) = access_differences(report(first), report(new))
    assert "Remove the user old" in step
    first.ask("ACL SETUSER ada")
    assert [*access_differences(report(first), report(new))] == []
