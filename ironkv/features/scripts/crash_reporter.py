"""Crash reporter: a small process beside the node that reports which script ended the node.

`faulthandler` writes to a pipe when the node receives SIGSEGV, SIGBUS, SIGILL, SIGFPE or SIGABRT, and never
on SIGKILL. The pipe holds one write at a time, so the dying node waits in its signal handler until the
reporter has done its work. Otherwise an election, a service manager or the end of a container could come
first.

The reporter also ends a node whose script uses the processor but has not polled for `HANG_S`. Such a script
is stuck in one of Lua's C functions, which nothing else can interrupt.

A report goes to the other members over their cluster ports. It also goes to a file in the data directory, in
case no other node is up. `features.scripts.crash_reports` brings the report into the log. See
docs/decisions/0008-scripts.md.
"""

from __future__ import annotations

import contextlib
import faulthandler
import fcntl
import json
import logging
import os
import re
import resource
import select
import signal
import socket
import sys
import threading
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from ironkv.features.scripts.script_activity import RunningScript, ScriptActivity
from ironkv.replication.peers import wire
from ironkv.replication.peers.events import LinkEvents
from ironkv.replication.peers.links import Links
from ironkv.replication.peers.probes import LEADER_LIMIT_S
from ironkv.state.tables import feature_level
from ironkv.storage.flush import flush, sync_directory
from ironkv.system import tls
from ironkv.system.process_info import processor_time_s

log = logging.getLogger(__name__)

HANG_S: Final = LEADER_LIMIT_S - 0.3
"""Maximum seconds in a C function. The other members must get the report before they elect a new leader."""
HANG_CPU_S: Final = 0.5
"""Processor seconds that a silent script must have used to count as hanging, and not merely as suspended."""
CHECK_EVERY_S: Final = 0.1
CONNECT_S: Final = 0.5
"""Maximum seconds for each step of the connection to another member."""
REPORT_S: Final = 1.0
"""Maximum seconds by which reports to other members delay the node's end."""
FILE: Final = "crashed-scripts"
"""Name of the report file in the data directory. Each line is a JSON array `[sha, report]`."""
MEANT_FOR_NODE: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
"""Signals that a terminal or a service manager sends to all processes. The reporter always blocks them."""
PIPE_BYTES: Final = 4096
"""Capacity of the pipe in bytes: one page, which is the minimum."""
INHERITED_MAX: Final = 1024
"""Upper limit of the file descriptors that the node may have open at its start."""
NAME: Final = "ironkv-reporter"
"""Process name for `ps` and `top`, at most 15 bytes."""
_CRASHED_THREAD: Final = re.compile(
    rb"Fatal Python error: ([^\n]*)\n.*Current thread 0x([0-9a-f]+) ", re.DOTALL
)


