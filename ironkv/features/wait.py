"""WAIT and WAITAOF: clients that wait until enough nodes have an entry on disk.

https://redis.io/docs/latest/commands/wait/
"""

from asyncio import TimerHandle
from typing import NamedTuple

from ironkv.errors import CommandError
from ironkv.features.proxied_clients import Attached
from ironkv.replication.driver import Driver
from ironkv.request_rules.refusals import WAIT_GRACE_S
from ironkv.resp.replies import Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.state.commands.arguments import integer, timeout_in_ms
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.slot_checks import NO_WAIT_AT_REPLICA, NO_WAITAOF_AT_REPLICA
from ironkv.state.commands.table import Args


class Wait(NamedTuple):
    """A client's WAIT or WAITAOF, which waits for the log entry with index `entry`."""

    entry: int
    local: int
    """1 if this node itself must have the entry on disk, else 0."""
    replicas: int
    """Number of followers that must have the entry on disk."""
    aof: bool
    """Whether the command is WAITAOF, which returns both numbers."""
    future: ReplyFuture
    is_proxied: bool
    """Whether the proxy continues the wait at the next leader."""
    client: Client
    began_ms: float
    """Monotonic time at which the wait began."""

    def durable_copies(self, driver: Driver) -> tuple[int, int]:
        """Return (1 if this node has the entry on disk else 0, number of followers that have it on disk)."""
        followers = sum(follower.match >= self.entry for follower in driver.core.followers.values())
        return int(driver.core.durable_index >= self.entry), followers

    def is_over(self, driver: Driver) -> bool:
        local, replicas = self.durable_copies(driver)
        return local >= self.local and replicas >= self.replicas

    def reply(self, driver: Driver) -> Reply:
        local, replicas = self.durable_copies(driver)
        return [local, replicas] if self.aof else replicas


class Waits(Feature):
    """Serves WAIT and WAITAOF for this node's clients."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self.waits: dict[Wait, TimerHandle | None] = {}
        """Waits without a reply, each with the timer of its timeout."""
        self.group.events.role_changed.subscribe(self._check)
        self.group.cron.every(WAIT_GRACE_S, self._close_departed)

    @serves("WAIT")
    def wait(self, client: Client, args: Args) -> Reply:
        """Return the number of followers that have this client's writes on disk: WAIT numreplicas timeout.

        A write is acknowledged only when a majority of the nodes has it on disk. So WAIT is needed only to
        wait for more nodes than a majority.
        """
        return self._begin(client, 0, integer(args[1]), timeout_in_ms(args[2]), aof=False)

    @serves("WAITAOF")
    def waitaof(self, client: Client, args: Args) -> Reply:
        """Wait until nodes have this client's writes on disk: WAITAOF numlocal numreplicas timeout.

        The reply is an array of two integers: 1 if the leader has the writes on disk (otherwise 0), and the
        number of followers that have them. The first number can be 0 even for an acknowledged write, because
        the followers can form a majority before the leader's own disk write completes.
        """
        local = integer(args[1])
        if not 0 <= local <= 1:
            raise CommandError("ERR value is out of range, must be between 0 and 1")
        replicas = integer(args[2])
        if replicas < 0:
            raise CommandError("ERR value is out of range, must be positive")
        return self._begin(client, local, replicas, timeout_in_ms(args[3]), aof=True)

    def _begin(self, client: Client, local: int, replicas: int, timeout_ms: int, *, aof: bool) -> Reply:
        """Return the reply if enough nodes already have the client's writes, or else a future for it.

        `local` and `replicas` are the arguments numlocal and numreplicas, and `aof` is True for WAITAOF. A
        `timeout_ms` of 0 means no timeout. Raises an error for the client if this node is not the leader.
        """
        if not self.group.leading:
            if self.settings.redirects and not client.is_proxied:
                raise CommandError(NO_WAITAOF_AT_REPLICA if aof else NO_WAIT_AT_REPLICA)
            raise self.group.redirects.not_leader()
        driver = self.group.driver
        future = ReplyFuture()
        attached = client.state(Attached)
        entry = max(client.batch.index if client.batch else 0, attached.written_index if attached else 0)
        now_ms = self.group.scheduler.monotonic_ms()
        wait = Wait(entry, local, replicas, aof, future, attached is not None, client, now_ms)
        if replicas > len(driver.core.members.voters.ids) // 2:
            driver.core.replicate_to_all()
            self.group.wake()
        if client.in_exec or wait.is_over(driver):  # a transaction cannot wait, and gets the present numbers
            return wait.reply(driver)
        future.on_cancel = lambda: self._drop(wait)
        future.interrupt = lambda reply: self._end(
            wait, reply if isinstance(reply, CommandError) else wait.reply(driver)
        )
        timer = None
        if timeout_ms:
            timer = self.group.scheduler.call_later(
                timeout_ms / 1000, lambda: self._end(wait, wait.reply(driver))
            )
        self.waits[wait] = timer
        self.server.clients.blocked(client)
        self.group.events.raft_messages.subscribe(self._check)
        self.group.events.journal_written.subscribe(self._check_soon)
        return future

    def _check_soon(self) -> None:
        """Check the waits once Raft has learned of this node's own write, which may be the last one."""
        self.group.scheduler.call_soon(self._check)

    def _check(self) -> None:
        """Answer the waits that are satisfied. If this node no longer leads, answer all waits."""
        for wait in [*self.waits]:
            if wait.is_proxied and not self.group.leading:
                self._end(wait, self.group.redirects.not_leader())
            elif not self.group.leading or wait.is_over(self.group.driver):
                self._end(wait, wait.reply(self.group.driver))

    def _close_departed(self) -> None:
        r"""Close the connections of waiting clients that sent EOF, once they have waited for `WAIT_GRACE_S`.

        Such a client has probably gone away, and could otherwise count against `maxclients` forever. Redis
        closes the connection immediately. The grace period is for clients that have closed only their sending
        side: `printf 'SET k v\r\nWAIT 1 0\r\n' | nc` should get both replies.
        """
        began_by_ms = self.group.scheduler.monotonic_ms() - WAIT_GRACE_S * 1000
        for wait in [*self.waits]:
            if wait.client.ending and wait.began_ms <= began_by_ms:
                wait.client.close_while_blocked()

    def _end(self, wait: Wait, reply: Reply) -> None:
        self._drop(wait)
        wait.future.resolve(reply)

    def _drop(self, wait: Wait) -> None:
        """Forget a wait. Its timer would otherwise keep it in memory for the whole timeout."""
        if (timer := self.waits.pop(wait, None)) is not None:
            timer.cancel()
        if not self.waits:
            self.group.events.raft_messages.unsubscribe(self._check)
            self.group.events.journal_written.unsubscribe(self._check_soon)
