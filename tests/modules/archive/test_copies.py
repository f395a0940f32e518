"""Copies of the nodes' disks that have the original's archive, in virtual time."""

import shutil
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from ironkv.modules.archive.store import histories, maintenance, uploader
from ironkv.modules.archive.store.bucket import Bucket, Unavailable
from ironkv.modules.archive.store.objects import Archive, stamp_of
from ironkv.modules.archive.store.source import WrongCluster
from ironkv.modules.archive.store.uploader import Uploader
from ironkv.storage import archive_evidence
from tests.modules.archive.helpers import catch_up, ironkv, restore
from tests.support.archive_copies import NO_TAIL, LeaderSource, Shop
from tests.support.archive_copies import make as make
from tests.support.archive_copies import shop as shop
from tests.support.virtual_cluster import Maker

pytestmark = pytest.mark.system


def start_copy_after_orders(shop: Shop) -> None:
    shop.copy_disks()
    shop.write("order", 3)
    shop.upload()
    shop.swap()


@pytest.mark.smoke
def test_refusal_outlasts_forget_trimming_and_restarts(shop: Shop) -> None:
    start_copy_after_orders(shop)
    before = shop.objects()
    for _ in range(2):
        with pytest.raises(WrongCluster, match=r"needs a new prefix .* `ironkv recover`"):
            shop.upload()
        shop.call("IRONKV", "FORGET-ARCHIVE", shop.url)
        shop.write("staging", 10)
        shop.trim()
        with shop.stopped():
            pass
    (added,) = shop.objects().items() - before.items()
    assert added[0].startswith("refusals/")
    shop.upload(f"{shop.url}-staging")
    assert ironkv("archive", "accept", shop.url, "--history", *shop.histories()).status == 0
    assert shop.objects() == before
    assert shop.restored() == b"order"


def refuse_original(shop: Shop) -> None:
    """Start the copy first, so that it continues the folder. The original runs in the end."""
    shop.copy_disks()
    shop.swap()
    shop.write("staging", 10)
    shop.upload()
    shop.swap()
    shop.write("order", 3)
    with pytest.raises(WrongCluster, match="If these nodes are the original"):
        shop.upload()


def test_refusal_is_reported_and_needs_a_choice(shop: Shop) -> None:
    refuse_original(shop)
    verified = ironkv("archive", "verify", shop.url, "-q")
    assert (verified.status, "was refused" in verified.out) == (70, True)
    assert shop.restored_by_choice() == {b"staging"}
    assert ironkv("archive", "delete", shop.url, "--history", *shop.histories(), "--yes").status == 0
    shop.upload()
    assert shop.restored() == b"order"


