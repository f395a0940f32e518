"""Snapshot transfer to a follower that needs entries which the journal has trimmed (Raft §7).

The follower pulls. So it receives only as much as its disk can store, and continues after a broken
connection:

    leader → follower   offer    index, manifest         repeated while the follower lacks entries
    follower → leader   fetch    index, after            the records after `after`, about `FETCH_BYTES`
    leader → follower   records  index, after, [[key, record], …], more     several of these answer one fetch;
                                                         more: 2 in this answer, 1 in another, 0 none
    follower → leader   want     index                   a snapshot from this index on, though the
                                                         follower lacks no entries (`state_refetch`)

The follower stores what it fetches in its own images table, as an incomplete snapshot (S3), so a crash leaves
nothing to repair. When all records are there, it verifies all digests, and only then the snapshot becomes
current on disk. The follower loads it into a separate keyspace, which replaces the state, and the log
continues after it.

The old and the new state may not fit into memory together. If memory gets short, the follower discards its
old keys and loads the rest at once. Its event loop stands still meanwhile, so nothing can see or change the
state without keys. A node that runs out of memory even so restarts with only the new state, because the
snapshot has become current before it is loaded.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any, Final, Protocol

from ironkv.errors import FatalError
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.storage.io_thread import Done
from ironkv.storage.snapshots.store import (
    Damaged,
    Manifest,
    Record,
    SlotGroup,
    SnapshotStore,
    rekeyed,
    unsealed,
)

log = logging.getLogger(__name__)

FETCH_BYTES: Final = 1 << 20
PART_BYTES: Final = 128 << 10
"""Maximum bytes of records in one snapshot part.

Heartbeats share the connection and must not wait for long.
"""
OFFER_EVERY_MS: Final = 500.0
TIMEOUT_MS: Final = 60_000.0
"""Time in ms for which a snapshot and the log after it are kept for a follower that fetches nothing."""
INSTALL_MS: Final = 30_000.0
"""Maximum silence in ms of a follower that has received everything. After that it gets a newer offer."""
RETRY_MS: Final = 1_000.0
"""Time in ms after which an unanswered fetch is repeated.

