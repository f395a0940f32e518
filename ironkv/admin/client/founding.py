"""Creates a new cluster from empty nodes, with RAFT FOUND."""

import time
from dataclasses import replace
from typing import Final

from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.connection import ErrorReply, mapped, maps
from ironkv.admin.client.outcomes import Outcome, outcome_of

ANSWER_S: Final = 60.0
"""Seconds to wait for a reply. The node may have to ask an object store first."""
AGAIN_S: Final = 0.2


def found(access: Access, patience_s: float, *, force: bool = False) -> bool:
    """Found the cluster of the node at `access`, and wait for a leader. Return False if it existed before.

    The nodes have `patience_s` seconds to start and to elect that leader. Raises ErrorReply and OSError.
    """
    deadline = time.monotonic() + patience_s
    has_begun = False
    while True:
        try:
            if not _order(access, force=force):
                if not has_begun or _has_leader(access):
                    return has_begun
            else:
                has_begun = True
            problem: Exception = TimeoutError(
                "the nodes have elected no leader: one of them may know the cluster, or list other nodes in "
                "its settings. See `ironkv doctor`"
            )
        except (Unreachable, ErrorReply) as error:
            if outcome_of(error) is not Outcome.NOTHING_DONE:
                refusal = error.login_reply if isinstance(error, Unreachable) else error
                if refusal and refusal.code in ("WRONGPASS", "NOAUTH", "NOPERM") and _is_member(access):
                    return has_begun
                raise
            problem = error
        if time.monotonic() > deadline:
            raise problem
        time.sleep(AGAIN_S)


def _order(access: Access, *, force: bool) -> bool:
    """Send RAFT FOUND, and return False if the node belongs to a cluster already."""
    with access.connect(timeout=ANSWER_S) as client:
        if not client.call("RAFT", "FOUND", *["FORCE"] * force):
            return False
        members = maps(client.call("RAFT", "MEMBERS")) if force else []
    for each in members:  # a node that has heard of the old cluster would not vote
        with replace(access, host=each["host"], port=each["port"]).connect(timeout=ANSWER_S) as client:
            client.call("RAFT", "FOUND", "FORCE")
    return True


def _is_member(access: Access) -> bool:
    """Return whether the node belongs to a cluster, without logging in.

    A launcher has only the password of the settings, which an existing cluster may have replaced.
    """
    with replace(access, password=None).connect(timeout=ANSWER_S) as client:
        reply = client.call("IRONKV", "LEADER")
    return isinstance(reply, list) and reply[5] not in ("0", b"0")  # the cluster's id


def _has_leader(access: Access) -> bool:
    with access.connect(timeout=ANSWER_S) as client:
        return mapped(client.call("RAFT", "STATUS"))["leader"] is not None
