"""Change feeds on real nodes: the guide's examples, the command line, and the short campaign."""

import contextlib
import json
import re
import select
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.cli.__main__ import main
from ironkv.modules.feeds import client as change_feeds
from ironkv.modules.feeds.client import FeedInfo
from ironkv.state.slots import SLOTS, slot_of
from ironkv.testing import Cluster, wait_for
from tests.modules.feeds import campaign
from tests.support.shard_directories import settings as shard_settings

pytestmark = pytest.mark.system

GUIDE = Path(__file__).parents[3] / "docs/change-feed.md"
EXAMPLES = dict(re.findall(r"```python\n# (\S+)\n(.*?)```", GUIDE.read_text(), re.DOTALL))


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, settings={"http": {"enabled": True}}) as started:
        with contextlib.closing(campaign.AnyNode(started)) as client:
            client.ask([[b"CHANGEFEED", b"DROP", b"none"]])  # is repeated until the feature level has risen
        yield started


@contextlib.contextmanager
def example(name: str, cluster: Cluster, directory: Path) -> Iterator[Callable[[], str]]:
    """Run an example of the guide. Yield a function that returns the next line of its output."""
    command = [sys.executable, "-c", EXAMPLES[name], f"redis://127.0.0.1:{cluster.nodes[0].port}"]
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, bufsize=0) as process:

        def line() -> str:
            assert process.stdout is not None
            assert select.select([process.stdout], [], [], 30)[0], "the example prints nothing"
            return process.stdout.readline().decode().strip()

        try:
            yield line
        finally:
            process.kill()


def last_id(cluster: Cluster, stream: bytes) -> str:
    listed = cluster.write("CHANGEFEED", "LIST")
    assert isinstance(listed, list)
    return next(each.last_id for each in map(FeedInfo.from_reply, listed) if each.stream == stream).decode()


def test_example_of_a_copy_in_sqlite(cluster: Cluster, tmp_path: Path) -> None:
    cluster.write("HSET", "user:1", "name", "Ada")
    with example("sqlite_copy.py", cluster, tmp_path) as line:
        assert line() == "{'user:1': 'Ada'}"
        cluster.write("RENAME", "user:1", "user:2")
        assert line() == "{'user:2': 'Ada'}"
    cluster.write("HSET", "user:3", "name", "Bo", "large", "x" * 5_000)
    cluster.write("DEL", "user-changes")
    with example("sqlite_copy.py", cluster, tmp_path) as line:
        assert line() == "{'user:2': 'Ada', 'user:3': 'Bo'}"
        cluster.write("HSET", "user:3", "name", "Cy")
        assert line() == "{'user:2': 'Ada', 'user:3': 'Cy'}"
    cluster.write("HSET", "user:3", "name", "Di")
    cluster.write("SET", "user:3", "no longer a hash")
    with example("sqlite_copy.py", cluster, tmp_path) as line:
        assert [line(), line()] == ["{'user:2': 'Ada', 'user:3': None}", "{'user:2': 'Ada'}"]


def test_example_of_a_timer(cluster: Cluster, tmp_path: Path) -> None:
    with example("timers.py", cluster, tmp_path) as line:
        assert line() == "ready"
        cluster.write("SET", "reservation:1", "paid", "PX", 60_000)
        cluster.write("DEL", "reservation:1")
        cluster.write("SET", "reservation:2", "seat-12", "PX", 10)
        assert line() == "released seat-12"
    assert cluster.write("SMEMBERS", "free-seats") == [b"seat-12"]


def test_example_of_a_watcher_that_continues(cluster: Cluster, tmp_path: Path) -> None:
    cluster.write("SET", "config:a", 1)
    position = tmp_path / "position"
    with example("watcher.py", cluster, tmp_path) as line:
        assert line() == "all settings: {'config:a': '1'}"
        wait_for(lambda: position.exists() and position.read_text(), "the position is saved")
    cluster.write("SET", "config:b", 2)
    cluster.write("DEL", "config:a")
    with example("watcher.py", cluster, tmp_path) as line:
        assert [line(), line()] == ["config:b = 2", "config:a = None"]


@pytest.mark.smoke
def test_watch_prints_changes_and_gaps(cluster: Cluster, capsys: pytest.CaptureFixture[str]) -> None:
    watch = ["watch", "w:", "--port", str(cluster.nodes[0].port)]
    assert main(watch) != 0
    assert "CHANGEFEED CREATE changes:w: PREFIX w:" in capsys.readouterr().err
    cluster.write("CHANGEFEED", "CREATE", "w", "PREFIX", "w:", "MAXLEN", 2, "VALUES", 9)
    watch += ["--after", last_id(cluster, b"w"), "--count", "2"]
    cluster.write("SET", "w:1", "a")
    cluster.write("HSET", "w:2", "f", "b")
    assert main(watch) == 0
    assert [line.split()[1:] for line in capsys.readouterr().out.splitlines()] == [
        ["set", "w:1", "a"],
        ["hset", "w:2", "f=b"],
    ]
    cluster.write("DEL", "w:1")
    assert main([*watch, "--json"]) == 0
    gap, changed, deleted = map(json.loads, capsys.readouterr().out.splitlines())
    assert (gap["gap"], changed["fields"], deleted["type"]) == (True, {"f": "b"}, "none")


