"""Power cuts at any moment of writes, snapshots, trims, installs and compaction: durable entries survive.

The tests record all writes of a node to its files. For chosen moments of the record, they rebuild the
directory as a disk may leave it that loses or tears unsynced writes. LMDB and its fsync calls are real,
and so are the asynchronous writes to the write-ahead log. `test_syncs.py` tests each sync by itself.
"""

import json
import os
import random
import shutil
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest

from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.testing import Server
from tests.profiles import scaled
from tests.storage.lossy.disk import Disk, Step, record, recorded, recording, write_tree
from tests.support.offline_tools import values_of
from tests.support.virtual_cluster import Cluster

pytestmark = pytest.mark.system

CUTS = int(os.environ.get("POWER_CUTS", scaled(20, in_ci=8)))
"""Number of power cuts per record."""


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
        disk.assert_is_complete()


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
    root = tmp_path / "disk" / node
    root.parent.mkdir()
    work = "-m", "tests.storage.lossy.work", what, root.parent, node, seed
    marked = Marked(root, record(recorder, root, tmp_path / "log", *work))
    assert sum(step.kind == "A" for step in marked.steps) > 5, "asynchronous writes"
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


def test_a_real_node_has_synced_each_write_before_its_reply(recorder: Path, tmp_path: Path) -> None:
    """Nothing is simulated here, so this test sees whichever writer a node really uses."""
    root = tmp_path / "disk"
    root.mkdir()
    log = tmp_path / "log"
    settings = {"node": {"data_dir": str(root / "node1")}}
    environment = {**os.environ, **recording(recorder, root, log)}
    steps_at_reply = [0]
    with (
        Server(parent=tmp_path, settings=settings, environment=environment) as node,
        node.connect() as client,
    ):
        for _ in range(10):
            client.call("APPEND", "key", "x")
            steps_at_reply.append(len(list(recorded(log))))
    steps = list(recorded(log))
    assert sum(step.kind == "A" for step in steps) >= 10, "asynchronous writes"
    disk = Disk(root)
    for count, (begin, end) in enumerate(pairwise(steps_at_reply), 1):
        for step in steps[begin:end]:
            disk.play(step)
        write_tree(disk.durable(), tmp_path / "cut")
        with OfflineNode(tmp_path / "cut/node1") as stopped:
            assert values_of(stopped.state(stopped.last).keyspace) == {b"key": b"x" * count}
        shutil.rmtree(tmp_path / "cut")
