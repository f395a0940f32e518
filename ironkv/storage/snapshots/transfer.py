"""Snapshot transfer: sends a snapshot to a follower that needs entries which were already trimmed (Raft §7).

The follower pulls the snapshot. It therefore receives data no faster than its disk can store it, and can
resume after a broken connection. These are the messages:

    leader → follower   offer    index, manifest     repeated for as long as the follower needs a snapshot
    follower → leader   fetch    index, after        asks for about `FETCH_BYTES` after the record key `after`
    leader → follower   records  index, after, [[key, record], …], more
                                                     one fetch is answered by several of these; `more` is 2 if
                                                     the answer continues, 1 if it is time to fetch again, and
                                                     0 at the end of the snapshot
    follower → leader   keep     index               sent each second, so that the leader keeps the snapshot
                                                     however long an answer or the loading takes
    follower → leader   want     index               asks for a snapshot at this index or later, although the
                                                     follower has all entries (`state_refetch`)

A fetch or a part of its answer may be lost. But a fetch that is repeated too early makes a slow link carry
the same records twice. So the follower repeats a fetch only when an offer arrives after a reconnect, or
after a time without records. Offers use the same connection, and cannot overtake records that are still on
their way.

The follower stores the records in its own snapshot store without a manifest (S3 in `store`), so a crash
during the transfer leaves nothing to repair. When all records have arrived, the follower verifies the digest,
and only then writes the manifest. It loads the snapshot into a separate keyspace, replaces its state with
that keyspace, and continues with the log entries after the snapshot.

The old and the new state may not fit into memory together. If memory runs short, the follower frees its old
keys and loads the rest of the snapshot without pausing. The event loop is blocked during that time, so no
client or timer can see the node without keys. If the node runs out of memory all the same, and exits, the
transfer is not lost. The manifest was written before loading began, so the next start loads the new snapshot,
with no old state in memory.

A *record* is a piece of a snapshot as it is stored in LMDB. The *manifest* describes a complete snapshot, and
includes the *digest*, a hash of all its data.
"""

import logging
from bisect import bisect_left
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any, Final, Protocol

from ironkv.errors import FatalError, FatalInternalError, IronKVError, TooNew
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.storage.io_thread import Done, fatal_error_for
from ironkv.storage.snapshots.store import (
    KEY,
    Damaged,
    Manifest,
    Record,
    SlotGroup,
    SnapshotStore,
    rekeyed,
    unsealed,
)
from ironkv.system.resend_timer import ResendTimer

log = logging.getLogger(__name__)

FETCH_BYTES: Final = 1 << 20
PART_BYTES: Final = 128 << 10
"""Maximum bytes of records in one message. Heartbeats use the same connection, and must not wait long."""
OFFER_EVERY_MS: Final = 500.0
TIMEOUT_MS: Final = 60_000.0
"""Time in ms for which the leader keeps a snapshot and its log for a follower that has gone silent."""
INSTALL_MS: Final = 30_000.0
"""Time in ms that a follower which has all records may stay silent before it is offered a newer snapshot."""
RETRY_MS: Final = 1_000.0
"""Minimum time in ms without records after which a follower repeats a fetch."""
RETRY_MAX_MS: Final = 16_000.0
"""Limit for that time. It is below `INSTALL_MS`, so a follower that still fetches never counts as silent."""
KEEP_EVERY_MS: Final = 1_000.0
LOAD_SLICE_MS: Final = 5.0
LOAD_ROOM: Final = 96 << 20
"""Bytes that must stay free during a load, because one record can complete a huge value."""
LATEST: Final = 1 << 63

OFFER, FETCH, RECORDS, DIGEST, DIFFERS, WANT, SUSPECT, CONFIRMED, SKIPS, KEEP = range(10)
"""Kinds of the messages that `TransferEnv.send_snapshot_part` sends.

DIGEST, DIFFERS, SUSPECT and CONFIRMED belong to `replication.divergence.comparison`, and SKIPS to
`replication.divergence.skip_check`. A receiver ignores further fields, which a later version may append.
"""


class TransferEnv(Protocol):
    """The clock, the network and the disk thread, which the node provides and tests replace."""

    def monotonic_ms(self) -> float: ...

    def send_snapshot_part(self, peer: str, part: list[Any]) -> None:
        """Send a message to a peer. The message may be lost."""

    def in_thread(self, work: Callable[[], object], done: Done) -> None:
        """Run `work` in the disk thread, after all earlier work. Then call `done` on the event loop."""

    def run_later(self, ms: float, work: Callable[[], None]) -> None: ...

    def discard_keys(self, index: int) -> bool:
        """Free all keys to make room for the snapshot at `index`. Return False if that is not possible now.

        After True, the caller must install the snapshot before it returns to the event loop, so that no
        client sees the empty keyspace.
        """


