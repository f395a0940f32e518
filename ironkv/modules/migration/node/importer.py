"""Runs a live migration on the leader: replicates from Redis, logs the data, and reports progress.

The *source* is the Redis server, and the *link* is the replication connection to it, which has its own thread
(`source`). The source first sends all keys (the *transfer*, or full sync), and then its stream of writes. The
link cuts both into *parts*, each of which becomes one log entry.

The link's thread passes each part to the event loop, which queues it in `_waiting`. Once there is enough free
memory, the part is submitted to the log and moves to `_sent`. When the entry has been applied, `deliver`
tells the link, which may then acknowledge that offset to the source.

After any failure, the importer closes the link and discards the waiting parts. The next link resumes from the
offset in the replicated state, so nothing is lost or applied twice.

Two other events are written to the Raft log too, so that all nodes know of them, including the next leader: a
failover of the source by Sentinel (`sentinel_poller`), and the loss or return of contact with the source.
"""

import contextlib
import logging
import secrets
import ssl
import threading
from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final, NamedTuple

from ironkv.admin.client.access import Access
from ironkv.errors import CommandError, ReplyError, reply_for
from ironkv.features.pubsub.pubsub import PubSub
from ironkv.features.scripts.scripts import Scripts
from ironkv.modules.migration.client.sentinel_poller import SentinelPoller
from ironkv.modules.migration.commands import sealed_password, source_commands
from ironkv.modules.migration.commands.follow import (
    SOURCE,
    EffectKind,
    has_own_libraries,
    parse_follow,
    seal_password,
)
from ironkv.modules.migration.node.memory import PartWrites
from ironkv.modules.migration.node.read_gate import MigrationReadGate
from ironkv.modules.migration.node.relay_leases import RelayLeases
from ironkv.modules.migration.node.source import Received, SourceLink
from ironkv.modules.migration.state.migration import MIGRATION, Migration, Phase, SourceSentinels
from ironkv.replication.group import ITEM_MAX, STORAGE_INTERVAL_S
from ironkv.replication.members.lineage import Lineage
from ironkv.replication.writes.batch import ReplyReceiver
from ironkv.resp.replies import Reply
from ironkv.server.admission import Need
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server
from ironkv.state.commands.costs.model import FREE, Cost
from ironkv.state.commands.scripting import redis_call
from ironkv.state.commands.table import Args, Command, find
from ironkv.state.keyspace.draft import Draft
from ironkv.state.machine.items import Effects
from ironkv.state.tables import feature_level
from ironkv.system import clock
from ironkv.system.tls import load_certificate, verifying_context

log = logging.getLogger(__name__)

RETRY_S: Final = 0.5
"""Seconds between the end of a link and the next connection to the source."""
RETRY_TRANSFER_S: Final = 5.0
"""The same after a failed transfer. It is longer, because the source has to fork for each new transfer."""
LOST_AFTER_S: Final = 10.0
"""Seconds without the source after which it counts as lost. A new leader or a new link needs much less."""
NO_MEMORY: Final = "a node has too little memory for the data of the source"


class MigrationProgress(NamedTuple):
    """Progress of a migration, which only the leader knows."""

    link: str
    """`up`, `transfer` or `down`."""
    trouble: str
    """Why the last link has failed or no link can be opened; empty while data arrives."""
    offset: int
    lag_s: float
    """Seconds for which the oldest uncommitted part has waited, or for which the stream has been down."""
    bytes: int = 0
    total_bytes: int = 0
    total_keys: int = 0
    keys_per_second: float = 0.0
    left_s: float | None = None
    """Expected seconds until the end of the transfer; None if they are unknown."""


class SentinelAgreement(NamedTuple):
    """How far the Sentinels of the source confirm the primary that the cluster follows."""

    agreeing: int
    trouble: str
    """Why one of the others does not; empty if all agree."""


class _CannotConnect(Exception):
    """This node lacks something for a connection to the source or its Sentinels. The message says what."""


def _without_functions(received: Received) -> list[Any]:
    """Return the values of a part without the commands that change function libraries."""
    values = received.values
    if received.kind not in (EffectKind.FOLLOW, EffectKind.COMMANDS):
        return values
    items = [each for each in values[3] if isinstance(each, int) or each[0] != b"FUNCTION"]
    return [*values[:3], items, *values[4:]]


