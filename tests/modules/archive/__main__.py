"""The figures that an archive must reach, with real nodes, a real uploader and a real S3 server.

    python -m tests.modules.archive [--scale 0.05] [ROW ...]

`--scale` multiplies all durations and sizes, and the nodes' thresholds for snapshots with them. Rates stay.
"""

import argparse
import contextlib
import os
import random
import resource
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from bench.loads import SteadyLoad
from ironkv.admin.client.connection import info
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.testing import Cluster, Server, wait_for
from tests.modules.archive.helpers import ironkv, mark_of, restore, start_uploader, state_of
from tests.modules.archive.s3 import S3Server
from tests.support import leader_loss

CALM: dict[str, dict[str, Any]] = {"raft": {"election_timeout_ms": 1000}}
Result = tuple[bool, str]


class Supervised(threading.Thread):
    """`ironkv archive` as a process, which is started again half a second after its end, as by systemd."""

    def __init__(self, url: str, cluster: Cluster, log: Path) -> None:
        super().__init__(daemon=True)
        self._launch = lambda: start_uploader(url, cluster.nodes, log)
        self._stopping = threading.Event()
        self.process = self._launch()
        self.start()

    def run(self) -> None:
        while not self._stopping.wait(0.5):
            if self.process.poll() is not None:
                self.process = self._launch()

    def close(self) -> None:
        self._stopping.set()
        self.join()
        self.process.kill()
        self.process.wait()


@contextlib.contextmanager
def archived(cluster: Cluster, url: str, path: Path) -> Iterator[Supervised]:
    with contextlib.closing(Supervised(url, cluster, path / "uploader.log")) as uploader:
        wait_until_uploaded(cluster)
        yield uploader


def wait_until_uploaded(cluster: Cluster) -> None:
    def is_uploaded() -> bool:
        mark = mark_of(cluster.wait_for_leader())
        return mark.get("lag_seconds") == "0.0" and mark["uploaded_index"] != "0"

    wait_for(is_uploaded, "all is uploaded", 600, pause=0.2)


