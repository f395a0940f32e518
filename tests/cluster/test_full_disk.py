"""Full disk: a node refuses writes that add data, serves all other commands, and recovers by itself.

The tests mount a real file system of some MB.
"""

import contextlib
import itertools
import os
import random
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.admin.client.connection import ErrorReply
from ironkv.storage.disk_space import update_free_bytes
from ironkv.testing import Cluster, Node, Server, wait_for
from tests.programs import MKFS
from tests.support.small_disk import fill_completely, small_disk

pytestmark = pytest.mark.system

SIZE_MB = 48
RESERVE_MB = 4
SETTINGS = {
    "disk": {"reserve": f"{RESERVE_MB}mb"},
    "snapshot": {"after_journal_bytes": "4mb", "trailing_log_bytes": "256kb", "trailing_log_entries": 100},
}


@pytest.fixture(params=["tmpfs", *(pytest.param(kind, marks=pytest.mark.nightly) for kind in MKFS)])
def disk(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Path]:
    with small_disk(tmp_path / "disk", SIZE_MB << 10, request.param) as mount:
        yield mount


@pytest.fixture
def node(disk: Path, tmp_path: Path) -> Iterator[Node]:
    cluster = Cluster(1, parent=disk, settings=SETTINGS)
    (node,) = cluster.nodes
    node.log_path = tmp_path / "log"  # the full disk has no space for the line that reports it
    node.pid_path = tmp_path / "pid"
    with cluster:
        yield node


def fill(node: Node, prefix: str, maximum: int = 4_000) -> tuple[int, str]:
    """Write 20 kB values until one is refused. Return the number written, and the error."""
    with node.connect(30) as client:
        for number in range(maximum):
            try:
                client.call("SET", f"{prefix}{number}", os.urandom(20_000))
            except ErrorReply as error:
                return number, str(error)
    raise AssertionError("it was never refused")


def large_deletes(count: int) -> list[tuple[str, str, str]]:
    """Return deletes whose log entries need 200 kB each. A node with a full disk accepts them."""
    return [("DEL", f"key{number}", "y" * 200_000) for number in range(count)]


def takes_writes(node: Node) -> bool:
    with contextlib.suppress(ErrorReply, OSError), node.connect(30) as client:
        return client.call("SET", "probe", "x") == "OK"
    return False


@pytest.mark.slow
def test_only_writes_that_add_data_are_refused_at_the_reserve(disk: Path, node: Node) -> None:
    count, refusal = fill(node, "key")
    assert count > 100
    assert refusal.startswith("MISCONF the disk is nearly full")
    # Btrfs releases overwritten blocks at its next commit, which could end the refusal during the checks.
    filler = disk / "filler"
    filler.write_bytes(bytes(2 * RESERVE_MB << 20))
    subprocess.run(["sync", "-f", disk], check=True)
    wait_for(lambda: not takes_writes(node), "it still refuses new data")
    with node.connect(30) as client:
        assert client.call("STRLEN", "key0") == 20_000
        with pytest.raises(ErrorReply, match="MISCONF"):
            client.call("LPUSH", "list", "x")
        with pytest.raises(ErrorReply, match="MISCONF"):
            client.call("EVAL", "return redis.call('SET', KEYS[1], 'x')", 1, "script")
        assert client.call("MULTI") == "OK"
        with pytest.raises(ErrorReply, match="MISCONF"):
            client.call("SET", "a", "b")
        assert client.call("DISCARD") == "OK"
        assert client.call("PEXPIRE", "key1", 10_000_000) == 1
        client.call("DEL", "probe")
        filler.unlink()
        for number in range(count):
            assert client.call("DEL", f"key{number}") == 1, "deletes are served, all of them"
        assert client.call("DBSIZE") == 0
    wait_for(lambda: takes_writes(node), "there is room again after the deletes", 30)


@pytest.mark.slow
def test_deletes_free_space_although_the_snapshots_have_no_free_pages(disk: Path) -> None:
    settings = {**SETTINGS, "snapshot": {"after_journal_bytes": "1gb"}}
    with Server(parent=disk, settings=settings) as node:
        count, _ = fill(node, "key", 10_000)
        with node.connect(30) as client:
            client.call("DEL", *(f"key{number}" for number in range(20, count)))
        wait_for(lambda: takes_writes(node), "there is room again after the deletes", 30)


