"""The hosts of a run: their network, their names, and name servers that the run can make slow."""

import contextlib
import ctypes
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from tests.chaos.name_servers import ADDRESSES, NameServers, resolv_conf
from tests.chaos.network import Network
from tests.long_run.containers import NoContainer

CLONE_NEWNS: Final = 0x20000
NODE_IDS: Final = tuple(f"node{number}" for number in range(1, 7))


def host_name(node_id: str) -> str:
    return f"{node_id}.long-run.test"


@contextlib.contextmanager
def named_hosts(directory: Path) -> Iterator[tuple[Network, NameServers]]:
    """Make a host for each node, and move this process to their network, which has two name servers.

    The process also moves to a mount namespace of its own, so the machine's /etc/resolv.conf stays as it is.
    That works only while the process has no other threads. Raises NoContainer and NotAllowed.
    """
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS) != 0:
        raise NoContainer(f"no mount namespace can be made: {os.strerror(ctypes.get_errno())}")
    file = directory / "resolv.conf"
    file.write_text(resolv_conf(ADDRESSES))
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    subprocess.run(["mount", "--bind", file, "/etc/resolv.conf"], check=True)
    with Network(len(NODE_IDS)) as network:
        network.enter()
        with contextlib.closing(NameServers(ADDRESSES)) as servers:
            servers.records = dict(zip(map(host_name, NODE_IDS), network.addresses, strict=True))
            yield network, servers
