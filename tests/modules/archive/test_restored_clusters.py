"""Clusters that are restored or recovered, and continue under the same URL: their folders, and the choice."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import pytest

from ironkv.modules.archive.store import maintenance
from ironkv.modules.archive.store.bucket import Bucket
from ironkv.modules.archive.store.maintenance import RetentionPolicy
from ironkv.testing import Cluster, Server
from tests.modules.archive.helpers import (
    at_owner,
    catch_up,
    ironkv,
    mark_of,
    restore,
    start_uploader,
    state_of,
    uploader_of,
)
from tests.support.archives import now_ms, wait_until_uploaded
from tests.support.restores import histories_of, once, replace_data, restored, write

pytestmark = pytest.mark.system


class Pair(NamedTuple):
    """An archive whose cluster was set back to before a mistake, and the nodes of both histories."""

    path: Path
    old: Server
    new: Server
    fork: int
    before_ms: int
    """A time at which the old history was in use."""


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    path = tmp_path_factory.mktemp("histories") / "archive"
    url = f"file://{path}"
    with Server() as old, Server() as new:
        write(url, old, "good")
        fork = state_of(old).index
        before_ms = now_ms(old)
        write(url, old, "mistake")
        replace_data(new, url, "--at", fork)
        write(url, new, "repaired")
        yield Pair(path, old, new, fork, before_ms)


@pytest.fixture
def url(original: Pair, tmp_path: Path) -> str:
    return f"file://{shutil.copytree(original.path, tmp_path / 'archive')}"


def test_restore_takes_the_history_that_was_in_use(original: Pair, url: str, tmp_path: Path) -> None:
    old, new = histories_of(url)
    assert (old["url"], new["url"]) == (url, f"{url}/histories/{new['cluster_id']}")
    assert (new["restored_from"]["cluster_id"], new["restored_from"]["index"]) == (
        old["cluster_id"],
        original.fork,
    )
    into = tmp_path / "new"
    assert restored(url, into) == b"repaired"
    assert restored(url, into, "--at", original.before_ms) == b"good"
    assert restored(url, into, "--history", old["cluster_id"]) == b"mistake"
    assert "has no history 1" in restore(url, into, "--history", "1").err
    assert ironkv("archive", "verify", url, "-q").out.count(": ok;") == 2


@pytest.mark.sweep
@pytest.mark.smoke
@pytest.mark.parametrize("is_idle", [True, False])
def test_histories_side_by_side_need_a_choice(
    original: Pair, url: str, tmp_path: Path, is_idle: bool
) -> None:
    if is_idle:
        once(url, original.old)
    else:
        at_owner(original.old.access, "SET", "b", "later")
        with closing(uploader_of(url, original.old)) as uploader:
            catch_up(uploader)
    refused = restore(url, tmp_path / "new")
    assert (refused.status, "at the same time: choose one with --history" in refused.err) == (1, True)
    assert all(f"history {each['cluster_id']}: " in refused.err for each in histories_of(url))
    assert not (tmp_path / "new").exists()


def test_retention_leaves_other_histories_and_delete_leaves_all_but_one(
    original: Pair, url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def objects_of_old() -> set[str]:
        return {name for name in Bucket(url).sizes() if not name.startswith("histories/")}

    before = objects_of_old()
    monkeypatch.setattr(maintenance, "DAY_MS", 0)
    with closing(uploader_of(url, original.new, RetentionPolicy(0, keep_days=1))) as uploader:
        for _ in range(3):
            at_owner(original.new.access, "INCR", "b")
            catch_up(uploader)
            assert uploader.maintenance.do_chores(1 << 42) == []
    old, new = histories_of(url)
    assert new["ranges"][0]["from"]["index"] > original.fork + 2
    assert objects_of_old() == before
    assert ironkv("archive", "delete", url, "--history", old["cluster_id"], "--yes").status == 0
    assert objects_of_old() == set()
    assert restored(url, tmp_path / "new") == b"repaired"
    assert "was not restored from it" in ironkv("archive", url, "-p", original.old.port, "--once").err


@pytest.mark.parametrize("below", ["eu", "log", "snapshots", "shards", "histories", "a/b"])
def test_archive_below_another_prefix_breaks_neither(
    original: Pair, url: str, tmp_path: Path, below: str
) -> None:
    before = histories_of(url)
    shutil.copytree(original.path, tmp_path / "archive" / below, dirs_exist_ok=True)
    assert histories_of(url) == before
    assert restored(url, tmp_path / "new") == b"repaired"
    once(f"file://{tmp_path}", original.new)  # a third archive, above both


@pytest.mark.parametrize("is_busy", [False, True])
def test_emptied_bucket_is_an_error_until_it_is_forgotten(
    original: Pair, url: str, tmp_path: Path, is_busy: bool
) -> None:
    node = original.old if is_busy else original.new
    with closing(uploader_of(url, node)) as uploader:
        catch_up(uploader)
        shutil.rmtree(tmp_path / "archive")
        if is_busy:  # the uploader writes a segment, and ends before it has noticed anything
            at_owner(node.access, "INCR", "c")
            catch_up(uploader)
    once(url, node)  # a new process, to which only the node can tell what the archive had
    assert f"{url} was emptied" in ironkv("doctor", "-p", node.port).out
    assert restore(url, tmp_path / "new").json["digest"] == state_of(node).digest.hex()
    assert ironkv("archive", "forget", url, "-p", node.port).status == 0
    once(url, node)
    assert f"{url} was emptied" not in ironkv("doctor", "-p", node.port).out


@pytest.fixture(autouse=True)
def forgetting(request: pytest.FixtureRequest) -> Iterator[None]:
    yield
    if "original" in request.fixturenames:
        pair = request.getfixturevalue("original")
        for node in (pair.old, pair.new):
            while name := mark_of(node).get("name"):
                at_owner(node.access, "IRONKV", "FORGET-ARCHIVE", name)


@pytest.mark.slow
def test_uploader_follows_a_node_through_a_backup_file_and_a_recovery(tmp_path: Path) -> None:
    """The cluster between the two is never archived, and the last one is accepted for its grandparent."""
    url = f"file://{tmp_path}/archive"
    with Cluster(1, settings={"cluster": {"enabled": True}}) as cluster:
        node = cluster.wait_for_leader()
        uploader = start_uploader(url, [node], tmp_path / "log", "--interval=0.05")
        try:
            name = at_owner(node.access, "CONFIG", "GET", "cluster.name")[1].decode()
            at_owner(node.access, "SET", "a", "first")
            wait_until_uploaded(node)
            assert ironkv("backup", tmp_path / "file", "-p", node.port).status == 0
            node.kill()
            shutil.rmtree(node.data_dir)
            assert restore(str(tmp_path / "file"), tmp_path / "between", "--joinable").json
            words = "--into", node.data_dir, "--cluster", name, "--yes"
            assert ironkv("recover", tmp_path / "between", *words).status == 0
            node.start()
            at_owner(cluster.wait_for_leader().access, "SET", "a", "last")
            wait_until_uploaded(node)
        finally:
            uploader.kill()
            uploader.wait()
    assert restored(url, tmp_path / "new") == b"last"
