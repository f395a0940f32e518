"""Power cuts at any moment of writes, snapshots, trims, installs and compaction: durable entries survive.

The tests record all writes of a node to its files. For chosen moments of the record, they rebuild the
directory as a disk may leave it that loses or tears unsynced writes. LMDB and its fsync calls are real.
"""

from __future__ import annotations

import json
import os
import random
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.storage.journal import Journal
from tests.node.virtual import Cluster
from tests.profiles import scaled
from tests.storage.lossy.disk import Disk, Step, compiled, recorded

pytestmark = pytest.mark.system

ROOT = Path(__file__).resolve().parents[2]
CUTS = int(os.environ.get("POWER_CUTS", scaled(20, in_ci=8)))
"""Number of power cuts per record."""


@pytest.fixture(scope="module")
def recorder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return compiled(tmp_path_factory.mktemp("recorder"))


def record(recorder: Path, folder: Path, what: str, node: str, seed: int) -> list[Step]:
    """Run a workload on a recorded disk and return the steps."""
    (folder / "disk").mkdir()
    log = folder / "log"
    environment = {
        **os.environ, "LD_PRELOAD": str(recorder), "LOSSY_LOG": str(log),
        "LOSSY_ROOT": str(folder / "disk" / node), "PYTHONPATH": str(ROOT),
    }  # fmt: skip
    words = [sys.executable, "-m", "tests.storage.lossy.work", what, str(folder / "disk"), node, str(seed)]
    done = subprocess.run(words, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return list(recorded(log))


class Marked:
    """Record of a disk, with what clients knew at each step."""

    def __init__(self, root: Path, steps: list[Step]) -> None:
        self.root = root
        self.steps: list[Step] = []
        self.durable: list[int] = []
        """Last entry reported durable, by number of steps done."""
        self.digests = {0: slot_codec.digest_of_keyspace(Keyspace()).hex()}
        marks = -1
        durable = 0
        for step in steps:
            if step.content == f"{root}.marks".encode():
                marks = step.fd
            elif step.fd == marks and step.kind == "W":
                mark = json.loads(step.content)
                durable = mark["durable"]
                self.digests[mark["applied"]] = mark["digest"]
            else:
                self.steps.append(step)
                self.durable.append(durable)

    def cuts(self, folder: Path, chance: random.Random) -> Iterator[tuple[Path, int]]:
        """Yield directories as power cuts may leave them, each with the last entry durable by then."""
        # Most steps come close together, so the moments are chosen among steps and not in time.
        moments = set(chance.sample(range(len(self.steps)), min(CUTS, len(self.steps))))
        disk = Disk(self.root)
        for place, step in enumerate(self.steps):
            keep = chance.choice((0.0, 0.3, 0.7, 1.0))
            into = folder / f"{place}"
            if place in moments and disk.is_synchronous(step):
                with disk.during([step]):
                    disk.cut(into / self.root.name, chance, keep)
                yield into, self.durable[place]
                shutil.rmtree(into)
            disk.play(step)
            if place in moments:
                disk.cut(into / self.root.name, chance, keep)
                yield into, self.durable[place]
                shutil.rmtree(into)


@pytest.mark.parametrize(
    ("what", "node", "seed"),
    [
        ("serve", "node1", 1),
        pytest.param("serve", "node1", 2, marks=pytest.mark.nightly),
        ("install", "node2", 3),
        ("fold", "node1", 4),
    ],
)
def test_durable_entries_survive_a_power_cut(
    recorder: Path, tmp_path: Path, what: str, node: str, seed: int
) -> None:
    marked = Marked(tmp_path / "disk" / node, record(recorder, tmp_path, what, node, seed))
    assert marked.durable[-1] > 20
    found = 0
    for path, durable in marked.cuts(tmp_path / "cuts", random.Random(seed)):
        cluster = Cluster(path, 3 if what == "install" else 1)
        with cluster.clock.applied():
            cluster.boot(node)  # raises the error that would stop a node
            assert cluster.nodes[node].core.last_index >= durable
            cluster.crash(node)
        with OfflineNode(path / node) as stopped:
            state = stopped.state(stopped.last)
        if state.applied in marked.digests:
            assert slot_codec.digest_of_keyspace(state.keyspace).hex() == marked.digests[state.applied]
            found += 1
    assert found > min(CUTS, len(marked.steps)) / 2


def test_what_a_killed_process_left_is_synced_before_it_is_used(recorder: Path, tmp_path: Path) -> None:
    """A commit may be in the page cache only, if the process ended during the write or the write failed."""
    path = tmp_path / "journal"
    Journal(path, 64 << 20, write_ahead=True).close()
    environment = {**os.environ, "LD_PRELOAD": str(recorder), "PYTHONPATH": str(ROOT)}
    environment |= {"LOSSY_LOG": str(tmp_path / "log"), "LOSSY_ROOT": str(path)}
    opens = "import sys, pathlib, ironkv.storage.journal as j; j.Journal(pathlib.Path(sys.argv[1]))"
    subprocess.run([sys.executable, "-c", opens, path], env=environment, timeout=60, check=True)
    names: dict[int, bytes] = {}
    synced = set()
    for step in recorded(tmp_path / "log"):
        if step.kind == "O":
            names[step.fd] = step.content
        elif step.kind == "S":
            synced.add(names[step.fd])
    assert bytes(path / "data.mdb") in synced
