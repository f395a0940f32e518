"""`--reset-time`: the new cluster has the time of this machine, and keys keep their remaining time."""

from pathlib import Path
from typing import Any

import pytest

from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.system import clock
from tests.cli.conftest import STAMP_MS, Builder, fill
from tests.modules.archive.helpers import Ran, ironkv
from tests.state.commands.local import Local
from tests.support.shard_directories import Log, backup_of

pytestmark = pytest.mark.system

DAY_MS = 86_400_000
READS = [
    "PTTL soon", "PTTL later", "PTTL text", "GET gone", "HGETALL hash", "HPTTL hash FIELDS 2 a b",
    "EXISTS emptied", "XPENDING stream g - + 9", "XINFO CONSUMERS stream g", "XRANGE stream - +",
    "LRANGE list 0 -1", "SELECT 3", "PTTL soon",
]  # fmt: skip


def reset_at(now_ms: int, *words: object) -> Ran:
    with clock.injected(clock.SYSTEM._replace(wall_s=lambda: now_ms / 1000)):
        return ironkv(*words, "--cluster", "new", "--reset-time")


def seen_in(directory: Path) -> tuple[int, list[Any]]:
    """Return the time of a directory, and the replies to `READS` then and after two later purges."""
    with OfflineNode(directory) as node:
        keyspace = node.state().keyspace
    stamp_ms = keyspace.stamp_ms
    replies: list[Any] = []
    for later_ms in (0, 3_000, 20_000):
        local = Local(stamp_ms + later_ms)
        local.keyspace = keyspace
        if later_ms:
            keyspace.advance(stamp_ms + later_ms)
            replies.append(keyspace.purge(100))
        replies += [local.ask(line.encode().split()) for line in READS]
    return stamp_ms, replies


@pytest.mark.parametrize("tool", ["recover", "restore"])
def test_only_the_time_changes(tmp_path: Path, tool: str) -> None:
    log = Log(tmp_path / "data")
    fill(log, 2)
    log.write("XREADGROUP GROUP g c STREAMS stream >", "XGROUP CREATECONSUMER stream g never")
    log.write("HPEXPIRE hash 9000 FIELDS 1 a", "HPEXPIRE hash 1 FIELDS 1 b", "COPY soon soon DB 3")
    log.write("SET gone x PX 1", "HSETEX emptied PX 1 FIELDS 1 f v", "HSET packed f v")
    log.write("SET last x")
    old = log.stop()
    new = tmp_path / "new"
    now_ms = STAMP_MS - DAY_MS
    if tool == "recover":
        ran = reset_at(now_ms, "recover", old, "--into", new, "--yes", "--json")
        assert ran.json["seconds set back"] == (DAY_MS + log.index) / 1000
    else:
        (tmp_path / "backup").write_bytes(backup_of(log, log.index, tmp_path))
        assert reset_at(now_ms, "restore", tmp_path / "backup", f"--into=n1={new}").status == 0
    assert seen_in(new) == (now_ms, seen_in(old)[1])


def test_recover_makes_no_cluster_if_the_time_is_not_ahead(builder: Builder, tmp_path: Path) -> None:
    builder.write("SET a 1")
    ran = reset_at(STAMP_MS + DAY_MS, "recover", builder.stop(), "--into", tmp_path / "new", "--yes")
    assert ran.status == 1
    assert "is not ahead" in ran.err
    assert not (tmp_path / "new").exists()