def processor_time_s(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def small(number: int) -> tuple[str, bytes]:
    return f"key:{number}", b"value:%d" % number


def destroyed(path: Path, s3: S3Server, scale: float) -> Result:
    """All nodes, their disks and the uploader are destroyed under 5,000 writes/s, several times."""
    windows = []
    rates = []
    for turn in range(max(round(10 * scale), 3)):
        url = f"s3://backups/destroyed{turn}"
        with (
            Cluster(parent=path, settings=CALM) as cluster,
            archived(cluster, url, path) as uploader,
            SteadyLoad(cluster, 5000, small) as load,
        ):
            time.sleep(seconds := max(30 * scale, 4) + random.random())
            uploader.close()
            ended = time.monotonic()
            cluster.kill_all()
        restore(url, path / f"destroyed{turn}").json  # noqa: B018
        with OfflineNode(path / f"destroyed{turn}") as node:
            data = node.state().keyspace.database(0)
        lost = [
            at
            for at, numbers in load.acknowledged
            if any(data.string(key.encode()) != value for key, value in map(small, numbers))
        ]
        windows.append(max(ended - min(lost, default=ended), 0.0))
        rates.append(load.count / seconds)
    shown = ", ".join(f"{window:.2f}" for window in windows)
    return max(
        windows
    ) <= 2, f"the oldest lost write was {shown} s old, at {min(rates):,.0f} writes/s or more"


def endurance(path: Path, s3: S3Server, scale: float) -> Result:
    """30 minutes and 2 GB with kills and an absent bucket leave no gap. Then a small backlog makes one."""
    seconds = 1800 * scale
    away_s = 120 * scale
    url = "s3://backups/endurance"
    thresholds = {"after_journal_bytes": 128, "trailing_log_bytes": 64}
    settings = {
        **CALM,
        "snapshot": {name: max(int(mb * scale), 1) << 20 for name, mb in thresholds.items()},
    }
    keys = int(100_000 * scale)
    with Cluster(parent=path, settings=settings) as cluster, archived(cluster, url, path) as uploader:
        states = []
        kills = {"leader": 0, "uploader": 0}

        def depose_leader() -> None:
            leader = cluster.wait_for_leader()
            leader_loss.depose(leader, leader_loss.way_of(kills["leader"]))
            leader_loss.bring_back(leader)
            cluster.wait_for_leader()
            kills["leader"] += 1

        def kill_uploader() -> None:
            uploader.process.kill()
            kills["uploader"] += 1

        def note_state() -> None:
            states.append(state_of(random.choice(cluster.nodes)))

        troubles = [depose_leader, depose_leader, kill_uploader] * max(round(20 * scale), 4)
        events = [(random.uniform(0, seconds), each) for each in (*troubles, *[note_state] * 20)]
        outage = threading.Timer(away_s, s3.start)
        events += [(seconds / 2, s3.stop), (seconds / 2, outage.start), (seconds, outage.join)]
        with SteadyLoad(
            cluster, 2e9 / 1800 / 1000, lambda number: (f"key:{number % keys}", os.urandom(1000))
        ) as load:
            began = time.monotonic()
            for at, event in sorted(events, key=lambda each: each[0]):
                time.sleep(max(began + at - time.monotonic(), 0))
                event()
            wait_for(lambda: load.count * 1000 >= 2e9 * scale, "all is written", 600, pause=0.2)
            took_s = time.monotonic() - began
        wait_until_uploaded(cluster)
        facts = ironkv("archive", "verify", url, "--json", "-q").json
        uploader.close()
        inside = _overflow(cluster, url)
        assert ironkv("archive", url, "-p", cluster.nodes[0].port, "--once").status == 0
    right = 0
    for state in states:
        right += restore(url, path / "point", "--at", state.index).json["digest"] == state.digest.hex()
        shutil.rmtree(path / "point")
    is_refused = "inside a gap" in restore(url, path / "point", "--at", inside).err
    return not facts["gaps"] and right == 20 and is_refused, (
        f"{took_s:.0f} s, {load.count / 1000:,.0f} MB, {kills['leader']} changes of leader and "
        f"{kills['uploader']} uploader kills, bucket away for {away_s:.0f} s: {len(facts['gaps'])} gaps, "
        f"{facts['objects']} objects, {right} of 20 digests right; a point in a later gap is "
        f"{'refused' if is_refused else 'NOT refused'}"
    )


def _overflow(cluster: Cluster, url: str) -> int:
    """Exceed a small backlog while no uploader runs, and return an entry that the nodes have dropped."""
    inside = ironkv("archive", "list", url, "--json").json["ranges"][-1]["to"]["index"] + 1
    for _ in range(30):
        cluster.write("SET", "large", os.urandom(100_000))
    for node in cluster.nodes:
        with node.connect() as client:
            client.call(
                "CONFIG", "SET", "journal.max_archive_backlog", "1mb", "snapshot.trailing_log_bytes", 0
            )
            state_of(node)
            wait_for(
                lambda: int(info(client.call("INFO"))["ironkv_journal_first_index"]) > inside, "a trim", 60
            )
    return int(inside)


def damaged(path: Path, s3: S3Server, scale: float) -> Result:
    """Run the tests with missing, damaged, foreign and reordered objects."""
    tests = Path(__file__).with_name("test_damage.py")
    done = subprocess.run([sys.executable, "-m", "pytest", tests], capture_output=True, text=True)
    return done.returncode == 0, done.stdout.strip().splitlines()[-1]


def restore_time(path: Path, s3: S3Server, scale: float) -> Result:
    """Restore a million small keys for three nodes, from the log and from a snapshot."""
    keys = int(1_000_000 * scale)
    times = {}
    with Server(parent=path) as node, node.connect(timeout=120) as client:
        uploads = [
            ("archive", f"file://{path}/{name}", "-p", node.port, "--once") for name in ("log", "snapshot")
        ]
        assert ironkv(*uploads[0]).status == 0
        for first in range(0, keys, 1000):
            client.pipeline([("SET", *small(number)) for number in range(first, first + 1000)])
        assert [ironkv(*words).status for words in uploads] == [0, 0]
        digest = state_of(node).digest.hex()
    for name in ("log", "snapshot"):
        into = [word for number in "123" for word in ("--into", f"node{number}={path}/{name}-{number}")]
        command = [
            sys.executable,
            "-m",
            "ironkv.cli",
            "restore",
            f"file://{path}/{name}",
            "--cluster",
            "c",
            *into,
        ]
        began = time.monotonic()
        before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        assert digest in subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
        times[name] = time.monotonic() - began, sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before
    shown = [
        f"from the {name} {wall:.1f} s ({used:.1f} s of processor)" for name, (wall, used) in times.items()
    ]
    return max(wall for wall, _ in times.values()) <= 30, f"{keys:,} keys {', '.join(shown)}"


def cost(path: Path, s3: S3Server, scale: float) -> Result:
    """Two clusters take 5,000 writes/s side by side, and the archive moves from one to the other."""
    used = {True: [0.0, 0], False: [0.0, 0]}
    uploader_s = 0.0
    seconds = max(60 * scale, 5)
    with Cluster(parent=path, settings=CALM) as one, Cluster(parent=path, settings=CALM) as other:
        for turn, chosen in enumerate((one, other, other, one)):
            url = f"s3://backups/cost{turn}"
            with archived(chosen, url, path) as uploader:
                pids = {each: [node.process().pid for node in each.nodes] for each in (one, other)}
                before = {
                    pid: processor_time_s(pid) for pid in (*pids[one], *pids[other], uploader.process.pid)
                }
                pair = lambda number: small(number % 100_000)  # noqa: E731
                with SteadyLoad(one, 5000, pair) as first, SteadyLoad(other, 5000, pair) as second:
                    time.sleep(seconds)
                for cluster, load in ((one, first), (other, second)):
                    used[cluster is chosen][0] += sum(
                        processor_time_s(pid) - before[pid] for pid in pids[cluster]
                    )
                    used[cluster is chosen][1] += load.count
                uploader_s += processor_time_s(uploader.process.pid) - before[uploader.process.pid]
            assert ironkv("archive", "forget", url, "-p", chosen.nodes[0].port).status == 0
    with_us, without_us = (1e6 * used[each][0] / used[each][1] for each in (True, False))
    share = with_us / without_us - 1
    return share <= 0.05, (
        f"three nodes need {with_us:.1f} µs a write with an archive and {without_us:.1f} µs without: "
        f"{share:+.1%}. The uploader needs {1e6 * uploader_s / used[True][1]:.1f} µs"
    )


ROWS = {row.__name__.replace("_", "-"): row for row in (destroyed, endurance, damaged, restore_time, cost)}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.modules.archive", description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"{', '.join(ROWS)} (default: all)")
    parser.add_argument("--scale", type=float, default=1.0)
    options = parser.parse_args()
    if unknown := set(options.rows) - ROWS.keys():
        parser.error(f"unknown rows: {', '.join(unknown)}")
    failures = 0
    for name in options.rows or ROWS:
        with (
            tempfile.TemporaryDirectory(prefix="ironkv-archive-") as folder,
            S3Server(Path(folder) / "s3") as s3,
        ):
            os.environ.update(s3.environment)
            is_reached = False
            log = Path(folder) / "uploader.log"
            try:
                is_reached, figures = ROWS[name](Path(folder), s3, options.scale)
            finally:
                if not is_reached and log.exists():
                    print(log.read_text()[-5000:])
        print(f"{'✓' if is_reached else '✗'} {name}: {figures}", flush=True)
        failures += not is_reached
    return min(failures, 1)


if __name__ == "__main__":
    sys.exit(main())
