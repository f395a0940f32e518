"""The source of a migration: a Redis without keys, whose transfer takes a drawn time."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest import mock

from ironkv.features.migration.source import Received, Session
from ironkv.state.commands.admin.follow import Kind
from ironkv.state.tables.migration import Phase

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster


@contextlib.contextmanager
def applied(cluster: Cluster) -> Iterator[None]:
    """Replace the thread and the socket of each session during the block."""
    chance = cluster.knobs.chance("source")

    def transfer(session: Session) -> None:
        computer = cluster.world.turn_of
        assert computer is not None
        if session.state.phase is not Phase.FOLLOWING:
            session.token = session._new_token
            complete = Received(Kind.FOLLOW, [0, b"0" * 40, 0, []])
            session._post(session, Received(Kind.BEGIN, [session.token]))
            computer.later(chance.expovariate(1 / 20), lambda: session._post(session, complete))

    def thread(target: Callable[[], None], **_: Any) -> SimpleNamespace:
        return SimpleNamespace(start=target)

    with (
        mock.patch.object(Session, "run", transfer),
        mock.patch("ironkv.features.migration.importer.threading", SimpleNamespace(Thread=thread)),
        mock.patch(
            "ironkv.features.migration.importer.secrets", SimpleNamespace(token_bytes=chance.randbytes)
        ),
    ):
        yield