@dataclass(slots=True)
class _SnapshotOffer:
    """A snapshot that the leader has offered to a follower.

    While the offer exists, the leader keeps the snapshot and all log entries after it. The offer survives a
    broken connection. It is dropped once the follower has the snapshot, or after a timeout.
    """

    manifest: Manifest
    at: float
    """Time in ms of the follower's last message, or of the first offer."""
    offered_at: float
    sent: bool = False
    """Whether the last records were sent."""
    reading: bytes | None = None
    """The `after` of the fetch whose records are being read from the disk."""
    answered: bytes | None = None
    """The `after` of the fetch that was answered last, unless an offer has followed the answer."""

    def stays(self, now: float, *, wanted: bool) -> bool:
        """Return whether to keep the offer. `wanted` says that the follower still seems to need it."""
        idle = now - self.at
        if self.sent:
            return wanted and idle <= INSTALL_MS
        return idle <= TIMEOUT_MS


class SnapshotSender:
    """The leader's side of transfers. Its only state per follower is the current offer."""

    def __init__(self, env: TransferEnv, snapshots: SnapshotStore) -> None:
        self._env = env
        self._snapshots = snapshots
        self._offered: dict[str, _SnapshotOffer] = {}
        self._plan: tuple[int, list[tuple[SlotGroup, int]]] = (0, [])
        self._pinned: dict[int, tuple[Manifest, float]] = {}
        """Snapshots that are being backed up, by index, with the time of the last read in ms."""

    @property
    def pinned(self) -> frozenset[int]:
        """Indexes of the snapshots that are still needed, by a follower or for a backup."""
        return frozenset(self._pinned).union(offer.manifest.index for offer in self._offered.values())

    @property
    def offered(self) -> int:
        """Index of the oldest snapshot that is on offer. The log entries after it must be kept."""
        return min([offer.manifest.index for offer in self._offered.values()], default=LATEST)

    def pin(self, manifest: Manifest) -> None:
        """Keep a snapshot from being pruned for as long as a backup keeps reading it."""
        self._pinned[manifest.index] = manifest, self._env.monotonic_ms()

    def renew_pin(self, index: int) -> None:
        """Record that a pinned snapshot is being read."""
        if index in self._pinned:
            self._pinned[index] = self._pinned[index][0], self._env.monotonic_ms()

    def pinned_records(self, index: int, after: bytes) -> list[Record]:
        """Return the next records of snapshot `index` after the record key `after`, for a backup.

        The list is empty at the end of the snapshot. Raises IronKVError unless `pin` protects the snapshot
        from deletion, and Damaged if the snapshot is corrupt. Call this in the background thread that does
        the disk I/O for snapshots.
        """
        pinned = self._pinned.get(index)
        if pinned is None:
            raise IronKVError("the node no longer keeps it. Start the backup again")
        if len(after) not in (0, KEY.size):
            raise IronKVError("the last argument is not the key of a record")
        manifest, _ = pinned
        with self._snapshots.noting_damage(manifest):
            return list(self._behind(manifest, after))

    def offer(self, needs_snapshot: tuple[str, ...]) -> None:
        """Offer the newest snapshot to these followers, and drop expired offers. Call this periodically."""
        now = self._env.monotonic_ms()
        self._pinned = {index: each for index, each in self._pinned.items() if now - each[1] <= TIMEOUT_MS}
        for peer, offer in list(self._offered.items()):
            if not (self._can_send(offer.manifest) and offer.stays(now, wanted=peer in needs_snapshot)):
                del self._offered[peer]
        newest = self._snapshots.newest
        for peer in needs_snapshot:
            if newest is None or not self._can_send(newest):
                break
            offer = self._offered.setdefault(peer, _SnapshotOffer(newest, now, now - OFFER_EVERY_MS))
            if now - offer.offered_at >= OFFER_EVERY_MS:
                offer.offered_at = now
                offer.answered = None
                self._env.send_snapshot_part(peer, [OFFER, offer.manifest.index, offer.manifest.packed()])

    def withdraw_old_offers(self) -> None:
        """Abort the transfers of all snapshots but the newest, so that the journal can be trimmed further."""
        for peer, offer in list(self._offered.items()):
            if offer.manifest != self._snapshots.newest:
                log.warning(
                    "not enough disk space to keep the journal for the snapshot transfer to %s: restarting "
                    "the transfer with a newer snapshot. If this repeats, free space on the disk of %s",
                    peer,
                    self._snapshots.path,
                )
                del self._offered[peer]

    def _can_send(self, manifest: Manifest) -> bool:
        """Return whether the snapshot can still be sent: it has not been pruned or found to be corrupt."""
        return manifest in self._snapshots.manifests and self._snapshots.is_usable(manifest)

    def keep(self, peer: str, index: int) -> None:
        """Handle a follower's report that it is still receiving or loading the snapshot at `index`."""
        offer = self._offered.get(peer)
        if offer is not None and offer.manifest.index == index:
            offer.at = self._env.monotonic_ms()

    def fetched(self, peer: str, index: int, after: bytes) -> None:
        """Handle a follower's request for the records after `after`."""
        offer = self._offered.get(peer)
        if offer is None or offer.manifest.index != index:
            return  # the follower gets an offer if it still needs a snapshot
        manifest = offer.manifest
        if not after and manifest != self._snapshots.newest:
            # The follower has no records of this snapshot yet, so offer it the newest one instead. A follower
            # with a full disk starts over again and again, and would otherwise keep this node from ever
            # trimming its journal.
            del self._offered[peer]
            return
        offer.at = self._env.monotonic_ms()
        if after in (offer.reading, offer.answered):
            return  # the follower has repeated the fetch before it could have missed the answer
        offer.reading = after
        found: list[Record] = []

        def read() -> None:
            with self._snapshots.noting_damage(manifest):
                found.extend(self._behind(manifest, after))

        self._env.in_thread(read, lambda error: self._send(peer, offer, after, found, error))

    def _behind(self, manifest: Manifest, after: bytes) -> Iterator[Record]:
        """Yield about `FETCH_BYTES` of records after the key `after`, rekeyed to the snapshot's index."""
        if self._plan[0] != manifest.index:
            self._snapshots.check_plan(manifest)
            self._plan = manifest.index, self._snapshots.plan(manifest)
        plan = self._plan[1]
        size = 0
        begun = SnapshotStore.group_of(after) if after else None
        start = bisect_left(plan, begun, key=lambda each: each[0]) if begun else 0
        for group, index in plan[start:]:
            if size > FETCH_BYTES:
                return
            # Skip the chunks that were already fetched. Reading them again for each fetch would take
            # quadratic time for a large value.
            chunk = SnapshotStore.chunk_of(after) if group == begun else -1
            for key, record in self._snapshots.records(group, index, chunk, FETCH_BYTES - size):
                size += len(record)
                yield rekeyed(self._snapshots.path, key, record, manifest.index)

    def _send(
        self,
        peer: str,
        offer: _SnapshotOffer,
        after: bytes,
        found: list[Record],
        error: BaseException | None,
    ) -> None:
        manifest = offer.manifest
        offer.reading = None
        offer.answered = after
        if self._offered.get(peer) is not offer or not self._can_send(manifest):
            return  # the snapshot was pruned or found to be corrupt while it was being read
        if error is not None:
            raise fatal_error_for(
                error, f"reading snapshot {manifest.index} in {self._snapshots.path} for {peer}"
            )
        part: list[list[bytes]] = []
        size = 0
        for key, record in found:
            if size + len(record) > PART_BYTES and part:
                self._env.send_snapshot_part(peer, [RECORDS, manifest.index, after, part, 2])
                after = part[-1][0]
                part = []
                size = 0
            part.append([key, record])
            size += len(record)
        whole = sum(len(record) for _, record in found) <= FETCH_BYTES
        offer.sent = whole
        self._env.send_snapshot_part(peer, [RECORDS, manifest.index, after, part, 0 if whole else 1])


