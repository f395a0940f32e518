"""Long reads without waiting for them: the signal of a blocked event loop, at a chosen step of a read."""

import contextlib
import sys
from collections.abc import Callable, Iterable, Iterator
from types import FrameType
from typing import Any
from unittest import mock

import pytest

from ironkv.interruption import reader_of
from ironkv.state.commands.admin.process_memory import process_memory
from ironkv.state.keyspace.draft import DraftDatabase
from ironkv.state.keyspace.keyspace import Database
from tests.support.virtual_cluster import OpenNode

ENDED = "-ERR read aborted"
OUT_OF_MEMORY = "OOM the node has too little free memory for this read"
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
    at_each_lookup(monkeypatch, node, key, lambda frame: signal(node, frame, seconds))


def at_each_lookup(
    monkeypatch: pytest.MonkeyPatch, node: OpenNode, key: bytes, deliver: Callable[[FrameType], bool]
) -> None:
    """Call `deliver`, which calls `signal` or `grow`, whenever a node looks up a key."""
    for kind in (Database, DraftDatabase):

        def slow(
            database: Database, name: bytes, as_stored: bool = False, find: Callable[..., Any] = kind.find
        ) -> Any:
            is_here = getattr(database.keyspace, "below", database.keyspace) is node.keyspace
            if name == key and is_here and sys._getframe(1).f_code.co_name != "find":
                is_delivered = deliver(sys._getframe())
                if not is_delivered and (busy := node.features.scripts.running) is not None:
                    busy.looks += 1  # meanwhile, the event loop has looked at the script's thread
            return find(database, name, as_stored)

        monkeypatch.setattr(kind, "find", slow)


def signal(node: OpenNode, frame: FrameType, seconds: float) -> bool:
    """Deliver the signal. Return False instead if the script thread would run this frame on a real node."""
    if _is_in_script_thread(node, frame):
        return False
    node.busy_signal.on_blocked(frame, seconds, seconds)
    return True


def grow(node: OpenNode, frame: FrameType, sizes: Iterable[int], free: int) -> bool:
    """Like `signal`, but check the memory once for each size of the process, with `free` bytes left."""
    if _is_in_script_thread(node, frame):
        return False
    for size in sizes:
        with (
            mock.patch.object(process_memory, "resident_bytes", return_value=size),
            mock.patch("ironkv.node.busy_signal.free_for_query", return_value=free),
        ):
            node.busy_signal.check_memory(frame)
    return True


def _is_in_script_thread(node: OpenNode, frame: FrameType) -> bool:
    if node.features.scripts.running is None:
        return False
    caller: FrameType | None = frame
    while caller is not None and caller.f_code.co_name != "run_on_loop":
        caller = caller.f_back
    return caller is None
