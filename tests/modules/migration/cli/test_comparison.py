"""The comparison of the source with the cluster, before the switch."""

from pathlib import Path

import pytest

from ironkv.modules.migration.cli.comparison import ACCEPT, ClientView, access_differences, parse_users
from ironkv.testing import Server
from tests.modules.archive.helpers import ironkv
from tests.modules.migration.source_server import PASSWORD, SERVERS, running_source
from tests.programs import Release


@pytest.mark.parametrize(
    ("source", "cluster", "difference"),
    [
        ("a on #1 ~x ~y resetchannels -@all +set +get", "a on sanitize-payload #2 #1 ~y ~x +get +set", ""),
        ("a on #1 +@write +@read -keys", "a on #1 +@read +@write -keys", ""),
        ("a off #1", "b on #1", ""),
        ("a on #1", "a off #1", "cannot log in"),
        ("a on #1", "a on #2", "different password"),
        ("a on #1", "a on nopass", "different password"),
        ("a on #1 +@read -get", "a on #1 -get +@read", "at the source"),
        ("a on #1 (~x +get) (~y +set)", "a on #1 (~x +set) (~y +get)", "at the source"),
        ("a off", "a on nopass", "needs no password"),
    ],
)
def test_users(source: str, cluster: str, difference: str) -> None:
    views = [ClientView(users=parse_users([f"user {line}".encode()])) for line in (source, cluster)]
    found = "".join(access_differences(*views))
    assert difference in found
    assert bool(found) == bool(difference)


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("release", SERVERS, ids=["redis", "valkey", "redis-7.0"])
def test_the_switch_is_refused_until_access_is_equal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, release: Release
) -> None:
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", PASSWORD)
    settings = "--maxmemory-policy", "allkeys-lru", "--notify-keyspace-events", "Ex"
    with (
        running_source(tmp_path / "redis", *settings, wanted=release) as source,
        source.connect() as theirs,
        Server(parent=tmp_path) as node,
        node.connect() as ours,
    ):
        tool = "migrate", "-p", node.port, f"127.0.0.1:{source.port}"
        user = "ACL", "SETUSER", "app", "on", ">secret", "~app:*", "+set", "+get"
        theirs.call(*user)
        assert ACCEPT in ironkv(*tool, "--mode", "scan", "--finish").err
        said = ironkv(*tool).out
        for words in ("requires a login", "'app' cannot log in", "allkeys-lru", "notify-keyspace-events"):
            assert words in said
        refused = ironkv(*tool, "--finish", "--force")
        assert refused.status == 1
        assert "serves its data without one" in refused.err
        theirs.call("SET", "k", "still writable")

        ours.call(*user)
        ours.call("CONFIG", "SET", "notify-keyspace-events", "xE")
        ours.call("CONFIG", "SET", "requirepass", PASSWORD)
        monkeypatch.setenv("IRONKV_PASSWORD", PASSWORD)
        finished = ironkv(*tool, "--finish")
        assert finished.status == 0, finished.err
        assert "allkeys-lru" in finished.out
        assert "notify-keyspace-events" not in finished.out


@pytest.mark.system
def test_what_the_source_hides_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", PASSWORD)
    with (
        running_source(tmp_path / "redis") as source,
        source.connect() as theirs,
        Server(parent=tmp_path) as node,
    ):
        theirs.call("ACL", "SETUSER", "default", "-acl", "-config")
        tool = "migrate", "-p", node.port, f"127.0.0.1:{source.port}"
        assert ironkv(*tool).out.count("not compared") == 3
        assert ironkv(*tool, "--finish").status == 1
        finished = ironkv(*tool, "--finish", ACCEPT)
        assert finished.status == 0
        assert "accepted: the source requires a login" in finished.out
