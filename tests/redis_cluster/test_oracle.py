"""The short comparison with a Redis Cluster, and the tools and libraries that need real shards."""

import io
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.state.rdb import file
from tests.modules.migration.source_server import PASSWORD
from tests.programs import REDIS
from tests.redis_cluster.cases import TAGS
from tests.redis_cluster.comparison import Comparison
from tests.redis_cluster.differences import DIFFERENCES, FOLLOWERS_READ
from tests.redis_cluster.sides import SHARDS, Side, Target, running_redis, running_shards
from tests.state.commands.wire import meaning

MANUAL = Path(__file__).parents[2] / "ironkv/modules/shards/README.md"
ABOUT_SLOTS = ("EVAL", "GET", "MGET", "SCRIPT|LOAD", "SET", "SPUBLISH", "WATCH", "XREAD")
"""Rows that get more cases."""


@pytest.fixture
def sides(tmp_path: Path) -> Iterator[tuple[Side, Side]]:
    with running_redis(tmp_path) as theirs, running_shards() as ours:
        yield ours, theirs


@pytest.mark.system
@pytest.mark.slow
def test_shards_answer_as_a_redis_cluster_does(sides: tuple[Side, Side], tmp_path: Path) -> None:
    """This is one test, because starting the eight servers takes longer than all the rest."""
    ours, theirs = sides
    _check_backup(ours, tmp_path)
    _check_parameters(ours, theirs)
    comparison = Comparison(ours, theirs)
    some = [row for row in comparison.rows if row.name in ABOUT_SLOTS]
    mismatches = [*comparison.mismatches(comparison.rows, 1, 2), *comparison.mismatches(some, 2, 20)]
    assert not mismatches, "\n".join(map(str, mismatches))


def _check_backup(ours: Side, path: Path) -> None:
    keys = [TAGS[shard][0] + b"saved" for shard in SHARDS]
    for shard, key in enumerate(keys):
        ours.change(shard, [[b"SET", key, b"1"]])
    cli = REDIS.require().program("cli")
    words = [cli, "-a", PASSWORD, "--cluster", "backup", f"127.0.0.1:{ours.ports[0][0]}", str(path)]
    done = subprocess.run(words, capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr
    saved = [each.key for rdb in path.glob("*.rdb") for each in file.read(io.BytesIO(rdb.read_bytes()))]
    assert sorted(saved) == sorted(keys)
    for shard in SHARDS:
        ours.change(shard, [[b"FLUSHALL"]])
        ours.wait_for_replica(shard)


def _check_parameters(ours: Side, theirs: Side) -> None:
    request = [b"CONFIG", b"GET", b"cluster-*"]
    (our_reply,) = ours.ask(Target(0, proto=3), [request])
    (their_reply,) = theirs.ask(Target(0, proto=3), [request])
    missing = meaning(their_reply).keys() - meaning(our_reply).keys()
    assert not [name for name in missing if not name.startswith(b"cluster-slot-migration-")]
    assert meaning(our_reply)[b"cluster-require-full-coverage"] == b"no"


def test_each_intended_difference_is_documented() -> None:
    text = MANUAL.read_text()
    assert [name for name in (FOLLOWERS_READ, *DIFFERENCES) if f"- **{name}" not in text] == []
