"""Leader's part of sessions: opens and ends them, records runs, and tells a sender what a run has done.

A sender that has lost sight of a run *resumes* it, and sends the requests that have not happened as a new
run. This is safe if the old run can log nothing afterwards:

    in an earlier term   A run names its term, and is refused in any other. A new leader answers only after it
                         has applied its whole log, and no other entry of an earlier term can be committed.
    in this term         The leader interrupts the run, and refuses it if it has not arrived yet. It answers
                         behind all items that have joined a batch.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from ironkv.commands.scripting.effects import SESSION_END, SESSION_OPEN
from ironkv.commands.table import Args, Command, every
from ironkv.errors import LOADING, CommandError, NotAvailable, ReplyError
from ironkv.keyspace.feature_level import SESSIONS
from ironkv.keyspace.sessions import SLOTS, Ticket
from ironkv.replication.batch import Batch, ReplyReceiver
from ironkv.replication.items import Deferred, Effects
from ironkv.replication.receipts import Recorder
from ironkv.resp.replies import OK, Reply
from ironkv.server.admission import Need
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server
from ironkv.server.states import Step

NO_SESSION: Final = CommandError("NOSESSION the session has ended")
IDLE_MS: Final = 60_000
"""Time without a sign of a session after which the leader ends it, beyond `server.failover_timeout_ms`."""
CHECK_S: Final = 1.0
SESSIONS_MAX: Final = 10_000
"""Number of sessions from which only members can open another one."""
RUN_MAX: Final = 1 << 20
"""Maximum number of recorded replies of a run. One receipt may have to hold them all."""
FENCES_MAX: Final = 200_000
"""Number of slots with a resumed run in one term, from which a further one ends its session."""


class _Active(NamedTuple):
    """Run that the leader records."""

    number: int
    client: Client
    recorder: Recorder
    interrupt: Callable[[], None]

    @property
    def is_over(self) -> bool:
        return self.client.recorder is not self.recorder or self.client.lost


class _Callback(ReplyReceiver):
    """Receiver of one reply."""

    __slots__ = ("_done",)

    def __init__(self, done: Callable[[Reply], None]) -> None:
        super().__init__()
        self._done = done

    def deliver(self, replies: list[Reply]) -> None:
        self.pending -= len(replies)
        self._done(replies[0])


class Sessions(Feature):
    """What the leader knows of the sessions in its term."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self._active: dict[tuple[bytes, int], _Active] = {}
        """Newest run by session and slot, until some time after its end."""
        self._fences: dict[tuple[bytes, int], int] = {}
        """Number of the newest resumed run, by session and slot."""
        self._heard_ms: dict[bytes, float] = {}
        """Steady time of the last sign of each session."""
        self.of_members: dict[str, bytes] = {}
        """Session that each member has used last. It lasts as long as the member is connected."""
        self._opening = 0
        self.resumed = 0
        """Number of runs that were resumed here."""
        for name in [command.name for command in every() if command.publishes]:
            server.loop.steps[name] = partial(self._publish, server.loop.steps[name])
        events = self.group.events
        events.stepped_down.subscribe(self._end_term)
        events.state_suspect.subscribe(self._interrupt_all)
        events.refused.subscribe(self._on_refused)
        self.group.cron.every(CHECK_S, self._end_idle)

    @reports("stats")
    def _info(self) -> Fields:
        yield "ironkv_sessions", len(self.keyspace.sessions.reply_limits)
        yield "ironkv_sessions_bytes", self.keyspace.sessions.bytes
        yield "ironkv_resumed_runs", self.resumed

    def _unavailable(self) -> NotAvailable | None:
        if not self.group.is_serving:
            return LOADING
        return None if self.group.leading else self.group.redirects.not_leader()

    # -- opening and ending

    def open(self, done: Callable[[Reply], None], *, for_member: bool) -> None:
        """Log a new session, and call `done` with its id or an error.

        The leader chooses the id, so that a late copy of this request cannot revive a session that has ended.
        """
        error: ReplyError | None = self._unavailable()
        if error is None and self.keyspace.feature_level < SESSIONS:
            error = CommandError(f"ERR sessions need feature level {SESSIONS}: upgrade all nodes")
            if not (for_member or self.keyspace.outdated_members):  # a new leader, or a new cluster
                error = NotAvailable("CLUSTERDOWN the feature level is not known yet, try again")
        is_full = len(self.keyspace.sessions.reply_limits) + self._opening >= SESSIONS_MAX
        if error is None and is_full and not for_member:
            error = CommandError("ERR max number of sessions reached")
        if error is not None:
            done(error)
            return
        session = secrets.token_hex(16).encode()

        def opened(reply: Reply) -> None:
            self._opening -= 1
            done(session if reply is OK else reply)

        self._opening += 1
        item = Effects([[SESSION_OPEN, session, self.settings.limits.max_kept_reply]])
        self.server.admission.submit(_Callback(opened), item, need=Need.NOTHING)

    def hear(self, session: bytes) -> None:
        """Note a sign of a session. An unknown one is ignored."""
        if session in self._heard_ms:
            self._heard_ms[session] = self.group.scheduler.steady_ms()

    def _end_idle(self) -> None:
        """End the sessions without a sign for a long time. A run in progress is a sign."""
        group, sessions = self.group, self.keyspace.sessions.reply_limits
        if not sessions or self._unavailable():
            return
        now = group.scheduler.steady_ms()
        self._active = {place: run for place, run in self._active.items() if not run.is_over}
        alive = {session for session, _ in self._active}
        alive.update(session for member, session in self.of_members.items() if group.links.online(member))
        heard = self._heard_ms = {
            each: now if each in alive else self._heard_ms.get(each, now) for each in sessions
        }
        since = now - IDLE_MS - self.settings.server.failover_timeout_ms
        if idle := [session for session, at_ms in heard.items() if at_ms < since]:
            self._end(idle)

    def _end(self, sessions: list[bytes]) -> None:
        ended = {*sessions}

        def forget(reply: Reply) -> None:
            if reply is OK:
                self._fences = {place: run for place, run in self._fences.items() if place[0] not in ended}

        self._heard_ms.update(dict.fromkeys(sessions, self.group.scheduler.steady_ms()))
        self.server.admission.submit(
            _Callback(forget), Effects([[SESSION_END, *sessions]]), need=Need.NOTHING
        )

    # -- runs

    def begin(
        self, client: Client, ticket: Ticket, term: int, count: int, interrupt: Callable[[], None]
    ) -> ReplyError | None:
        """Record the next `count` replies of a client that is owed none. Return why the run must not begin.

        `interrupt` must end the client without a further reply. It is called if the run cannot finish here.
        """
        group = self.group
        if (error := self._unavailable()) is not None:
            return error
        if term != group.driver.core.term:
            return NotAvailable(f"NOTLEADER the run is for term {term}, and this is {group.driver.core.term}")
        if (limit := self.keyspace.sessions.reply_limits.get(ticket.session)) is None:
            return NO_SESSION if group.driver.applied_term == term else group.redirects.no_quorum()
        place, before = ticket[:2], self._active.get(ticket[:2])
        newest = max(self._fences.get(place, 0), before.number if before else 0)
        is_valid = 0 <= ticket.slot < SLOTS and 0 < count <= RUN_MAX and client.recorder is None
        if ticket.run <= newest or not is_valid:
            return CommandError("ERR the run is invalid, or was resumed already")
        self._interrupt(before)
        recorder = Recorder(ticket, client.user, client.proto, count, limit)
        client.record(recorder)
        self._active[place] = _Active(ticket.run, client, recorder, interrupt)
        self._heard_ms[ticket.session] = group.scheduler.steady_ms()
        group.proposals.has_recorders = True
        return None

    def resume(self, ticket: Ticket, user: bytes, done: Callable[[Reply], None]) -> None:
        """End a run for good. Then call `done` with the list of its kept replies, or with an error."""
        if (error := self._unavailable()) is not None:
            done(error)
            return
        place, active = ticket[:2], self._active.get(ticket[:2])
        if active is not None and active.number <= ticket.run:
            self._interrupt(active)
        # A session that this node does not know yet is fenced, too: its entry may be applied in a moment.
        is_known = ticket.session in self.keyspace.sessions.reply_limits
        if is_known or self.group.driver.applied_term != self.group.driver.core.term:
            if place not in self._fences and len(self._fences) >= FENCES_MAX:
                self._end([ticket.session])
            self._fences[place] = max(ticket.run, self._fences.get(place, 0))
            self._heard_ms[ticket.session] = self.group.scheduler.steady_ms()
        self.resumed += 1
        # Receipts are applied behind the items of their entry, so the replies are looked up at delivery.
        receiver = _Callback(lambda reply: done(self._kept(ticket, user) if reply is OK else reply))
        self.group.defer(receiver, Deferred([b"IRONKV"], lambda: OK, reads=True), behind_all=True)

    def _kept(self, ticket: Ticket, user: bytes) -> Reply:
        sessions = self.keyspace.sessions
        run = sessions.newest(ticket)
        if ticket.session not in sessions.reply_limits or (run is not None and run.number > ticket.run):
            return NO_SESSION
        if run is None or run.number < ticket.run:
            return []
        return [*run.kept] if run.user == user else CommandError("NOPERM the run belongs to another user")

    def _publish(self, step: Step, client: Client, command: Command, args: Args) -> bool:
        """Log the message of a run, so that it is published once. This is a `Step`."""
        if client.recorder is None or not client.is_recorded:
            return step(client, command, args)
        self.server.writes.submit_for_draft(client, command, args)
        return True

    # -- runs that cannot finish here

    def _interrupt(self, run: _Active | None) -> None:
        if run is not None and not run.is_over:
            run.interrupt()

    def _interrupt_all(self) -> None:
        for run in [*self._active.values()]:
            self._interrupt(run)

    def _end_term(self) -> None:
        self._interrupt_all()
        self._active, self._fences, self._heard_ms, self.of_members = {}, {}, {}, {}
        self.group.proposals.has_recorders = self.group.proposals.waiting

    def _on_refused(self, batches: list[Batch]) -> None:
        if self._active:
            recorders = {owner.origin.recorder for batch in batches for owner in batch.owners}
            for run in [run for run in self._active.values() if run.recorder in recorders]:
                self._interrupt(run)
