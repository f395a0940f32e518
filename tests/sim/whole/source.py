"""The source of a migration: a Redis without keys, whose transfer takes a drawn time."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest import mock

from ironkv.features.migration.source import Received, SourceLink
from ironkv.state.commands.admin.follow import EffectKind
from ironkv.state.tables.migration import Phase

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster


@contextlib.contextmanager
def applied(cluster: Cluster) -> Iterator[None]:
    """Replace the thread and the socket of each link during the block."""
    chance = cluster.knobs.chance("source")

    def transfer(link: SourceLink) -> None:
        computer = cluster.world.turn_of
        assert computer is not None
        if link.state.phase is not Phase.FOLLOWING:
            link.token = link._new_token
            complete = Received(EffectKind.FOLLOW, [0, b"0" * 40, 0, []])
            link._post(link, Received(EffectKind.BEGIN, [link.token]))
            computer.later(chance.expovariate(1 / 20), lambda: link._post(link, complete))

    def thread(target: Callable[[], None], **_: Any) -> SimpleNamespace:
        return SimpleNamespace(start=target)

    with (
        mock.patch.object(SourceLink, "run", transfer),
        mock.patch("ironkv.features.migration.importer.threading", SimpleNamespace(Thread=thread)),
        mock.patch(
            "ironkv.features.migration.importer.secrets", SimpleNamespace(token_bytes=chance.randbytes)
        ),
    ):
        yield