If heartbeats arrive in time, so do snapshot parts.
"""
LOAD_SLICE_MS: Final = 5.0
LOAD_ROOM: Final = 96 << 20
"""Bytes that must stay free while a snapshot is loaded beside the old keys: a record may end a huge value."""
LATEST: Final = 1 << 63

OFFER, FETCH, RECORDS, DIGEST, DIFFERS, WANT, SUSPECT, CONFIRMED, SKIPS = range(9)
"""Kinds of snapshot parts. DIGEST, DIFFERS, SUSPECT and CONFIRMED belong to `replication.comparison`, and
SKIPS to `replication.skip_check`."""


class TransferEnv(Protocol):
    """Everything that a transfer needs from outside."""

    def monotonic_ms(self) -> float: ...

    def send_snapshot_part(self, peer: str, part: list[Any]) -> None:
        """Send a snapshot part to a peer. It may be lost."""

    def in_thread(self, work: Callable[[], object], done: Done) -> None:
        """Run `work` outside the event loop, in order. `done` is then called on the loop."""

    def run_later(self, ms: float, work: Callable[[], None]) -> None: ...

    def discard_keys(self, index: int) -> bool:
        """Free all keys of the state if a snapshot at `index` can replace it now, and return whether it can.

        After True, the caller must install that snapshot before it returns to the event loop.
        """


@dataclass(slots=True)
class _SnapshotOffer:
    """Snapshot offered to a follower.

    It remains after a broken connection, until the follower has the snapshot or `stays` gives up. Until then,
    the snapshot and the log after it are kept.
    """

    manifest: Manifest
    at: float
    """Time in ms of the last fetch, or of the first offer."""
    offered_at: float
    sent: bool = False
    """Whether the last records were sent."""

    def stays(self, now: float, *, wanted: bool) -> bool:
        """Return whether to keep the offer.

        `wanted`: the follower still lacks entries, as far as is known.
        """
        idle = now - self.at
        if self.sent:
            return wanted and idle <= INSTALL_MS
        return idle <= TIMEOUT_MS


class SnapshotSender:
    """Leader's side of transfers. Per follower it stores only the offer."""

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
        """Index of the oldest snapshot for a follower, which also needs the log after it."""
        return min([offer.manifest.index for offer in self._offered.values()], default=LATEST)

    def pin(self, manifest: Manifest) -> None:
        """Keep a snapshot for a client that backs it up, while the client continues to read."""
        self._pinned[manifest.index] = manifest, self._env.monotonic_ms()

    def renew_pin(self, index: int) -> None:
        """Record that a pinned snapshot is being read."""
        if index in self._pinned:
            self._pinned[index] = self._pinned[index][0], self._env.monotonic_ms()

    def pinned_records(self, index: int, after: bytes) -> list[Record]:
        """Return the next records of a pinned snapshot, or none at its end.

        Raises Damaged or KeyError. Call it in the disk thread, because it reads from the disk.
        """
        manifest, _ = self._pinned[index]
        with self._snapshots.noting_damage(manifest):
            return list(self._behind(manifest, after))

    def offer(self, needs_snapshot: tuple[str, ...]) -> None:
        """Offer the newest snapshot to the connected ones of these followers. Call it often."""
        now = self._env.monotonic_ms()
        self._pinned = {index: each for index, each in self._pinned.items() if now - each[1] <= TIMEOUT_MS}
        for peer, offer in list(self._offered.items()):
            if not (self._holds(offer.manifest) and offer.stays(now, wanted=peer in needs_snapshot)):
                del self._offered[peer]
        newest = self._snapshots.newest
        for peer in needs_snapshot:
            if newest is None or not self._holds(newest):
                break
            offer = self._offered.setdefault(peer, _SnapshotOffer(newest, now, now - OFFER_EVERY_MS))
            if now - offer.offered_at >= OFFER_EVERY_MS:
                offer.offered_at = now
                self._env.send_snapshot_part(peer, [OFFER, offer.manifest.index, offer.manifest.packed()])

    def withdraw_old_offers(self) -> None:
        """End the transfers of all snapshots but the newest, so that the log after them can be trimmed."""
        for peer, offer in list(self._offered.items()):
            if offer.manifest != self._snapshots.newest:
                log.warning("the journal has no room to wait for %s, which gets a newer snapshot", peer)
                del self._offered[peer]

    def _holds(self, manifest: Manifest) -> bool:
        """Return whether the snapshot can be sent. It may have been pruned, or found damaged."""
        return manifest in self._snapshots.manifests and self._snapshots.is_usable(manifest)

    def fetched(self, peer: str, index: int, after: bytes) -> None:
        """Handle a follower's request for the records after `after`."""
        offer = self._offered.get(peer)
        if offer is None or offer.manifest.index != index:
            return  # the follower gets an offer if it still needs a snapshot
        manifest = offer.manifest
        if not after and manifest != self._snapshots.newest:
            # The follower has nothing of this snapshot, so it gets the newest. If its disk is full, it begins
            # again and again, and would otherwise keep this node from trimming its journal for ever.
            del self._offered[peer]
            return
        offer.at = self._env.monotonic_ms()
        found: list[Record] = []

        def read() -> None:
            with self._snapshots.noting_damage(manifest):
                found.extend(self._behind(manifest, after))

        self._env.in_thread(read, lambda error: self._send(peer, offer, after, found, error))

    def _behind(self, manifest: Manifest, after: bytes) -> Iterator[Record]:
        """Yield records of a snapshot by key, with the snapshot's own index: about FETCH_BYTES."""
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
            # Skip chunks that were fetched. Reading them again would make the cost of a large value
            # quadratic.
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
        if self._offered.get(peer) is not offer or not self._holds(manifest):
            return  # the snapshot was pruned or found damaged while it was read
        if error is not None:
            raise (
                error
                if isinstance(error, FatalError)
                else FatalError(f"snapshot {manifest.index}: {error!r}")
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
    """Follower's side of transfers: receives one snapshot at a time.

    It calls `begun()` before it writes anything, and `install(manifest, keyspace)` when the snapshot is
    current on disk and loaded.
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
        """Records of the incomplete answer."""
        self._asked_at = 0.0
        self._loading = False
        self.bytes = 0
        self.steps = 0
        """Number of answers that were received, and of slices in which they were loaded."""
        self.has_room: Callable[[int], bool] = lambda size: True
        """Returns whether so many bytes of memory are free."""

    @property
    def active(self) -> bool:
        return self._manifest is not None

    def offered(self, peer: str, index: int, packed: bytes, applied: int, term: int) -> None:
        """Handle an offer of the leader of `term`. Raises Damaged if the offer is not valid."""
        try:
            manifest = Manifest.unpacked(packed)
        except FatalError as fault:  # perhaps a manifest of a later version, which must not stop this node
            raise Damaged(str(fault)) from fault
        if manifest.term > term:
            raise Damaged(f"it ends with an entry of term {manifest.term}, but the current term is {term}")
        if manifest.index != index or index <= applied or self._loading:
            return
        mine = self._manifest
        # Another node may offer the same state. Then everything fetched so far remains valid.
        if mine is not None and (mine.index, mine.digest) == (index, manifest.digest):
            if self._from != peer:
                self._from = peer
                self._ask()
            return
        log.info("%s sends snapshot %d: %d keys", peer, index, manifest.keys)
        self._begun()
        coming = replace(manifest, base=index)
        self._manifest = coming
        self._from = peer
        self._after = b""
        self._arrived = []
        self.bytes = 0
        self._env.in_thread(self._snapshots.clear_leftovers, lambda error: self._stored(coming, error))
        self._ask()

    def run_periodic(self) -> None:
        """Repeat a fetch that was not answered. Call it often.

        It also repeats the last fetch while the snapshot is loaded, which may take minutes. From that the
        leader knows that it must keep the log after the snapshot.
        """
        if self._manifest is not None and self._env.monotonic_ms() - self._asked_at > RETRY_MS:
            self._ask()

    def caught_up_to(self, applied: int) -> None:
        """End a transfer that the log has overtaken, as under a new leader with a longer journal.

        Nobody would send the rest, and a node takes no snapshots while it receives one.
        """
        if self._manifest is not None and self._manifest.index <= applied and not self._loading:
            self.abandon()

    def _ask(self) -> None:
        assert self._manifest is not None
        self._arrived = []
        self._asked_at = self._env.monotonic_ms()
        self._env.send_snapshot_part(self._from, [FETCH, self._manifest.index, self._after])

    def received(self, peer: str, index: int, after: bytes, pairs: list[Any], more: int) -> None:
        """Handle received records. Raises Damaged if one fails verification."""
        manifest = self._manifest
        if manifest is None or manifest.index != index or peer != self._from or self._loading:
            return
        last = self._arrived[-1][0] if self._arrived else self._after
        if after != last:
            return  # a part was lost or repeated; `run_periodic` requests the missing records again
        for pair in pairs:
            key, record = unsealed(self._snapshots.path, pair, index)
            if key <= last:
                raise Damaged("records of a snapshot were sent out of order")
            last = key
            self._arrived.append((key, record))
        self._asked_at = self._env.monotonic_ms()
        if more == 2:
            return
        records = self._arrived
        self._arrived = []
        self._after = last
        self.bytes += sum(len(record) for _, record in records)
        self.steps += 1
        self._loading = not more
        self._env.in_thread(
            lambda: self._snapshots.put_records(records),
            lambda error: self._stored(manifest, error, last=not more),
        )
        if more:
            self._ask()

    def _stored(self, manifest: Manifest, error: BaseException | None, *, last: bool = False) -> None:
        if manifest is not self._manifest:
            return  # another snapshot has replaced this one
        if error is not None:
            log.error("snapshot %d of %s could not be stored: %s", manifest.index, self._from, error)
            self.abandon()
        elif last:
            self._verify(manifest)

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
        if error is not None:  # for example a full disk; nothing has become current
            log.error("snapshot %d of %s could not be stored: %s", manifest.index, self._from, error)
            self.abandon()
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
                raise FatalError(
                    f"snapshot {manifest.index} cannot be loaded, and this node has freed its old keys. "
                    "Start the node again: it then loads them from its disk"
                )
            self._env.in_thread(
                lambda: self._snapshots.forget_above(manifest.index - 1), lambda error: self.abandon()
            )

        self._in_slices(manifest, steps(), install, forget)

    def _in_slices(
        self, manifest: Manifest, steps: Iterator[float], done: Callable[[], None], failed: Callable[[], None]
    ) -> None:
        """Run the steps in slices, between other work.

        Then call `done`, or `failed` if the snapshot is damaged.
        """
        self.steps += 1
        until = self._env.monotonic_ms() + LOAD_SLICE_MS
        try:
            for _ in steps:
                if self._env.monotonic_ms() >= until:
                    self._env.run_later(0.0, lambda: self._in_slices(manifest, steps, done, failed))
                    return
        except FatalError as damage:  # the sender's data is damaged, not this node's disk
            log.error("snapshot %d of %s: %s", manifest.index, self._from, damage)
            failed()
        except MemoryError as error:
            raise FatalError(
                f"snapshot {manifest.index} does not fit into memory beside this node's state. Start the "
                "node again: it then loads only this snapshot"
            ) from error
        else:
            done()
