"""Decides where EVAL and FCALL run, and serves SCRIPT KILL and the other commands about a running script.

A script that may write passes the same checks as any write, and is queued for the next log entry. The leader
then runs it on a *draft*, which is a private copy-on-write view of the data, and logs the writes that it has
made. A read-only script needs no log entry, and runs immediately, on the leader or on a follower.

Most scripts do not declare whether they write. A follower runs such a script as if it were read-only, for
example if the client has sent READONLY (`runs_at_follower`). A replica in Redis Cluster does the same. If the
script tries to write, the follower aborts it and redirects the client to the leader. Nothing has changed by
then, so the client can safely send the script again.
"""

from typing import Final

from ironkv.errors import CommandError, NotAvailable, ReplyError
from ironkv.features.acl.authorization import Authorizer
from ironkv.features.monitor import Monitors
from ironkv.features.pubsub.pubsub import PubSub
from ironkv.features.scripts.busy import BusyScript
from ironkv.features.scripts.runner import Runner, ScriptCall, ScriptResult, TakesLong
from ironkv.features.scripts.window import FIRST, Window
from ironkv.request_rules.outage import FAILOVER_S
from ironkv.resp.replies import OK, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports, serves
from ironkv.server.server import Fields, Server
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.costs.model import FREE
from ironkv.state.commands.named_keys import first_slot
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.scripting.eval import asks_to_debug
from ironkv.state.commands.scripting.fcall import Declaration, declaration_of, needs_no_log
from ironkv.state.commands.scripting.function_libraries import ENGINE
from ironkv.state.commands.table import READ, WRITE, Args, Command
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import ExpiryNotLogged
from ironkv.state.machine.items import Later, Transaction

NO_DEBUGGER: Final = (
    "ERR the script was not run, because SCRIPT DEBUG is not supported. Send SCRIPT DEBUG NO to run scripts "
    "without a debugger"
)
_NO_ROOM: Final = (
    "OOM this machine has too little free memory for the replies of this transaction: split it into "
    "smaller transactions"
)


class WantsDebugger(Gate):
    """Gate that rejects the scripts of a client that has asked for a debugger (`Scripts.script_debug`)."""

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        return CommandError(NO_DEBUGGER) if command.runs_lua else command