class SnapshotReceiver:
    """The follower's side of transfers, which receives one snapshot at a time.

    It calls `begun()` before it writes anything. It calls `install(manifest, keyspace)` once the snapshot is
    complete on disk and loaded into a new keyspace.
    """

    def __init__(
        self,
        env: TransferEnv,
        snapshots: SnapshotStore,
        begun: Callable[[], None],
        install: Callable[[Manifest, Keyspace], None],
    ) -> None:
        self._env = env
        self._snapshots = snapshots
        self._begun = begun
        self._install = install
        self._manifest: Manifest | None = None
        self._from = ""
        self._after = b""
        """Key of the last stored record."""
        self._arrived: list[Record] = []
        """Records that have arrived for the current fetch, and are not stored yet."""
        self._is_skipping = False
        """Whether the next part continues an answer of which a part was ignored."""
        self._timer = ResendTimer(RETRY_MS, RETRY_MAX_MS)
        self._kept_at = 0.0
        """Time in ms of the last KEEP."""
        self._loading = False
        self.bytes = 0
        self.steps = 0
        """Count of answered fetches and of loading slices. It stops increasing if the transfer is stuck."""
        self.has_room: Callable[[int], bool] = lambda size: True
        """Function that returns whether the given number of bytes of memory is free."""

    @property
    def active(self) -> bool:
        return self._manifest is not None

    def offered(self, peer: str, index: int, packed: bytes, applied: int, term: int) -> None:
        """Handle an offer of the leader of `term`. Raises Damaged if the offer is not valid."""
        try:
            manifest = Manifest.unpacked(packed)
        except FatalError as fault:  # perhaps from a newer version, which must not crash this node
            raise Damaged(str(fault)) from fault
        if manifest.term > term:
            raise Damaged(
                f"the leader offered an invalid snapshot: its last entry has term {manifest.term}, which is "
                f"later than the current term {term}"
            )
        if manifest.index != index or index <= applied:
            return
        mine = self._manifest
        # A new leader may offer the same state. Everything that was fetched so far then remains valid.
        if mine is not None and (mine.index, mine.digest) == (index, manifest.digest):
            if self._from != peer or self._timer.is_due(self._env.monotonic_ms()):
                self._from = peer
                self._ask_again(mine)
            return
        if self._loading:
            return
        log.info(
            "%s sends snapshot %d: %d keys, which will replace this node's data", peer, index, manifest.keys
        )
        self._begun()
        coming = replace(manifest, base=index)
        self._manifest = coming
        self._from = peer
        self._after = b""
        self._arrived = []
        self.bytes = 0
        self._env.in_thread(self._snapshots.clear_leftovers, lambda error: self._stored(coming, error))
        self._timer = ResendTimer(RETRY_MS, RETRY_MAX_MS)
        self._timer.on_send(self._env.monotonic_ms())
        self._ask(coming)

    def run_periodic(self) -> None:
        """Tell the leader that the transfer continues. Call this periodically.

        One answer on a slow link may take minutes, and so may loading the snapshot. The leader would consider
        the transfer abandoned in that time, and trim the log entries that the follower needs next.
        """
        now = self._env.monotonic_ms()
        if self._manifest is not None and now - self._kept_at >= KEEP_EVERY_MS:
            self._kept_at = now
            self._env.send_snapshot_part(self._from, [KEEP, self._manifest.index])

    def on_connect(self, peer: str) -> None:
        """Let the next offer repeat the fetch, because the old connection may have lost the answer."""
        if peer == self._from:
            self._timer = ResendTimer(RETRY_MS, RETRY_MAX_MS)

    def caught_up_to(self, applied: int) -> None:
        """Abort the transfer if this node has reached the snapshot's index by applying log entries.

        That can happen if a new leader still has the entries that the old leader had trimmed. Nobody would
        send the rest of the snapshot then, and the unfinished transfer would keep this node from taking
        snapshots of its own.
        """
        if self._manifest is not None and self._manifest.index <= applied and not self._loading:
            self.abandon()

    def _ask(self, manifest: Manifest) -> None:
        self._is_skipping = False
        self._env.send_snapshot_part(self._from, [FETCH, manifest.index, self._after])

    def _ask_again(self, manifest: Manifest) -> None:
        """Ask for the records after those that have arrived. While loading, there are none."""
        if self._arrived:  # otherwise a link that keeps breaking might never complete an answer
            self._store_arrived(manifest, is_last=False)
        if not self._loading:
            log.info(
                "snapshot %d from %s has stalled after %.1f MB: asking for the rest again",
                manifest.index,
                self._from,
                self.bytes / 1e6,
            )
        self._timer.on_resend(self._env.monotonic_ms())
        self._ask(manifest)

    def received(self, peer: str, index: int, after: bytes, pairs: list[Any], more: int) -> None:
        """Handle received records. Raises Damaged if one fails verification."""
        manifest = self._manifest
        if manifest is None or manifest.index != index or peer != self._from or self._loading:
            return
        now = self._env.monotonic_ms()
        last = self._arrived[-1][0] if self._arrived else self._after
        if after != last or self._is_skipping:
            # A part was lost or repeated. The rest of a duplicate answer may fit again, but its end would
            # trigger a second fetch, and from then on all records would be sent twice.
            self._is_skipping = more == 2
            self._timer.on_duplicate(now)
            return
        self._timer.on_answer(now)
        for pair in pairs:
            key, record = unsealed(self._snapshots.path, pair, index)
            if key <= last:
                raise Damaged("records of a snapshot were sent out of order")
            last = key
            self._arrived.append((key, record))
        if more == 2:
            return
        self._store_arrived(manifest, is_last=not more)
        if more:
            self._timer.on_send(now)
            self._ask(manifest)

    def _store_arrived(self, manifest: Manifest, *, is_last: bool) -> None:
        records = self._arrived
        self._arrived = []
        if records:
            self._after = records[-1][0]
        self.bytes += sum(len(record) for _, record in records)
        self.steps += 1
        self._loading = is_last
        self._env.in_thread(
            lambda: self._store(manifest, records),
            lambda error: self._stored(manifest, error, last=is_last),
        )

    def _store(self, manifest: Manifest, records: list[Record]) -> None:
        """Write received records in the disk thread, unless this node has a snapshot that is at least as new.

        That can happen although the offer was checked. The transfer aborts the node's own snapshot, but the
        disk thread may already be about to write its manifest. The received images would then hide or
        overwrite images which that snapshot uses, and the node could not start after a crash.
        """
        if not self._snapshots.covers(manifest.index):
            self._snapshots.put_records(records)

    def _stored(self, manifest: Manifest, error: BaseException | None, *, last: bool = False) -> None:
        if manifest is not self._manifest:
            return  # another snapshot has replaced this one
        if error is not None:
            self._abandon_unstored(manifest, error)
        elif self._snapshots.covers(manifest.index):
            log.info("snapshot %d is not needed: this node has one that is at least as new", manifest.index)
            self.abandon()
        elif last:
            self._verify(manifest)

    def _abandon_unstored(self, manifest: Manifest, error: BaseException) -> None:
        log.error(
            "snapshot %d from %s could not be stored: %s. The transfer will start again. Check the disk "
            "and its free space",
            manifest.index,
            self._from,
            error,
        )
        self.abandon()

    def abandon(self) -> None:
        """Abort the transfer. The next offer starts from the beginning."""
        self._manifest = None
        self._loading = False
        self._arrived = []

    # -- everything received

    def _verify(self, manifest: Manifest) -> None:
        def finish() -> None:
            self._env.in_thread(
                lambda: self._snapshots.finish(manifest, received=True),
                lambda error: self._finished(manifest, error),
            )

        self._in_slices(manifest, self._snapshots.verify(manifest), finish, self.abandon)

    def _finished(self, manifest: Manifest, error: BaseException | None) -> None:
        if error is not None:  # for example a full disk; the previous snapshot is still current
            self._abandon_unstored(manifest, error)
        else:
            self._load(manifest)

    def _load(self, manifest: Manifest) -> None:
        keyspace = Keyspace()
        has_discarded = False

        def steps() -> Iterator[float]:
            nonlocal has_discarded
            for done in self._snapshots.load(manifest, keyspace):
                if not has_discarded and not self.has_room(LOAD_ROOM):
                    has_discarded = self._env.discard_keys(manifest.index)
                if not has_discarded:
                    yield done

        def install() -> None:
            self.abandon()
            self._install(manifest, keyspace)

        def forget() -> None:
            """Delete the snapshot, because a restart could not load it either."""
            keyspace.close()
            if has_discarded:
                self._snapshots.forget_above(manifest.index - 1)
                raise FatalInternalError(
                    f"snapshot {manifest.index} cannot be loaded, and this node has already dropped its "
                    "previous data from memory. Restart the node, which will load that data from disk"
                )
            self._env.in_thread(
                lambda: self._snapshots.forget_above(manifest.index - 1), lambda error: self.abandon()
            )

        self._in_slices(manifest, steps(), install, forget)

    def _in_slices(
        self, manifest: Manifest, steps: Iterator[float], done: Callable[[], None], failed: Callable[[], None]
    ) -> None:
        """Run `steps` in short slices on the event loop. Then call `done`, or `failed` if they raise."""
        self.steps += 1
        until = self._env.monotonic_ms() + LOAD_SLICE_MS
        try:
            for _ in steps:
                if self._env.monotonic_ms() >= until:
                    self._env.run_later(0.0, lambda: self._in_slices(manifest, steps, done, failed))
                    return
        except TooNew as refusal:
            log.error("snapshot %d from %s was rejected: %s", manifest.index, self._from, refusal)
            failed()
        except FatalError as damage:  # the corruption is in the sender's data, not on this node's disk
            log.error(
                "snapshot %d from %s was rejected: %s. If this repeats, check the sender's disk",
                manifest.index,
                self._from,
                damage,
            )
            failed()
        except MemoryError as error:
            raise FatalInternalError(
                f"snapshot {manifest.index} does not fit into memory together with this node's old data. "
                "Restart the node, which will then load only the new snapshot"
            ) from error
        else:
            done()
