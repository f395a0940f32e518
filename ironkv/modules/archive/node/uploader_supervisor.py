"""Runs the uploader, which copies the Raft log to `archive.url`, as a child process of the leader.

A separate process keeps the object store's library, its threads and its failures out of the node (DESIGN.md).
The child inherits one end of a socket pair, the *control socket*, which serves three purposes:

    connections   To connect, the child creates another socket pair, and passes one end to the node. The node
                  serves that end as a client. No other process can connect this way, so it needs no password.
    heartbeats    The child sends a byte each second. The node kills a child that has stopped doing so.
    lifetime      The child exits when the node's end is closed, which also happens if the node is killed.

A leader that steps down keeps its child running until it knows of a new leader. If the other nodes are lost
for good, this node may have the only copy of the newest writes, and these should still reach the archive. Two
uploaders at the same time do no harm.
"""

import asyncio
import contextlib
import logging
import os
import signal
import socket
import subprocess
import sys
from importlib.util import find_spec
from typing import Final

import msgspec

from ironkv import exit_status
from ironkv.modules.archive.node.archives import Archives, UploaderGate
from ironkv.server.own_connection import OwnConnection
from ironkv.server.server import Server
from ironkv.system.internal_errors import start_task

log = logging.getLogger(__name__)

MODULE: Final = "ironkv.modules.archive.store.child"
LOOK_EVERY_S: Final = 0.25
FROZEN_S: Final = 10.0
"""Seconds without a heartbeat after which the child is killed."""
STARTING_S: Final = 60.0
"""Seconds that a new child gets for its first heartbeat, which it sends after importing its modules."""
LAST_UPLOAD_S: Final = 5.0
"""Seconds that the child has for its last upload, after it was asked to exit."""
RESTART_MIN_S: Final = 1.0
RESTART_MAX_S: Final = 30.0
"""Limits of the delay in seconds before a failed child is restarted. The delay doubles with each failure.

It is reset once a child has run for longer than the maximum.
"""