def test_retention_deletes_nothing_after_a_refusal(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(maintenance, "DAY_MS", 0)
    refuse_original(shop)
    shop.swap()
    snapshots = {name for name in shop.objects() if name.startswith("snapshots/")}
    with closing(shop.uploader()) as copy:
        for _ in range(2):
            catch_up(copy)
            assert copy.maintenance.do_chores(1 << 42) == []
    assert snapshots < {name for name in shop.objects() if name.startswith("snapshots/")}


def begin_anew_behind_a_copy(shop: Shop) -> None:
    """Let the original begin the folder anew, at an earlier entry and time than the copy has archived."""
    shop.copy_disks()
    shop.write("staging", 10)
    shop.swap()  # both have begun one term since the copy
    shop.write("order", 3)
    shop.upload(f"{shop.url}-anew")
    shop.swap()
    for _ in range(2):
        shop.write("staging")
        shop.upload()
    shutil.move(shop.path / "archive", shop.path / "of-copy")
    shutil.move(shop.path / "archive-anew", shop.path / "archive")


def test_earlier_end_than_a_copy_has_reached_proves_nothing(shop: Shop) -> None:
    begin_anew_behind_a_copy(shop)
    shop.upload()
    assert shop.restored_by_choice() == {b"order", b"staging"}


def test_entries_of_a_copy_behind_a_snapshot_are_not_restored(shop: Shop) -> None:
    begin_anew_behind_a_copy(shop)
    archive = Archive(Bucket(shop.url))
    end = archive.catalog().end
    assert end is not None
    own, *later = LeaderSource(shop.cluster).read(end.entry).entries
    archive.put_entries(end, stamp_of(own), later)  # the uploader itself would refuse them
    verified = ironkv("archive", "verify", shop.url, "-q")
    assert (verified.status, "diverged copy" in verified.out) == (70, True)
    assert "diverged copy" in restore(shop.url, shop.path / "new").err
    assert shop.restored("--at", end.entry) == b"order"


@pytest.mark.parametrize("was_running", [False, True])
def test_maintenance_leaves_a_folder_without_proof_alone(shop: Shop, was_running: bool) -> None:
    with closing(shop.uploader()) as running:
        if was_running:
            catch_up(running)
        shop.copy_disks()
        shop.swap()
        shop.write("other", 3)
        shop.upload()
        shop.swap()
        shop.write("own", 10)
        shop.trim()
        before = shop.objects()
        if not was_running:
            running.upload()  # this decides on a branch, which only the next round enters
        assert running.maintenance.do_chores(1 << 42) == []
    assert {name: size for name, size in shop.objects().items() if "branches/" not in name} == before


def test_refused_copy_does_not_mark_the_folder_as_encrypted(shop: Shop) -> None:
    start_copy_after_orders(shop)
    with closing(shop.uploader()) as copy:
        copy.archive.recipients = ["a key"]
        with pytest.raises(WrongCluster):
            copy.upload()
    shop.swap()
    shop.upload()


@pytest.mark.sweep
@pytest.mark.smoke
@pytest.mark.parametrize("writes", [3, 10], ids=["trimmed just to the end", "trimmed beyond the end"])
def test_copy_that_cannot_be_compared_gets_a_history_of_its_own(shop: Shop, writes: int) -> None:
    start_copy_after_orders(shop)
    before = shop.objects()
    shop.write("staging", writes)
    shop.trim()
    for _ in range(2):
        shop.write("staging")
        shop.upload()
    assert {name: size for name, size in shop.objects().items() if "branches/" not in name} == before
    assert len(shop.histories()) == 2
    assert shop.restored_by_choice() == {b"order", b"staging"}
    assert ironkv("archive", "verify", shop.url, "-q").out.count(": ok;") == 2
    assert ironkv("archive", "delete", shop.url, "--history", shop.histories()[0], "--yes").status == 0
    shop.write("last")
    shop.upload()
    assert shop.restored() == b"last"


def test_copy_that_wrote_first_is_not_taken_for_the_original(shop: Shop) -> None:
    shop.copy_disks()
    shop.write("staging", 10)
    shop.swap()  # both have begun one term since the copy
    shop.write("order", 3)
    shop.upload()
    shop.swap()
    shop.upload()
    assert shop.restored_by_choice() == {b"order", b"staging"}


def test_idle_original_leaves_a_folder_that_a_copy_has_continued(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(uploader, "TRUSTED_S", -1.0)
    with closing(shop.uploader()) as original:
        catch_up(original)
        shop.copy_disks()
        shop.swap()
        shop.write("staging", 3)
        shop.upload()
        shop.swap()
        shop.write("order")
        catch_up(original)
    assert ironkv("archive", "verify", shop.url, "-q").status == 0
    assert shop.restored_by_choice() == {b"order", b"staging"}


def fail_one_upload(shop: Shop, *, is_stored: bool) -> None:
    with closing(shop.uploader()) as failing, pytest.MonkeyPatch.context() as patch:
        put = Bucket.put

        def time_out(bucket: Bucket, name: str, data: bytes) -> None:
            if is_stored:
                put(bucket, name, data)
            raise Unavailable("timed out")

        patch.setattr(Bucket, "put", time_out)
        with pytest.raises(Unavailable):
            failing.upload()


@pytest.mark.parametrize("is_stored", [False, True])
def test_original_continues_after_an_outage_a_restart_and_trimming(shop: Shop, is_stored: bool) -> None:
    shop.write("order")
    fail_one_upload(shop, is_stored=is_stored)
    with shop.stopped():
        pass
    shop.write("last", 3)
    shop.trim()
    shop.upload()
    assert len(ironkv("archive", "list", shop.url, "--json").json["gaps"]) == 1
    assert shop.restored() == b"last"


def test_node_that_was_replaced_during_an_outage_continues(make: Maker, tmp_path: Path) -> None:
    shop = Shop(make(snapshot=NO_TAIL), tmp_path)
    cluster = shop.cluster
    shop.write("last", 3)
    shop.trim()
    name = cluster.followers()[0].id
    cluster.crash(name)
    shutil.rmtree(cluster.path / name)
    cluster.boot(name).advance(3000).elect(name)
    shop.upload()
    assert shop.restored() == b"last"


@pytest.mark.parametrize("has_mark", [True, False])
def test_original_without_evidence_resumes(shop: Shop, has_mark: bool) -> None:
    """The node has lost its evidence, and has at most the mark of the archive."""
    shop.cluster.advance(6000)
    if not has_mark:
        shop.call("IRONKV", "FORGET-ARCHIVE", shop.url)
    with shop.stopped():
        (shop.cluster.path / "node1" / archive_evidence.FILE).unlink()
    shop.write("last", 3)
    shop.trim()
    shop.upload()
    assert len(shop.histories()) == (1 if has_mark else 2)
    assert shop.restored("--history", shop.histories()[-1]) == b"last"


def mix(shop: Shop, kind: str, running: Uploader | None = None) -> None:
    """Add the copy's objects to the archive, past the uploader's checks. The original runs in the end."""
    staging = shop.path / "staging"
    shop.copy_disks()
    shop.swap()
    shop.write("staging", 2 if kind == "shorter" else 10)
    if kind in ("shorter", "longer"):  # the copy has continued the same point
        shutil.copytree(shop.path / "archive", staging)
    shop.upload(f"file://{staging}")
    shop.write("staging")
    shop.upload(f"file://{staging}")
    shop.swap()
    for _ in range(4 if kind == "overtaken" else 1):
        shop.write("order", 5)
        if running is None:
            shop.upload()
        else:
            catch_up(running)
    shutil.copytree(staging, shop.path / "archive", dirs_exist_ok=True)


@pytest.mark.sweep
@pytest.mark.smoke
@pytest.mark.parametrize("kind", ["after a gap", "overtaken", "shorter", "longer"])
def test_mixture_is_reported_and_restored_only_by_choice(shop: Shop, kind: str) -> None:
    mix(shop, kind)
    verified = ironkv("archive", "verify", shop.url, "-q")
    assert (verified.status, "is a mixture" in verified.out) == (70, True)
    assert shop.restored_by_choice() == {b"order", b"staging"}
    assert "--history" in restore(shop.url, shop.path / "new", "--at", 8).err
    wrong = next(each for each in shop.histories() if shop.restored("--history", each) == b"staging")
    assert ironkv("archive", "delete", shop.url, "--history", wrong, "--yes").status == 0
    assert ironkv("archive", "verify", shop.url, "-q").status == 0
    assert shop.restored() == b"order"


@pytest.mark.parametrize("kind", ["after a gap", "shorter"])
def test_no_side_of_a_mixture_is_joined_or_deleted(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr(maintenance, "DAY_MS", 0)
    with closing(shop.uploader()) as running:
        catch_up(running)
        mix(shop, kind, running)
        before = shop.objects()
        for _ in range(2):
            assert running.maintenance.do_chores(1 << 42) == []
            shop.write("last")
            catch_up(running)
    assert before.items() <= shop.objects().items()
    assert shop.restored_by_choice() == {b"order", b"staging", b"last"}


def test_histories_of_a_further_shard_need_a_choice_too(shop: Shop) -> None:
    first = shutil.copytree(shop.path / "archive", shop.path / "sharded")
    (cluster_id,) = shop.histories()
    mix(shop, "after a gap")
    shutil.copytree(shop.path / "archive", first / "shards" / "shard2" / cluster_id)
    found = histories.read_histories(Bucket(f"file://{first}"))
    with pytest.raises(histories.ChoiceNeeded, match="of shard2"):
        histories.choose(found, [])
    for folder in found[0].shards:
        assert histories.choose(found, [folder.archive.history_id]).shards == [folder]


@pytest.mark.parametrize("conditions", ["refused", "ignored"])
@pytest.mark.parametrize("rival_after", range(1, 7))
def test_only_one_new_cluster_takes_a_store_without_conditional_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, conditions: str, rival_after: int
) -> None:
    """The rival makes its whole attempt between any two requests of the first cluster."""
    monkeypatch.setattr(Bucket, "create", Bucket.put if conditions == "ignored" else lambda *_: None)
    first, rival = (Archive(Bucket(f"file://{tmp_path}")) for _ in range(2))
    first.cluster_id = "1" * 16
    rival.cluster_id = "2" * 16
    winners = []
    requests = []

    def attempt(archive: Archive) -> None:
        try:
            archive.describe(0)
        except Unavailable:
            return
        winners.append(archive.cluster_id)

    def interrupted(request: Any) -> Any:
        def call(*arguments: Any) -> Any:
            requests.append(request)
            if len(requests) == rival_after:
                attempt(rival)
            return request(*arguments)

        return call

    for name in ("get", "put", "create", "sizes", "delete"):
        monkeypatch.setattr(first.bucket, name, interrupted(getattr(first.bucket, name)))
    attempt(first)
    described = rival.read_description()
    assert described is not None
    assert winners == [described.cluster_id]
    assert [*rival.bucket.sizes()] == ["archive.json"]
