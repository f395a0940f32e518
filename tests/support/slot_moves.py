"""Moves of slots between virtual shards, which a test can stop at each phase."""

import shutil
from collections.abc import Callable

from ironkv.modules.shards.node.messages import Envelope, Heartbeat, PartOffer
from ironkv.modules.shards.node.shards import ShardNode
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.state.slots import slot_of
from tests.support.virtual_cluster import Cluster
from tests.support.virtual_shards import Shard, Shards

A = slot_of(b"a")
"""Slot of all keys with the hash tag {a}."""
MOVING = "-TRYAGAIN the slot is moving to another shard"


def disabling(shard: Cluster) -> str:
    return f"SHARDS DISABLE {shard.leader().group.machine.membership[1].cluster_id:x}"


def disable(shards: Shards, shard: Shard) -> None:
    assert shard.ask(disabling(shard)) == [b"OK"]
    shards.advance(100)


def moved_to(shard: Shard, slot: int = A) -> str:
    return f"-MOVED {slot} 10.0.0.1:{shard.leader().settings.server.port}"


def assert_replicas_agree(shards: Shards) -> None:
    shards.advance(300)
    for shard in shards.all:
        assert len({digest_of_keyspace(node.keyspace) for node in shard.nodes.values()}) == 1


def stored(shard: Shard) -> int:
    """Return the number of keys in the leader's memory, whether commands see them or not."""
    return len(shard.leader().keyspace.database(0))


def without_last_part(envelope: Envelope, to: Shard) -> bool:
    return not (type(envelope.body) is PartOffer and envelope.body.part.frozen_at_ms)


def without_report(envelope: Envelope, to: Shard) -> bool:
    return not (type(envelope.body) is Heartbeat and envelope.body.imported)


def begin(shards: Shards, target: Shard, passes: Callable[[Envelope, Shard], bool]) -> None:
    """Begin to move slot A, and let it come as far as these messages allow."""
    shards.passes = passes
    assert type(shards.all[0].ask(f"SHARDS MOVE {target.name} {A}")[0]) is list
    shards.advance(200)


def resume(shards: Shards) -> None:
    shards.passes = lambda envelope, to: True
    shards.wait_for_moves()


def parts_of(shard: Shard) -> ShardNode:
    node = shard.leader().parts.shards.node
    assert node is not None
    return node


class Inbox:
    """Stands for the other shards. A message `id@host` names that node as its sender."""

    def __init__(self, level: int = 0) -> None:
        self.arrived: list[bytes] = []
        self._level = level

    def receive(self, data: bytes, check_sender: Callable[[str, str], None] | None = None) -> None:
        if check_sender is not None and b"@" in data:
            check_sender(*data.decode().split("@"))
        self.arrived.append(data)

    def hosts(self) -> list[tuple[str, str]]:
        return [("a", "a.example"), ("b", "127.0.0.1")]


def restart(shards: Shards, shard: Shard, *, erased: bool) -> None:
    for name in shard.names:
        shard.crash(name)
        if erased:
            shutil.rmtree(shard.path / name)
    shard.boot().elect()
    shards.advance(1_100)
