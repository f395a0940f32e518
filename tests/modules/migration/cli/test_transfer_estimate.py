"""The estimate before a transfer, and its advice on the source's replica buffer."""

import shlex
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from ironkv.cli.__main__ import main
from ironkv.modules.migration.cli import migration_steps, transfer_estimate
from ironkv.modules.migration.cli.transfer_estimate import (
    MIB,
    BufferLimit,
    advice,
    copy_seconds,
    written_bytes,
)
from ironkv.testing import Server
from tests.modules.migration.source_server import PASSWORD, running_source


def test_eight_million_keys_take_about_seven_minutes() -> None:
    fields = {"db0": "keys=7000000,expires=5", "db12": "keys=1000000,expires=0", "used_memory": "1500000000"}
    assert round(copy_seconds(fields) / 60) == 7


@pytest.mark.parametrize(
    ("limit", "bytes_per_s", "seconds", "value"),
    [
        (BufferLimit(), 50_000, 400, None),
        (BufferLimit(), 2 * MIB, 30, None),
        (BufferLimit(0, 0, 0), 50 * MIB, 400, None),
        (BufferLimit(), MIB // 8, 400, "replica 256mb 100mb 60"),
        (BufferLimit(), 20 * MIB, 10, "replica 400mb 400mb 60"),
        (BufferLimit(0, MIB, 5), MIB, 400, "replica 0 800mb 5"),
        (None, MIB, 400, "replica 800mb 800mb 60"),
    ],
)
def test_advice(limit: BufferLimit | None, bytes_per_s: int, seconds: int, value: str | None) -> None:
    lines = [*advice(limit, bytes_per_s, seconds)]
    assert (shlex.split(lines[-1])[-1] if lines else None) == value


def test_reads_count_only_if_the_source_cannot_tell_them_from_writes() -> None:
    before = {"master_repl_offset": "0", "total_net_input_bytes": "0", "rdb_changes_since_last_save": "0"}
    after = before | {"master_repl_offset": "10", "total_net_input_bytes": "90"}
    assert written_bytes(before, after) == 90, "PUBLISH is replicated, although it changes no key"
    assert written_bytes(before | {"repl_backlog_active": "1"}, after) == 10


@pytest.mark.parametrize(("used_memory", "is_revised"), [(300_000_000, True), (6_000_000_000, False)])
def test_a_copy_that_is_much_slower_than_estimated_gets_new_advice(
    used_memory: int, is_revised: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def copying(keys: int, left_s: int) -> dict[str, str]:
        fields = {"state": "transfer", "keys": keys, "total_keys": 300, "seconds_left": left_s}
        return {f"migration_{name}": str(value) for name, value in fields.items()}

    following = copying(300, -1) | {"migration_state": "following", "migration_link": "up"}
    target = mock.Mock()
    target.name = ""
    target.status.side_effect = [
        copying(0, -1),
        copying(1, 9_000),
        copying(150, 150),
        copying(225, 75),
        following,
    ]
    primary = mock.MagicMock()
    redis = primary.access.connect().__enter__()
    redis.call.side_effect = [b"used_memory:%d" % used_memory, b"total_net_input_bytes:%d" % MIB]
    monkeypatch.setattr(transfer_estimate, "time", mock.Mock(monotonic=iter((0, 1)).__next__))
    monkeypatch.setattr(migration_steps, "time", mock.Mock(monotonic=lambda: 0))
    migration_steps._show_progress([(target, primary)])
    printed = capsys.readouterr().out
    assert printed.count("about 5 minutes") == printed.count('"replica 600mb 600mb 60"') == int(is_revised)


@pytest.mark.system
def test_tool_names_a_setting_that_redis_accepts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with running_source(tmp_path / "redis") as source, source.connect() as redis, Server() as server:
        redis.call("SET", "k", "v")
        redis.call("CONFIG", "SET", "client-output-buffer-limit", "replica 0 8mb 7")
        one_busy_second = SimpleNamespace(
            monotonic=iter((0, 1)).__next__, sleep=lambda _: redis.call("SET", "k", "v" * 100_000)
        )
        monkeypatch.setattr(transfer_estimate, "time", one_busy_second)
        monkeypatch.setattr(transfer_estimate, "KEYS_PER_S", 1 / 420)
        monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", PASSWORD)
        assert main(["migrate", "-p", str(server.port), f"redis://127.0.0.1:{source.port}"]) == 0
        *_, duration, _, remedy = capsys.readouterr().out.partition("migrating from")[0].splitlines()
        assert duration.endswith("about 7 minutes")
        assert remedy.endswith('"replica 0 81mb 7"')
        assert redis.call(*shlex.split(remedy)) == "OK"
