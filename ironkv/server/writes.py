"""Writes: the executor of write commands, which is the function that runs a request such as SET.

On the leader, `Writes.run` checks that the write is within the limits of memory and CPU time
(`server.admission`), and submits the write to the Raft group. The reply follows later, when the entry has
been committed and applied. On a follower, the write is forwarded to the leader or rejected.

Some requests, such as scripts, are not logged as they were sent. The leader first runs them on a *draft*, a
private copy-on-write view of the data, and logs their *effects*, which are the resulting writes.

A write that would change nothing, such as RPOP on an empty list, needs no log entry (`server.noops`).
Neither does a request that only reads although its command can write, such as SORT without STORE.
"""

from collections.abc import Callable

from ironkv.errors import CommandError, NotAvailable, ReplyError
from ironkv.replication.writes.barriers import Barriers
from ironkv.replication.writes.batch import ReplyReceiver
from ironkv.resp import replies
from ironkv.resp.replies import Reply
from ironkv.server.admission import Admission, Invalid, Undecided
from ironkv.server.client import Client
from ironkv.server.clients import Clients
from ironkv.server.dry_runs import AwaitingHeadroom, DraftItemMaker, DryRuns
from ironkv.server.extension_point import ExtensionPoint
from ironkv.server.noops import Noops
from ironkv.server.reads import Reads
from ironkv.server.states import Executor
from ironkv.server.triage import HeldFetch
from ironkv.state.commands.costs.model import FREE, Cost
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import Args, Command, find
from ironkv.state.machine.items import NeedsState, cost_of_size


class FutureReceiver(ReplyReceiver):
    """Receiver of a single reply, for a client that waits on `future`."""

    __slots__ = ("_on_end", "client", "future")

    def __init__(self, client: Client, on_end: Callable[[], None] = lambda: None) -> None:
        """Create the receiver. `on_end` is called once the reply is delivered or no longer expected."""
        super().__init__()
        self._on_end = on_end
        self.client = client
        self.future = ReplyFuture()

    @property
    def origin(self) -> Client:
        return self.client

    def deliver(self, replies: list[Reply]) -> None:
        self.pending -= len(replies)
        self.client.note_write(self.batch)
        self.future.resolve(replies[0])
        self._on_end()

    def release(self) -> None:
        """Stop waiting, because the batch was rejected and the request is being sent to the next leader."""
        self.pending = 0
        self._on_end()


class UserChanges:
    """Serializes changes of ACL users: a change waits until no other change is in flight.

    Permissions are checked against the users as of the last applied entry. Suppose that ACL DELUSER ann is in
    flight, and ann sends ACL SETUSER ann on. Without the wait, her request would pass the check, follow the
    deletion in the log, and create her again.

    A change also waits until a lease or a ReadIndex round shows that this node's data is current. This
    protects clients that have just logged in. Until the data is known to be current, a node cannot rule out
    that their password had been removed before the login. So if it then applies a removal of that password,
    it closes their connections (`features.acl.stale_logins`). After the wait, all earlier logins are known to
    be valid, and they survive a change of their password, as in Redis.
    """

    def __init__(self, reads: Reads) -> None:
        self._reads = reads
        self._in_flight: list[FutureReceiver] = []
        self._waiting: list[Client] = []

    def must_wait(self, client: Client) -> bool:
        """Return whether the client's change of a user must wait, and if so, suspend the client.

        When the client resumes, its request starts over, so its permissions are checked again.
        """
        self._in_flight = [each for each in self._in_flight if each.pending]
        if not self._in_flight:
            return not self._reads.is_exact_for(client)
        client.suspend(self)
        self._waiting.append(client)
        return True

    def receiver(self, client: Client) -> FutureReceiver:
        """Return the receiver for a change that is about to be submitted."""
        receiver = FutureReceiver(client, self._resume)
        self._in_flight = [*(each for each in self._in_flight if each.pending), receiver]
        return receiver

    def _resume(self) -> None:
        waiting = self._waiting
        self._waiting = []
        for client in waiting:
            if client.waits_for is self:
                client.resume()


