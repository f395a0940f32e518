"""The undo from an archive (undo.md), also with the job queues of real libraries."""

import os
import shutil
import subprocess
import sys
import textwrap
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pyrage
import pytest

from ironkv import exit_status
from ironkv.modules.archive.store.bucket import Bucket
from ironkv.testing import TIMEOUT, Server, ShardedCluster, wait_for
from tests.applications.catalog import NODE_PATH
from tests.guides.sections import Section
from tests.modules.archive.helpers import ironkv
from tests.programs import NODE
from tests.support.archived_shop import EXAMPLE_URL, Shop, open_shop
from tests.support.archives import wait_until_uploaded

pytestmark = pytest.mark.system

PROGRAMS = Path(__file__).with_name("queues")


def just_before(place: str) -> str:
    """Return the guide's `--at` for a mistake: 4710 for 4711:1, and 4711:4 for 4711:5."""
    entry, _, position = place.partition(":")
    return str(int(entry) - 1) if position in ("", "1") else f"{entry}:{int(position) - 1}"


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    with open_shop(tmp_path) as opened:
        yield opened


@pytest.mark.extended
def test_the_tools_read_an_encrypted_archive_while_the_server_runs(tmp_path: Path) -> None:
    identity = pyrage.x25519.Identity.generate()
    (key := tmp_path / "key").write_text(str(identity))
    with open_shop(tmp_path, recipients=str(identity.to_public())) as shop:
        source = shop.url, "--identity", key
        port = "-p", shop.server.port
        shop.call("RPUSH", "orders", 1, 2)
        shop.call("SET", "user:7", "Ada")
        shop.call("RENAME", "orders", "mistake")
        shop.call("SAVE")
        shop.call("RPUSH", "orders", 3)
        shop.call("SET", "user:7", "Bo")
        wait_until_uploaded(shop.server)
        stored = {each: each.read_bytes() for each in (tmp_path / "archive" / "log").iterdir()}

        assert ironkv("dump", shop.url, "--log").status == exit_status.NO_PERMISSION
        first, mistake, _ = ironkv("dump", *source, "--log", "--key", "orders").out.splitlines()
        place, _, time = mistake.split()[:3]
        assert ironkv("dump", *source, "--log", "--from", time, "--key", "orders").out.startswith(mistake)
        for at in (int(place) - 1, first.split()[2]):
            assert ironkv("dump", *source, "--key", "orders", "--at", at, "--json").json[0]["elements"] == 2
        assert "states available" in ironkv("dump", *source).out
        assert f"give its URL, {shop.url}" in ironkv("dump", tmp_path / "archive").err
        assert "after the archive" in ironkv("dump", *source, "--at", 999).err
        exported = tmp_path / "repaired.rdb"
        assert ironkv("export", *source, exported, "--without", place, "--json").json["keys"] == 2
        assert "is an RDB file" in ironkv("dump", exported).err
        assert all(each.read_bytes() == data for each, data in stored.items())

        assert ironkv("import", *source, "--without", place, "--replace", *port).status == 0
        assert shop.call("LRANGE", "orders", 0, -1) == [b"1", b"2", b"3"]
        assert shop.call("MGET", "mistake", "user:7") == [None, b"Bo"]
        assert "has got RESTORE" in ironkv("import", exported, "--replace", *port).err

        section = Section("undo.md", "Get keys back as they were", tmp_path)
        values = {EXAMPLE_URL: shop.url, "4710": int(place) - 1}
        output = section.run("ironkv import", values, options=f"-i {key} -p {shop.server.port}")
        assert f"the data is that of entry {int(place) - 1}, written at" in output
        assert shop.call("GET", "user:7") == b"Ada"
        assert ironkv("import", *source, "--at", first.split()[0], "--flush", "--yes", *port).status == 0
        assert shop.call("KEYS", "*") == [b"orders"]


@pytest.mark.extended
def test_keys_come_back_as_they_were_in_the_middle_of_an_entry(shop: Shop) -> None:
    with shop.server.connect(TIMEOUT) as client:
        client.pipeline(
            [["MULTI"], ["SET", "user:7", "Ada"], ["FLUSHALL"], ["SET", "user:7", "Bo"], ["EXEC"]]
        )
    place = shop.find_mistake("user:7")
    assert "the cluster has got" in shop.undo(place, exit_status.USAGE, f"--at {place}")
    section = Section("undo.md", "Get keys back as they were", shop.folder)
    values = {EXAMPLE_URL: shop.url, "4710": just_before(place)}
    output = section.run("ironkv import", values, options=f"-p {shop.server.port}")
    assert f"the data is that of entry {just_before(place)}, " in output
    assert shop.call("GET", "user:7") == b"Ada"


