"""Importer: keeps a link to the source open on the leader, logs what arrives, and reports the progress.

A part takes this way: the link's thread posts it to the event loop, where it joins `_waiting`. Once there is
memory for it, it is submitted and moves to `_sent`. When its entry has been applied, `deliver` tells the
link, which may then acknowledge the offset to the source.

After any failure, the importer closes the link and forgets the waiting parts. The next link starts from the
position in the replicated state, so nothing is lost or applied twice.
"""

from __future__ import annotations

import contextlib
import logging
import secrets
import ssl
import threading
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

from ironkv.errors import CommandError, ReplyError, reply_for
from ironkv.features.migration.memory import PartWrites
from ironkv.features.migration.source import Received, SourceLink
from ironkv.features.pubsub.pubsub import PubSub
from ironkv.features.scripts.scripts import Scripts
from ironkv.replication.batch import ReplyReceiver
from ironkv.replication.group import ITEM_MAX, STORAGE_INTERVAL_S
from ironkv.resp.replies import Reply
from ironkv.server.admission import Need
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server
from ironkv.state.commands.admin import sealed_password, source_commands
from ironkv.state.commands.admin.follow import SOURCE, EffectKind, has_own_libraries, seal_password
from ironkv.state.commands.costs.model import FREE, Cost
from ironkv.state.commands.scripting import redis_call
from ironkv.state.commands.table import Args, Command, find
from ironkv.state.keyspace.draft import Draft
from ironkv.state.machine.items import Effects
from ironkv.state.tables import feature_level
from ironkv.state.tables.migration import Migration, Phase

log = logging.getLogger(__name__)

RETRY_S: Final = 0.5
"""Seconds between the end of a link and the next connection to the source."""
RETRY_TRANSFER_S: Final = 5.0
"""The same after a failed transfer. It is longer, because the source has to fork for each new transfer."""
NO_MEMORY: Final = "the leader's machine has too little memory for the data of the source"


class MigrationProgress(NamedTuple):
    """Progress of a migration, which only the leader knows."""

    link: str
    """`up`, `transfer` or `down`."""
    trouble: str
    """Why the last link has ended or no link can be opened; empty while data arrives."""
    offset: int
    lag_s: float
    """Seconds for which the oldest uncommitted part has waited, or for which the stream has been down."""
    bytes: int = 0
    total_bytes: int = 0
    total_keys: int = 0
    keys_per_second: float = 0.0
    left_s: float | None = None
    """Expected seconds until the end of the transfer; None if they are unknown."""


def _without_functions(received: Received) -> list[Any]:
    """Return the values of a part without the commands that change function libraries."""
    values = received.values
    if received.kind not in (EffectKind.FOLLOW, EffectKind.COMMANDS):
        return values
    items = [each for each in values[3] if isinstance(each, int) or each[0] != b"FUNCTION"]
    return [*values[:3], items, *values[4:]]


