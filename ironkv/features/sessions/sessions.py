"""Leader's part of sessions: opens and ends them, records runs, and tells a sender what a run has done.

A sender that has lost sight of a run *resumes* it, and sends the requests that have not happened as a new
run. This is safe if the old run can log nothing afterwards:

    in an earlier term   A run names its term, and is refused in any other. A new leader answers only after it
                         has applied its whole log, and no other entry of an earlier term can be committed.
    in this term         The leader interrupts the run, and refuses it if it has not arrived yet. It answers
                         behind all items that have joined a batch.

Both concern only the runs of the user that resumes. The leader refuses every run of that user in the session
up to the resumed number, in any slot. So it needs one number for each user, however many runs are resumed. If
that hits another run, no harm is done: the sender repeats a refused run under a new number.
"""

from __future__ import annotations

import secrets
from collections import Counter
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from ironkv.errors import LOADING, CommandError, NotAvailable, ReplyError
from ironkv.features.sessions.request_groups import DividedGroup, RecordedGroups
from ironkv.replication.batch import Batch, ReplyReceiver
from ironkv.resp.replies import OK, Reply
from ironkv.server.admission import Need
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server
from ironkv.server.states import Step
from ironkv.state.commands.scripting.effects import SESSION_END, SESSION_OPEN
from ironkv.state.commands.table import Args, Command, every
from ironkv.state.machine.items import Deferred, Effects
from ironkv.state.machine.receipts import Recorder
from ironkv.state.tables.feature_level import FAIR_SESSIONS, SESSIONS
from ironkv.state.tables.sessions import GROUP_MAX, LANES, Ticket, names_in

NO_SESSION: Final = CommandError("NOSESSION the session has ended")
FORGOTTEN: Final = CommandError("ERR the outcome of the run is no longer known")
IDLE_MS: Final = 60_000
"""Time without a sign of a session after which the leader ends it, beyond `server.failover_timeout_ms`."""
CHECK_S: Final = 1.0
SESSIONS_MAX: Final = 10_000
"""Number of sessions from which a client's new one replaces one of the user that has opened most."""
ASSURED_SHARE: Final = 0.01
"""Share of `SESSIONS_MAX` that each user may open even if no session can be replaced."""


class _Callback(ReplyReceiver):
    """Receiver of one reply."""

    __slots__ = ("_done",)

    def __init__(self, done: Callable[[Reply], None]) -> None:
        super().__init__()
        self._done = done

    def deliver(self, replies: list[Reply]) -> None:
        self.pending -= len(replies)
        self._done(replies[0])


