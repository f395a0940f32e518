"""SHUTDOWN stops the node. FAILOVER transfers the leadership to another node."""

from collections.abc import Callable
from typing import Final

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.features.cluster.status import is_master, is_transferring, raft_status
from ironkv.features.scripts.scripts import Scripts
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, Reply
from ironkv.server.client import Client, ReplyMode
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.table import Args

SHUTDOWN_OPTIONS: Final = frozenset((b"NOSAVE", b"SAVE", b"NOW", b"FORCE", b"ABORT"))


class Shutdown(Feature):
    """SHUTDOWN and FAILOVER."""

    def __init__(self, server: Server, scripts: Scripts, stop: Callable[[], None]) -> None:
        super().__init__(server)
        self._scripts = scripts
        self._stop = stop
        self._has_met_script = False

    @property
    def abandons_script(self) -> bool:
        """Whether SHUTDOWN NOSAVE was sent to abort a running script. The shutdown must not wait for it."""
        running = self._scripts.running
        return self._has_met_script and running is not None and running.end is None

    @serves("SHUTDOWN")
    def shutdown(self, client: Client, args: Args) -> Reply:
        """Stop the node: SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [ABORT].

        No option is needed to keep the data, because every acknowledged write is already on disk. A leader
        transfers its leadership before it stops. The caller's connection is closed without a reply.
        """
        options = [word.upper() for word in args[1:]]
        if not SHUTDOWN_OPTIONS.issuperset(options) or {b"NOSAVE", b"SAVE"} <= set(options):
            raise CommandSyntaxError
        if b"ABORT" in options:
            if len(options) > 1:
                raise CommandSyntaxError
            raise CommandError("ERR No shutdown in progress.")
        if self._scripts.running is not None and b"NOSAVE" not in options:
            raise CommandError(self._scripts.running.busy_error)
        self._has_met_script = self._scripts.running is not None
        client.closing = True
        client.set_reply_mode(ReplyMode.OFF)
        self._stop()
        return OK

    @serves("FAILOVER")
    def failover(self, client: Client, args: Args) -> Reply:
        """Transfer the leadership: FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds].

        The reply is OK as soon as the transfer has begun. Without TO, the target is the follower with the
        most complete log. TIMEOUT has no effect: the transfer has the same time limits as RAFT TRANSFER.
        FORCE has no effect either, because Raft cannot elect a follower that is missing committed writes.
        ABORT always returns an error.
        """
        host, port, abort = _parse_failover(args)
        if not self.settings.cluster.enabled:
            raise CommandError("ERR FAILOVER requires connected replicas.")
        if abort:
            if not is_transferring(self.group):
                raise CommandError("ERR No failover in progress.")
            raise CommandError("ERR a failover cannot be aborted; it will soon complete or time out")
        if not is_master(self.group):
            raise CommandError("ERR FAILOVER is not valid when server is a replica.")
        if is_transferring(self.group):
            raise CommandError("ERR FAILOVER already in progress.")
        target = None if host is None else self._follower_at(host, port)
        self.group.driver.transfer(target)
        self.group.events.transfer_ordered(target)
        return OK

    def _follower_at(self, host: str, port: int) -> str:
        for member in raft_status(self.group).nodes:
            if (member.host, member.port) == (host, port) and member.id != self.settings.node.id:
                return member.id
        raise CommandError("ERR FAILOVER target HOST and PORT is not a replica.")


def _parse_failover(args: Args) -> tuple[str | None, int, bool]:
    """Parse FAILOVER -> (host, port, whether ABORT is given). Raises CommandError."""
    host = None
    port = 0
    force = False
    abort = False
    timeout_ms = 0
    position = 1
    while position < len(args):
        word = args[position].upper()
        more = len(args) - position - 1
        if word == b"TO" and more >= 2 and host is None:
            host = decode_text(args[position + 1])
            port = integer(args[position + 2])
            position += 3
            if position < len(args) and args[position].upper() == b"FORCE":
                force = True
                position += 1
        elif word == b"TIMEOUT" and more >= 1 and not timeout_ms:
            timeout_ms = _timeout_ms(args[position + 1])
            position += 2
        elif word == b"ABORT" and len(args) == 2:
            abort = True
            position += 1
        else:
            raise CommandSyntaxError
    if force and not timeout_ms:
        raise CommandError("ERR FAILOVER with force option requires both a timeout and target HOST and IP.")
    return host, port, abort


def _timeout_ms(text: bytes) -> int:
    timeout_ms = integer(text)
    if timeout_ms <= 0:
        raise CommandError("ERR FAILOVER timeout must be greater than 0")
    return timeout_ms
