"""Long reads without waiting for them: the signal of a blocked event loop, at a chosen step of a read."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

import pytest

from ironkv.interruption import reader_of
from ironkv.state.keyspace.draft import DraftDatabase
from ironkv.state.keyspace.keyspace import Database
from tests.node.virtual import OpenNode

ENDED = "-ERR read aborted"
READ_LIMIT_S = 5.0
"""Default of `limits.max_read_work_ms`, in seconds."""


def is_ended(reply: object) -> bool:
    """Return whether a reply, or an element of the reply to EXEC, says that a read took too long."""
    return f"-{reply}".replace("--", "-").startswith(ENDED)


@contextlib.contextmanager
def at_each_step(step: Callable[[FrameType, str], None]) -> Iterator[None]:
    """Call `step` at each line and each call of the reads in the block, as if it were a signal handler."""

    def in_read(frame: FrameType, event: str, argument: object) -> Any:
        if event in ("call", "line"):
            step(frame, event)
        return in_read

    def on_call(frame: FrameType, event: str, argument: object) -> Any:
        return None if reader_of(frame) is None else in_read(frame, event, argument)

    before = sys.gettrace()
    sys.settrace(on_call)
    try:
        yield
    finally:
        sys.settrace(before)


def slow_down(monkeypatch: pytest.MonkeyPatch, node: OpenNode, key: bytes, seconds: float) -> None:
    """Let each lookup of a key block the event loop of a node for so long, as far as its signal can tell."""
    for kind in (Database, DraftDatabase):

        def slow(
            database: Database, name: bytes, as_stored: bool = False, find: Callable[..., Any] = kind.find
        ) -> Any:
            is_here = getattr(database.keyspace, "below", database.keyspace) is node.keyspace
            if name == key and is_here and sys._getframe(1).f_code.co_name != "find":
                is_delivered = signal(node, sys._getframe(), seconds)
                if not is_delivered and (busy := node.features.scripts.running) is not None:
                    busy.looks += 1  # meanwhile, the event loop has looked at the script's thread
            return find(database, name, as_stored)

        monkeypatch.setattr(kind, "find", slow)


def signal(node: OpenNode, frame: FrameType, seconds: float) -> bool:
    """Deliver the signal. Return False instead if the script thread would run this frame on a real node."""
    if node.features.scripts.running is not None:
        caller: FrameType | None = frame
        while caller is not None and caller.f_code.co_name != "run_on_loop":
            caller = caller.f_back
        if caller is None:
            return False
    node.busy_signal.on_blocked(frame, seconds, seconds)
    return True