@pytest.mark.smoke
def test_a_reader_from_0_0_reports_only_later_gaps(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_feeds, "BLOCK_MS", 1)
    cluster.write("CHANGEFEED", "CREATE", "whole", "PREFIX", "o:", "MAXLEN", 1)
    with ClusterClient(Access("127.0.0.1", cluster.nodes[0].port), any_node=True) as client:
        feed = next(each for each in change_feeds.list_feeds(client) if each.stream == b"whole")
        early, late = (change_feeds.FeedReader(client, feed, b"0-0") for _ in range(2))
        assert early.read() == []
        cluster.write("SET", "o:1", "a")
        assert [type(found) for found in late.read()] == [change_feeds.FeedRecord]
        cluster.write("MSET", "o:2", "b", "o:3", "c")
        for reader in (early, late):
            assert [type(found) for found in reader.read()] == [change_feeds.Gap, change_feeds.FeedRecord]


def test_a_metric_counts_the_records_that_a_group_has_missed(cluster: Cluster) -> None:
    cluster.write("CHANGEFEED", "CREATE", "metered", "PREFIX", "m:", "MAXLEN", 1)
    cluster.write("XGROUP", "CREATE", "metered", "slow", "$")
    cluster.write("MSET", "m:1", "a", "m:2", "b", "m:3", "c")

    def metrics() -> str:
        with urllib.request.urlopen(
            f"http://127.0.0.1:{cluster.nodes[0].settings.http_port}/metrics"
        ) as reply:
            return str(reply.read().decode())

    line = 'ironkv_changefeed_missed_records_total{db="0",stream="metered"} 2'
    wait_for(lambda: line in metrics(), "the metric")


@pytest.mark.nightly
def test_the_commands_for_shards_respect_rules(capsys: pytest.CaptureFixture[str]) -> None:
    with Cluster(1, settings=shard_settings("a")) as a, Cluster(1, settings=shard_settings("b")) as b:
        at = ["-u", a.nodes[0].url, "--yes"]
        add = ["shards", "add", b.nodes[0].address, *at]
        a.write("CHANGEFEED", "CREATE", "{a}feed", "PREFIX", "k", "MAXLEN", 9)
        assert main(add) == 1
        assert "Drop the change feed {a}feed" in capsys.readouterr().err
        a.write("CHANGEFEED", "DROP", "{a}feed")
        a.write("CHANGEFEED", "CREATE", "{a}feed", "PREFIX", "{a}k", "MAXLEN", 9)
        assert main(add) == 0
        assert slot_of(b"a") > SLOTS // 2, "a rebalance without the rule would move its slot"
        assert main(["shards", "rebalance", *at]) == 0
        assert main(["shards", "move", str(slot_of(b"a")), "--to", "b", *at]) == 1
        assert "has the change feed {a}feed" in capsys.readouterr().err
        after = last_id(a, b"{a}feed")
        a.write("SET", "{a}k", "v")
        assert main(["watch", "{a}k", "-u", b.nodes[0].url, "--after", after, "--count", "1"]) == 0
        assert "{a}k" in capsys.readouterr().out


def test_trap_8_a_restore_keeps_the_rule_and_a_reader_that_is_ahead_sees_a_gap(
    cluster: Cluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster.write("CHANGEFEED", "CREATE", "restored-feed", "PREFIX", "r:", "MAXLEN", 9)
    cluster.write("SET", "r:1", "kept")
    kept_id = last_id(cluster, b"restored-feed")
    file = str(tmp_path / "backup")
    assert main(["backup", file, "--port", str(cluster.nodes[0].port)]) == 0
    cluster.write("SET", "r:1", "undone")
    undone_id = last_id(cluster, b"restored-feed")
    with contextlib.closing(Cluster(1, parent=tmp_path, settings={"cluster": {"name": "new"}})) as new:
        node = new.nodes[0]
        assert main(["restore", file, "--cluster", "new", "--into", f"{node.id}={node.data_dir}"]) == 0
        assert main(["verify", str(node.data_dir)]) == 0
        assert main(["dump", str(node.data_dir)]) == 0
        assert "restored-feed" in capsys.readouterr().out
        new.start()
        assert last_id(new, b"restored-feed") == kept_id
        watch = [
            sys.executable,
            "-m",
            "ironkv.cli",
            "watch",
            "r:",
            "--port",
            str(node.port),
            "--after",
            undone_id,
        ]
        with subprocess.Popen(watch, stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout is not None
            has_printed = select.select([process.stdout], [], [], 30)[0]
            line = process.stdout.readline() if has_printed else ""
            process.kill()
        assert line == f"! changes were missed between {undone_id} and {kept_id}\n"


@pytest.mark.nightly
def test_copies_and_timers_under_kills(tmp_path: Path) -> None:
    campaign.run(tmp_path, kills=2, timers=1_000)