@pytest.mark.extended
def test_an_undo_stops_if_the_archive_lacks_a_write_of_the_cluster(shop: Shop, tmp_path: Path) -> None:
    shop.call("SET", "balance", 100)
    shop.call("DEL", "balance")
    place = shop.find_mistake("balance")
    with Server(parent=tmp_path) as other:
        refused = ironkv("import", shop.url, "--without", place, "--replace", "-p", other.port)
    assert "but this is cluster" in refused.err

    shop.url = Path(shutil.copytree(tmp_path / "archive", tmp_path / "lagging")).as_uri()
    shop.call("SET", "balance", 7)
    assert "the cluster has got SET" in shop.undo(place, exit_status.USAGE)
    shop.call("ACL", "SETUSER", "default", "-ironkv|entries")
    assert "NOPERM" in shop.undo(place, exit_status.USAGE)
    assert shop.call("GET", "balance") == b"7"


@pytest.mark.extended
def test_only_the_needed_objects_are_downloaded(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(3):
        shop.call("SET", "key", number)
        wait_until_uploaded(shop.server)
    _, middle, _ = ironkv("dump", shop.url, "--log", "--key", "key").out.splitlines()
    index, _, time = middle.split()[:3]
    names: list[str] = []
    get = Bucket.get

    def recording_get(bucket: Bucket, name: str) -> bytes:
        names.append(name)
        return get(bucket, name)

    monkeypatch.setattr(Bucket, "get", recording_get)
    assert ironkv("dump", shop.url, "--log", "--from", time, "--to", index).out.startswith(middle)
    for name in {*names} - {"archive.json"}:
        first, last = name.removeprefix("log/").split("-")[:2]
        assert int(first) <= int(index) <= int(last)


@pytest.mark.slow
def test_the_archive_of_a_sharded_cluster_is_refused(tmp_path: Path) -> None:
    url = (tmp_path / "archive").as_uri()
    with ShardedCluster(
        2, 1, parent=tmp_path, settings={"archive": {"url": url, "interval_ms": 50}}
    ) as sharded:
        for node in sharded.nodes:
            wait_until_uploaded(node)
        assert "is the archive of a sharded cluster" in ironkv("dump", url).err


@pytest.mark.extended
def test_an_undo_does_not_drop_a_later_write_unasked(shop: Shop) -> None:
    shop.call("SET", "owner", "Ada")
    shop.call("DEL", "owner")
    shop.call("SETNX", "owner", "Bo")
    assert "db0 owner  (SETNX" in shop.undo(shop.find_mistake("owner"), exit_status.USAGE)
    assert shop.call("GET", "owner") == b"Bo"


@pytest.mark.extended
@pytest.mark.parametrize("mistake", ["FLUSHALL", "DEL orders"])
def test_a_consumer_group_gets_each_entry_once(shop: Shop, mistake: str) -> None:
    done: list[int] = []

    def add(*numbers: int) -> None:
        for number in numbers:
            shop.call("XADD", "orders", "*", "number", number)

    def work(start: str, count: int) -> None:
        reply = shop.call(
            "XREADGROUP", "GROUP", "packers", "worker1", "COUNT", count, "STREAMS", "orders", start
        )
        for id_, (_, number) in reply[0][1] if reply else ():
            done.append(int(number))
            shop.call("XACK", "orders", "packers", id_)

    shop.call("XGROUP", "CREATE", "orders", "packers", 0, "MKSTREAM")
    add(1, 2, 3, 4, 5)
    work(">", 2)
    shop.call(*mistake.split())
    shop.call("XGROUP", "CREATE", "orders", "packers", 0, "MKSTREAM")
    add(6, 7, 8)
    work(">", 2)
    assert "XAUTOCLAIM" in shop.undo(shop.find_mistake("orders"))
    shop.run_recipe("Consumer groups", "redis-cli XAUTOCLAIM")
    work("0", 99)
    work(">", 99)
    assert sorted(done) == [*range(1, 9)]


class Library:
    """The producer and the worker of a job queue, as the programs in `queues` have them."""

    def __init__(self, name: str, shop: Shop) -> None:
        self._name = name
        self._folder = shop.folder
        url = f"redis://127.0.0.1:{shop.server.port}"
        self._environment = {**os.environ, "URL": url, "PYTHONPATH": str(PROGRAMS), "NODE_PATH": NODE_PATH}
        self._producer: list[str | Path] = [sys.executable, PROGRAMS / "jobs.py"]
        self._worker: list[str | Path]
        if name == "Celery":
            self.queue = "celery"
            options = "--pool=solo", "--without-mingle", "--without-gossip"
            self._worker = [sys.executable, "-m", "celery", "-A", "jobs", "worker", *options]
        elif name == "RQ":
            self.queue = "rq:queue:default"
            self._worker = [sys.executable, "-m", "rq.cli", "worker", "-w", "rq.SimpleWorker", "-u", url]
        else:
            self.queue = "bull:work:wait"
            self._worker = self._producer = [NODE.require(), PROGRAMS / "jobs.cjs"]

    def add(self, first: int, last: int, delay_s: int = 0) -> None:
        words = [*self._producer, self._name, str(first), str(last), str(delay_s)]
        subprocess.run(words, env=self._environment, check=True, timeout=TIMEOUT)

    @contextmanager
    def working(self) -> Iterator[None]:
        with subprocess.Popen(self._worker, env=self._environment, cwd=self._folder) as worker:
            try:
                yield
                worker.terminate()
                # RQ misses a signal that arrives between a job and its next fetch, but obeys a second one.
                with suppress(subprocess.TimeoutExpired):
                    worker.wait(TIMEOUT / 2)
                worker.terminate()
                worker.wait(TIMEOUT)
            finally:
                worker.kill()

    def runs(self) -> Counter[int]:
        return Counter(map(int, (self._folder / "done").read_text().split()))


@pytest.mark.slow
@pytest.mark.parametrize("mistake", ["FLUSHALL", "DEL"])
@pytest.mark.parametrize("name", ["Celery", "RQ", "BullMQ"])
def test_no_waiting_job_is_lost_and_no_finished_job_runs_again(shop: Shop, name: str, mistake: str) -> None:
    library = Library(name, shop)
    library.add(1, 30)
    with library.working():
        wait_for((shop.folder / "busy").exists, "job 3 is in progress", 60)
        shop.call(*(["DEL", library.queue] if mistake == "DEL" else [mistake]))
        (shop.folder / "go").touch()
        library.add(31, 40)
        wait_for(lambda: 40 in library.runs(), "the new jobs are done", 60)
    assert 30 not in library.runs()

    place = shop.find_mistake(library.queue)
    if (name, mistake) != ("BullMQ", "FLUSHALL"):
        shop.undo(place)
    else:
        assert "db0 bull:work:4  (HMSET" in shop.undo(place, options="--yes")
        shop.run_recipe("BullMQ", "redis-cli --scan")
        values = {EXAMPLE_URL: shop.url, "4710": just_before(place)}
        Section("undo.md", "BullMQ", shop.folder).run(
            f"ironkv import {EXAMPLE_URL} --at", values, options=f"-p {shop.server.port}"
        )

    library.add(41, 41)
    with library.working():
        wait_for(lambda: 41 in library.runs(), "the rescued jobs are done", 60)
    runs = library.runs()
    assert runs.pop(3) in (1, 2)
    assert runs == Counter({*range(1, 42)} - {3})


@pytest.mark.slow
def test_the_jobs_whose_ids_an_rq_worker_has_discarded_run_once(shop: Shop) -> None:
    library = Library("RQ", shop)
    library.add(1, 30)
    with library.working():
        wait_for((shop.folder / "busy").exists, "job 3 is in progress", 60)
        jobs = [b"rq:job:" + id_ for id_ in shop.call("LRANGE", library.queue, 0, -1)]
        shop.call("DEL", *jobs)
        (shop.folder / "go").touch()
        library.add(31, 31)
        wait_for(lambda: 31 in library.runs(), "the worker has discarded the ids", 60)
    library.add(32, 32)

    assert "other keys that changed after the mistake" in shop.undo(shop.find_mistake(jobs[0].decode()))
    recipe = Section("undo.md", "RQ", shop.folder).block("python", {"6379": shop.server.port})
    subprocess.run([sys.executable, "-c", textwrap.dedent(recipe)], check=True, timeout=TIMEOUT)
    library.add(33, 33)
    with library.working():
        wait_for(lambda: 33 in library.runs(), "the rescued jobs are done", 60)
    assert library.runs() == Counter(range(1, 34))
    assert not shop.call("EXISTS", f"{library.queue}:intermediate")


@pytest.mark.slow
def test_the_jobs_that_a_celery_worker_has_reserved_come_back(shop: Shop) -> None:
    library = Library("Celery", shop)
    library.add(1, 1, delay_s=600)
    with library.working():
        wait_for(lambda: shop.call("HLEN", "unacked") == 1, "the worker has reserved the job", 60)
        shop.call("FLUSHALL")
    place = shop.find_mistake(library.queue)
    assert "db0 unacked  (HDEL" in shop.undo(place)
    values = {EXAMPLE_URL: shop.url, "4710": just_before(place)}
    Section("undo.md", "Celery and Dramatiq", shop.folder).run(
        f"ironkv import {EXAMPLE_URL} --keys", values, options=f"-p {shop.server.port}"
    )
    assert shop.call("HLEN", "unacked") == shop.call("ZCARD", "unacked_index") == 1