class Writes:
    """Executor of write commands, shared by all clients of a node."""

    def __init__(self, clients: Clients, admission: Admission, barriers: Barriers, reads: Reads) -> None:
        self._group = clients.group
        self._stats = clients.command_stats
        self.admission = admission
        self._barriers = barriers
        self._reads = reads
        self.user_changes = UserChanges(reads)
        self.noops = Noops(clients.group, reads)
        self.on_draft = ExtensionPoint[DraftItemMaker]("Writes.on_draft")
        """Creates the item for a request that runs on a draft, and is logged as effects.

        `features.scripts` provides this function.
        """
        self.dry_runs = DryRuns(clients.group, admission, self.on_draft)
        self.to_leader = ExtensionPoint[Executor]("Writes.to_leader", self.redirect)
        """Executor that a follower uses for requests that need the leader. The default is `redirect`."""
        self.beyond_group = ExtensionPoint[Callable[[Args, ReplyFuture], ReplyFuture]](
            "Writes.beyond_group", lambda args, future: future
        )
        """Makes the reply of `submit_everywhere` also wait for other Raft groups. Shards provide it."""

    def run(self, client: Client, command: Command, args: Args, instead: Executor | None = None) -> bool:
        """Submit a write to the log, or answer it if it is rejected or a no-op.

        Return True if the request was handled. Return False if it must wait, in which case the request loop
        calls this again later.

        `instead` is an optional function that is called once the write has passed the limits. If that
        function returns True, it has taken over the request, and nothing is submitted. BLPOP uses this to
        block the client.
        """
        if not self._group.leading:
            return self.to_leader.current(client, command, args)
        requests = [args]
        verdict = self.admission.admit(client, command, requests, client.db_index)
        if type(verdict) is not Cost:
            if verdict is Undecided.WAIT:
                return False
            if isinstance(verdict, ReplyError | Invalid):
                self._refuse(client, command, args, verdict)
                return True
            if type(verdict) is HeldFetch:
                client.wait_for(self.admission.triage.delayed_reply(verdict))
                return True
        if instead is not None and instead(client, command, args):
            return True
        if command.changes_users:
            if client.pending or self.user_changes.must_wait(client):
                return False
            client.written_name = args[0]
            client.wait_for(self.submit_everywhere(client, [command.wire_name, *args[1:]]))
        elif len(args) >= command.noop_args_min and self.noops.answer(client, command, requests):
            pass
        elif self._group.write_refusal is not None:
            self._refuse(client, command, args, self._group.write_refusal)
        elif type(verdict) is Cost:
            self.submit(client, command, requests, verdict)
        else:
            self.submit_for_draft(client, command, args, may_not_fit=verdict is Undecided.MAY_NOT_FIT)
        return True

    def run_or_read(self, client: Client, command: Command, args: Args) -> bool:
        """Run a command that writes only with some options (`Command.only_reads`). This is an `Executor`.

        Without those options, the leader answers the request like a read. It is still a write for everything
        in front of the executor: followers forward it, and CLIENT PAUSE WRITE delays it, as in Redis. A
        retry after a failover is safe for the same reason as that of a no-op.
        """
        if self._may_read(command, args):
            return self._reads.run(client, command, args)
        return self.run(client, command, args)

    def _may_read(self, command: Command, args: Args) -> bool:
        group = self._group
        # Redis rejects the command by its flags: above maxmemory, and on a replica, as during a migration.
        if not group.leading or self.admission.space_error is not None or group.keyspace.upstream is not None:
            return False
        assert command.only_reads is not None
        try:
            return command.only_reads(args)
        except CommandError:  # `run` replies with the error
            return False

    def _refuse(self, client: Client, command: Command, args: Args, reason: ReplyError | Invalid) -> None:
        if isinstance(reason, Invalid):  # Redis counts this as a failed call, not as a rejected one
            command.usage.failed += 1
            self._stats.took(client, command, args, 0)
            client.reply(reason.error)
        else:
            command.usage.rejected += 1
            client.reply(reason)

    def submit(self, client: Client, command: Command, requests: list[Args], cost: Cost) -> None:
        """Add admitted requests, all of the same command, to the open batch."""
        group = self._group
        client.written_name = name = requests[0][0]
        if name != command.wire_name:
            for args in requests:
                args[0] = command.wire_name
        group.submit(client, requests, cost, client.db_index)
        if command.fills is not None and group.events.submitted.callbacks:
            group.events.submitted(requests, client.db_index)
        if cost.work:
            self.admission.close_if_full()
        if command.ends_entry:
            self.admission.end_entry(client, command, requests[0])

    def submit_for_draft(
        self, client: Client, command: Command, args: Args, *, may_not_fit: bool = False
    ) -> None:
        """Submit a request that the leader must run on a draft before anything is logged.

        Scripts, PUBLISH and changes of search indexes run on a draft so that their effects can be logged.
        With `may_not_fit`, the request is an ordinary write that may be too large for the free memory, and
        the draft is used to measure it.
        """
        cost = FREE  # a script or a message is charged when it runs
        if not (command.runs_on_leader or command.publishes):
            client.written_name = args[0]
            args[0] = command.wire_name
            cost = self.admission.cost_on_draft
        item: NeedsState
        if may_not_fit:
            item = AwaitingHeadroom(self.dry_runs, client, args)
        else:
            item = self.on_draft.current(client, command, args)
        self._group.submit_item(client, item, cost, client.db_index)
        if command.ends_entry:
            self.admission.end_entry(client, command, args)

    def submit_everywhere(self, client: Client, args: Args) -> ReplyFuture:
        """Log a write, and return a future that resolves once all connected nodes have applied the write.

        Raises NotAvailable if this node is not the leader.
        """
        if not self._group.leading:
            raise self._group.redirects.not_leader()
        owner = self.user_changes.receiver(client)
        cost = cost_of_size(replies.size_of(args)) + Cost(needs_dry_run=find(args).needs_dry_run(args))
        future = self.beyond_group.current(args, self._barriers.everywhere(owner.future))
        self._group.submit(owner, [args], cost, client.db_index)  # last, or an exception would deny the write
        return future

    def not_leader(self, client: Client, command: Command, args: Args) -> NotAvailable:
        """Return the error that tells a client where to send this request."""
        return self._group.redirects.not_leader(
            command.slot_of(args), redirect=client.follows_redirects, is_write="admin" not in command.flags
        )

    def redirect(self, client: Client, command: Command, args: Args) -> bool:
        """Reject a request that only the leader can run, and name the leader. This is an `Executor`."""
        command.usage.rejected += 1
        error = self.not_leader(client, command, args)
        client.clients.failed(client, command, error.wire)
        client.reply(error)
        return True
