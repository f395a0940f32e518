"""Virtual nodes in a migration, with the test in the role of the source."""

from typing import Any

from ironkv.admin.client.connection import info
from ironkv.modules.migration.commands.follow import SOURCE, EffectKind
from ironkv.modules.migration.node.source import Received
from ironkv.state.commands.scripting.effects import EFFECTS
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import StateMachine
from tests.support.virtual_cluster import Cluster, VirtualNode

NOW = 1_800_000_000_000
TOKEN = b"12345678"
REPLID = b"a" * 40


def link_of(cluster: Cluster) -> Any:
    return cluster.leader().parts.migration._link


def status(node: VirtualNode) -> dict[str, str]:
    return info(node.client().ask("INFO migration")[0])


def post(cluster: Cluster, kind: EffectKind, *values: Any) -> None:
    link = link_of(cluster)
    link._posted += 1
    link._post(link, Received(kind, [*values]))
    link.heard_s = cluster.now / 1000.0
    cluster.advance(300)


def begin_transfer(cluster: Cluster) -> None:
    link = link_of(cluster)
    link.copies = True
    post(cluster, EffectKind.BEGIN, link._new_token)
    link.token = link._new_token


class Replica:
    """A state machine with a log of its own."""

    def __init__(self) -> None:
        self.machine = StateMachine()
        self.keyspace = self.machine.keyspace

    def run(self, *items: Any, now_ms: int = NOW) -> list[Any]:
        """Apply one entry through its encoded form, and return the replies."""
        data = entry_codec.encode(now_ms, [_logged(item) for item in items])
        index = self.machine.applied + 1
        return self.machine.run(index, *entry_codec.decode(data))

    def source(self, kind: EffectKind, guard: Any, *values: Any, now_ms: int = NOW) -> None:
        self.run([EFFECTS, [[SOURCE, int(kind), guard, *values]]], now_ms=now_ms)

    def follow(self, *, offset: int = 100) -> None:
        """Follow a source without keys."""
        assert str(self.run("IRONKV FOLLOW redis 6379")[0]) == "Status(b'OK')"
        assert self.keyspace.tables.migration is not None
        self.source(EffectKind.BEGIN, self.keyspace.tables.migration.number, TOKEN)
        self.source(EffectKind.FOLLOW, TOKEN, 0, REPLID, offset, [])

    def stream(self, begin: int, end: int, *lines: str, now_ms: int = NOW) -> None:
        self.source(
            EffectKind.COMMANDS, TOKEN, begin, end, 0, [_logged(line) for line in lines], now_ms=now_ms
        )

    def get(self, key: bytes) -> Any:
        return self.keyspace.database(0).find(key)


def _logged(item: Any) -> Any:
    return item.encode().split() if isinstance(item, str) else item