def child_environment() -> dict[str, str]:
    """Return the environment of a process that reaches the archive."""
    # The variables of IronKV hold the node's passwords and secrets, for which the child has no use.
    environment = {key: value for key, value in os.environ.items() if not key.startswith("IRONKV_")}
    return environment | {"PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))}


class _ChildProcess:
    """One uploader process. The constructor raises OSError."""

    def __init__(self, server: Server, name: str, shard: str) -> None:
        self.name = name
        self.age_s = 0.0
        self.left_s = STARTING_S
        """Seconds until the child is killed, unless it sends a heartbeat.

        The supervisor's periodic check counts this down, instead of a clock. So a pause of the node itself
        does not make the child look frozen.
        """
        self.is_ending = False
        self.was_killed = False
        self._server = server
        self._loop = asyncio.get_running_loop()
        self._accepting: set[asyncio.Task[object]] = set()
        settings = server.settings
        self._control, theirs = socket.socketpair()
        orders = {
            "control": theirs.fileno(), "name": name, "shard": shard,
            "archive": settings.archive, "log": settings.log,
        }  # fmt: skip
        # The child inherits the mask, and lifts it once it can handle SIGTERM. Otherwise a child that is
        # asked to exit during its imports would die without a last upload.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
        try:
            # Unlike uvloop, subprocess uses vfork, which does not copy the page tables of a large node. In a
            # process group of its own, the child is spared Ctrl-C, and can upload the node's last writes.
            self.process = subprocess.Popen(
                [sys.executable, "-P", "-m", MODULE, msgspec.json.encode(orders).decode()],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                env=child_environment(),
                pass_fds=[theirs.fileno()],
                process_group=0,
            )
        except OSError:
            self._control.close()
            raise
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            theirs.close()
        self._control.setblocking(False)
        self._loop.add_reader(self._control.fileno(), self._receive)

    def _receive(self) -> None:
        try:
            data, descriptors, _, _ = socket.recv_fds(self._control, 4096, 1)
        except BlockingIOError:
            return
        except OSError:
            data = b""
            descriptors = []
        if not data:
            self._loop.remove_reader(self._control.fileno())
        elif not self.is_ending:
            self.left_s = FROZEN_S
        for descriptor in descriptors:
            task = start_task(self._serve(socket.socket(fileno=descriptor)))
            self._accepting.add(task)
            task.add_done_callback(self._accepting.discard)

    async def _serve(self, end: socket.socket) -> None:
        end.set_inheritable(False)
        try:
            await self._loop.connect_accepted_socket(
                lambda: OwnConnection(self._server, "archive uploader", UploaderGate()), end
            )
        except OSError:  # the child connects again
            end.close()

    def ask_to_end(self) -> None:
        if not self.is_ending:
            self.is_ending = True
            self.left_s = LAST_UPLOAD_S
            self.process.terminate()

    def kill(self) -> None:
        self.was_killed = True
        self.process.kill()

    def close(self) -> None:
        self._loop.remove_reader(self._control.fileno())
        self._control.close()


class UploaderSupervisor:
    """Starts, watches and stops the uploader of this node."""

    def __init__(self, server: Server, archives: Archives) -> None:
        self._server = server
        self._group = server.group
        self._archives = archives
        self._child: _ChildProcess | None = None
        self._is_active = False
        self._is_stopping = False
        self._led_at_stop = False
        self._pause_s = RESTART_MIN_S
        self._start_in_s = 0.0

    def start(self) -> None:
        """Begin to supervise, if the settings ask for it. Log an error if a package is missing."""
        wanted = self._server.settings.archive
        if not wanted.url or wanted.uploader != "node":
            return
        packages = ["obstore", "pyrage"] if wanted.recipients or wanted.recipients_file else ["obstore"]
        if missing := [package for package in packages if find_spec(package) is None]:
            reason = (
                f"the Python package {missing[0]} is missing on this node: install IronKV with the extra "
                "`archive` (docs/install.md), and restart the node"
            )
            log.error("archive.url is set, but %s", reason)
            self._archives.marks.note_own_failure(reason, is_lasting=True)
            return
        self._is_active = True
        self._group.cron.every(LOOK_EVERY_S, self._look)

    def begin_stop(self) -> None:
        """Note that the node is shutting down. Keep the child, since writes may still be acknowledged."""
        self._is_stopping = True
        self._led_at_stop = self._group.leading

    async def finish(self) -> None:
        """Upload the last writes at shutdown, and start a new child for that if necessary.

        Call this while the node can still answer the child's commands. A leader that has just handed over
        cannot leave the upload to its successor, which may be shutting down too.
        """
        if not self._is_active:
            return
        group = self._group
        name = self._archives.configured_name()
        applied = group.machine.applied
        is_in_charge = self._led_at_stop or group.leading or group.driver.core.leader is None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LAST_UPLOAD_S):
                await self._end_child()
                if name and is_in_charge and self._uploaded(name) < applied:
                    self._start_child(name)
                    await self._end_child()
        if name and is_in_charge and self._uploaded(name) < applied:
            log.warning(
                "the node is shutting down before the upload of its last writes to the archive %s was "
                "confirmed. These writes may be missing from the archive until the cluster is started again",
                name,
            )

    def _uploaded(self, name: str) -> int:
        mark = self._archives.marks.marks.get(name)
        return 0 if mark is None else mark.uploaded

    async def _end_child(self) -> None:
        if (child := self._child) is None:
            return
        child.ask_to_end()
        while child.process.poll() is None:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        self._child = None
        child.close()

    def close(self) -> None:
        """Kill the child, if it still runs."""
        self._is_active = False
        if (child := self._child) is not None:
            self._child = None
            child.kill()
            child.close()
            with contextlib.suppress(subprocess.TimeoutExpired):
                child.process.wait(1)

    def _look(self) -> None:
        if not self._is_active or self._is_stopping:
            return
        group = self._group
        name = self._archives.configured_name()
        child = self._child
        if child is None:
            self._start_in_s -= LOOK_EVERY_S
            if name and group.leading and self._start_in_s <= 0:
                self._start_child(name)
            return
        if (status := child.process.poll()) is not None:
            self._child = None
            child.close()
            self._on_end(child, status)
            return
        if name != child.name or (not group.leading and group.driver.core.leader is not None):
            child.ask_to_end()
        child.age_s += LOOK_EVERY_S
        child.left_s -= LOOK_EVERY_S
        if child.left_s <= 0:
            child.kill()

    def _start_child(self, name: str) -> None:
        try:
            self._child = _ChildProcess(self._server, name, self._archives.further_shard)
        except OSError as error:
            self._fail(f"the uploader cannot be started: {error}")
            self._delay_next_start()
        else:
            log.info("started the uploader for %s as process %d", name, self._child.process.pid)

    def _on_end(self, child: _ChildProcess, status: int) -> None:
        if child.is_ending or child.age_s > RESTART_MAX_S:
            self._pause_s = RESTART_MIN_S
        if child.is_ending:
            return
        if child.was_killed:
            self._fail("the uploader stopped responding, so the node killed it")
        elif status < 0:
            self._fail(f"the uploader was killed by signal {-status} ({signal.strsignal(-status)})")
        elif status != exit_status.UNAVAILABLE:  # with that status, it has reported a better reason itself
            self._fail(f"the uploader exited with status {status}: see the log of this node")
        self._delay_next_start()

    def _fail(self, reason: str) -> None:
        log.error("%s. Restarting the uploader in %.0f s", reason, self._pause_s)
        self._archives.marks.note_own_failure(reason)

    def _delay_next_start(self) -> None:
        self._start_in_s = self._pause_s
        self._pause_s = min(2 * self._pause_s, RESTART_MAX_S)
