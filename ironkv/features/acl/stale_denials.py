"""Stale denials: keeps a node that lags from denying what the cluster has allowed.

A client sends `AUTH app secret` and `SET k v` in one pipeline to a node that has not applied the new user
yet. WRONGPASS is an error of Redis, so the connection would stay open (`refusals`), and the SET would
run as the default user. A SELECT that a stale rule denies would likewise leave the SET in the wrong database.

So such a denial waits for a ReadIndex round, and the request is then checked again. A node that knows of no
leader cannot have a round. It answers at once with an error of its own, behind which no request runs.
"""

from __future__ import annotations

from typing import Final

from ironkv.errors import LOADING, NotAvailable, ReplyError
from ironkv.features.cluster.status import raft_status
from ironkv.server.client import Client
from ironkv.server.server import Server

UNCONFIRMED: Final = (
    "CLUSTERDOWN this node does not know that password or permission, and cannot reach a leader to check "
    "whether its users are up to date: check the credentials, or retry later"
)


class StaleDenials:
    """Decides whether a denial by this node's users may reach a client."""

    def __init__(self, server: Server) -> None:
        self._group = server.group
        self._reads = server.reads
        self._freshness_checks = server.freshness_checks

    def holds(self, client: Client) -> bool:
        """Return whether a request that would be denied must wait, and run again.

        Call this from an `Executor`.
        """
        if self._are_users_current(client) or self._group.loading or self._group.leader_to_ask() is None:
            return False
        if not client.pending:
            self._reads.wait_for_round(client)
        return True

    def error_for(self, client: Client, denial: ReplyError) -> ReplyError:
        """Return `denial` if it is certain, and otherwise an error that Redis does not give."""
        if self._are_users_current(client):
            return denial
        if client.in_exec:  # the error is only an element of the reply, so it has no consequence by itself
            client.close_after_replies()
        is_starting = self._group.loading or raft_status(self._group).last_leader is None
        return NotAvailable(str(LOADING) if is_starting else UNCONFIRMED)

    def _are_users_current(self, client: Client) -> bool:
        return not self._group.loading and (client.is_confirmed or self._freshness_checks.is_needless)
