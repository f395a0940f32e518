"""CLIENT PAUSE, and the short pauses in which a node holds back writes on its own.

Each pause is a *gate*: a check that requests must pass before they run. While a gate is closed, the requests
that it concerns wait. CLIENT PAUSE delays either all requests or only writes. In addition, writes wait:

- during a leadership transfer, as they do during Redis's FAILOVER;
- while a leader with a full disk looks for a successor;
- while the leader cannot commit (`features.outages`);
- until a new leader has applied the log entries of earlier terms;
- while a new cluster raises its *feature level*, the number that says which commands all members support.
"""

from ironkv.errors import CommandError
from ironkv.features.transactions.queue import TransactionQueue
from ironkv.replication.group import Group
from ironkv.replication.leadership.requested_transfer import DRAIN_MS
from ironkv.replication.members.feature_level import FeatureLevel
from ironkv.resp.replies import OK, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports, serves
from ironkv.server.server import Fields, Server
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.arguments import timeout_in_ms
from ironkv.state.commands.containers import wrong_subcommand
from ironkv.state.commands.scripting.fcall import cannot_write
from ironkv.state.commands.table import WRITE, Args, Command


class AllPaused(Gate):
    """Gate of CLIENT PAUSE ALL.

    It lets through only the polls by which a proxy asks which node leads. Without an answer to these, the
    proxy would give up on its clients' requests.
    """

    blocks = True

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        return command if command.is_poll else None


class WritesPaused(Gate):
    """Gate of CLIENT PAUSE WRITE. Commands that are queued in a transaction wait with its EXEC."""

    blocks = True

    def __init__(self, group: Group) -> None:
        self._group = group

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        queue = client.state(TransactionQueue) if command.name == "EXEC" else None
        commands = [(command, args)] if queue is None else queue.commands
        return None if any(self._delays(*each) for each in commands) else command

    def _delays(self, command: Command, args: Args) -> bool:
        """Return whether a command must wait because it may write. A read-only script need not wait."""
        if command.route is not WRITE:
            return command.may_replicate
        if not (self._group.leading or self._group.settings.forwards):  # it gets the leader's address at once
            return False
        if command.runs_lua:
            return not cannot_write(self._group.keyspace, command, args)
        return "write" in command.flags


class PausedForTransfer(WritesPaused):
    """Gate of a leadership transfer: nothing may join the log until the next leader is known."""

    def _delays(self, command: Command, args: Args) -> bool:
        return command.may_replicate or (command.route is WRITE and command.name != "EXEC")


class PausedForSuccessor(WritesPaused):
    """Gate that delays writes while a leader with a full disk looks for a follower to take over.

    Commands that add data would otherwise fail with MISCONF. With this gate, they wait briefly, and can then
    run on the next leader.
    """

    def _delays(self, command: Command, args: Args) -> bool:
        return (command.adds_data or command.runs_lua) and super()._delays(command, args)


class PausedForOldEntries(Gate):
    """Gate that delays writes until a new leader has applied the log entries of earlier terms.

    One of these entries may delete a user, and the former leader may have acknowledged the deletion. Without
    the gate, the new leader would still find that user, accept the user's write, and log it after the
    deletion. Reads need no such gate: they wait until the node's data is current, and their permissions are
    then checked again.
    """

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        return None if command.route is WRITE or command.may_replicate else command


class PausedForLevel(Gate):
    """Gate that delays scripts and newer write commands while the leader is about to raise the feature level.

    A new cluster has the lowest level until its first entries are committed, and that level does not allow
    commands such as JSON.SET. Without the gate, an application that starts together with the cluster would
    get an error for its first JSON.SET.
    """

    blocks = True

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        needs_level = command.level and command.route is WRITE
        return None if needs_level or command.runs_lua else command


