"""Lock that keeps two runs of `ironkv migrate` from disturbing each other.

The lock is the name of a connection, so it is released when the process exits. A run names its connection,
and then looks for other locks in CLIENT LIST. Of two runs that start together, at least one sees the other.

The source is locked because a failed switch lifts the pause, on which another switch would still rely. The
nodes are locked because `--abort` deletes the keys of the cluster, and must work without the source. A
managed source may have no CLIENT LIST, so only the lock of the nodes is required.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from typing import Final

from ironkv.admin.client.cluster_client import STATUS_S, ClusterClient
from ironkv.admin.client.connection import Client, ErrorReply, InvalidReply, maps
from ironkv.modules.migration.state.migration import format_address

LOCK_NAME: Final = "ironkv-switch-"
"""Beginning of the name of a connection that holds the lock."""
_NOT_SERVING: Final = ("LOADING", "NOAUTH")
"""Errors of a node that has not loaded its users yet. Such a node counts as one that does not answer."""


class MigrationLocked(OSError):
    """Another run of `ironkv migrate` holds the lock of a server, or that cannot be ruled out."""


def lock(source: Client, owner: str) -> None:
    """Keep other runs of the tool from a source while this connection is open. Raises MigrationLocked.

    `owner` is a random word by which a run knows its own connections. A source that refuses the commands is
    not locked.
    """
    with contextlib.suppress(ErrorReply):
        _lock(source, owner, "the source")


def _lock(server: Client, owner: str, subject: str) -> None:
    """Lock a server, which `subject` names in the error. Raises MigrationLocked, ErrorReply."""
    server.call("CLIENT", "SETNAME", LOCK_NAME + owner)
    listed = server.call("CLIENT", "LIST", "TYPE", "normal")
    assert isinstance(listed, bytes)
    lines = listed.decode(errors="replace")
    for address, other in re.findall(rf" addr=(\S+) .*? name={LOCK_NAME}(\w+) ", lines):
        if other != owner:
            raise MigrationLocked(
                f"another run of ironkv migrate at {address} is working on {subject}, so nothing was "
                f"changed. If that process no longer runs, send CLIENT KILL {address} to {subject}"
            )


@contextlib.contextmanager
def locked_nodes(cluster: ClusterClient, owner: str) -> Iterator[None]:
    """Lock all nodes that answer during the block. Raises MigrationLocked, and as `ClusterClient.call` does.

    The leader alone would not do, because the next run may find another leader.
    """
    members = maps(cluster.call("RAFT", "MEMBERS"))
    nodes = {
        (each["host"], each["port"]): cluster.access.for_node(each["host"], each["port"], each["id"])
        for each in members
    }
    nodes[cluster.access.host, cluster.access.port] = cluster.access  # it may be the only address that works
    with contextlib.ExitStack() as stack:
        for address, node in nodes.items():
            subject = f"the node {format_address(*address)}"
            try:
                _lock(stack.enter_context(node.connect(timeout=STATUS_S)), owner, subject)
            except MigrationLocked:
                raise
            except ErrorReply as error:
                if error.code not in _NOT_SERVING:
                    raise MigrationLocked(
                        f"cannot check on {subject} whether another migration tool is running ({error}). "
                        "The user needs +client|setname +client|list on the nodes"
                    ) from None
            except (OSError, InvalidReply):
                continue
        yield