class SessionManager(Feature):
    """What the leader knows of the sessions in its term."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self._runs = RecordedGroups()
        self._fences: dict[bytes, dict[bytes, int]] = {}
        """Number of the highest resumed run, by session and user."""
        self._heard_ms: dict[bytes, float] = {}
        """Steady time of the last sign of each session."""
        self.of_members: dict[str, bytes] = {}
        """Session that each member has used last. It lasts as long as the member is connected."""
        self._coming = Counter[bytes | None]()
        """Change of the number of sessions by the items in flight, by the user that has opened them."""
        self._ending: set[bytes] = set()
        """Sessions whose end is in flight. They take no further run."""
        self._shared: set[bytes] = set()
        """Sessions that another user than their opener has used in this term, perhaps without a receipt."""
        self._replaceable: dict[bytes, list[bytes]] = {}
        """Sessions that a user had opened at the last check, the longest silent one last."""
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

    def open(self, done: Callable[[Reply], None], *, user: bytes | None) -> None:
        """Log a new session, and call `done` with its id or an error. `user` is None for a member.

        The leader chooses the id, so that a late copy of this request cannot revive a session that has ended.
        """
        error: ReplyError | None = self._unavailable()
        if error is None and self.keyspace.feature_level < SESSIONS:
            error = CommandError(f"ERR sessions need feature level {SESSIONS}: upgrade all nodes")
            if user is not None and not self.keyspace.outdated_members:  # a new leader, or a new cluster
                error = NotAvailable("CLUSTERDOWN the feature level is not known yet, try again")
        if error is None and user is not None and not self._make_room(user):
            error = CommandError("ERR max number of sessions reached")
        if error is not None:
            done(error)
            return
        session = secrets.token_hex(16).encode()
        effect: list[object] = [SESSION_OPEN, session, self.settings.limits.max_kept_reply]
        if user is not None and self.keyspace.feature_level >= FAIR_SESSIONS:
            effect.append(user)

        def opened(reply: Reply) -> None:
            self._coming[user] -= 1
            done(session if reply is OK else reply)

        # Deletes need a session, too, so a full node must open one. `_make_room` bounds their number.
        self.server.admission.submit(_Callback(opened), Effects([effect]), need=Need.NOTHING)
        self._coming[user] += 1

    def _make_room(self, user: bytes) -> bool:
        """Return whether a user may open a session. This may end one of the user that has opened most."""
        sessions = self.keyspace.sessions
        if len(sessions.reply_limits) + self._coming.total() < SESSIONS_MAX:
            return True
        if self.keyspace.feature_level < FAIR_SESSIONS:
            return False

        def held_by(name: bytes) -> int:
            return sessions.opened[name] + self._coming[name]

        largest = max(sessions.opened, key=held_by, default=user)
        if held_by(largest) > held_by(user) + 1 and (session := self._least_needed(largest)) is not None:
            self._end([session])
            return True
        return held_by(user) < int(ASSURED_SHARE * SESSIONS_MAX)

    def _least_needed(self, user: bytes) -> bytes | None:
        """Return the longest silent session that a user has opened and no other user has used, or None."""
        sessions = self.keyspace.sessions
        if user not in self._replaceable:
            opened = [session for session, opener in sessions.openers.items() if opener == user]
            opened.sort(key=lambda session: self._heard_ms.get(session, inf))
            self._replaceable[user] = opened[::-1]
        candidates = self._replaceable[user]
        while candidates:
            session = candidates.pop()
            is_shared = session in sessions.shared or session in self._shared
            if session in sessions.openers and session not in self._ending and not is_shared:
                return session
        return None

    def hear(self, session: bytes) -> None:
        """Note a sign of a session. An unknown one is ignored."""
        if session in self._heard_ms:
            self._heard_ms[session] = self.group.scheduler.steady_ms()

    def _note_use(self, session: bytes, user: bytes) -> None:
        self._heard_ms[session] = self.group.scheduler.steady_ms()
        if self.keyspace.sessions.openers.get(session, user) != user:
            self._shared.add(session)

    def _end_idle(self) -> None:
        """Expire idle sessions. A run in progress counts as activity."""
        self._runs.drop_finished()
        self._replaceable.clear()
        group = self.group
        sessions = self.keyspace.sessions.reply_limits
        if not sessions or self._unavailable():
            return
        now = group.scheduler.steady_ms()
        alive = {run.ticket.session for run in self._runs}
        alive.update(session for member, session in self.of_members.items() if group.links.online(member))
        heard = self._heard_ms = {
            each: now if each in alive else self._heard_ms.get(each, now) for each in sessions
        }
        since = now - IDLE_MS - self.settings.server.failover_timeout_ms
        if idle := [
            session for session, at_ms in heard.items() if at_ms < since and session not in self._ending
        ]:
            self._end(idle)

    def _end(self, sessions: list[bytes]) -> None:
        openers = [*map(self.keyspace.sessions.openers.get, sessions)]

        def ended(reply: Reply) -> None:
            self._coming.update(openers)
            self._ending.difference_update(sessions)
            if reply is OK:
                self._shared.difference_update(sessions)
                for session in sessions:
                    self._fences.pop(session, None)

        self.server.admission.submit(_Callback(ended), Effects([[SESSION_END, *sessions]]), need=Need.NOTHING)
        self._coming.subtract(openers)
        self._ending.update(sessions)

    # -- runs

    def begin(
        self, client: Client, ticket: Ticket, term: int, count: int, interrupt: Callable[[], None]
    ) -> ReplyError | None:
        """Record the next `count` replies of a client that is owed none. Return why the run must not begin.

        `interrupt` must end the client without a further reply. It is called if the run cannot finish here.
        A run of more than `GROUP_MAX` replies is divided.
        """
        group = self.group
        if (error := self._unavailable()) is not None:
            return error
        if term != group.driver.core.term:
            return NotAvailable(f"NOTLEADER the run is for term {term}, and this is {group.driver.core.term}")
        if (limit := self.keyspace.sessions.reply_limits.get(ticket.session)) is None:
            return NO_SESSION if group.driver.applied_term == term else group.redirects.no_quorum()
        if ticket.session in self._ending:
            return NO_SESSION
        earlier = self._runs.at(ticket, client.user)
        fence = self._fences.get(ticket.session, {}).get(client.user, 0)
        newest = max([fence, *(run.ticket.number for run in earlier)])
        is_valid = 0 <= ticket.lane < LANES and count > 0 and client.recorder is None
        if ticket.number <= newest or not is_valid:
            return CommandError("ERR the run is invalid, or was resumed already")
        for run in earlier:
            run.interrupt()
        recorder = Recorder(ticket, client.user, client.proto, min(count, GROUP_MAX), limit)
        self._runs.add(client, ticket, recorder, interrupt)
        if count > GROUP_MAX:
            client.enter(DividedGroup())
        self._note_use(ticket.session, client.user)
        group.proposals.has_recorders = True
        return None

    def resume(self, ticket: Ticket, user: bytes, done: Callable[[Reply], None]) -> None:
        """End a run for good. Then call `done` with the list of its kept replies, or with an error."""
        group = self.group
        if (error := self._unavailable()) is not None:
            done(error)
            return
        if ticket.session in self.keyspace.sessions.reply_limits:
            fences = self._fences.setdefault(ticket.session, {})
            fences[user] = max(ticket.number, fences.get(user, 0))
            self._note_use(ticket.session, user)
        elif group.driver.applied_term != group.driver.core.term:  # its entry may be applied in a moment
            done(group.redirects.no_quorum())
            return
        for run in self._runs.at(ticket, user):
            if run.ticket.number <= ticket.number:
                run.interrupt()
        self.resumed += 1
        # Receipts are applied behind the items of their entry, so the replies are looked up at delivery.
        receiver = _Callback(lambda reply: done(self._kept(ticket, user) if reply is OK else reply))
        group.defer(receiver, Deferred([b"IRONKV"], lambda: OK, reads=True), behind_all=True)

    def _kept(self, ticket: Ticket, user: bytes) -> Reply:
        sessions = self.keyspace.sessions
        run = sessions.newest(ticket)
        if ticket.session not in sessions.reply_limits or (run is not None and run.number > ticket.number):
            return NO_SESSION
        if run is None or run.number < ticket.number:
            return FORGOTTEN if sessions.may_be_forgotten(ticket, user) else []
        if names_in(run.user)[0] != user:
            return CommandError("NOPERM the run belongs to another user")
        return [*run.kept]

    def _publish(self, step: Step, client: Client, command: Command, args: Args) -> bool:
        """Log the message of a run, so that it is published once. This is a `Step`."""
        if client.recorder is None or not client.is_recorded:
            return step(client, command, args)
        self.server.writes.submit_for_draft(client, command, args)
        return True

    # -- runs that cannot finish here

    def _interrupt_all(self) -> None:
        for run in self._runs:
            run.interrupt()

    def _end_term(self) -> None:
        self._interrupt_all()
        self._runs.drop_finished()
        self._fences.clear()
        self._heard_ms.clear()
        self._shared.clear()
        self.of_members.clear()
        self.group.proposals.has_recorders = self.group.proposals.waiting

    def _on_refused(self, batches: list[Batch]) -> None:
        recorders = {owner.origin.recorder for batch in batches for owner in batch.owners}
        for run in self._runs:
            if run.recorder in recorders:
                run.interrupt()