def start_reporter(data_dir: Path, node_id: str) -> ScriptActivity:
    """Start the crash reporter. This process must not have threads or open files of its own yet."""
    activity = ScriptActivity()
    node = os.getpid()
    reading, writing = os.pipe()
    if sys.platform == "linux":
        # If the pipe cannot be limited to one write, the dying node does not wait. The report then still
        # arrives in time, provided that the reporter is faster than an election.
        with contextlib.suppress(OSError, AttributeError):
            fcntl.fcntl(writing, fcntl.F_SETFL, os.O_DIRECT)  # each write takes a page of its own
            fcntl.fcntl(writing, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
    before = signal.pthread_sigmask(signal.SIG_BLOCK, MEANT_FOR_NODE)
    if not os.fork():
        try:
            _Reporter(data_dir, node_id, activity, node, reading).run()
        except BaseException:
            log.exception("the crash reporter failed")
        finally:
            os._exit(0)
    signal.pthread_sigmask(signal.SIG_SETMASK, before)
    os.close(reading)
    faulthandler.enable(writing)
    return activity


class _Reporter:
    """Process beside the node. It ends when the node has ended."""

    def __init__(self, data_dir: Path, node_id: str, activity: ScriptActivity, node: int, pipe: int) -> None:
        self._data_dir = data_dir
        self._node_id = node_id
        self._activity = activity
        self._node = node
        self._pipe = pipe
        self._idle_since: tuple[RunningScript, float, float] | None = None
        """Script's last recorded activity, when it was first seen, and the thread's processor time then.

        Both times are in seconds.
        """

    def run(self) -> None:
        """Wait for the end of the node, or for a script to hang."""
        faulthandler.disable()
        os.closerange(3, self._pipe)
        os.closerange(self._pipe + 1, INHERITED_MAX)
        with contextlib.suppress(OSError):
            Path("/proc/self/comm").write_text(NAME)
        poll = select.poll()
        poll.register(self._pipe, select.POLLIN)
        while not poll.poll(1000 * CHECK_EVERY_S):
            if self._hangs():
                self._report(self._activity.running(), f"no reaction for {HANG_S:.1f} s")
                self._kill()
                return
        self._read_crash()

    # -- a crash

    def _read_crash(self) -> None:
        """Read the output of `faulthandler`, and report the script if its own thread has crashed.

        The node waits until its output is read.
        """
        text = b""
        reported = False
        while piece := os.read(self._pipe, PIPE_BYTES):
            text += piece
            if not reported and (found := _CRASHED_THREAD.match(text)):
                reported = True
                script = self._activity.running()
                if script is not None and script.identity == int(found[2], 16):
                    self._report(script, found[1].decode())
        if text:
            log.critical("the node crashed: %s", text.decode("utf-8", "replace").strip())

    # -- a script that hangs

    def _hangs(self) -> bool:
        script = self._activity.running()
        if script is None or script.in_command:
            self._idle_since = None
            return False
        now_s = time.monotonic()
        used_s = _processor_time_s(self._node, script.thread)
        if self._idle_since is None or self._idle_since[0] != script:
            self._idle_since = script, now_s, used_s
        _, since_s, before_s = self._idle_since
        return now_s - since_s >= HANG_S and used_s - before_s >= HANG_CPU_S

    def _kill(self) -> None:
        if self._node == 1 and sys.platform == "linux":
            # Process 1 of a container ignores signals from inside the container, even SIGKILL. So give it a
            # CPU limit that it has already exceeded, and the kernel kills it.
            resource.prlimit(self._node, resource.RLIMIT_CPU, (1, 1))
        elif os.getppid() == self._node:
            os.kill(self._node, signal.SIGKILL)

    # -- reporting

    def _report(self, script: RunningScript | None, reason: str) -> None:
        """Report to the other members and to the disk that a script has ended this node."""
        if script is None:
            return
        when = datetime.now(UTC).isoformat(timespec="milliseconds")
        report = f"{reason} on {self._node_id} at {when}"
        log.critical("script %s ends this node and is refused from now on: %s", script.sha.decode(), report)
        telling = [
            threading.Thread(target=self._send, args=(links, peer, script.sha, report.encode()), daemon=True)
            for links in self._links()
            for peer in links.peers
        ]
        until = time.monotonic() + REPORT_S
        for thread in telling:
            thread.start()
        self._save(script.sha, report)
        for thread in telling:
            thread.join(max(until - time.monotonic(), 0))

    def _links(self) -> Iterator[Links]:
        """Yield the links to the other members, if there are any."""
        if (cluster := self._activity.cluster()) is None:
            return
        secret, previous, *_ = *map(bytes.fromhex, cluster.secrets), b"", b""
        links = Links(
            cluster.name,
            self._node_id,
            cluster.peers,
            0,
            LinkEvents(),
            incarnation=cluster.incarnation,
            secret=secret,
            previous_secret=previous,
            feature_level=feature_level.LEVEL,
        )
        try:
            if cluster.tls:
                links.dialling_tls = tls.client_context(cluster.tls)
        except tls.TlsError as error:
            log.error("cannot report to the other members: %s", error)
        else:
            yield links

    def _send(self, links: Links, peer: str, sha: bytes, report: bytes) -> None:
        """Send the report, and wait until the other node has read it and closes the connection."""
        try:
            plain = socket.create_connection(links.peers[peer], CONNECT_S)
            with plain, links.introduce(plain, peer) as greeted:
                greeted.sendall(wire.script_crash(sha, report))
                greeted.shutdown(socket.SHUT_WR)
                while greeted.recv(PIPE_BYTES):
                    pass
        except (OSError, UnicodeError, wire.WireError) as error:
            log.warning("cannot report to %s: %s", peer, error)

    def _save(self, sha: bytes, report: str) -> None:
        path = self._data_dir / FILE
        try:
            file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
            os.write(file, json.dumps([sha.decode(), report]).encode() + b"\n")
            flush(file)
            sync_directory(self._data_dir)
        except OSError as error:
            log.error("%s: %s", path, error.strerror)


def _processor_time_s(process: int, thread: int) -> float:
    """Return the processor time in seconds that a thread has used; without /proc, its whole process."""
    try:
        stat = Path(f"/proc/{process}/task/{thread}/stat").read_text()
    except OSError:
        return processor_time_s(process)
    user, system = stat.rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")
