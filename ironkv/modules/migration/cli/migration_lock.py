"""A lock that keeps two `ironkv migrate` processes from working on the same servers at once.

The lock is a connection with a special CLIENT SETNAME, so it is released automatically when the process
exits. A process names its connection, and then looks for other such names in CLIENT LIST. If two processes
start together, at least one sees the other.

Both the Redis server (the *source*) and the IronKV nodes are locked. A cutover stops the source's writes with
CLIENT PAUSE, and lifts the pause if it fails. Without a lock on the source, that could lift the pause of
another process's cutover. The nodes are locked too, because `--abort` deletes the cluster's keys, which must
not happen during another process's cutover. The lock on the source cannot ensure that, since `--abort` must
work even if the source is gone. A managed Redis service may not allow CLIENT LIST, so only the lock on the
nodes is mandatory.
"""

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
    """Lock the Redis server against other `ironkv migrate` processes, for as long as `source` is open.

    `owner` is a random word by which a process recognizes its own connections. Raises MigrationLocked if
    another process has the lock. If the server rejects the CLIENT commands, it is simply not locked.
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
    """Hold the lock on all reachable IronKV nodes for the duration of a `with` block.

    Locking only the leader would not be enough, because another process may find a different leader after a
    failover. Raises MigrationLocked, and the errors of `ClusterClient.call`.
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
            except OSError, InvalidReply:
                continue
        yield