class RedisImporter(Feature, ReplyReceiver):
    """The feature behind IRONKV FOLLOW. It is also the `ReplyReceiver` of the entries that it submits."""

    def __init__(self, server: Server, scripts: Scripts, pubsub: PubSub) -> None:
        Feature.__init__(self, server)
        ReplyReceiver.__init__(self)
        self._scripts = scripts
        self._pubsub = pubsub
        self._link: SourceLink | None = None
        self._retry_at = 0.0
        self._trouble = ""
        """Reason why the last link ended."""
        self._waiting: deque[tuple[bytes, Received, float]] = deque()
        """Parts that are not submitted yet, each with its transfer's token and its monotonic time of arrival.
        """
        self._sent: deque[tuple[SourceLink, Received, float]] = deque()
        """Parts that are submitted but not applied yet, each with its link and its monotonic time of arrival.
        """
        self._heard_s = time.monotonic()
        """Monotonic time at which the previous link last received data."""
        self.route(self._run_follow, lambda command: command.name == "IRONKV|FOLLOW")
        self.group.cron.every(STORAGE_INTERVAL_S, self.check)
        self._resealing = ReplyReceiver()
        if self.group.links.previous_secret:
            self.group.cron.every(STORAGE_INTERVAL_S, self.reseal)

    def _run_follow(self, client: Client, command: Command, args: Args) -> bool:
        """Run IRONKV FOLLOW.

        The password is sealed first, so that it is not logged or forwarded in the clear.
        """
        try:
            seal_password(args, self.group.links.secret)
        except CommandError as error:
            if self.settings.forwards and not self.group.leading:  # otherwise the next step refuses it
                client.reply(error)
                return True
        return self.server.writes.run(client, command, args)

    def check(self) -> None:
        """Open or close the link, as the state of the migration and the role of this node require."""
        group = self.group
        state = self.keyspace.migration
        link = self._link
        if not group.leading or state is None or state.phase is Phase.STOPPED:
            if link is not None:
                self._end(link, "")
            return
        if link is not None:
            if link.state.number != state.number:  # the link belongs to an earlier migration
                self._end(link, "")
            return
        # The link continues from the offset in the state, so that offset must be final. It is not while parts
        # of the previous link are in flight, or while a new leader has yet to apply its predecessor's
        # entries.
        if self.pending or group.driver.applied_term != group.driver.core.term:
            return
        if time.monotonic() >= self._retry_at:
            self._connect(state)

    def _connect(self, state: Migration) -> None:
        """Start a link in a new thread, or note in `_trouble` why that is not possible."""
        group = self.group
        if self.keyspace.feature_level < feature_level.LEVEL:
            # A member of an older version may not know a command of the stream, or apply it differently.
            self._trouble = ""
            if older := ", ".join(self.keyspace.outdated_members):
                self._trouble = f"all members must have this version first: upgrade {older}"
            return
        context = None
        if state.tls:
            try:
                context = ssl.create_default_context(cafile=group.settings.tls.ca_cert_file or None)
            except OSError as error:
                self._trouble = f"tls.ca_cert_file: {error}"
                return
        if state.is_sealed:
            try:
                password = sealed_password.unseal(state.password, group.links.secrets)
            except ValueError as error:
                self._trouble = f"the password cannot be read, because {error}: repeat the first command"
                return
            state = replace(state, password=password, is_sealed=False)
        log.info("following the Redis server %s from offset %d", state.address, state.offset)
        port = group.settings.server.port
        link = SourceLink(state, context, port, secrets.token_bytes(8), self._post, self._has_ended)
        self._link = link
        try:
            threading.Thread(target=link.run, name="migration", daemon=True).start()
        except RuntimeError as error:  # the system has no thread left
            self._end(link, str(error))

    def reseal(self) -> None:
        """Seal the source's password with the new cluster secret, during a rotation of that secret.

        Otherwise the password would become unreadable when the previous secret is removed. This waits until
        all reachable nodes have the new secret, because any of them may be the next leader.
        """
        group = self.group
        links = self.group.links
        state = self.keyspace.migration
        if not group.leading or state is None or not state.is_sealed or self._resealing.pending:
            return
        if state.phase is Phase.STOPPED or self.keyspace.feature_level < feature_level.RESEALING:
            return
        if any(links.proved.get(peer, links.secret) != links.secret for peer in group.reachable()):
            return
        with contextlib.suppress(ValueError):  # it is not sealed with the previous secret
            password = sealed_password.unseal(state.password, [links.previous_secret])
            old = state.password.encode()
            new = sealed_password.seal(password.encode(), links.secret)
            if new != old:
                effect = [SOURCE, int(EffectKind.RESEAL), state.number, old, new]
                self.server.admission.submit(self._resealing, Effects([effect]), need=Need.NOTHING)

    def _end(self, link: SourceLink, why: str) -> None:
        """Close the link and schedule the next one. `why` is empty if the link has not failed."""
        link.close()
        self._link = None
        self._waiting.clear()
        if link.received:
            self._heard_s = link.heard_s
        state = self.keyspace.migration
        if why and state is not None and state.phase is Phase.TRANSFER:
            self._retry_at = time.monotonic() + RETRY_TRANSFER_S
        else:
            self._retry_at = time.monotonic() + RETRY_S
        if why and why != self._trouble:
            address = link.state.address
            log.warning("the connection to the Redis server %s has ended: %s", address, why)
        self._trouble = why

    def close(self) -> None:
        """End the link, because the node stops."""
        if self._link is not None:
            self._end(self._link, "")

    # -- called in the thread of the link

    def _post(self, link: SourceLink, received: Received) -> None:
        token = link.token
        self.group.scheduler.call_from_thread(self._receive, link, token, received)

    def _has_ended(self, link: SourceLink, why: str, is_final: bool) -> None:
        with contextlib.suppress(RuntimeError):  # the node has stopped
            self.group.scheduler.call_from_thread(self._after, link, why, is_final)

    # -- on the event loop

    def _after(self, link: SourceLink, why: str, is_final: bool) -> None:
        """Handle the end of a link. If `is_final`, a new link would fail as well, so stop the migration."""
        if link is not self._link:
            return
        self._end(link, why)
        if is_final:
            log.error("the migration has stopped: %s", why)
            values = [why.encode("utf-8", "replace")]
            stop = Received(EffectKind.STOP, values)
            self._write(link, stop, link.state.number, values, time.monotonic(), FREE)

    def _receive(self, link: SourceLink, token: bytes, received: Received) -> None:
        if link is self._link:
            self._waiting.append((token, received, time.monotonic()))
            if len(self._waiting) == 1:
                self._log_waiting()

    def _log_waiting(self) -> None:
        """Log the waiting parts in order, and stop at the first one that has to wait longer."""
        while self._waiting and (link := self._link) is not None:
            try:
                if not self._log(link, *self._waiting[0]):
                    return
            except Exception as error:
                # This part cannot be skipped, so give up the whole link. The next link asks the source for
                # everything after the last logged offset.
                self.group.scheduler.report(self._log_waiting, error)
                self._end(link, NO_MEMORY if isinstance(error, MemoryError) else str(reply_for(error)))
                return
            self._waiting.popleft()

    def _log(self, link: SourceLink, token: bytes, received: Received, arrived_s: float) -> bool:
        """Log a part. Return False if it must wait, or if the link has ended."""
        admission = self.server.admission
        if (no_room := admission.confirmed_no_room()) is not None:
            self._end(link, str(no_room))
            return False
        values = received.values
        if not has_own_libraries(self.keyspace):
            values = _without_functions(received)
        elif received.has_code:
            if self._waits_for_script():
                return False
            try:
                values = [*values[:3], self._with_effects(values[3]), *values[4:]]
            except CommandError as error:
                self._after(link, f"a function library cannot be loaded: {error}", True)
                return False
        memory = self._memory_of(link, received)
        if memory is None:
            return False
        guard = link.state.number if received.kind is EffectKind.BEGIN else token
        return self._write(link, received, guard, values, arrived_s, Cost(0, memory))

    def _waits_for_script(self) -> bool:
        """Return whether a script is running, and if so, schedule another try for the waiting parts."""
        if self._scripts.is_free:
            return False
        self.group.scheduler.call_later(0.02, self._log_waiting)
        return True

    def _memory_of(self, link: SourceLink, received: Received) -> int | None:
        """Return the bytes that a part may add, if the machine has that much memory.

        Return None if the part has to wait, or if it does not fit and the migration has been stopped. The
        source has already acknowledged these writes to its clients, so a single one cannot be refused. And a
        part that exhausts the memory after it is logged would take down every replica.

        The cheap upper bound is tried first. It can be far too high, so before giving up, the writes are run
        on a draft, which shows their real sizes.
        """
        admission = self.server.admission
        state = self.keyspace.migration
        cost = FREE
        if received.memory:  # a part of the transfer
            cost = Cost(0, received.memory, 3 * received.size)
        writes = None
        if received.kind is EffectKind.COMMANDS and state is not None:
            # The database is out of date while earlier parts are in flight. That does no harm: only
            # estimates that depend on the state use it, and these wait until those parts are applied.
            writes = PartWrites(received.values[3], state.database)
            if writes.depend_on_state and self.pending:
                return None
            cost = writes.upper_bound(self.keyspace)
        if admission.machine_holds(cost):
            return cost.memory
        if self.pending or self._waits_for_script():
            return None
        taken = 0

        def take(cost: Cost) -> bool:
            nonlocal taken
            holds = admission.machine_holds(cost)
            admission.count_as_used(cost.memory)
            taken += cost.memory
            return holds

        if writes is not None and writes.trial(self.keyspace, take):
            return taken
        self._after(link, NO_MEMORY, True)
        return None

    def _write(
        self,
        link: SourceLink,
        received: Received,
        guard: bytes | int,
        values: Sequence[object],
        arrived_s: float,
        cost: Cost,
    ) -> bool:
        """Log a part. Return False if it is too large, which stops the migration."""
        item = Effects([[SOURCE, int(received.kind), guard, *values]])
        if item.size > ITEM_MAX:
            self._after(link, f"a value or transaction of {item.size} bytes is too large for the log", True)
            return False
        # `_memory_of` has already found room. Admission must not check again, because `cost` also counts
        # values that the part itself deletes later.
        self.server.admission.submit(self, item, cost, need=Need.NOTHING)
        self._sent.append((link, received, arrived_s))
        self.group.proposals.close_batch()  # one part for each entry, since a large entry stalls all nodes
        return True

    def _with_effects(self, items: Sequence[Args | int]) -> list[Args | int]:
        """Return the items, with each command that loads a library replaced by its effects.

        Loading a library runs Lua code, which only the leader does. So the leader runs the FUNCTION commands
        on a draft, and logs the result. Raises CommandError if a library cannot be loaded.
        """
        keyspace = self.keyspace
        draft = Draft(keyspace, keyspace.now_ms, keyspace.applied_index + 1)
        draft.ignore_migration()  # these writes come from the source, so the draft must not refuse them
        logged: list[Args | int] = []
        for item in items:
            if isinstance(item, int) or item[0] != b"FUNCTION":
                logged.append(item)
                continue
            command = find(item)
            context = redis_call.Context(activity=self._scripts.activity)
            source_commands.change_libraries(context, draft.database(0), item, keyspace.now_ms)
            if source_commands.loads_library(command):
                logged += [effect for effect in context.effects if type(effect) is list]
            else:
                logged.append(item)
        return logged

    def deliver(self, replies: list[Reply]) -> None:
        """Tell the link which of its parts have been applied. If a part has failed, close the link."""
        self.pending -= len(replies)
        for reply in replies:
            link, received, _ = self._sent.popleft()
            if link is not self._link:
                continue
            if isinstance(reply, ReplyError):
                self._end(link, str(reply))
                continue
            link.applied(received.end)
            for name, channel, message in received.messages:
                self._pubsub.publish(name == b"SPUBLISH", channel, message)
        if self._waiting and not self.pending:
            # Continue in a later turn of the event loop, because this node is still applying entries.
            self.group.scheduler.call_later(0, self._log_waiting)

    # -- progress

    def progress(self) -> MigrationProgress | None:
        """Return the progress; None without a migration, or if this node does not lead."""
        link = self._link
        state = self.keyspace.migration
        if state is None or not self.group.leading:
            return None
        now = time.monotonic()
        rate = 0.0
        left_s = None
        # A link of an earlier migration exists only until the next `check`, and does not count.
        if link is None or link.state.number != state.number:
            return MigrationProgress("down", self._trouble, state.offset, now - self._heard_s)
        if link.received and state.phase is Phase.TRANSFER and state.token == link.token:
            rate = state.keys / max(now - link.began_s, 0.001)
            if link.expected_keys and rate:
                left_s = max(link.expected_keys - state.keys, 0) / rate
        if link.online:
            link_state = "up"
        elif link.received:
            link_state = "transfer"
        else:
            link_state = "down"
        if self._sent:
            _, _, behind_since_s = self._sent[0]
        elif link.online:
            behind_since_s = now
        else:
            behind_since_s = self._heard_s
        return MigrationProgress(
            link=link_state,
            trouble="" if link.received else self._trouble,
            offset=max(link.settled, state.offset),
            bytes=link.received,
            total_bytes=link.expected_bytes,
            total_keys=link.expected_keys,
            keys_per_second=rate,
            lag_s=now - behind_since_s,
            left_s=left_s,
        )

    @reports("migration")
    def _info(self) -> Fields:
        state = self.keyspace.migration
        if state is None:
            yield "migration_state", "none"
            return
        yield "migration_state", state.phase.name.lower()
        yield "migration_source", state.address
        yield "migration_user", state.user
        yield "migration_tls", int(state.tls)
        yield "migration_error", " ".join(state.error.split())
        yield "migration_replid", state.replid
        yield "migration_keys", state.keys
        progress = self.progress()
        yield "migration_offset", (progress or state).offset
        if progress is not None:
            yield "migration_link", progress.link
            yield "migration_trouble", " ".join(progress.trouble.split())
            yield "migration_bytes", progress.bytes
            yield "migration_total_bytes", progress.total_bytes
            yield "migration_total_keys", progress.total_keys
            yield "migration_keys_per_second", round(progress.keys_per_second)
            yield "migration_lag_seconds", f"{progress.lag_s:.3f}"
            yield "migration_seconds_left", -1 if progress.left_s is None else round(progress.left_s)
