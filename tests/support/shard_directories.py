"""Directories, backups and settings of shards, for the command line tools."""

import io
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ironkv.cli.offline.create import write_snapshot
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.modules.archive.store import backup_file
from ironkv.modules.shards.machine.effects import ShardStep, effect_of
from ironkv.modules.shards.state.sharding import Sharding
from ironkv.state.commands.scripting.effects import EFFECTS
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.storage.snapshots.store import SnapshotStore
from ironkv.testing import Node, Sections
from tests.cli.conftest import Builder
from tests.modules.archive.helpers import Ran, ironkv

PASSWORD = "a long password of this test"


class Log(Builder):
    """Log of a shard."""

    @property
    def sharding(self) -> Sharding:
        assert self.machine.keyspace.tables.sharding is not None
        return self.machine.keyspace.tables.sharding

    def step(self, step: ShardStep) -> None:
        effects: Any = [EFFECTS, [effect_of(step)]]
        self.write(effects)


def state_of(path: Path) -> Keyspace:
    with OfflineNode(path) as node:
        return node.state().keyspace


def backup_of(log: Log, entry: int, scratch: Path, made_ms: int = 0) -> bytes:
    with OfflineNode(log.path) as node:
        manifest = write_snapshot(scratch / f"{log.path.name}{entry}", node.state(entry), 1, lambda *_: None)
    store = SnapshotStore(scratch / f"{log.path.name}{entry}", readonly=True)
    out = io.BytesIO()
    writer = backup_file.Writer(out, backup_file.Header(manifest, log.path.name, "0", made_ms))
    writer.add([word for each in store.plan(manifest) for record in store.records(*each) for word in record])
    writer.finish()
    store.close()
    return out.getvalue()


def restore(source: object, nodes: Mapping[str, Node], into: Mapping[str, Path], *more: object) -> Ran:
    words = [f"--into={name}/node1={path}" for name, path in into.items()]
    first = f"--address=shard1/node1={nodes['shard1'].address}:{nodes['shard1'].settings.cluster_port}"
    return ironkv("restore", source, "--cluster=new", *words, first, "--json", "-q", *more)


def settings(name: str, secret: str = "s" * 32, mode: str = "redirect") -> Sections:
    return {
        "server": {"on_follower_write": mode, "requirepass": PASSWORD},
        "cluster": {"enabled": True, "name": name, "secret": secret},
    }
