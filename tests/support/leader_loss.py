"""The ways in which a campaign removes a leader. The graceful ones may cause no more errors than a kill."""

from typing import Final

from ironkv.admin.client.connection import ErrorReply, mapped
from ironkv.testing import Node, wait_for

KILL: Final = "kill -9"
SIGTERM: Final = "SIGTERM"
TRANSFER: Final = "transfer"
WAYS: Final = (KILL, SIGTERM, KILL, TRANSFER)
"""One round of a campaign."""
STOP_S: Final = 30.0
"""Seconds from SIGTERM to SIGKILL, as in the supplied deployments."""


def way_of(number: int) -> str:
    """Return the way for a campaign's fault with this number, counted from 0."""
    return WAYS[number % len(WAYS)]


def depose(node: Node, way: str) -> None:
    """End the node's process, or its term. Return when that is done, perhaps before the next election."""
    if way == KILL:
        node.kill()
    elif way == SIGTERM:
        node.stop(grace=STOP_S)
    else:
        wait_for(lambda: _has_handed_over(node), f"{node.id} hands over", pause=0.05)


def bring_back(node: Node) -> None:
    """Start a deposed node, unless it has kept running."""
    if node.process() is None:
        node.start()


def _has_handed_over(node: Node) -> bool:
    """Return whether the node does not lead. If it does, ask for a transfer, perhaps once more."""
    with node.connect() as client:
        status = mapped(client.call("RAFT", "STATUS"))
        if status["role"] != "leader":
            return True
        if not status["transferring"]:
            try:
                client.call("RAFT", "TRANSFER")
            except ErrorReply as error:  # no follower may have caught up yet
                if error.code == "BUSY":
                    raise
    return False
