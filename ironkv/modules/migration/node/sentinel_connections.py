"""Keeps Redis Sentinel from promoting or reconfiguring an IronKV node that is migrating from Redis.

During a migration, the leader appears in the Redis server's list of replicas. Sentinel finds it there, and
never forgets it. Sentinel logs in with the Redis server's password, which is usually the cluster's password
too, and may then send these commands:

    INFO             to read the node's role and replica priority
    REPLICAOF        in one transaction with CONFIG REWRITE and a CLIENT KILL of all clients
    SCRIPT KILL      after PING has returned BUSY
    FAILOVER ABORT   from Valkey's Sentinel
    PUBLISH          to announce its own address, every two seconds

Rejecting all of these except INFO would not be enough. Sentinel may promote any replica whose priority is not
0, and it reads the priority only if INFO says `role:slave`. A node that reported `role:master` could thus be
chosen, and Sentinel would send the clients and the real replicas to it.

So a connection from Sentinel gets a special reply to INFO, and is not allowed to change anything, even after
the migration. Sentinel is recognized by its CLIENT SETNAME, which it sends before any of these commands.
"""

import re
from typing import Final

from ironkv.errors import CommandError, ReplyError
from ironkv.features.pubsub.subscriptions import FOR_SUBSCRIBERS
from ironkv.modules.migration.state.migration import MIGRATION
from ironkv.resp.replies import Verbatim
from ironkv.server.client import Client
from ironkv.server.feature import Feature
from ironkv.server.server import Server
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.table import Args, Command

_is_name_of_sentinel: Final = re.compile(rb"sentinel-[0-9a-f]{8}-(cmd|pubsub)").fullmatch
REFUSED: Final = "ERR IronKV elects its own leader, and takes no commands from Sentinel"


class FromSentinel(Gate):
    """State of a connection from Sentinel. It comes before the login is checked, and reveals no data."""

    __slots__ = ()

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        if command.name == "INFO":
            return _answer_info
        if command.publishes:
            return _drop_message
        concerns_connection = "connection" in command.acl_categories and "admin" not in command.flags
        if concerns_connection or FOR_SUBSCRIBERS in command.own_traits or command.not_queued:
            return command
        return CommandError(REFUSED)


class SentinelConnections(Feature):
    """Recognizes the connections from Sentinel."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self.route(self._run_setname, lambda command: command.name == "CLIENT|SETNAME")
        server.clients.refused.subscribe(self._on_refusal)

    def _run_setname(self, client: Client, command: Command, args: Args) -> bool:
        """Run CLIENT SETNAME. This is an `Executor`."""
        _recognize(client, args)
        return self.server.loop.run_local(client, command, args)

    def _on_refusal(self, client: Client, command: Command | None, args: Args, error: ReplyError) -> None:
        # Sentinel ignores the reply and does not try again, for example after NOPERM or BUSY.
        if command is not None and command.name == "CLIENT|SETNAME":
            _recognize(client, args)


def _recognize(client: Client, setname: Args) -> None:
    if _is_name_of_sentinel(setname[2]):
        client.enter(FromSentinel())


def _answer_info(client: Client, command: Command, args: Args) -> bool:
    """Describe the node as a replica that Sentinel must neither promote nor offer to its clients."""
    group = client.clients.group
    lines = ["# Replication", "role:slave"]
    state = MIGRATION.of(group.keyspace)
    if state is not None and client.authenticated and group.is_serving:
        # After a failover, Sentinel reconfigures one replica after the other, and waits until each reports
        # the new primary and a working link. The real replicas must not wait while the cluster copies keys.
        lines += f"master_host:{state.host}", f"master_port:{state.port}", "master_link_status:up"
    lines += "slave_priority:0", "replica_announced:0", ""
    client.reply(Verbatim("\r\n".join(lines).encode()))
    return True


def _drop_message(client: Client, command: Command, args: Args) -> bool:
    """Reply that a message has no receivers. After an error, Sentinel would repeat it ten times a second."""
    client.reply(0)
    return True
