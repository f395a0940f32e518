"""Host names for the nodes of a run, with name servers that the run can make slow."""

from __future__ import annotations

import contextlib
import ctypes
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from tests.chaos.name_servers import NameServers, resolv_conf
from tests.long_run.containers import NoContainer

CLONE_NEWNS: Final = 0x20000
NODE_IDS: Final = tuple(f"node{number}" for number in range(1, 7))


def host_name(node_id: str) -> str:
    return f"{node_id}.long-run.test"


@contextlib.contextmanager
def name_servers(directory: Path) -> Iterator[NameServers]:
    """Run two name servers on the loopback interface, and let this process and its children use only these.

    The process moves to a mount namespace of its own, so the machine's /etc/resolv.conf stays as it is. That
    works only while the process has no other threads. Raises NoContainer.
    """
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS) != 0:
        raise NoContainer(f"no mount namespace can be made: {os.strerror(ctypes.get_errno())}")
    # Other runs on this machine need port 53, too.
    high, low = divmod(os.getpid() % 65_536, 256)
    addresses = (f"127.{high}.{low}.201", f"127.{high}.{low}.202")
    file = directory / "resolv.conf"
    file.write_text(resolv_conf(addresses))
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    subprocess.run(["mount", "--bind", file, "/etc/resolv.conf"], check=True)
    with contextlib.closing(NameServers(addresses)) as servers:
        servers.records = {host_name(node_id): "127.0.0.1" for node_id in NODE_IDS}
        yield servers
