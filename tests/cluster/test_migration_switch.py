"""The switch of a migration beside other operators, and a restore of a state from before the switch."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.client.connection import ErrorReply
from ironkv.cli.online import migration_steps, source_fence
from ironkv.testing import Server
from tests.admin.archive.helpers import Ran, ironkv
from tests.cli.test_shard_directories import state_of
from tests.features.migration.source_server import PASSWORD, SourceServer, running_source


@pytest.fixture
def source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SourceServer]:
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", PASSWORD)
    with running_source(tmp_path / "redis") as running:
        yield running


def test_second_switch_is_refused_and_a_restore_does_not_follow_the_source(
    source: SourceServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wait_until_equal = migration_steps._wait_until_equal
    second: list[Ran] = []

    def with_second_switch(followers: Any) -> None:
        monkeypatch.setattr(migration_steps, "_wait_until_equal", wait_until_equal)
        second.append(ironkv("migrate", "-p", node.port, "--finish"))
        wait_until_equal(followers)

    with Server(parent=tmp_path) as node, source.connect() as client:
        client.call("SET", "a", "x")
        assert ironkv("migrate", "-p", node.port, f"127.0.0.1:{source.port}").status == 0
        assert ironkv("backup", "-p", node.port, tmp_path / "backup").status == 0

        monkeypatch.setattr(migration_steps, "_wait_until_equal", with_second_switch)
        first = ironkv("migrate", "-p", node.port, "--finish")
        with pytest.raises(ErrorReply, match="NOREPLICAS"):
            client.call("SET", "lost", 1)
        assert (first.status, second[0].status) == (0, 1)
        assert "another `ironkv migrate`" in second[0].err

    restored = ironkv("restore", tmp_path / "backup", "--cluster", "new", "--into", f"n={tmp_path / 'new'}")
    keyspace = state_of(tmp_path / "new")
    assert (keyspace.migration, keyspace.database(0).find(b"a")) == (None, b"x")
    assert "does not follow" in restored.err


def test_abort_is_refused_during_a_switch_and_reports_a_fence(
    source: SourceServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wait_until_equal = migration_steps._wait_until_equal
    aborts: list[Ran] = []

    def with_abort(followers: Any) -> None:
        wait_until_equal(followers)
        aborts.append(ironkv("migrate", "-p", node.port, "--abort"))

    with Server(parent=tmp_path) as node, source.connect() as client, node.connect() as ours:
        client.call("SET", "a", "x")
        assert ironkv("migrate", "-p", node.port, f"127.0.0.1:{source.port}").status == 0
        monkeypatch.setattr(migration_steps, "_wait_until_equal", with_abort)
        assert ironkv("migrate", "-p", node.port, "--finish").status == 0
        assert ours.call("GET", "a") == b"x"
        assert "another `ironkv migrate`" in aborts[0].err

        ours.call("FLUSHALL")
        assert ironkv("migrate", "-p", node.port, f"127.0.0.1:{source.port}").status == 0
        assert "--release-source" in ironkv("migrate", "-p", node.port, "--abort").out


def test_writes_after_an_early_end_of_the_pause_arrive(
    source: SourceServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    check_unchanged = migration_steps._check_unchanged
    releases: list[Ran] = []
    address = f"127.0.0.1:{source.port}"

    def with_unpause(pairs: Any) -> None:
        check_unchanged(pairs)
        releases.append(ironkv("migrate", "--release-source", address))
        client.call("CLIENT", "UNPAUSE")
        client.call("EVAL", "for i = 1, 20000 do redis.call('SET', i, 1) end", 0)

    with Server(parent=tmp_path) as node, source.connect() as client, node.connect() as ours:
        assert ironkv("migrate", "-p", node.port, address).status == 0
        monkeypatch.setattr(migration_steps, "_check_unchanged", with_unpause)
        assert ironkv("migrate", "-p", node.port, "--finish").status == 0
        assert ours.call("DBSIZE") == 20_000
        assert "another `ironkv migrate`" in releases[0].err


@pytest.mark.nightly
def test_no_file_is_made_of_a_part_of_the_keys(source: SourceServer, tmp_path: Path) -> None:
    with Server(parent=tmp_path) as node, source.connect() as client, node.connect() as ours:
        client.pipeline([["SET", number, 1] for number in range(1_000)])
        client.call("CONFIG", "SET", "rdb-key-save-delay", 100_000)
        ours.call("IRONKV", "FOLLOW", "127.0.0.1", source.port, "AUTH", "default", PASSWORD)
        with pytest.raises(ErrorReply, match="LOADING"):
            ours.call("SYNC")
        node.stop()
        assert "does not have all keys" in ironkv("export", node.data_dir, tmp_path / "dump.rdb").err


def test_failed_switch_leaves_the_fence_of_an_earlier_one(source: SourceServer) -> None:
    with source.connect() as client:
        source_fence.SourceFence(client).refuse()
        with pytest.raises(TimeoutError), source_fence.raised([source_fence.SourceFence(client)]):
            raise TimeoutError
        with pytest.raises(ErrorReply, match="NOREPLICAS"):
            client.call("SET", "lost", 1)
