"""RAFT FOUND: the only way in which empty nodes become a new cluster.

To an empty node, its very first start looks the same as a start after all nodes have lost their disks. If it
created a cluster by itself, applications would carry on with an empty store, and a restore would later
discard what they have written. So empty nodes wait, until this command or a restore gives them a cluster.

The command only lets this node stand for election, and only for a few seconds, so that it cannot take effect
at some later time. That election needs the votes of all initial nodes (`raft.voters`).
"""

import logging
from collections.abc import Callable
from typing import Final

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.replication.peers import wire
from ironkv.resp.replies import Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports, serves
from ironkv.server.server import Fields, Server
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import Args
from ironkv.system import clock

log = logging.getLogger(__name__)

ORDER_TIMEOUTS: Final = 10
"""Number of election timeouts for which the command lets this node stand for election."""
ANNOUNCE_EVERY_S: Final = 0.25

Objection = Callable[[Callable[[CommandError | None], None]], None]
"""Function that looks for traces of an earlier cluster, and later calls back with an error or None."""


class Founding(Feature):
    """RAFT FOUND, and its field of INFO."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self._objection: Objection | None = None
        if self.settings.cluster.enabled:
            self.group.cron.every(ANNOUNCE_EVERY_S, self._announce_cluster)

    def check_with(self, objection: Objection) -> None:
        """Register a further check that precedes an unforced founding."""
        self._objection = objection

    def _announce_cluster(self) -> None:
        """Tell the other nodes that the cluster exists, if this node has no leader and no vote.

        A voter tells them by asking for votes. A standby would be silent, although it may have the last copy.
        """
        group = self.group
        if group.loading or group.leader() or not group.links.cluster_id:
            return
        if self.settings.node.id not in group.driver.core.configuration.electors:
            frame = wire.raft_messages([], group.scheduler.wall_ms(), 0, group.links.cluster_id)
            for peer in group.reachable():
                group.links.send_frame(peer, frame)

    @reports("raft")
    def _raft(self) -> Fields:
        yield "raft_awaits_founding", int(self.group.awaits_founding)

    @serves("RAFT|FOUND")
    def found(self, client: Client, args: Args) -> Reply | ReplyFuture:
        """RAFT FOUND [FORCE]: create a new, empty cluster from the nodes in the settings.

        The reply is 1 if the first election begins, and 0 if this node belongs to a cluster already. It is
        an error if another node or the archive knows the cluster. FORCE skips these checks, and must be sent
        to each of the nodes.
        """
        is_forced = len(args) == 3 and args[2].upper() == b"FORCE"
        if len(args) > 2 and not is_forced:
            raise CommandSyntaxError
        if not self.settings.cluster.enabled:
            raise CommandError("ERR this node is not part of a cluster, and needs no founding")
        if is_forced or self._objection is None or not self._may_begin(is_forced=False):
            return self._begin(is_forced=is_forced)
        future = ReplyFuture()

        def checked(objection: CommandError | None) -> None:
            try:
                future.resolve(objection or self._begin(is_forced=False))
            except CommandError as error:
                future.resolve(error)

        self._objection(checked)
        return future

    def _may_begin(self, *, is_forced: bool) -> bool:
        """Return False if this node belongs to a cluster. Raises CommandError if it cannot found one."""
        group = self.group
        if group.loading:
            raise CommandError("TRYAGAIN this node is still starting")
        core = group.driver.core
        if not core.is_blank:
            return False
        if core.knows_of_cluster and not is_forced:
            raise CommandError(
                "ERR the cluster exists: one of its members has contacted this node. If it cannot elect a "
                "leader, use `ironkv recover` on a node that has the data. To abandon that data, force the "
                "founding"
            )
        if missing := sorted(group.links.peers.keys() - group.reachable()):
            raise CommandError(
                f"TRYAGAIN a new cluster needs all its nodes, and this node has no connection to "
                f"{', '.join(missing)}"
            )
        if clock.boot_ms() < core.founding_at:
            raise CommandError("TRYAGAIN this node has just started, and waits for calls of other members")
        return True

    def _begin(self, *, is_forced: bool) -> int:
        if not self._may_begin(is_forced=is_forced):
            return 0
        log.info("founding a new cluster%s", " by force" if is_forced else "")
        now = clock.boot_ms()
        until = now + ORDER_TIMEOUTS * self.settings.raft.election_timeout_ms
        self.group.driver.core.found(until, at=now, is_forced=is_forced)
        return 1