@pytest.mark.nightly
@pytest.mark.parametrize("nodes", [1, 3])
def test_overwrites_are_never_refused_on_a_disk_of_four_times_the_data(tmp_path: Path, nodes: int) -> None:
    keys = (239 << 20) // 20_000
    chance = random.Random(1)
    values = [chance.randbytes(20_000) for _ in range(1_000)]  # too far apart for the compression to notice
    longest_s = 0.0
    with contextlib.ExitStack() as stack:
        cluster = Cluster(nodes, parent=tmp_path, settings={"raft": {"election_timeout_ms": 3_000}})
        for each in cluster.nodes:
            each.data_dir.parent.mkdir(exist_ok=True)
            stack.enter_context(small_disk(each.data_dir, 1 << 20))
        stack.enter_context(cluster)
        client = stack.enter_context(cluster.wait_for_leader().connect(60))
        order = [*range(keys), *chance.choices(range(keys), k=keys)]
        for at in range(0, len(order), 10):
            began_s = time.monotonic()
            replies = client.pipeline([("SET", key, chance.choice(values)) for key in order[at : at + 10]])
            longest_s = max(longest_s, time.monotonic() - began_s)
            assert replies == ["OK"] * len(replies)
    print(f"the longest pipeline took {longest_s:.2f} s")


def test_snapshot_without_room_stops_new_data_and_leaves_the_reserve(disk: Path, node: Node) -> None:
    """The entries of COPY are short, so only a snapshot shows how much data they have added."""
    copies = [f"copy{number}" for number in range(600)]
    with node.connect(30) as client:
        client.call("SET", "original", os.urandom(100_000))
        client.pipeline([("COPY", "original", copy) for copy in copies])
        for _ in range(4):
            with pytest.raises(ErrorReply, match="not enough free disk space"):
                client.call("SAVE")
        wait_for(lambda: not takes_writes(node), "it refuses new data")
        assert shutil.disk_usage(disk).free >= RESERVE_MB << 20
        client.call("DEL", *copies[100:])
    wait_for(lambda: takes_writes(node), "there is room again after the deletes", 30)


