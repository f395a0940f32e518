"""Script activity: shared memory in which a node records its running script for the crash reporter.

    state    1 byte, and 7 unused ones: IDLE, IN_LUA or IN_COMMAND
    words    unsigned 64-bit numbers: activity, thread, identity, size of `cluster`
    sha      40 bytes: the SHA-1 of the script, or of the library of a function, in hexadecimal
    cluster  JSON: what the crash reporter needs to reach the other members

The node writes, and never waits. `features.scripts.crash_reporter` reads when the node has crashed, and
a few times a second while it runs. One script runs at a time, so the memory has room for one.
"""

from __future__ import annotations

import ctypes
import json
import mmap
import sys
import threading
from typing import Final, NamedTuple

from ironkv.state.commands.scripting.redis_call import IDLE, IN_COMMAND, IN_LUA, STATE
from ironkv.system.tls import Files

ACTIVITY, THREAD, IDENTITY, SIZE = range(1, 5)
"""Indexes of the words."""
SHA_SIZE: Final = 40
SHA_AT: Final = 64
CLUSTER_AT: Final = 128
MEMORY_SIZE: Final = 1 << 20
"""Size of the shared memory in bytes. The kernel allocates only the pages that are used."""
SIGNAL_STACK_SIZE: Final = 1 << 16


class RunningScript(NamedTuple):
    """Running script, as the crash reporter sees it."""

    sha: bytes
    activity: int
    """Counter that increases whenever a script starts or polls. If it stands still, the script may hang."""
    in_command: bool
    """Whether the script is inside `redis.call`. A command may take long without polling."""
    thread: int
    """Kernel's id of the script's thread."""
    identity: int
    """Python's id of the same thread."""


class ClusterAccess(NamedTuple):
    """What the crash reporter needs to reach the other members."""

    name: str
    incarnation: int
    secrets: list[str]
    """The cluster's secrets in hexadecimal, the current one first."""
    peers: dict[str, tuple[str, int]]
    tls: Files | None


class ScriptActivity:
    """Record of the running script. Implements `state.commands.scripting.redis_call.ActivityRecorder`.

    The thread that runs Lua calls `begin` and `end`, and `alive` in between.
    """

    def __init__(self) -> None:
        memory = mmap.mmap(-1, MEMORY_SIZE)  # anonymous, and shared with a forked process
        self.memory = memory
        self._words = memoryview(memory)[:SHA_AT].cast("Q")
        self._threads = threading.local()
        self._ids, self._sha = (0, 0), b""
        """Thread ids and SHA-1 last written to the memory. Comparing costs less than writing again."""

    # -- the node writes

    def begin(self, sha: bytes) -> None:
        """Note that a script starts: `sha` has 40 hexadecimal digits."""
        words = self._words
        try:
            ids = self._threads.ids
        except AttributeError:
            ids = self._prepare_thread()
        if ids is not self._ids:
            words[THREAD], words[IDENTITY] = self._ids = ids
        if sha is not self._sha:
            self.memory[SHA_AT : SHA_AT + SHA_SIZE] = self._sha = sha
        words[ACTIVITY] += 1
        self.memory[STATE] = IN_LUA

    def end(self) -> None:
        """Note that the script has ended."""
        self.memory[STATE] = IDLE

    def alive(self) -> None:
        """Record that the script makes progress. The instruction hook calls this every few milliseconds."""
        self._words[ACTIVITY] += 1

    def describe_cluster(self, description: ClusterAccess) -> None:
        """Store the addresses and credentials that the crash reporter needs to reach the other members."""
        data = json.dumps(description).encode()
        self.memory[CLUSTER_AT : CLUSTER_AT + len(data)] = data
        self._words[SIZE] = len(data)

    def _prepare_thread(self) -> tuple[int, int]:
        ids = self._threads.ids = threading.get_native_id(), threading.get_ident()
        if threading.current_thread() is not threading.main_thread():
            self._threads.signal_stack = _install_signal_stack()
        return ids

    # -- the crash reporter reads

    def running(self) -> RunningScript | None:
        """Return the script that runs now, or ran when the node crashed."""
        words = self._words
        state = self.memory[STATE]
        if state == IDLE:
            return None
        sha = self.memory[SHA_AT : SHA_AT + SHA_SIZE]
        return RunningScript(sha, words[ACTIVITY], state == IN_COMMAND, words[THREAD], words[IDENTITY])

    def cluster(self) -> ClusterAccess | None:
        """Return the last description from `describe_cluster`; None for a node without peers."""
        if not (size := self._words[SIZE]):
            return None
        name, incarnation, secrets, peers, files = json.loads(self.memory[CLUSTER_AT : CLUSTER_AT + size])
        addresses = {peer: (host, port) for peer, (host, port) in peers.items()}
        return ClusterAccess(name, incarnation, secrets, addresses, Files(*files) if files else None)


class _Stack(ctypes.Structure):
    _fields_ = (("address", ctypes.c_void_p), ("flags", ctypes.c_int), ("size", ctypes.c_size_t))


def _install_signal_stack() -> object:
    """Give this thread a stack for signal handlers, and return it: it must live as long as the thread.

    `faulthandler` does so for the main thread only. Without it a script that overflows the stack of another
    thread would end the process unnoticed.
    """
    if sys.platform != "linux":
        return None
    memory = ctypes.create_string_buffer(SIGNAL_STACK_SIZE)
    ctypes.CDLL(None).sigaltstack(ctypes.byref(_Stack(ctypes.addressof(memory), 0, len(memory))), None)
    return memory