class Pause(Feature):
    """Opens and closes the gates that pause this node's clients."""

    def __init__(self, server: Server, feature_level: FeatureLevel) -> None:
        super().__init__(server)
        self._feature_level = feature_level
        self._raising_level = PausedForLevel()
        self._all, self._writes = AllPaused(), WritesPaused(self.group)
        self._transferring = PausedForTransfer(self.group)
        self._awaiting_successor = PausedForSuccessor(self.group)
        self._ends_ms: dict[Gate, float] = {}
        """Time of the monotonic clock at which each closed gate opens."""
        self.group.events.transfer_changed.subscribe(self._on_transfer)
        self.group.events.successor_wanted.subscribe(self._on_successor_wanted)
        feature_level.changed.subscribe(self._follow_level)
        self._follow_level()
        self._applying_old_entries = PausedForOldEntries()
        self.group.events.role_changed.subscribe(self._follow_term)

    def _follow_term(self, size: int = 0) -> None:
        """Delay writes exactly while this node leads and has not yet applied an entry of its own term.

        While writes are delayed, this method is called again whenever log entries have been applied. That
        callback passes `size`, which is unused.
        """
        group = self.group
        if group.leading and group.driver.applied_term != group.driver.core.term:
            self.server.clients.close_gate(self._applying_old_entries)
            group.events.applied.subscribe(self._follow_term)
        else:
            self.server.clients.open_gate(self._applying_old_entries)
            group.events.applied.unsubscribe(self._follow_term)

    def _follow_level(self) -> None:
        if self._feature_level.may_rise_soon:
            self.server.clients.close_gate(self._raising_level)
        else:
            self.server.clients.open_gate(self._raising_level)

    @property
    def is_transferring(self) -> bool:
        """Whether writes wait for the next leader."""
        return self._transferring in self._ends_ms

    @serves("CLIENT|PAUSE")
    def client_pause(self, client: Client, args: Args) -> Reply:
        """CLIENT PAUSE timeout [WRITE | ALL]: it never shortens or weakens a pause, but 0 lifts it."""
        if len(args) > 4:
            raise wrong_subcommand(args)
        mode = args[3].upper() if len(args) == 4 else b"ALL"
        if mode not in (b"WRITE", b"ALL"):
            raise CommandError("ERR CLIENT PAUSE mode must be WRITE or ALL")
        timeout_ms = timeout_in_ms(args[2])
        if not timeout_ms:
            return self.client_unpause(client, args)
        self._close(self._all if mode == b"ALL" else self._writes, timeout_ms)
        return OK

    @serves("CLIENT|UNPAUSE")
    def client_unpause(self, client: Client, args: Args) -> Reply:
        self._open(self._all)
        self._open(self._writes)
        return OK

    @reports("health")
    def _info(self) -> Fields:
        now_ms = self.group.scheduler.monotonic_ms()
        for name, gate in (("all", self._all), ("writes", self._writes)):
            if gate in self._ends_ms:
                yield f"paused_{name}_milliseconds", max(int(self._ends_ms[gate] - now_ms), 0)

    def _on_transfer(self, has_begun: bool) -> None:
        if has_begun:
            self._close(self._transferring, DRAIN_MS + 2 * self.settings.raft.election_timeout_ms)
        else:
            self._open(self._transferring)

    def _on_successor_wanted(self, wait_ms: float) -> None:
        if wait_ms:
            self._close(self._awaiting_successor, wait_ms)
        else:
            self._open(self._awaiting_successor)

    def _close(self, gate: Gate, timeout_ms: float) -> None:
        scheduler = self.group.scheduler
        self._ends_ms[gate] = max(self._ends_ms.get(gate, 0.0), scheduler.monotonic_ms() + timeout_ms)
        self.server.clients.close_gate(gate)
        scheduler.call_later(timeout_ms / 1000, lambda: self._open_if_due(gate))

    def _open_if_due(self, gate: Gate) -> None:
        left_ms = self._ends_ms.get(gate, 0.0) - self.group.scheduler.monotonic_ms()
        if left_ms <= 0:
            self._open(gate)
        else:  # a shorter pause has expired, or the timer used another clock and fired early
            self.group.scheduler.call_later(max(left_ms, 1.0) / 1000, lambda: self._open_if_due(gate))

    def _open(self, gate: Gate) -> None:
        self._ends_ms.pop(gate, None)
        self.server.clients.open_gate(gate)
