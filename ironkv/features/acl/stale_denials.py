"""Stale denials: keeps a lagging node from rejecting a password or a permission that the cluster has granted.

Suppose that a client pipelines `AUTH app secret` and `SET k v` to a node that has not applied the new user
yet. As in Redis, the connection stays open after WRONGPASS, so the SET would run as the default user.
Likewise, if an outdated rule denied a SELECT, the SET would go to the wrong database.

So before such a denial, the node catches up with the leader (a ReadIndex round), and checks the request
again. A node that knows no leader cannot catch up. It immediately replies with CLUSTERDOWN or LOADING instead
of the denial, and closes the connection, so the rest of the pipeline does not run.
"""

from collections.abc import Callable
from typing import Final

from ironkv.errors import LOADING, NotAvailable, ReplyError
from ironkv.features.cluster.status import raft_status
from ironkv.server.client import Client
from ironkv.server.server import Server

UNCONFIRMED: Final = (
    "CLUSTERDOWN this node does not know that password or permission, and cannot reach a leader to check "
    "whether its users are up to date: check the credentials, or retry later"
)
RETRY_S: Final = 0.05
"""Seconds after which a request that waits for an edit of the users is checked again."""


class StaleDenials:
    """Decides whether a denial by this node's users may reach a client."""

    def __init__(self, server: Server, expects_edit: Callable[[], bool]) -> None:
        """`expects_edit` returns whether the cluster is probably about to adopt this node's settings."""
        self._group = server.group
        self._reads = server.reads
        self._freshness_checks = server.freshness_checks
        self._expects_edit = expects_edit

    def waits_for_catch_up(self, client: Client) -> bool:
        """Return whether a denied request must wait until this node has caught up, and then be checked again.

        This also begins the wait. So call it only from the function that runs the request (an `Executor`).
        After True, that function must return False, which leaves the request in the client's queue.
        """
        if self._expects_edit() and self._group.leader() is not None:
            client.suspend("edit of the users")
            self._group.scheduler.call_later(RETRY_S, client.resume)
            return True
        if self._are_users_current(client) or self._group.loading or self._group.leader_to_ask() is None:
            return False
        if not client.pending:
            self._reads.wait_for_round(client)
        return True

    def error_for(self, client: Client, denial: ReplyError) -> ReplyError:
        """Return `denial` if this node's users are known to be current, else LOADING or CLUSTERDOWN."""
        if self._are_users_current(client):
            return denial
        if client.in_exec:  # the error is only an element of the reply, so it has no consequence by itself
            client.close_after_replies()
        is_starting = self._group.loading or raft_status(self._group).last_leader is None
        return NotAvailable(str(LOADING) if is_starting else UNCONFIRMED)

    def _are_users_current(self, client: Client) -> bool:
        return not self._group.loading and (client.is_confirmed or self._freshness_checks.is_needless)
