"""`ironkv archive` with real nodes: a directory, a real S3 server, and the traps of other such tools."""

import http.server
import io
import secrets
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import closing, nullcontext, suppress
from datetime import timedelta
from pathlib import Path
from typing import IO, Any

import pyrage
import pytest
import trustme

from ironkv.admin.client.connection import Client, info
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.config import sources
from ironkv.config.settings import ConfigError
from ironkv.modules.archive import checks
from ironkv.modules.archive.store import encryption, maintenance, source
from ironkv.modules.archive.store.bucket import RETRIES, Bucket, Denied, Unavailable
from ironkv.modules.archive.store.catalog import Catalog, Point, Segment, shown_time
from ironkv.modules.archive.store.encryption import encrypting
from ironkv.modules.archive.store.maintenance import DAY_MS, HOUR_MS, RetentionPolicy
from ironkv.modules.archive.store.objects import Archive
from ironkv.modules.archive.store.source import WrongCluster
from ironkv.modules.archive.store.uploader import Uploader
from ironkv.testing import Cluster, Node, Server, wait_for
from ironkv.testing.ports import free_ports
from tests.modules.archive.helpers import (
    catch_up,
    ironkv,
    mark_of,
    restore,
    start_uploader,
    state_of,
    uploader_of,
)
from tests.modules.archive.s3 import S3Server
from tests.support.archives import catalog_of

NO_TAIL = {"snapshot": {"trailing_log_entries": 0, "trailing_log_bytes": 0, "undo_flush_s": 0}}


@pytest.fixture(scope="module")
def shared() -> Iterator[Server]:
    with Server(settings=NO_TAIL) as server:
        yield server


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"file://{tmp_path}/archive"


@pytest.fixture
def node(shared: Server) -> Iterator[Server]:
    yield shared
    while name := mark_of(shared).get("name"):
        assert ironkv("archive", "forget", name, "-p", shared.port).status == 0


@pytest.fixture
def client(node: Server) -> Iterator[Client]:
    with node.connect() as client:
        client.call("FLUSHALL")
        yield client


def once(url: str, node: Node, *words: object) -> Any:
    return ironkv("archive", url, "-p", node.port, "--once", *words)


def wait_until_after(client: Client, time_ms: int) -> None:
    def is_after() -> bool:
        seconds, microseconds = client.call("TIME")
        return int(seconds) * 1000 + int(microseconds) // 1000 > time_ms

    wait_for(is_after, "a later millisecond")


def assert_restores_the_node(url: str, node: Node, *words: object) -> None:
    facts = ironkv("archive", "verify", url, "--json", "-q", *words).json
    state = state_of(node)
    assert (facts["index"], facts["digest"]) == (state.index, state.digest.hex())


