"""A virtual proxy with one client, in front of two shards."""

from typing import Any

from ironkv.modules.shards.node.messages import Envelope, PartOffer
from ironkv.state.slots import slot_of
from tests.support.sharded_proxy import RoutingProxy
from tests.support.virtual_proxy import Application
from tests.support.virtual_shards import Shard, Shards

A = str(slot_of(b"a"))
B = str(slot_of(b"b"))
CROSS_SLOT = "-CROSSSLOT Keys in request don't hash to the same slot"


class Stage:
    """Two shards with these numbers of nodes, and a proxy."""

    def __init__(self, shards: Shards, sizes: tuple[int, int] = (1, 1), **options: Any) -> None:
        self.shards = shards
        self.first = shards.add(sizes[0])
        self.second = shards.add(sizes[1])
        shards.move(A, self.second)
        self.proxy = RoutingProxy(shards, **options)
        self.app = self.proxy.client()

    def ask(self, *commands: str | bytes, app: Application | None = None, ms: float = 300) -> list[Any]:
        app = app or self.app
        app.send(*commands)
        self.shards.advance(ms)
        return app.take()

    def freeze(self, slot: str, target: Shard) -> None:
        """Begin a move whose last part never arrives."""

        def passes(envelope: Envelope, to: Shard) -> bool:
            return not (type(envelope.body) is PartOffer and envelope.body.part.is_last)

        self.shards.passes = passes
        self.first.ask(f"SHARDS MOVE {target.name} {slot}")
        self.shards.advance(300)
        assert any(shard.sharding.is_frozen for shard in self.shards.all)


def codes(replies: list[Any]) -> list[Any]:
    return [each.split()[0] if type(each) is str else each for each in replies]
