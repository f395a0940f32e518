"""Follower of the source: runs a session on the leader, logs what arrives, and reports the progress."""

from __future__ import annotations

import contextlib
import logging
import secrets
import ssl
import threading
import time
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from ironkv.commands.admin import sealed_password, source_commands
from ironkv.commands.admin.follow import SOURCE, Kind
from ironkv.commands.costs.model import FREE, Cost
from ironkv.commands.scripting import redis_call
from ironkv.commands.scripting.effects import EFFECTS
from ironkv.commands.table import Args, find
from ironkv.errors import CommandError, ReplyError
from ironkv.keyspace import feature_level
from ironkv.keyspace.draft import Draft
from ironkv.keyspace.migration import Phase
from ironkv.migration.memory import Writes
from ironkv.migration.source import Received, Session

if TYPE_CHECKING:
    from ironkv.node.replica import LocalReplica
    from ironkv.replication.batch import Batch
    from ironkv.resp.replies import Reply

log = logging.getLogger(__name__)

RETRY_S: Final = 0.5
RETRY_TRANSFER_S: Final = 5.0
"""Seconds before the next connection to the source. Each new transfer costs the source a fork."""
NO_MEMORY: Final = "the leader's machine has too little memory for the data of the source"


class Follower:
    """Follower of the source. Implements `replication.deferred_reply.ReplyReceiver`."""

    def __init__(self, replica: LocalReplica) -> None:
        self._replica = replica
        self._keyspace = replica.keyspace
        self._session: Session | None = None
        self._retry_at = 0.0
        self._trouble = ""
        """Reason why the last session ended."""
        self._waiting: deque[tuple[bytes, Received, float]] = deque()
        """Parts of the session that are not logged yet, each with its token and the time of its arrival."""
        self._sent: deque[tuple[Session, Received, float]] = deque()
        """Parts on their way through the log, each with its session and the monotonic time of its arrival."""
        self._heard_s = time.monotonic()
        """Monotonic time at which the last session had its newest data."""
        self.batch: Batch | None = None
        self.pending = 0

    def check(self) -> None:
        """Start or end the session as the state and the role of this node require.

        The node calls this a few times a second.
        """
        replica, state, session = self._replica, self._keyspace.migration, self._session
        wanted = replica.leading and state is not None and state.phase is not Phase.STOPPED
        if session is not None:
            if not wanted or state is None or state.number != session.state.number:
                self._end(session, "")
            return
        # A new leader knows the position once it has applied an entry of its own term.
        ready = wanted and not self.pending and replica.driver.applied_term == replica.driver.core.term
        if not ready or state is None or time.monotonic() < self._retry_at:
            return
        if self._keyspace.feature_level < feature_level.LEVEL:
            # An older member may not know a form of the stream, or give it another result.
            older = ", ".join(self._keyspace.outdated_members)
            self._trouble = f"all members must have this version first: upgrade {older}" if older else ""
            return
        context = None
        if state.tls:
            try:
                context = ssl.create_default_context(cafile=replica.settings.tls.ca_cert_file or None)
            except OSError as error:
                self._trouble = f"tls.ca_cert_file: {error}"
                return
        if state.is_sealed:
            try:
                state = replace(
                    state,
                    password=sealed_password.unseal(state.password, replica.links.secret),
                    is_sealed=False,
                )
            except ValueError as error:
                self._trouble = f"the password cannot be read, because {error}: repeat the first command"
                return
        log.info("following the Redis server %s from offset %d", state.address, state.offset)
        port = replica.settings.server.port
        session = Session(state, context, port, secrets.token_bytes(8), self._post, self._has_ended)
        self._session = session
        try:
            threading.Thread(target=session.run, name="migration", daemon=True).start()
        except RuntimeError as error:  # the system has no thread left
            self._end(session, str(error))

    def _end(self, session: Session, why: str) -> None:
        session.close()
        self._session = None
        self._waiting.clear()
        if session.received:
            self._heard_s = session.heard_s
        state = self._keyspace.migration
        repeats = why and state is not None and state.phase is Phase.TRANSFER
        self._retry_at = time.monotonic() + (RETRY_TRANSFER_S if repeats else RETRY_S)
        if why and why != self._trouble:
            address = session.state.address
            log.warning("the connection to the Redis server %s has ended: %s", address, why)
        self._trouble = why

    def close(self) -> None:
        """End the session, because the node stops."""
        if self._session is not None:
            self._end(self._session, "")

    # -- called in the thread of the session

    def _post(self, session: Session, received: Received) -> None:
        token = session.token
        self._replica.scheduler.run_from_thread(lambda: self._receive(session, token, received))

    def _has_ended(self, session: Session, why: str, is_final: bool) -> None:
        with contextlib.suppress(RuntimeError):  # the node has stopped
            self._replica.scheduler.run_from_thread(lambda: self._after(session, why, is_final))

    # -- on the event loop

    def _after(self, session: Session, why: str, is_final: bool) -> None:
        if session is not self._session:
            return
        self._end(session, why)
        if is_final:
            log.error("the migration has stopped: %s", why)
            values = [why.encode("utf-8", "replace")]
            self._write(session, Received(Kind.STOP, values), session.state.number, values, time.monotonic())

    def _receive(self, session: Session, token: bytes, received: Received) -> None:
        if session is self._session:
            self._waiting.append((token, received, time.monotonic()))
            if len(self._waiting) == 1:
                self._log_waiting()

    def _log_waiting(self) -> None:
        """Log the waiting parts in their order, up to one that must wait longer."""
        while self._waiting and self._session is not None:
            if not self._log(self._session, *self._waiting[0]):
                return
            self._waiting.popleft()

    def _log(self, session: Session, token: bytes, received: Received, arrived_s: float) -> bool:
        """Log a part. Return False if it must wait, or if the session has ended."""
        replica = self._replica
        if replica.no_room is not None:
            self._end(session, str(replica.no_room))
            return False
        values = received.values
        if received.has_code:
            if self._waits_for_script():
                return False
            try:
                values = [*values[:3], self._with_effects(values[3]), *values[4:]]
            except CommandError as error:
                self._after(session, f"a function library cannot be loaded: {error}", True)
                return False
        memory = self._memory_of(session, received)
        if memory is None:
            return False
        fence = session.state.number if received.kind is Kind.BEGIN else token
        self._write(session, received, fence, values, arrived_s)
        replica.dispatch.admission.charge(self, Cost(0, memory))
        return True

    def _waits_for_script(self) -> bool:
        """Return whether a script runs. The waiting parts are then tried again later."""
        if self._replica.dispatch.scripts.is_free:
            return False
        self._replica.call_later(0.02, self._log_waiting)
        return True

    def _memory_of(self, session: Session, received: Received) -> int | None:
        """Return the bytes that a part may add, if the machine has them.

        Else return None: the part waits for the earlier ones, or the migration has stopped.
        """
        admission, state = self._replica.dispatch.admission, self._keyspace.migration
        cost, writes = Cost(0, received.memory, 3 * received.size) if received.memory else FREE, None
        if received.kind is Kind.COMMANDS and state is not None:
            # The database matters only for estimates, and for those all earlier parts are applied.
            writes = Writes(received.values[3], state.database)
            if writes.depend_on_state and self.pending:
                return None
            cost = writes.upper_bound(self._keyspace)
        if admission.machine_holds(cost):
            return cost.memory
        if self.pending or self._waits_for_script():
            return None
        taken = 0

        def take(cost: Cost) -> bool:
            nonlocal taken
            holds = admission.machine_holds(cost)
            admission.credit -= cost.memory
            taken += cost.memory
            return holds

        if writes is not None and writes.trial(self._keyspace, take):
            return taken
        self._after(session, NO_MEMORY, True)
        return None

    def _write(
        self, session: Session, received: Received, fence: Any, values: list[Any], arrived_s: float
    ) -> None:
        proposals = self._replica.proposals
        item = [EFFECTS, [[SOURCE, int(received.kind), fence, *values]]]
        self._sent.append((session, received, arrived_s))
        proposals.write_effects(self, item)
        proposals.count_bytes(self, received.size)
        proposals.close_batch()  # large entries would make the nodes wait for each other
        self._replica.wake()

    def _with_effects(self, items: Sequence[Args | int]) -> list[Args | int]:
        """Return the items, with its effects in place of each that loads libraries. Raises CommandError."""
        keyspace = self._keyspace
        draft = Draft(keyspace, keyspace.now_ms, keyspace.applied_index + 1)
        draft.migration = None  # the libraries are the source's
        logged: list[Args | int] = []
        for item in items:
            if isinstance(item, int) or item[0] != b"FUNCTION":
                logged.append(item)
                continue
            row = find(item)
            context = redis_call.Context(activity=self._replica.script_activity)
            source_commands.change_libraries(context, draft.database(0), item, keyspace.now_ms)
            if source_commands.loads_library(row):
                logged += [effect for effect in context.effects if type(effect) is list]
            else:
                logged.append(item)
        return logged

    def deliver(self, replies: list[Reply]) -> None:
        """Acknowledge the parts that are committed, or end the session of a part that is not."""
        self.pending -= len(replies)
        pubsub = self._replica.dispatch.pubsub
        for reply in replies:
            session, received, _ = self._sent.popleft()
            if session is not self._session:
                continue
            if isinstance(reply, ReplyError):
                self._end(session, str(reply))
                continue
            session.applied(received.end)
            for name, channel, message in received.messages:
                (pubsub.publish_to_shard if name == b"SPUBLISH" else pubsub.publish)(channel, message)
        if self._waiting and not self.pending:  # not at once: the node is in the middle of applying entries
            self._replica.call_later(0, self._log_waiting)

    # -- progress

    def progress(self) -> Mapping[str, Any]:
        """Return the progress on the leader, or an empty mapping without a migration.

        Fields: link (`up`, `transfer` or `down`), trouble, offset, bytes, total_bytes, total_keys,
        keys_per_second, lag_s, left_s (None if unknown).
        """
        session, state = self._session, self._keyspace.migration
        if state is None or not self._replica.leading:
            return {}
        now, rate, left_s = time.monotonic(), 0.0, None
        if session is None or session.state.number != state.number:  # `check` ends that of a former migration
            return {
                "link": "down", "trouble": self._trouble, "offset": state.offset, "bytes": 0,
                "total_bytes": 0, "total_keys": 0, "keys_per_second": 0.0,
                "lag_s": now - self._heard_s, "left_s": None,
            }  # fmt: skip
        if session.received and state.phase is Phase.TRANSFER and state.token == session.token:
            rate = state.keys / max(now - session.began_s, 0.001)
            if session.expected_keys and rate:
                left_s = max(session.expected_keys - state.keys, 0) / rate
        return {
            "link": "up" if session.online else "transfer" if session.received else "down",
            "trouble": "" if session.received else self._trouble,
            "offset": max(session.settled, state.offset),
            "bytes": session.received,
            "total_bytes": session.expected_bytes,
            "total_keys": session.expected_keys,
            "keys_per_second": rate,
            "lag_s": now - (self._sent[0][2] if self._sent else now if session.online else self._heard_s),
            "left_s": left_s,
        }