@pytest.mark.system
def test_cluster_is_restored_from_s3_after_failures_of_leader_uploader_and_bucket(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = "s3://backups/shop"
    log = tmp_path / "log"
    with S3Server(tmp_path / "s3") as s3, Cluster(settings={"raft": {"election_timeout_ms": 600}}) as cluster:
        for name, value in s3.environment.items():
            monkeypatch.setenv(name, value)

        def write(key: str) -> None:
            def is_done() -> bool:
                with cluster.connect_to_leader() as client:
                    return client.pipeline([("SET", key, secrets.token_bytes(100))]) == ["OK"]

            wait_for(is_done, "a write", 60)

        def is_uploaded() -> bool:
            mark = mark_of(cluster.wait_for_leader())
            return mark.get("lag_seconds") == "0.0" and mark["uploaded_index"] != "0"

        write("first")
        first = cluster.wait_for_leader()
        uploader = start_uploader(url, [first], log, "--interval", "0.1")
        try:
            wait_for(is_uploaded, "the first snapshot", 60)
            s3.stop()
            write("while the bucket is away")
            wait_for(lambda: "have been failing" in log.read_text(), "a word about the bucket", 60)
            first.kill()  # the only node that the uploader was told of
            write("after the failover")
            s3.start()
            wait_for(is_uploaded, "the backlog", 60)
            write("just before the end")
            uploader.send_signal(signal.SIGTERM)
            assert uploader.wait(60) == 0, log.read_text()
        finally:
            uploader.kill()
            uploader.wait()
        write("without an uploader")
        leader = cluster.wait_for_leader()
        state = state_of(leader)
        assert once(url, first, "--node", leader.address).status == 0
        cluster.close()
        restored = restore(url, tmp_path / "new", "--at", state.index).json
        assert restored["digest"] == state.digest.hex()
        assert ironkv("archive", "list", url, "--json").json["gaps"] == []
        modified_ms = Bucket(url).modified_ms()
        assert modified_ms.keys() == Bucket(url).sizes().keys()
        assert abs(max(modified_ms.values()) - state.stamp_ms) < HOUR_MS
        assert ironkv("archive", "list", "s3://backups/other").status == 66
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
        denied = ironkv("archive", "list", url)
        assert (denied.status, "AccessDenied: " in denied.err, "<" in denied.err) == (77, True, False)


@pytest.mark.system
def test_any_point_is_restored_by_index_or_time(
    url: str, node: Server, client: Client, tmp_path: Path
) -> None:
    with closing(uploader_of(url, node)) as uploader:
        catch_up(uploader)
        client.call("SET", "a", 1)
        good = state_of(node)
        wait_until_after(client, good.stamp_ms)
        client.call("FLUSHALL")
        catch_up(uploader)
    for number, at in enumerate((good.index, shown_time(good.stamp_ms))):
        assert restore(url, tmp_path / f"new{number}", "--at", at).json["digest"] == good.digest.hex()
    for at, why in (
        (1, "before"),
        ("2001-01-01T00:00:00Z", "before"),
        (10**9, "after"),
        ("2200-01-01", "after"),
    ):
        refused = restore(url, tmp_path / "refused", "--at", at)
        assert (refused.status, f"--at is {why} the archive" in refused.err) == (1, True)
    assert shown_time(catalog_of(url).ranges[0].end.time_ms) in ironkv("archive", "list", url).out


@pytest.mark.system
def test_idle_cluster_writes_nothing_and_small_segments_are_joined(
    url: str, node: Server, client: Client
) -> None:
    """litestream#422."""
    with closing(uploader_of(url, node)) as uploader:
        catch_up(uploader)
        for number in range(20):
            client.call("SET", "a", number)
            catch_up(uploader)
            catch_up(uploader)
        before = catalog_of(url)
        assert len(before.segments) == 20
        assert mark_of(node)["lag_seconds"] == "0.0"
        begin = before.ranges[0].begin
        end = before.ranges[0].end
        reading = Archive(Bucket(url)).entries(before, begin.entry, end.entry)
        indexes = [next(reading).index]
        assert uploader.maintenance.do_chores(end.time_ms + 2 * HOUR_MS) == []
        assert len(catalog_of(url).segments) <= 2
        assert indexes + [entry.index for entry in reading] == [*range(begin.entry + 1, end.entry + 1)]
    assert_restores_the_node(url, node)


@pytest.mark.system
def test_two_uploaders_do_no_harm(url: str, node: Server, client: Client) -> None:
    with (
        closing(uploader_of(url, node, RetentionPolicy(0))) as one,
        closing(uploader_of(url, node, RetentionPolicy(0))) as other,
    ):
        for number in range(12):
            client.call("INCR", "a")
            for uploader, every in ((one, 2), (other, 3)):
                if number % every == 0:
                    catch_up(uploader)
        catch_up(one)
        catch_up(other)
        assert_restores_the_node(url, node)
        for uploader in (one, other):
            assert uploader.maintenance.do_chores(1 << 42) == []
    assert len(catalog_of(url).segments) <= 4
    assert_restores_the_node(url, node)


@pytest.mark.smoke
def test_gap_is_reported_and_its_points_are_refused(
    url: str, node: Server, client: Client, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """litestream#805."""
    with closing(uploader_of(url, node)) as uploader:
        catch_up(uploader)
        assert uploader.position is not None
        inside = uploader.position.entry + 1
        client.call("CONFIG", "SET", "journal.max_archive_backlog", 0)
        client.call("INCR", "a")
        client.call("INCR", "a")
        client.call("SAVE")
        wait_for(lambda: int(info(client.call("INFO"))["ironkv_journal_first_index"]) > inside, "trimmed")
        client.call("CONFIG", "SET", "journal.max_archive_backlog", "1gb")
        catch_up(uploader)
    assert "the archive has a gap after" in caplog.text
    assert mark_of(node)["last_gap_time"] != "0"
    assert "gap: the writes between" in ironkv("archive", "list", url).out
    refused = restore(url, tmp_path / "new", "--at", inside)
    assert (refused.status, "inside a gap" in refused.err) == (1, True)
    assert_restores_the_node(url, node)

    # The guide's remedy for a corrupt snapshot, applied to the one that ends the gap.
    client.call("INCR", "a")
    assert once(url, node, "--snapshot-every", 0.001).status == 0
    _, first_after_gap, newest = catalog_of(url).snapshots
    for name in first_after_gap.names:
        Bucket(url).delete(name)
    for _ in range(2):
        (gap,) = ironkv("archive", "verify", url, "-q", "--json").json["gaps"]
        assert (gap["from"]["index"], gap["to"]["index"]) == (inside - 1, newest.point.entry)
        assert once(url, node).status == 0
    assert ironkv("archive", "verify", url, "-q").status == 0


@pytest.mark.smoke
def test_lost_and_damaged_objects_are_noticed_while_it_runs(
    url: str, node: Server, client: Client, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with closing(uploader_of(url, node)) as uploader:
        for _ in range(3):
            client.call("INCR", "a")
            catch_up(uploader)
        shutil.rmtree(tmp_path / "archive" / "snapshots")
        assert uploader.maintenance.do_chores(0) == []
        assert "has lost objects" in caplog.text
        for _ in range(5):
            catch_up(uploader)
            client.call("INCR", "a")
        catch_up(uploader)
        damaged = sorted((tmp_path / "archive" / "log").iterdir())[-3]
        damaged.write_bytes(b"junk")
        assert uploader.maintenance.do_chores(1 << 42) == []
        assert f"{damaged.name} is corrupt" in caplog.text
    assert restore(url, tmp_path / "new").json["digest"] == state_of(node).digest.hex()


@pytest.mark.smoke
def test_old_objects_are_deleted_but_every_kept_point_stays(
    url: str, node: Server, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(uploader_of(url, node, RetentionPolicy(0, keep_days=1))) as uploader:
        for _ in range(3):
            catch_up(uploader)
            assert uploader.position is not None
            wait_until_after(client, uploader.position.time_ms + 1)
            client.call("INCR", "a")
            catch_up(uploader)
            assert uploader.maintenance.do_chores(1 << 42) == [], "a clock that is far ahead"
        points = [each.point for each in catalog_of(url).snapshots]
        assert len(points) == 4
        monkeypatch.setattr(maintenance, "DAY_MS", points[3].time_ms - points[2].time_ms + 1)
        assert uploader.maintenance.do_chores(points[3].time_ms + DAY_MS) == []
    catalog = catalog_of(url)
    assert [each.point for each in catalog.snapshots] == points[1:]
    assert catalog.segments[0].end.entry > points[1].entry
    assert_restores_the_node(url, node)


@pytest.mark.system
def test_run_by_hand_deletes_old_points_only_if_told_to(
    url: str, node: Server, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(maintenance, "DAY_MS", 0)  # every point is old
    words = "archive", url, "-p", node.port, "--once", "--snapshot-every", 0.001
    for _ in range(3):
        client.call("INCR", "a")
        assert ironkv(*words).status == 0
        wait_until_after(client, catalog_of(url).ranges[-1].end.time_ms + 2)
    assert len(catalog_of(url).snapshots) == 3
    assert ironkv(*words, "--keep-days", 7).status == 0
    assert len(catalog_of(url).snapshots) == 1


@pytest.mark.system
def test_objects_before_a_damaged_snapshot_are_kept(
    url: str, node: Server, client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(uploader_of(url, node, RetentionPolicy(0, keep_days=1))) as uploader:
        catch_up(uploader)
        client.call("INCR", "a")
        catch_up(uploader)
        assert uploader.maintenance.do_chores(0) == []
        (part,) = tmp_path.glob("archive/snapshots/*-periodic-*/*")
        part.write_bytes(b"junk")
        monkeypatch.setattr(maintenance, "DAY_MS", 0)
        for _ in range(2):
            assert uploader.maintenance.do_chores(1 << 42) == []
    shutil.rmtree(part.parent)  # as the guide says
    assert_restores_the_node(url, node)


@pytest.mark.system
def test_archive_may_be_a_mount_point(url: str, node: Server, client: Client, tmp_path: Path) -> None:
    """Only root can read lost+found. A link to its parent lets a listing fail for root as well."""
    (found := tmp_path / "archive" / "lost+found").mkdir(parents=True)
    (found / "12").write_bytes(b"data")
    (found / "13").symlink_to(found)
    for _ in range(2):
        client.call("INCR", "a")
        assert once(url, node).status == 0
    assert_restores_the_node(url, node)


@pytest.mark.system
def test_lack_of_temporary_space_is_named_and_stops_no_entry(
    url: str, node: Server, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(uploader_of(url, node, RetentionPolicy(0))) as uploader:
        catch_up(uploader)
        monkeypatch.setattr(source, "TemporaryFile", lambda prefix: open("/dev/full", "wb"))  # noqa: SIM115
        for _ in range(2):
            client.call("INCR", "a")
            catch_up(uploader)
            (error,) = uploader.maintenance.do_chores(0)
            assert "TMPDIR" in str(error)
    assert_restores_the_node(url, node)


@pytest.mark.system
def test_failure_of_the_first_snapshot_stays_reported_during_the_next_attempt(
    url: str, node: Server, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    problems = []

    def note_problem() -> None:
        problems.append(info(client.call("INFO", "persistence")).get("ironkv_archive0_problem", ""))

    def full_file(prefix: str) -> IO[bytes]:
        note_problem()
        return open("/dev/full", "wb")

    with closing(uploader_of(url, node)) as uploader:
        with monkeypatch.context() as patch:
            patch.setattr(source, "TemporaryFile", full_file)
            for _ in range(2):
                with pytest.raises(OSError, match="TMPDIR"):
                    uploader.upload()
        catch_up(uploader)
        note_problem()
    assert ["TMPDIR" in each for each in problems] == [False, True, False]


@pytest.mark.system
@pytest.mark.parametrize("fault", ["full", "unwritable", "refused", "hanging"])
def test_snapshots_that_fail_or_hang_reach_the_doctor(
    url: str, node: Server, client: Client, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    is_repaired = threading.Event()

    def temporary_file(prefix: str) -> IO[bytes]:
        if fault == "hanging":
            is_repaired.wait()
        if is_repaired.is_set() or fault == "refused":
            return tempfile.TemporaryFile()
        return open("/dev/full" if fault == "full" else "/no/such/folder", "wb")

    def put(name: str, data: bytes) -> None:
        if name.startswith("snapshots/") and not is_repaired.is_set():
            raise Denied("the object is too large")
        real_put(name, data)

    def found() -> str:
        with node.connect() as asking:
            status = NodeStatus("node1", node.host, node.port, info(asking.call("INFO", "persistence")))
        return next(checks.judge([status])).text

    cause = {"full": "TMPDIR", "unwritable": "No such file", "refused": "too large", "hanging": "no progress"}
    monkeypatch.setattr(maintenance, "EVERY_S", 0.05)
    monkeypatch.setattr(maintenance, "RETRY_S", 0.05)
    if fault == "hanging":
        monkeypatch.setattr(maintenance, "HUNG_S", 0.2)
    with closing(uploader_of(url, node, RetentionPolicy(0))) as uploader:
        catch_up(uploader)
        uploader.maintenance.wait_for_entries = uploader.maintenance._pause
        real_put = uploader.archive.bucket.put
        monkeypatch.setattr(uploader.archive.bucket, "put", put)
        monkeypatch.setattr(source, "TemporaryFile", temporary_file)
        client.call("INCR", "a")
        running = threading.Thread(target=uploader.run, args=(0.05,))
        running.start()
        try:
            wait_for(lambda: "snapshot" in found() and cause[fault] in found(), "the doctor names the cause")
            is_repaired.set()
            wait_for(lambda: "has every write" in found(), "the doctor is content")
        finally:
            is_repaired.set()
            uploader.stopping.set()
            running.join()


@pytest.mark.system
def test_empty_or_set_back_cluster_cannot_write_to_the_archive(url: str, tmp_path: Path) -> None:
    """rqlite#1561."""
    with Server() as node:

        def write(count: int) -> None:
            with node.connect() as client:
                for _ in range(count):
                    client.call("INCR", "a")

        def assert_refused(why: str) -> None:
            refused = once(url, node)
            assert (refused.status, why in refused.err, "a new prefix" in refused.err) == (
                1,
                True,
                True,
            )
            assert {name: size for name, size in Bucket(url).sizes().items() if size} == before

        write(1)
        assert once(url, node).status == 0
        node.stop()
        shutil.copytree(node.data_dir, tmp_path / "copy")
        node.start()
        write(5)
        assert once(url, node).status == 0
        before = Bucket(url).sizes()
        node.kill()
        shutil.rmtree(node.data_dir)
        shutil.copytree(tmp_path / "copy", node.data_dir)
        node.start()
        assert_refused("rolled back")
        write(10)  # the same entries of the same term exist again
        assert_refused("rolled back")
        node.kill()
        shutil.rmtree(node.data_dir)
        node.start()
        assert_refused("is the archive of cluster")
        (tmp_path / "archive" / "archive.json").unlink()
        del before["archive.json"]
        assert_refused("is the archive of cluster")
        assert "neither empty nor an archive" in once(f"file://{tmp_path}/copy", node).err


@pytest.mark.system
def test_uploader_never_stops_without_a_word(url: str, node: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    """litestream#1083."""
    with closing(uploader_of(url, node)) as uploader:
        monkeypatch.setattr(uploader.maintenance, "do_chores", lambda now_ms: 1 // 0)
        with pytest.raises(ZeroDivisionError):
            uploader.run(0.01)


@pytest.mark.system
def test_bucket_that_fails_a_snapshot_gets_it_later(
    url: str, node: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(maintenance, "RETRY_S", 0.0)
    with closing(uploader_of(url, node)) as uploader:
        bucket = uploader.archive.bucket
        failures = [Unavailable("away")] * 2
        put = bucket.put

        def failing(name: str, data: bytes) -> None:
            if name.startswith("snapshots/") and failures:
                assert mark_of(node)["uploaded_index"] == "0"
                raise failures.pop()
            put(name, data)

        monkeypatch.setattr(bucket, "put", failing)
        catch_up(uploader)
    assert_restores_the_node(url, node)


@pytest.mark.smoke
def test_archive_and_backup_file_are_encrypted(
    url: str, node: Server, client: Client, tmp_path: Path
) -> None:
    identity = pyrage.x25519.Identity.generate()
    secret = secrets.token_bytes(100_000)
    key = tmp_path / "key"
    wrong = tmp_path / "wrong"
    file = tmp_path / "backup.age"
    key.write_text(f"# a comment\n{identity}\n")
    wrong.write_text(str(pyrage.x25519.Identity.generate()))
    for name in ("in the snapshot", "in the log"):
        client.call("SET", name, secret)
        assert once(url, node, "-r", identity.to_public()).status == 0
    assert ironkv("backup", file, "-p", node.port, "-r", identity.to_public()).status == 0
    assert not [each for each in tmp_path.rglob("*") if each.is_file() and secret[:16] in each.read_bytes()]
    assert "is encrypted" in once(url, node).err
    assert ironkv("archive", "list", url, "--json").json["encrypted"]
    for each in (url, str(file)):
        assert restore(each, tmp_path / "new").status == 77
        assert restore(each, tmp_path / "new", "-i", wrong).status == 77
        assert restore(each, tmp_path / "new", "-i", key).json["digest"] == state_of(node).digest.hex()
        shutil.rmtree(tmp_path / "new")
    data = file.read_bytes()
    assert pyrage.decrypt(data, [identity]).startswith(b"IRONKV BACKUP"), "the program age can read it"
    for spoiled in (data[:30], data[:-1], data[:-70_000], data[:500] + bytes([data[500] ^ 1]) + data[501:]):
        file.write_bytes(spoiled)
        assert ironkv("backup", file, "--verify", "-i", key).status == 70
    refused = once(url, node, "-r", identity)
    assert (refused.status, str(identity) in refused.err) == (64, False)


@pytest.mark.system
@pytest.mark.parametrize("is_idle", [False, True], ids=["busy", "idle"])
def test_change_of_the_key_starts_a_snapshot(
    url: str, node: Server, client: Client, tmp_path: Path, is_idle: bool
) -> None:
    client.call("INCR", "a")
    assert once(url, node).status == 0
    for snapshots in (2, 3):
        identity = pyrage.x25519.Identity.generate()
        for _ in range(2):
            client.call("GET" if is_idle else "INCR", "a")
            assert once(url, node, "-r", identity.to_public()).status == 0
            assert len(catalog_of(url).snapshots) == snapshots
        assert "the older ones in plain text" in ironkv("archive", "list", url).out
    key = tmp_path / "key"
    key.write_text(str(identity))
    assert restore(url, tmp_path / "new", "-i", key).json["digest"] == state_of(node).digest.hex()


@pytest.mark.system
def test_archive_with_a_log_in_plain_text_is_not_called_encrypted(
    url: str, node: Server, client: Client
) -> None:
    for words in ([], [], ["-r", pyrage.x25519.Identity.generate().to_public()]):
        client.call("INCR", "a")
        assert once(url, node, *words).status == 0
    Bucket(url).delete(catalog_of(url).snapshots[0].part(1))
    assert "the older ones in plain text" in ironkv("archive", "list", url).out


def test_fingerprint_of_an_ssh_key_is_stable() -> None:
    key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIHsKLqeplhpW+uObz5dvMgjz1OxfM/XXUB+VHtZ6isGN"
    one, other = encryption.recipients(f"{key}\n{key} with a comment")
    assert encryption.fingerprint([one]) == encryption.fingerprint([other])


def test_failure_of_the_destination_of_an_encrypted_backup_is_reported() -> None:
    class Full(io.BytesIO):
        def write(self, data: Any) -> int:
            raise OSError(28, "No space left on device")

    keys = [pyrage.x25519.Identity.generate().to_public()]
    with pytest.raises(OSError, match="No space"), encrypting(Full(), keys) as out:
        out.write(bytes(1 << 20))
    assert "age" not in [thread.name for thread in threading.enumerate()]


@pytest.mark.system
@pytest.mark.parametrize(
    ("scheme", "variables"),
    [
        ("s3", "AWS_ENDPOINT_URL AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY"),
        ("az", "AZURE_STORAGE_ENDPOINT AZURE_STORAGE_ACCOUNT_NAME AZURE_STORAGE_ACCOUNT_KEY"),
    ],
)
def test_large_object_is_one_plain_request(
    monkeypatch: pytest.MonkeyPatch, scheme: str, variables: str
) -> None:
    """Some stores refuse uploads in chunks or in parts."""
    seen = []

    class Strict(http.server.BaseHTTPRequestHandler):
        def do_PUT(self) -> None:
            encodings = self.headers["Transfer-Encoding"], self.headers["Content-Encoding"]
            seen.append((self.path, len(self.rfile.read(int(self.headers["Content-Length"]))), encodings))
            self.wfile.write(b'HTTP/1.0 200 OK\r\nETag: "1"\r\nContent-Length: 0\r\n\r\n')

    with http.server.HTTPServer(("127.0.0.1", 0), Strict) as server:
        values = f"http://127.0.0.1:{server.server_port}", "name", "c2VjcmV0"
        for name, value in zip(variables.split(), values, strict=True):
            monkeypatch.setenv(name, value)
        threading.Thread(target=server.handle_request, daemon=True).start()
        Bucket(f"{scheme}://bucket/prefix").put("name", bytes(9 << 20))
    assert seen == [("/bucket/prefix/name", 9 << 20, (None, None))]


@pytest.mark.system
def test_objects_get_through_a_slow_link(monkeypatch: pytest.MonkeyPatch) -> None:
    class Slow(http.server.BaseHTTPRequestHandler):
        def do_PUT(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            time.sleep(0.3)
            with suppress(OSError):  # the client has given up
                self.wfile.write(b'HTTP/1.0 200 OK\r\nETag: "1"\r\nContent-Length: 0\r\n\r\n')

        def do_GET(self) -> None:
            self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Length: 4\r\n\r\n")
            for _ in range(4):
                time.sleep(0.1)
                self.wfile.write(b"x")

    monkeypatch.setattr("ironkv.modules.archive.store.bucket.SMALL_TIMEOUT", timedelta(seconds=0.2))
    monkeypatch.setitem(RETRIES, "max_retries", 0)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Slow) as server:
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "name")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            bucket = Bucket("s3://bucket/prefix")
            failures = 0
            while failures < 8:
                with suppress(Unavailable):
                    bucket.put("name", bytes(100_000))
                    break
                failures += 1
            assert 0 < failures < 8
            assert bucket.get("name") == b"xxxx"
        finally:
            server.shutdown()


@pytest.mark.skipif(sys.platform != "linux", reason="other systems do not keep them in files")
def test_missing_authorities_of_the_system_are_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", "/dev/null")
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    with pytest.raises(Unavailable, match="install ca-certificates"):
        Bucket("s3://bucket/prefix")


@pytest.mark.system
def test_uploader_works_with_tls_and_the_permissions_of_the_guide(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    authority, (port,) = trustme.CA(), free_ports(1)
    authority.cert_pem.write_to_path(ca := str(tmp_path / "ca.pem"))
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(
        pem := str(tmp_path / "pem")
    )
    rules = "+ironkv|entries +ironkv|archived +ironkv|backup +ironkv|records +raft|members"
    with Server(
        settings={"tls": {"port": port, "cert_file": pem, "key_file": pem, "auth_clients": "no"}}
    ) as node:
        node_words = "-p", port, "--tls", "--cacert", ca, "--user", "archive"
        with node.connect() as client:
            client.call("ACL", "SETUSER", "archive", "on", ">secret", *rules.split())
        assert ironkv("archive", url, *node_words, "-a", "secret", "--once").status == 0
        assert ironkv("archive", url, *node_words, "-a", "wrong", "--once").status == 77
        assert_restores_the_node(url, node)

        def renewing(uploader: Uploader) -> None:
            Path(ca).write_text("half of a file")
            catch_up(uploader)

        monkeypatch.setattr(Uploader, "run_once", renewing)
        assert ironkv("archive", url, *node_words, "-a", "secret", "--once").status == 0


@pytest.mark.parametrize("wrong", ["backups", "ftp://a/b", "s3://", "file://relative", "s3://me:secret@b/p"])
def test_wrong_url_is_refused(wrong: str) -> None:
    refused = ironkv("archive", wrong)
    assert (refused.status, "secret" in refused.err) == (64, False)


def test_wrong_settings_are_refused_without_their_secrets() -> None:
    wrong = {"IRONKV_ARCHIVE_URL": "s3://me:hidden@b/p", "IRONKV_ARCHIVE_RECIPIENTS": "AGE-SECRET-KEY-hidden"}
    with pytest.raises(ConfigError, match=r"archive.url .*\narchive.recipients ") as refused:
        sources.load([], wrong)
    assert "hidden" not in str(refused.value)


def test_chain_takes_the_fewest_of_overlapping_segments() -> None:
    spans = (1, 3), (1, 5), (4, 6), (6, 9), (7, 8), (10, 10), (12, 13)
    catalog = Catalog({Segment(first, Point(last, 1, 1)).name: 1 for first, last in spans})
    assert [(each.first, each.end.entry) for each in catalog.chain(2)] == [(1, 5), (6, 9), (10, 10)]
    assert catalog.chain(10) == []


@pytest.mark.smoke
@pytest.mark.parametrize("rival_comes", ["before the listing", "after the listing", "before the write"])
def test_only_one_of_two_new_clusters_takes_an_empty_archive(
    url: str, node: Server, monkeypatch: pytest.MonkeyPatch, rival_comes: str
) -> None:
    rival = Archive(Bucket(url, create=True))
    rival.cluster_id = "0123456789abcdef"
    with closing(uploader_of(url, node)) as uploader:
        archive = uploader.archive
        describe = Archive.describe
        create = archive.bucket.create
        entered = Archive.entered

        def enter_second(*arguments: Any) -> Archive:
            rival.describe(0)
            return entered(*arguments)

        def describe_second(*arguments: Any) -> None:
            describe(rival, 0)
            describe(*arguments)

        def create_second(name: str, data: bytes) -> None:
            monkeypatch.setattr(rival.bucket, "sizes", dict)  # the rival sees no claim
            rival.describe(0)
            create(name, data)

        if rival_comes == "before the listing":
            monkeypatch.setattr(Archive, "entered", enter_second)
        elif rival_comes == "after the listing":
            monkeypatch.setattr(Archive, "describe", describe_second)
        else:
            monkeypatch.setattr(archive.bucket, "create", create_second)
        with pytest.raises(Unavailable, match="has just begun"):
            uploader.upload()
        with pytest.raises(WrongCluster, match="was not restored from it"):
            uploader.upload()
    assert rival.read_description() == rival.description
    assert not catalog_of(url).snapshots


@pytest.mark.sweep
@pytest.mark.smoke
@pytest.mark.parametrize(
    ("failure", "knows_conditions"),
    [
        ("409 ConditionalRequestConflict", True),
        ("503 SlowDown", True),
        ("400 RequestTimeout", True),
        ("no reply", True),
        ("400 InvalidArgument", False),
        ("501 NotImplemented", False),
        ("disabled", False),
    ],
)
def test_only_a_store_without_conditions_gets_a_plain_first_write(
    monkeypatch: pytest.MonkeyPatch, failure: str, knows_conditions: bool
) -> None:
    """A plain write would replace the description that another cluster writes at the same moment."""
    plain_writes: list[str] = []

    class Store(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.reply("404", "NoSuchKey")

        def do_PUT(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            if "If-None-Match" not in self.headers:
                plain_writes.append(self.path)
                self.reply("200", "")
            elif failure != "no reply":
                self.reply(*failure.split())

        def reply(self, status: str, code: str) -> None:
            body = f'<?xml version="1.0"?><Error><Code>{code}</Code></Error>'.encode()
            self.send_response_only(int(status))
            self.send_header("Connection", "close")
            self.send_header("Content-Length", str(len(body)))
            self.send_header("ETag", '"1"')
            self.end_headers()
            self.wfile.write(body)

    with http.server.HTTPServer(("127.0.0.1", 0), Store) as store:
        monkeypatch.setitem(RETRIES, "max_retries", 0)
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{store.server_port}")
        for name in ("AWS_REGION", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
            monkeypatch.setenv(name, "any")
        if failure == "disabled":
            monkeypatch.setenv("AWS_CONDITIONAL_PUT", "disabled")
        archive = Archive(Bucket("s3://backups/shop"))
        monkeypatch.setattr(archive.bucket, "sizes", dict)
        monkeypatch.setattr(archive.bucket, "delete", lambda name: None)
        threading.Thread(target=store.serve_forever, args=[0.01]).start()
        try:
            with pytest.raises(Unavailable) if knows_conditions else nullcontext():
                archive.describe(0)
        finally:
            store.shutdown()
    assert ("/backups/shop/archive.json" in plain_writes) is not knows_conditions


def test_a_damaged_description_is_replaced(url: str) -> None:
    archive = Archive(Bucket(url, create=True))
    archive.bucket.put("archive.json", b"{")
    archive.describe(7)
    assert archive.read_description() == archive.description