@pytest.mark.nightly
def test_deletes_free_space_after_scattered_overwrites(node: Node) -> None:
    """With copy-on-write, Btrfs would keep each extent that is overwritten only in part."""
    chance = random.Random(1)
    values = [chance.randbytes(size) for size in (500, 3_000, 9_000, 30_000, 100_000, 300_000)]
    originals: dict[str, int] = {}
    numbers = itertools.count()
    with node.connect(30) as client:

        def copy(count: int) -> None:
            copies = {f"copy{next(numbers)}": chance.randrange(len(values)) for _ in range(count)}
            replies = client.pipeline([("COPY", original, key) for key, original in copies.items()])
            originals.update(pair for pair, reply in zip(copies.items(), replies, strict=True) if reply == 1)

        def save_and_delete(count: int) -> None:
            with contextlib.suppress(ErrorReply):
                client.call("SAVE")
            keys = chance.sample(sorted(originals), max(1, count))
            client.call("DEL", *keys)
            for key in keys:
                del originals[key]

        client.pipeline([("SET", number, value) for number, value in enumerate(values)])
        for _ in range(3):
            for _ in range(2):  # these snapshots fit, and scatter the free pages
                copy(80)
                save_and_delete(len(originals) // 2)
            copy(900)
            for _ in range(4):
                save_and_delete(len(originals) // 25)
            save_and_delete(len(originals) - 100)
            wait_for(lambda: takes_writes(node), "there is room again after the deletes", 60)
    node.kill()
    node.start()
    wait_for(lambda: takes_writes(node), "the node is back", 60)
    with node.connect(30) as client:
        assert all(client.call("GET", key) == values[original] for key, original in originals.items())


@pytest.mark.nightly
@pytest.mark.parametrize("disk", ["btrfs"], indirect=True)
def test_deletes_free_space_in_a_directory_that_was_copied(disk: Path, node: Node) -> None:
    """A copy has one large extent, which Btrfs frees only when all of it has been overwritten."""
    with node.connect(30) as client:
        client.pipeline([("SET", number, os.urandom(100_000)) for number in range(50)])
        client.call("SAVE")
    node.kill()
    file = node.data_dir / "snapshots/data.mdb"
    copy = disk / "copy"
    copy.write_bytes(file.read_bytes())
    copy.replace(file)
    update_free_bytes(disk)
    with (disk / "filler").open("wb") as out:
        os.posix_fallocate(out.fileno(), 0, shutil.disk_usage(disk).free - (RESERVE_MB << 20))
    update_free_bytes(disk)
    node.start()
    wait_for(lambda: "are refused" in node.log_path.read_text(), "it is short of space")
    time.sleep(5)
    update_free_bytes(disk)
    assert shutil.disk_usage(disk).free > (RESERVE_MB << 20) // 2, "an idle node spends no space"
    with node.connect(30) as client:
        client.call("DEL", *range(50))
    wait_for(lambda: takes_writes(node), "there is room again after the deletes", 30)


def test_write_too_large_for_the_disk_is_refused_and_blocks_no_client(disk: Path, node: Node) -> None:
    """In the journal this write would wait for space forever, and so would every delete behind it."""
    with node.connect(30) as client, node.connect(30) as other:
        for number in range(20):
            assert client.call("SET", f"key{number}", os.urandom(1 << 19)) == "OK"
        with pytest.raises(ErrorReply, match="MISCONF the disk has too little free space for a write of 30"):
            client.call("SET", "big", os.urandom(30 << 20))
        assert other.call("SET", "small", "x") == "OK"
        assert other.call("DEL", *(f"key{number}" for number in range(20))) == 20
        assert other.call("EXISTS", "big") == 0


def test_disk_space_of_a_failed_write_is_reused(disk: Path, node: Node) -> None:
    """A large write that was rolled back leaves the journal's file longer than the size that LMDB reports."""
    with node.connect(30) as client:
        assert client.call("SET", "a", "b") == "OK"
    assert node.stop()
    with (node.data_dir / "journal" / "data.mdb").open("ab") as journal:
        journal.write(bytes(SIZE_MB // 2 << 20))
    node.start()
    wait_for(lambda: takes_writes(node), "the node is back, and has room in its own file")
    with node.connect(30) as client:
        assert client.call("SET", "big", os.urandom(8 << 20)) == "OK"


def test_node_stops_cleanly_while_a_write_waits_for_disk_space(disk: Path, node: Node) -> None:
    with node.connect(30) as client:
        client.pipeline([("SET", f"key{number}", "x") for number in range(20)])
        fill_completely(disk)
        client.send(*large_deletes(20))
        wait_for(lambda: "is full" in node.log_tail(), "the node says so")
        node.terminate()
        assert node.exit_status(30) == 0


def test_writes_resume_when_another_program_frees_disk_space(disk: Path, node: Node) -> None:
    filler = disk / "filler"
    filler.write_bytes(bytes((SIZE_MB - 12) << 20))
    _, refusal = fill(node, "key")
    assert refusal.startswith("MISCONF")
    filler.unlink()
    wait_for(lambda: takes_writes(node), "there is room again")


def test_no_acknowledged_write_is_lost_on_a_completely_full_disk(disk: Path, node: Node) -> None:
    """Another program fills the disk during writes. The commit fails, waits for space, and then succeeds."""
    with node.connect(30) as client:
        for number in range(50):
            client.call("SET", f"key{number}", "x" * 1000)
        filler = fill_completely(disk)
        client.send(*large_deletes(20))
        wait_for(lambda: "is full" in node.log_tail(), "the node says so")
        with node.connect(30) as other:
            assert other.call("GET", "key49") == b"x" * 1000, "reads are served"
        filler.unlink()
        assert [client.read() for _ in range(20)] == [1] * 20
    wait_for(lambda: takes_writes(node), "there is room again")
    node.kill()
    node.start()
    wait_for(lambda: takes_writes(node), "the node is back")
    with node.connect(30) as client:
        assert client.pipeline([("EXISTS", f"key{number}") for number in range(50)]) == [0] * 20 + [1] * 30


def test_reads_and_a_restart_need_no_disk_space(disk: Path, node: Node) -> None:
    """After a sync, a copy-on-write file system needs a new block for every write, also through a mapping."""
    with node.connect(30) as client:
        client.call("SET", "key", "value")
        client.call("SAVE")
        subprocess.run(["sync", "-f", disk], check=True)
        fill_completely(disk)
        client.send(*large_deletes(20))
        wait_for(lambda: "is full" in node.log_tail(), "the node says so")
    node.kill()
    node.start()

    def serves_reads() -> bool:
        with contextlib.suppress(ErrorReply, OSError), node.connect(30) as client:
            return client.call("GET", "key") == b"value"
        return False

    wait_for(serves_reads, "the node serves reads on the full disk")