class Scripts(Feature):
    """Scripts of this node's clients."""

    def __init__(self, server: Server, authorizer: Authorizer, pubsub: PubSub, monitors: Monitors) -> None:
        super().__init__(server)
        self.runner = Runner(server, authorizer, pubsub, monitors)
        server.writes.on_draft.provide(self.on_draft)
        server.clients.refused.subscribe(self._on_refusal)
        self.route(self._run_writing, lambda command: command.runs_lua and command.route is WRITE)
        self.route(self._run_read_only, lambda command: command.runs_lua and command.route is READ)
        self.group.cron.every(1.0, self.runner.limit_lua)

    @reports("health")
    def _info(self) -> Fields:
        running = self.running
        if running is not None and (running.refuses or running.took_ms >= 1000 * FAILOVER_S):
            yield "busy_script_milliseconds", running.took_ms

    @property
    def running(self) -> BusyScript | None:
        """Script call that is running in the thread, or None."""
        return self.runner.running

    @property
    def is_free(self) -> bool:
        """Whether Lua may be entered now."""
        return self.runner.is_free

    def on_draft(self, client: Client, command: Command, original: Args | Transaction) -> ScriptCall:
        """Return the item for a request that must run on a draft."""
        return ScriptCall(self.runner, client, command, original)

    # -- executors

    def _run_writing(self, client: Client, command: Command, args: Args) -> bool:
        """Run EVAL, EVALSHA or FCALL. A script with the flag `no-writes` runs as a read if it can."""
        if not client.pending and self.group.leading and needs_no_log(self.keyspace, command, args):
            return self.server.reads.is_exact_for(client) and self._run_read_only(client, command, args)
        if not self.group.leading and runs_at_follower(client, command, args):
            return self._run_at_follower(client, command, args)
        if client.pending:
            window = client.state(Window)
            if window is None and client.pending >= FIRST:
                window = client.enter(Window())
            if window is not None and not window.admits():
                return False
        return self.server.writes.run(client, command, args)

    def _run_at_follower(self, client: Client, command: Command, args: Args) -> bool:
        """Try a script on this follower as a read. Return False if the request must wait.

        Unless the script has the flag `no-writes`, the follower first catches up with the leader, even if the
        client has allowed stale reads with READONLY. The reason is that cluster clients send READONLY on all
        connections, so the client may believe that this node is still the leader. For example, a script that
        releases a lock would wrongly do nothing if it read an outdated owner.
        """
        if client.pending:
            return False
        may_write = declaration_of(self.keyspace, command, args) is not Declaration.NO_WRITES
        if may_write and not self.server.reads.is_exact_for(client):
            return False
        return self._run_read_only(client, command, args)

    def _run_read_only(self, client: Client, command: Command, args: Args) -> bool:
        reads = self.server.reads
        if client.pending or not reads.is_current_for(client):
            return False
        if reads.waits_for_tick(client) or reads.waits_for_budget(client):
            return False
        self.read(client, command, args)
        return True

    def read(self, client: Client, command: Command, original: Args | Transaction) -> None:
        """Run a read-only script, or a read-only transaction that contains one, and answer the client.

        The caller must ensure that all earlier requests of the client are answered, and that this node's data
        is current. A follower decides by the timestamps in the log, and not by its own clock, which keys have
        expired. So on a follower, the log's time must also have reached the time of the read
        (`replication.reads.ticks`).
        """
        call = self.on_draft(client, command, original)
        keyspace = self.keyspace
        index = client.db_index
        if not self.group.leading:
            call.redirect = self._redirect(client, command, original)
        # Its replies need memory, and a follower has no recent measurement of that.
        if type(original) is Transaction:
            self.server.admission.before_run()
        try:
            result = self.runner.run_on_loop(
                call, keyspace.database(index), keyspace.now_ms, self.server.reads.budget
            )
        except (ExpiryNotLogged, TakesLong) as reason:
            if self.group.leading:  # if the script meets an expired key, an entry records that
                call.takes_long = type(reason) is TakesLong
                self.group.submit_item(client, call, FREE, index)
            else:
                self._read_in_thread(client, call)
        else:
            client.answer(_reply_to_read(result))

    def _redirect(self, client: Client, command: Command, original: Args | Transaction) -> NotAvailable:
        """Return the reply to a script that turns out to write on a follower."""
        if not isinstance(original, Transaction):
            return self.server.writes.not_leader(client, command, original)
        slot = first_slot(original.queued or ())
        return self.group.redirects.not_leader(slot, redirect=client.follows_redirects, is_write=True)

    def _read_in_thread(self, client: Client, call: ScriptCall) -> None:
        draft = Draft(self.keyspace, self.keyspace.now_ms, self.keyspace.applied_index)
        future = ReplyFuture()

        def done(result: ScriptResult) -> None:
            draft.close()
            future.resolve(_reply_to_read(result))

        client.wait_for(future)
        self.runner.run_in_thread(call, draft, client.db_index, done)

    # -- commands

    @serves("SCRIPT|KILL", "FUNCTION|KILL")
    def kill(self, client: Client, args: Args) -> Reply:
        """Abort the script call in the thread, even if it has written: its writes are only on a draft."""
        running = self.running
        kind = args[0].upper().decode()
        if running is None or running.end is not None:
            raise CommandError("NOTBUSY No scripts in execution right now.")
        if running.is_function != (kind == "FUNCTION"):
            raise CommandError(running.busy_error)
        self.runner.cancel(
            CommandError(f"ERR Error running script: Script killed by user with {kind} KILL...")
        )
        return OK

    @serves("FUNCTION|STATS")
    def function_stats(self, client: Client, args: Args) -> Reply:
        """Describe the functions and the running script of this node, without waiting for that script."""
        busy = self.running
        libraries = self.keyspace.tables.libraries
        shown: Reply = None
        if busy is not None:
            shown = {b"name": busy.name, b"command": list(busy.args), b"duration_ms": busy.took_ms}
        counts = {b"libraries_count": len(libraries), b"functions_count": libraries.functions}
        return {b"running_script": shown, b"engines": {ENGINE: counts}}

    @serves("SCRIPT|DEBUG")
    def script_debug(self, client: Client, args: Args) -> Reply:
        """SCRIPT DEBUG (YES | SYNC | NO): only NO is supported, because a debugger would stop the whole node.

        YES and SYNC return an error, but `redis-cli --ldb` ignores that error and sends the script anyway.
        Its user expects a debugging session whose writes are discarded, while the script would change real
        data. So after YES or SYNC, the node rejects this client's scripts until SCRIPT DEBUG NO or RESET.
        """
        if args[2].upper() == b"NO":
            client.leave(WantsDebugger)
            return OK
        if asks_to_debug(args):
            client.enter(WantsDebugger())
            raise CommandError("ERR SCRIPT DEBUG is not supported")
        raise CommandError("ERR Use SCRIPT DEBUG YES/SYNC/NO")

    def _on_refusal(self, client: Client, command: Command | None, args: Args, error: ReplyError) -> None:
        if asks_to_debug(args):  # redis-cli also ignores NOPERM, BUSY and LOADING
            client.enter(WantsDebugger())


def runs_at_follower(client: Client, command: Command, args: Args) -> bool:
    """Return whether a follower should try a script itself, instead of redirecting the client to the leader.

    A follower tries the script if the client has sent READONLY. With `on_follower_write = redirect`, it also
    tries a script without keys, because there is no hash slot to name in a MOVED error. It never tries a
    script whose flags declare that it writes, nor any other kind of request.
    """
    group = client.clients.group
    if not command.runs_lua or declaration_of(group.keyspace, command, args) is Declaration.WRITES:
        return False
    if client.reads_at_follower:
        return True
    return group.settings.redirects and not client.is_proxied and command.slot_of(args) is None


def _reply_to_read(result: ScriptResult) -> Reply:
    """Return the reply of a read-only call. It lacks memory only if a transaction has large replies."""
    return CommandError(_NO_ROOM) if result.value is Later.NEXT_ENTRY else result.reply(None)
