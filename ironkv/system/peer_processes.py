"""Finds out whether the other end of a TCP connection is a certain program on this machine, and no relay.

A relay such as HAProxy passes on its client's bytes, including the name of the client's library. So only the
operating system can tell who is connected. On Linux, `/proc/net/tcp` has the inode of the peer's socket, and
`/proc/PID/fd` shows which process holds it. A process of another user or container cannot be seen, and so is
never confirmed.

A search reads all of these files, so it runs in short steps, and serves all waiting connections at once.
"""

import asyncio
import contextlib
import os
import struct
from collections.abc import Callable, Iterator
from ipaddress import IPv6Address, ip_address
from itertools import islice
from typing import Final, NamedTuple

from ironkv.system import clock

READS_PER_STEP: Final = 100
"""Lines or links that a search reads before the event loop gets a turn."""
CPU_SHARE: Final = 0.01
"""Share of a core that searches may take in the long run."""
BURST_S: Final = 0.2
"""CPU time that searches may take beyond that share before they must pause."""
WAITING_MAX: Final = 1_000
"""Number of waiting questions from which further ones are dropped."""
_LISTEN: Final = "0A"
"""State of a listening socket in `/proc/net/tcp`."""

type _Ends = tuple[str, str]
"""Local and remote address of a socket, as `/proc/net/tcp` spells them."""


class _Inquiry(NamedTuple):
    program: str
    confirm: Callable[[], None]


class PeerProcesses:
    """The questions of one process about its peers."""

    def __init__(self, call_later: Callable[[float, Callable[[], None]], object]) -> None:
        self._call_later = call_later
        self._waiting: dict[_Ends, _Inquiry] = {}
        self._is_busy = False
        """Whether a search is running, or the pause after it."""
        self._paid_at_s = 0.0
        """Time by which `CPU_SHARE` has paid for all searches so far."""

    def ask(self, transport: asyncio.BaseTransport, program: str, confirm: Callable[[], None]) -> None:
        """Call `confirm` later if the peer's executable begins with `program`, and accepts no connections."""
        ours = transport.get_extra_info("sockname")
        theirs = transport.get_extra_info("peername")
        is_local = isinstance(ours, tuple) and isinstance(theirs, tuple) and ours[0] == theirs[0]
        if is_local and len(self._waiting) < WAITING_MAX:
            self._waiting[_spelled(*theirs[:2]), _spelled(*ours[:2])] = _Inquiry(program, confirm)
            if not self._is_busy:
                self._begin()

    def _begin(self) -> None:
        self._is_busy = bool(self._waiting)
        if self._waiting:
            search = _search(self._waiting)
            self._waiting = {}
            self._call_later(0, lambda: self._step(search))

    def _step(self, search: Iterator[None]) -> None:
        began_s = clock.cpu_s()
        is_done = len([*islice(search, READS_PER_STEP)]) < READS_PER_STEP
        now_s = clock.boot_s()
        self._paid_at_s = max(self._paid_at_s, now_s) + (clock.cpu_s() - began_s) / CPU_SHARE
        if is_done:
            self._call_later(max(self._paid_at_s - now_s - BURST_S / CPU_SHARE, 0), self._begin)
        else:
            self._call_later(0, lambda: self._step(search))


def _spelled(host: str, port: int) -> str:
    """Return an address as `/proc/net/tcp6` has it. An IPv4 address is mapped into IPv6."""
    address = ip_address(host)
    mapped = address if isinstance(address, IPv6Address) else IPv6Address(f"::ffff:{address}")
    return "".join(f"{word:08X}" for word in struct.unpack("=4I", mapped.packed)) + f":{port:04X}"


_MAPPED: Final = _spelled("0.0.0.0", 0)[:24]
"""What an address of `/proc/net/tcp` needs in front to be spelled like one of `/proc/net/tcp6`."""


def _search(questions: dict[_Ends, _Inquiry]) -> Iterator[None]:
    """Answer questions, and yield after each small piece of work."""
    wanted: dict[str, _Inquiry] = {}
    listening_ports: set[str] = set()
    port_of: dict[str, str] = {}
    for path, prefix in ("/proc/net/tcp", _MAPPED), ("/proc/net/tcp6", ""):
        with contextlib.suppress(OSError), open(path, encoding="ascii") as lines:
            for line in islice(lines, 1, None):
                _, local, remote, state, _, _, _, _, _, inode, *_ = line.split()
                link = f"socket:[{inode}]"
                port_of[link] = local[-4:]
                if state == _LISTEN:
                    listening_ports.add(local[-4:])
                elif (question := questions.get((prefix + local, prefix + remote))) is not None:
                    wanted[link] = question
                yield
    programs = tuple({question.program for question in wanted.values()})
    # The newest processes come first, because a new connection is mostly that of a worker which has started.
    for pid in filter(str.isdigit, reversed(os.listdir("/proc"))) if wanted else ():
        yield
        with contextlib.suppress(OSError):  # the process has exited, or belongs to another user
            program = os.path.basename(os.readlink(f"/proc/{pid}/exe"))
            if not program.startswith(programs):
                continue
            links = set()
            for name in os.listdir(f"/proc/{pid}/fd"):
                with contextlib.suppress(FileNotFoundError):
                    links.add(os.readlink(f"/proc/{pid}/fd/{name}"))
                yield
            # The forked child of a relay has no listening socket, but it has an accepted one.
            is_server = not listening_ports.isdisjoint(map(port_of.get, links))
            for link in links & wanted.keys():
                question = wanted.pop(link)
                if program.startswith(question.program) and not is_server:
                    question.confirm()
        if not wanted:
            return
