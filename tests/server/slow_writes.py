"""Costly writes without waiting for them: handlers that take virtual time or memory on the leader's draft."""

import pytest

from ironkv.resp.replies import Reply
from ironkv.state.commands.table import TABLE, Args
from ironkv.state.keyspace.keyspace import Database
from tests.support.virtual_cluster import VirtualNode

ENDED = "-ERR write aborted"


def make_costly(
    monkeypatch: pytest.MonkeyPatch, node: VirtualNode, name: str, *, ms: float = 0, size: int = 0
) -> None:
    """Let each call of a write on a draft take `ms` of processor time, and `size` bytes of the process."""
    row = TABLE[name.encode()]
    handler = row.handler

    def costly(db: Database, args: Args, now_ms: int) -> Reply:
        if db.is_draft:
            node.cluster.clock.ns += int(1e6 * ms)
            node.process_bytes += size
        return handler(db, args, now_ms)

    monkeypatch.setattr(row, "handler", costly)
    monkeypatch.setattr(row, "small_form", None)