class RedisImporter(Feature, ReplyReceiver):
    """The feature behind IRONKV FOLLOW. It is also the `ReplyReceiver` of the entries that it submits."""

    def __init__(
        self, server: Server, scripts: Scripts, pubsub: PubSub, leases: RelayLeases, lineage: Lineage
    ) -> None:
        Feature.__init__(self, server)
        ReplyReceiver.__init__(self)
        self._scripts = scripts
        self._pubsub = pubsub
        self._leases = leases
        self._lineage = lineage
        self._link: SourceLink | None = None
        self._retry_at = 0.0
        self._trouble = ""
        """Reason why the last link failed."""
        self._broken_transfer = (b"", "")
        """Token of the last transfer whose link has failed on this node, and the reason."""
        self._repeated_transfer = (b"", "")
        """Token of the last transfer that this node has begun, and why the previous one did not suffice."""
        self._waiting: deque[tuple[bytes, Received, float]] = deque()
        """Parts that are not submitted yet, each with its transfer's token and its monotonic time of arrival.
        """
        self._sent: deque[tuple[SourceLink, Received, float]] = deque()
        """Parts that are submitted but not applied yet, each with its link and its monotonic time of arrival.
        """
        self._contact_s = clock.boot_s()
        """Monotonic time up to which this node was in contact with the source, or had no need to be."""
        self._number = 0
        """Number of the migration to which `_contact_s` belongs."""
        self._poller: SentinelPoller | None = None
        self._polled: tuple[SourceSentinels | None, str, bool] | None = None
        """The Sentinels, the primary's address and the use of TLS at the time when `_poller` started."""
        self._notes = ReplyReceiver()
        """Receiver for the effects that carry no data of the source. Only one is in flight at a time."""
        self._read_gate = MigrationReadGate(server, self._replaces_keys)
        self.route(self._run_follow, lambda command: command.name == "IRONKV|FOLLOW")
        self.group.cron.every(STORAGE_INTERVAL_S, self.check)
        if self.group.links.identity.previous_secret:
            self.group.cron.every(STORAGE_INTERVAL_S, self.reseal)

    def _run_follow(self, client: Client, command: Command, args: Args) -> bool:
        """Run IRONKV FOLLOW.

        The password is sealed first, so that it is not logged or forwarded in the clear.
        """
        try:
            seal_password(args, self.group.links.identity.secret)
        except CommandError as error:
            if self.settings.forwards and not self.group.leading:  # otherwise `writes.run` refuses it
                client.reply(error)
                return True
        else:
            wanted = parse_follow(args)
            if self.group.leading and not (wanted.host or wanted.discard):
                return self._leases.run_switch(client, command, args, wanted.step)
        return self.server.writes.run(client, command, args)

    def _replaces_keys(self) -> bool:
        return self._link is not None and self._link.replaces_keys

    def check(self) -> None:
        """Open or close the link, as the state of the migration and the role of this node require."""
        group = self.group
        state = MIGRATION.of(self.keyspace)
        now = clock.boot_s()
        if not group.leading or state is None or state.phase is Phase.STOPPED:
            self.close()
            self._contact_s = now
            return
        if self._link is not None and self._link_of(state) is None:
            self._end(self._link, "")
        is_in_contact = self._is_in_contact(state, now)
        if is_in_contact or state.number != self._number:
            self._number = state.number
            self._contact_s = now
        if is_in_contact and self._trouble:
            log.info("the Redis server %s is connected again", state.address)
            self._trouble = ""
        # All that follows builds on the state, which is not final while a new leader has yet to apply its
        # predecessor's entries.
        if group.driver.applied_term != group.driver.core.term:
            return
        # This comes before any reason not to connect, because the keys grow old whatever the reason is.
        self._log_contact(state, now - self._contact_s, is_in_contact=is_in_contact)
        if self.keyspace.feature_level < feature_level.LEVEL:
            # A member of an older version may not know a command of the stream, or apply it differently.
            self._trouble = ""
            if remedy := self.keyspace.leader_view.level_remedy:
                self._trouble = f"the migration waits until the upgrade is complete: {remedy}"
            return
        try:
            is_primary = self._follow_sentinels(state, now)
            # The link continues from the offset in the state, so no part of the previous link may be in
            # flight.
            if is_primary and self._link is None and not self.pending and now >= self._retry_at:
                self._connect(state)
        except _CannotConnect as error:
            self._trouble = str(error)
            self._retry_at = now + RETRY_S

    def _link_of(self, state: Migration) -> SourceLink | None:
        """Return the link, unless it belongs to an earlier migration or to a former address of the source."""
        link = self._link
        if link is None or link.state.number != state.number or link.state.address != state.address:
            return None
        return link

    def _is_in_contact(self, state: Migration, now: float) -> bool:
        """Return whether the cluster counts as being in contact with the source.

        It does while the link receives the stream of writes, or makes progress with a transfer. But if the
        source is only preparing a new transfer, and the cluster still serves the keys of an earlier one, the
        result is False, because those keys grow ever more stale.
        """
        link = self._link_of(state)
        if link is None or not link.is_alive(now):
            return False
        return link.online or (link.copies and state.phase is not Phase.FOLLOWING)

    def _log_contact(self, state: Migration, without_s: float, *, is_in_contact: bool) -> None:
        """Log that the source is lost or back, unless the state says so already."""
        if state.lost_at_ms:
            # `without_s` does not show that the source is back: it also begins at 0 on a new leader.
            if is_in_contact:
                self._note(EffectKind.CONTACT, state, 0)
        elif without_s >= LOST_AFTER_S and self._note(EffectKind.CONTACT, state, round(1000 * without_s)):
            why = self._trouble or "the server sends nothing"
            log.error(
                "lost contact with the Redis server %s, so reads are refused until it is back: %s",
                state.address,
                why,
            )

    def _note(self, kind: EffectKind, state: Migration, *values: object) -> bool:
        """Log a fact about the source. Return False if another one is in flight, which may outdate it."""
        if self._notes.pending:
            return False
        effect = [SOURCE, int(kind), state.number, *values]
        self.server.admission.submit(self._notes, Effects([effect]), need=Need.NOTHING)
        return True

    # -- Sentinels

    def _follow_sentinels(self, state: Migration, now: float) -> bool:
        """Ask the source's Sentinels for the current primary, and log its address if that has changed.

        Returns whether the leader may connect to the source's address in `state`, which it always may without
        Sentinels. With Sentinels, the result is False until they have been asked once, and while a change of
        the address is waiting to be applied. A new leader must ask first, because the stored address may be
        that of a former primary that has restarted. A full sync from that server would replace the keys with
        older ones. Raises _CannotConnect.
        """
        sentinels = state.sentinels
        wanted = sentinels, state.address, state.tls
        if wanted != self._polled:  # answers from before this change could undo it
            self._stop_polling()
        if sentinels is None:
            return True
        if self._poller is None:
            if now < self._retry_at:
                return False
            self._poller = self._start_polling(state, sentinels)
            self._polled = wanted
        view = self._poller.primary(sentinels.epoch)
        if view is None or (view.address, view.epoch) == (state.address, sentinels.epoch):
            return self._poller.has_asked
        values = state.address.encode(), view.host.encode(), view.port, view.epoch
        if self._note(EffectKind.FAILOVER, state, *values) and view.address != state.address:
            log.warning("the source has failed over from %s to %s", state.address, view.address)
        return False

    def _start_polling(self, state: Migration, sentinels: SourceSentinels) -> SentinelPoller:
        password = self._password_of(sentinels) or None
        login = Access(user=sentinels.user, password=password)
        poller = SentinelPoller(
            [login.for_node(*each) for each in sentinels.endpoints()],
            sentinels.master_name,
            self._tls_context if state.tls else None,
        )
        try:
            poller.start()
        except RuntimeError as error:
            poller.close()
            raise _CannotConnect(error) from None
        return poller

    def _stop_polling(self) -> None:
        if self._poller is not None:
            self._poller.close()
        self._poller = None
        self._polled = None

    # -- the link

    def _connect(self, state: Migration) -> None:
        """Start a link in a new thread. Raises _CannotConnect."""
        make_context = self._tls_context if state.tls else None
        state = replace(state, password=self._password_of(state), is_sealed=False)
        if not self._trouble:  # else this is one of many attempts, and the log already has the reason
            log.info(
                "replicating from the Redis server %s, starting at offset %d", state.address, state.offset
            )
        port = self.settings.server.port
        limit = self.settings.limits.max_json_document_bytes
        link = SourceLink(
            state, make_context, port, secrets.token_bytes(8), self._post, self._has_ended, limit
        )
        self._link = link
        try:
            threading.Thread(target=link.run, name="migration", daemon=True).start()
        except RuntimeError as error:  # the system has no thread left
            self._end(link, str(error))

    def _tls_context(self) -> ssl.SSLContext:
        """Return a context for the source or a Sentinel. Their threads call this. Raises OSError."""
        files = self.settings.tls.files
        own = files.own(as_client=True)
        setting = f"tls.ca_cert_file {files.authority}"
        try:
            context = verifying_context(files.authority)
            if own.path:  # by default, Redis and Sentinel demand a certificate of each client
                setting = f"{own.setting} {own.path}, {own.key_setting} {own.key_path}"
                load_certificate(context, own.path, own.key_path, password="")
        except OSError as error:
            raise OSError(f"{setting}: {error}") from None
        return context

    def _password_of(self, login: Migration | SourceSentinels) -> str:
        """Return a password in the clear. Raises _CannotConnect."""
        if not login.is_sealed:
            return login.password
        try:
            return sealed_password.unseal(login.password, self.group.links.identity.secrets)
        except ValueError as error:
            why = (
                f"the stored password cannot be decrypted, because {error}: run `ironkv migrate SOURCE` again"
            )
            raise _CannotConnect(why) from None

    def reseal(self) -> None:
        """Re-encrypt the stored passwords for the source while `cluster.secret` is being rotated.

        Otherwise the passwords would become unreadable when the previous secret is removed. This does nothing
        until all reachable nodes have the new secret, because any of them may be the next leader.
        """
        group = self.group
        links = self.group.links
        state = MIGRATION.of(self.keyspace)
        if not group.leading or state is None:
            return
        if state.phase is Phase.STOPPED:
            return
        if any(
            links.identity.proved.get(peer, links.identity.secret) != links.identity.secret
            for peer in group.reachable()
        ):
            return
        for login in (state, state.sentinels):
            if login is None or not login.is_sealed:
                continue
            with contextlib.suppress(ValueError):  # it is not sealed with the previous secret
                password = sealed_password.unseal(login.password, [links.identity.previous_secret])
                old = login.password.encode()
                new = sealed_password.seal(password.encode(), links.identity.secret)
                if new != old:
                    self._note(EffectKind.RESEAL, state, old, new)

    def _end(self, link: SourceLink, why: str) -> None:
        """Close the link and schedule the next one. `why` is empty if the link has not failed."""
        link.close()
        self._link = None
        self._waiting.clear()
        state = MIGRATION.of(self.keyspace)
        if why and state is not None and state.phase is Phase.TRANSFER:
            self._retry_at = clock.boot_s() + RETRY_TRANSFER_S
        else:
            self._retry_at = clock.boot_s() + RETRY_S
        if why and why != self._trouble:
            address = link.state.address
            log.warning("the connection to the Redis server %s failed: %s", address, why)
        if why and link.received:
            self._broken_transfer = link.token, why
        self._trouble = why

    def close(self) -> None:
        """Close the link, and stop polling the Sentinels."""
        self._stop_polling()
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
        """Handle a closed link. If `is_final`, a new link would fail as well, so stop the migration."""
        if link is not self._link:
            return
        self._end(link, why)
        if is_final:
            log.error("the migration has stopped: %s", why)
            values = [why.encode("utf-8", "replace")]
            stop = Received(EffectKind.STOP, values)
            self._write(link, stop, link.state.number, values, clock.boot_s(), FREE)

    def _receive(self, link: SourceLink, token: bytes, received: Received) -> None:
        if link is self._link:
            self._waiting.append((token, received, clock.boot_s()))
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
        """Log a part. Return False if it must wait, or if the link was closed."""
        admission = self.server.admission
        if (space_error := admission.recheck_space_error()) is not None:
            self._end(link, str(space_error))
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
        guard: bytes | int = token
        if received.kind is EffectKind.BEGIN:
            guard = link.state.number
            self._explain_transfer(link.state, values[0])
        return self._write(link, received, guard, values, arrived_s, Cost(0, memory))

    def _explain_transfer(self, before: Migration, token: bytes) -> None:
        """Note why a transfer begins, unless it is the first one. `before` is the state in front of it."""
        if not before.token:
            return
        broken_token, failure = self._broken_transfer
        if before.phase is Phase.FOLLOWING:
            why = (
                f"{before.address} cannot resume replication at offset {before.offset}. The server has "
                "restarted or failed over, or its repl-backlog-size is too small"
            )
        elif broken_token == before.token:
            why = f"the previous full sync failed: {failure}"
        else:
            why = "the cluster's leader or the source's primary changed during the previous full sync"
        log.warning("all keys are copied again, because %s", why)
        self._repeated_transfer = token, why

    def _waits_for_script(self) -> bool:
        """Return whether a script is running, and if so, schedule another try for the waiting parts."""
        if self._scripts.is_free:
            return False
        self.group.scheduler.call_later(0.02, self._log_waiting)
        return True

    def _memory_of(self, link: SourceLink, received: Received) -> int | None:
        """Return how many bytes of memory the part `received` may add, or None if it must not be logged now.

        The part must fit in the machine's free memory, or applying it would crash every replica. A cheap
        upper bound is tried first. If that bound does not fit, or if the cost depends on existing data, the
        part is measured by running it on a private copy of the keyspace.

        The result is None in two cases:

        - The part must wait. It can only be measured once all earlier parts are applied and no script is
          running.
        - The part does not fit, or has a JSON document above the size limit. This stops the whole migration,
          because a write that Redis has already acknowledged cannot be rejected.
        """
        admission = self.server.admission
        state = MIGRATION.of(self.keyspace)
        cost = FREE
        if received.memory:  # a part of the transfer
            cost = Cost(0, received.memory, 3 * received.size)
        writes = None
        # The end of a transfer creates the search indexes, which may need as much memory as the keys.
        if received.kind in (EffectKind.FOLLOW, EffectKind.COMMANDS) and state is not None:
            # The database is out of date while earlier parts are in flight. That does little harm: the
            # draft, and any refusal, wait until those parts are applied.
            writes = PartWrites(
                received.values[3], state.database, self.settings.limits.max_json_document_bytes
            )
            cost = writes.of_requests
        if (
            not (writes and writes.depend_on_state)
            and admission.machine_has_room(cost)
            and (writes is None or writes.has_room_for_tables(self.keyspace, admission))
        ):
            return cost.memory
        if self.pending or self._waits_for_script():
            return None
        taken = 0

        def take(cost: Cost) -> bool:
            nonlocal taken
            has_room = admission.machine_has_room(cost)
            admission.count_as_used(cost.memory)
            taken += cost.memory
            return has_room

        admission.before_run()
        if (
            writes is not None
            and writes.has_room_for_tables(self.keyspace, admission)
            and writes.dry_run(self.keyspace, admission, take)
        ):
            return taken
        self._after(link, str(writes.too_large) if writes and writes.too_large.count else NO_MEMORY, True)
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
            self._after(
                link,
                f"a value or transaction of {item.size} bytes is too large for one log entry, so it "
                "cannot be copied from the source",
                True,
            )
            return False
        # `_memory_of` has already found enough free memory. Admission must not check again, because `cost`
        # also counts values that the part itself deletes later.
        self.server.admission.submit(self, item, cost, need=Need.NOTHING)
        self._sent.append((link, received, arrived_s))
        self.group.proposals.close_batch()  # one part for each entry, since a large entry stalls all nodes
        return True

    def _with_effects(self, items: Sequence[Args | int]) -> list[Args | int]:
        """Return a part's commands, with FUNCTION LOAD and the like replaced by their results.

        Loading a function library runs Lua code, which followers never do. So the leader runs those commands
        on a private copy of the state, and logs the resulting libraries instead. Raises CommandError if a
        library cannot be loaded.
        """
        keyspace = self.keyspace
        draft = Draft(keyspace, keyspace.now_ms, keyspace.applied_index + 1)
        draft.leave_upstream()  # these writes come from the source, so the draft must not refuse them
        logged: list[Args | int] = []
        for item in items:
            if isinstance(item, int) or item[0] != b"FUNCTION":
                logged.append(item)
                continue
            command = find(item)
            context = redis_call.Context(lua=self._scripts.runner.lua)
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
        state = MIGRATION.of(self.keyspace)
        if state is None or not self.group.leading:
            return None
        link = self._link_of(state)
        now = clock.boot_s()
        rate = 0.0
        left_s = None
        if link is None:
            return MigrationProgress("down", self._trouble, state.offset, self.without_source_s())
        is_alive = link.is_alive(now)
        if link.received and state.phase is Phase.TRANSFER and state.token == link.token:
            rate = state.keys / max(now - link.began_s, 0.001)
            if link.expected_keys and rate:
                left_s = max(link.expected_keys - state.keys, 0) / rate
        trouble = "" if link.online or link.copies else self._trouble
        if not is_alive:
            link_state = "down"
            trouble = f"the source has sent nothing for {now - link.heard_s:.0f} s"
        elif link.online:
            link_state = "up"
        elif link.received:
            link_state = "transfer"
        else:
            link_state = "down"
        if self._sent:
            _, _, behind_since_s = self._sent[0]
        else:
            behind_since_s = now - self.without_source_s()
        return MigrationProgress(
            link=link_state,
            trouble=trouble,
            offset=max(link.settled, state.offset),
            bytes=link.received,
            total_bytes=link.expected_bytes,
            total_keys=link.expected_keys,
            keys_per_second=rate,
            lag_s=now - behind_since_s,
            left_s=left_s,
        )

    def without_source_s(self) -> float:
        """Return for how many seconds the cluster has had no contact with the source; 0 if it has contact.

        On a follower, the result stays 0 until the leader has logged the loss, which it does after
        `LOST_AFTER_S`.
        """
        state = MIGRATION.of(self.keyspace)
        now = clock.boot_s()
        if state is None or state.phase is Phase.STOPPED:
            return 0.0
        if state.lost_at_ms:  # this node's clock may be behind that of the leader
            return max((self.group.scheduler.wall_ms() - state.lost_at_ms) / 1000, LOST_AFTER_S)
        if not self.group.leading or state.number != self._number or self._is_in_contact(state, now):
            return 0.0
        return now - self._contact_s

    def is_source_lost(self) -> bool:
        """Return whether the source counts as lost, even if the cluster cannot log that yet."""
        return self.without_source_s() >= LOST_AFTER_S

    def sentinel_agreement(self) -> SentinelAgreement | None:
        """Return what the Sentinels say; None unless this node asks them, and has had answers."""
        state = MIGRATION.of(self.keyspace)
        poller = self._poller
        if state is None or poller is None or not poller.has_asked:
            return None
        return SentinelAgreement(poller.agreeing(state.address), poller.trouble(state.address))

    @reports("migration")
    def _info(self) -> Fields:
        yield "migration_cluster_id", self._lineage.cluster_id
        state = MIGRATION.of(self.keyspace)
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
        yield "migration_source_lost", int(self.is_source_lost())
        yield "migration_without_source_seconds", int(self.without_source_s())
        if state.sentinels is not None:
            yield "migration_master_name", state.sentinels.master_name
            yield "migration_sentinels", state.sentinels.addresses
            yield "migration_sentinel_user", " ".join(state.sentinels.user.split())
        if (agreement := self.sentinel_agreement()) is not None:
            yield "migration_sentinels_agreeing", agreement.agreeing
            yield "migration_sentinel_trouble", " ".join(agreement.trouble.split())
        progress = self.progress()
        yield "migration_offset", (progress or state).offset
        if progress is not None:
            yield "migration_link", progress.link
            yield "migration_trouble", " ".join(progress.trouble.split())
            token, why = self._repeated_transfer
            yield "migration_transfer_id", state.token.hex()
            yield "migration_transfer_reason", " ".join(why.split()) if token == state.token else ""
            yield "migration_bytes", progress.bytes
            yield "migration_total_bytes", progress.total_bytes
            yield "migration_total_keys", progress.total_keys
            yield "migration_keys_per_second", round(progress.keys_per_second)
            yield "migration_lag_seconds", f"{progress.lag_s:.3f}"
            yield "migration_seconds_left", -1 if progress.left_s is None else round(progress.left_s)
