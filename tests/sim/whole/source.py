"""The source of a migration: a Redis without keys, whose transfer takes a drawn time.

Its links break, and its next primary may not answer for a while, or may need a new transfer.
"""

import contextlib
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest import mock

from ironkv.modules.migration.commands.follow import EffectKind
from ironkv.modules.migration.node.source import Received, SourceLink
from ironkv.modules.migration.state.migration import Phase

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster


@contextlib.contextmanager
def applied(cluster: Cluster) -> Iterator[None]:
    """Replace the thread and the socket of each link during the block."""
    chance = cluster.knobs.chance("source")

    def transfer(link: SourceLink) -> None:
        computer = cluster.world.turn_of
        assert computer is not None
        is_following = link.state.phase is Phase.FOLLOWING

        def complete() -> None:
            link._post(link, Received(EffectKind.FOLLOW, [0, b"0" * 40, 0, []]))
            link.online = True

        if is_following and chance.random() < 0.3:
            link._ended(link, "Connection refused", False)
            return
        if is_following and chance.random() < 0.5:
            link.online = True
        else:
            link._expect_transfer()
            link.token = link._new_token
            link._post(link, Received(EffectKind.BEGIN, [link.token]))
            computer.later(chance.expovariate(1 / 20), complete)
        computer.later(30 + chance.expovariate(1 / 100), lambda: link._ended(link, "reset by peer", False))

    def thread(target: Callable[[], None], **_: Any) -> SimpleNamespace:
        return SimpleNamespace(start=target)

    with (
        mock.patch.object(SourceLink, "run", transfer),
        mock.patch("ironkv.modules.migration.node.importer.threading", SimpleNamespace(Thread=thread)),
        mock.patch(
            "ironkv.modules.migration.node.importer.secrets", SimpleNamespace(token_bytes=chance.randbytes)
        ),
    ):
        yield
