"""Snapshot transfer between nodes: complete or not at all.

The link loses and repeats messages, and breaks.
"""

import random
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from ironkv.errors import FatalError
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.storage.io_thread import Done
from ironkv.storage.snapshots import transfer
from ironkv.storage.snapshots.store import Damaged, Manifest, Record, SnapshotStore
from ironkv.storage.snapshots.transfer import FETCH, OFFER, RECORDS, SnapshotReceiver, SnapshotSender
from tests.support.snapshot_disk import Disk

pytestmark = pytest.mark.extended


class World:
    """Environment of one node: its disk works at once, and `sent` holds its messages."""

    def __init__(self) -> None:
        self.now = 0.0
        self.sent: deque[list[Any]] = deque()
        self.timers: deque[Callable[[], None]] = deque()
        self.has_keys = True

    def monotonic_ms(self) -> float:
        self.now += 0.1
        return self.now

    def send_snapshot_part(self, peer: str, part: list[Any]) -> None:
        self.sent.append(part)

    def in_thread(self, work: Callable[[], object], done: Done) -> None:
        try:
            work()
        except FatalError as fault:
            self.timers.append(lambda fault=fault: done(fault))  # type: ignore[misc]
        else:
            self.timers.append(lambda: done(None))

    def run_later(self, ms: float, work: Callable[[], None]) -> None:
        assert self.has_keys, "the event loop must not see a state without its keys"
        self.timers.append(work)

    def discard_keys(self, index: int) -> bool:
        assert self.has_keys
        self.has_keys = False
        return True


class Pair:
    """A leader with a snapshot, and a follower without one."""

    def __init__(self, path: Path, keys: int = 4_000) -> None:
        chance = random.Random(5)
        self.leader = Disk(path / "leader")
        self.leader.write(*(f"SET key{n} {chance.randbytes(300).hex()}" for n in range(keys)))
        self.leader.write("ZADD z 1 a", f"SET big {chance.randbytes(900_000).hex()}", "PEXPIRE key1 9999")
        self.leader.snapshot()
        self.follower = Disk(path / "follower")
        self.up = World()
        self.down = World()
        self.sending = SnapshotSender(self.up, self.leader.snapshots)
        self.installed: list[tuple[Manifest, Keyspace]] = []
        self.begun = 0
        self.receiving = SnapshotReceiver(self.down, self.follower.snapshots, self._begins, self._installs)
        self.needs_snapshot: tuple[str, ...] = ("f",)

    def _begins(self) -> None:
        self.begun += 1

    def _installs(self, manifest: Manifest, keyspace: Keyspace) -> None:
        self.installed.append((manifest, keyspace))

    @property
    def applied(self) -> int:
        """Index of the follower's state."""
        return max((manifest.index for manifest, _ in self.installed), default=0)

    @staticmethod
    def receiving_of(manifest: Manifest) -> Manifest:
        """Return the manifest as the follower stores it."""
        return replace(manifest, base=manifest.index)

    def at_leader(self, part: list[Any]) -> None:
        match part:
            case [transfer.FETCH, index, after]:
                self.sending.fetched("f", index, after)
            case [transfer.KEEP, index]:
                self.sending.keep("f", index)

    def at_follower(self, part: list[Any]) -> None:
        match part:
            case [transfer.OFFER, index, packed]:
                self.receiving.offered("l", index, packed, self.applied, transfer.LATEST)
            case [transfer.RECORDS, index, after, pairs, more]:
                self.receiving.received("l", index, after, pairs, more)

    def turn(
        self, lose: Callable[[], bool] = lambda: False, twice: Callable[[], bool] = lambda: False
    ) -> None:
        """Advance by half a second: send offers and repeated requests, then deliver all messages."""
        self.up.now += 500
        self.down.now += 500
        self.sending.offer(self.needs_snapshot)
        self.receiving.run_periodic()
        while self.up.sent or self.down.sent or self.up.timers or self.down.timers:
            for world in (self.up, self.down):
                while world.timers:
                    world.timers.popleft()()
            for world, arrives in ((self.up, self.at_follower), (self.down, self.at_leader)):
                if world.sent:
                    part = world.sent.popleft()
                    if not lose():
                        arrives(part)
                        if twice():
                            arrives(part)

    def close(self) -> None:
        self.leader.snapshots.close()
        self.follower.snapshots.close()


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Pair]:
    yield (pair := Pair(tmp_path))
    pair.close()


def check(pair: Pair) -> None:
    ((manifest, keyspace),) = pair.installed
    assert slot_codec.digest_of_keyspace(keyspace) == pair.leader.digest() == manifest.digest
    # The follower has also stored it as its own snapshot.
    again = pair.follower.recovered()
    assert again.digest() == pair.leader.digest()
    pair.follower = again


def test_follower_receives_the_whole_state(pair: Pair) -> None:
    pair.turn()
    check(pair)
    assert pair.begun == 1


def test_snapshot_parts_are_small_and_sent_on_request(pair: Pair) -> None:
    sizes = []
    seen = pair.at_follower

    def at_follower(part: list[Any]) -> None:
        if part[0] == RECORDS:
            sizes.append(sum(len(record) for _, record in part[3]))
        seen(part)

    pair.at_follower = at_follower  # type: ignore[method-assign]
    pair.turn()
    assert max(sizes) < 3 * transfer.PART_BYTES
    assert len(sizes) > 10
    check(pair)


def carry_slowly(pair: Pair, bytes_per_s: int, is_cut: Callable[[float], bool]) -> float:
    """Run a transfer over a slow link, and return the bytes that it has carried for each byte received.

    `is_cut` gets the time in seconds. While it returns True, all messages that are on their way are lost.
    """
    credit = 0.0
    carried = 0
    step_s = min(20_000 / bytes_per_s, 0.5)
    for step in range(4_000):
        for world in (pair.up, pair.down):
            world.now += 1000 * step_s
            while world.timers:
                world.timers.popleft()()
        if pair.installed:
            return carried / pair.receiving.bytes
        pair.sending.offer(pair.needs_snapshot)
        pair.receiving.run_periodic()
        if is_cut(step * step_s):
            pair.up.sent.clear()
            pair.down.sent.clear()
        while pair.down.sent:
            pair.at_leader(pair.down.sent.popleft())
        credit = credit + bytes_per_s * step_s if pair.up.sent else 0
        while pair.up.sent and (size := size_of(pair.up.sent[0])) <= credit:
            credit -= size
            carried += size
            pair.at_follower(pair.up.sent.popleft())
    raise AssertionError(f"the transfer is incomplete after {carried} bytes")


def size_of(part: list[Any]) -> int:
    return sum(len(record) for _, record in part[3]) if part[0] == RECORDS else 0


@pytest.mark.parametrize(
    ("bytes_per_s", "is_cut"),
    [
        (500_000, lambda s: 1 < s < 2.5),
        (500_000, lambda s: s % 2 > 1.9),
        (10_000, lambda s: False),
    ],
    ids=["cut once", "cut before any answer is complete", "an answer takes longer than the leader waits"],
)
def test_a_slow_link_carries_a_snapshot_once(
    pair: Pair, bytes_per_s: int, is_cut: Callable[[float], bool]
) -> None:
    def at_follower(part: list[Any], deliver: Callable[[list[Any]], None] = pair.at_follower) -> None:
        deliver(part)
        assert part[0] != RECORDS or pair.sending.pinned

    pair.at_follower = at_follower  # type: ignore[method-assign]
    assert carry_slowly(pair, bytes_per_s, is_cut) <= 1.05
    check(pair)


def test_a_needless_fetch_costs_only_one_answer(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    """Here a frozen follower reads an old offer, and then the rest of the answer."""
    monkeypatch.setattr(transfer, "FETCH_BYTES", 200_000)
    monkeypatch.setattr(transfer, "PART_BYTES", 1)
    pair.sending.offer(pair.needs_snapshot)
    offer = pair.up.sent.popleft()
    pair.at_follower(offer)
    pair.at_leader(pair.down.sent.popleft())
    pair.up.timers.popleft()()
    for _ in range(len(pair.up.sent) // 2):
        pair.at_follower(pair.up.sent.popleft())
    pair.down.now += transfer.RETRY_MAX_MS
    pair.at_follower(offer)
    assert carry_slowly(pair, 500_000, lambda s: False) <= 1.2
    check(pair)


def test_a_duplicate_does_not_shorten_the_wait_for_the_next_answer(pair: Pair) -> None:
    """Behind a long queue, the answer to a repeated fetch arrives shortly after the next fetch was sent."""
    pair.sending.offer(pair.needs_snapshot)
    offer = pair.up.sent.popleft()
    pair.at_follower(offer)
    pair.at_leader(pair.down.sent.popleft())
    pair.up.timers.popleft()()
    answer = [*pair.up.sent]
    pair.down.now += 6_000
    for part in answer * 2:
        pair.at_follower(part)
    pair.down.sent.clear()
    pair.down.now += 6_000
    pair.at_follower(offer)
    assert not pair.down.sent


def test_a_fetch_is_answered_again_only_after_another_offer(pair: Pair) -> None:
    pair.sending.offer(pair.needs_snapshot)
    pair.at_follower(pair.up.sent.popleft())
    fetch = pair.down.sent.popleft()
    pair.at_leader(fetch)
    pair.at_leader(fetch)
    pair.up.timers.popleft()()
    pair.at_leader(fetch)
    assert not pair.up.timers
    pair.up.now += transfer.OFFER_EVERY_MS
    pair.sending.offer(pair.needs_snapshot)
    pair.at_leader(fetch)
    assert pair.up.timers


def test_a_large_value_is_read_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If each fetch read it again from its beginning, 200 MB would take a minute."""
    pair = Pair(tmp_path, keys=10)
    pair.leader.write(f"SET huge {random.Random(7).randbytes(6 << 20).hex()}")
    pair.leader.snapshot()
    read: list[int] = []
    records = SnapshotStore.records

    def counted(snapshots: SnapshotStore, *args: Any) -> list[Record]:
        found = records(snapshots, *args)
        if snapshots is pair.leader.snapshots:
            read.append(sum(len(value) for _, value in found))
        return found

    monkeypatch.setattr(SnapshotStore, "records", counted)
    pair.turn()
    check(pair)
    assert len(read) > 6
    assert sum(read) == pair.receiving.bytes
    assert max(read) < 2 * transfer.FETCH_BYTES
    pair.close()


@pytest.mark.parametrize("seed", range(6))
def test_transfer_survives_lost_and_repeated_messages(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    pair = Pair(tmp_path, 2_000)
    for _ in range(3_000):
        pair.turn(lambda: chance.random() < 0.2, lambda: chance.random() < 0.2)
        if pair.installed:
            break
    check(pair)
    pair.close()


def test_another_leader_continues_the_transfer_of_the_same_snapshot(pair: Pair) -> None:
    lost = iter([False] * 12 + [True] * 10_000)
    pair.turn(lambda: next(lost))
    fetched = pair.receiving.bytes
    assert fetched > 0
    manifest = pair.leader.snapshots.newest
    assert manifest is not None
    pair.receiving.offered("other", manifest.index, manifest.packed(), applied=0, term=1)
    assert pair.down.sent[-1][:2] == [FETCH, manifest.index]
    assert pair.down.sent[-1][2] != b"", "not from the beginning"


def test_the_first_offer_after_a_reconnect_repeats_the_fetch(pair: Pair) -> None:
    """Otherwise a link that breaks every few seconds would be idle for most of the time."""
    manifest = pair.leader.snapshots.newest
    assert manifest is not None
    pair.down.now = 10_000
    for _ in range(5):
        pair.down.sent.clear()
        pair.receiving.on_connect("l")
        pair.at_follower([OFFER, manifest.index, manifest.packed()])
        assert [part[0] for part in pair.down.sent] == [FETCH]
        pair.down.now += 3_000


def test_fetch_after_an_unknown_record_returns_the_next_ones(pair: Pair) -> None:
    manifest = pair.leader.snapshots.newest
    assert manifest is not None
    pair.sending.pin(manifest)
    for chunk in (b"\0\0\0\x99", b"\xff" * 4):  # chunk numbers beyond the end of the first group
        first = pair.sending.pinned_records(manifest.index, b"")[0][0]
        assert all(key > first for key, _ in pair.sending.pinned_records(manifest.index, first[:-4] + chunk))


def test_offer_of_a_newer_snapshot_restarts_the_transfer(pair: Pair) -> None:
    lost = iter([False] * 12 + [True] * 10_000)
    pair.turn(lambda: next(lost))
    assert pair.receiving.bytes > 0
    pair.leader.write("SET key1 another", "DEL key2")
    pair.leader.snapshot()
    pair.sending.offer(())
    pair.turn()
    pair.turn()
    assert pair.begun == 2
    check(pair)


def test_a_snapshot_being_sent_is_pinned_until_it_has_arrived(pair: Pair) -> None:
    lost = iter([False] * 12 + [True] * 10_000)
    pair.turn(lambda: next(lost))
    manifest = pair.leader.snapshots.newest
    assert manifest is not None
    assert pair.sending.pinned == {manifest.index}
    pair.leader.snapshotting.pinned = pair.sending.pinned
    for turn in range(3):
        pair.leader.write(*(f"SET key{n} {turn}" for n in range(500)))
        pair.leader.snapshot()
    pair.down.now += 5_000
    pair.turn()
    ((installed, keyspace),) = pair.installed
    assert installed.index == manifest.index
    assert slot_codec.digest_of_keyspace(keyspace) == manifest.digest
    pair.sending.offer(())
    assert not pair.sending.pinned


def test_short_disconnection_does_not_restart_the_transfer(pair: Pair) -> None:
    """While disconnected, the follower does not count as needing a snapshot.

    Afterwards it continues with the same snapshot.
    """
    lost = iter([False] * 12 + [True] * 10_000)
    pair.turn(lambda: next(lost))
    manifest = pair.leader.snapshots.newest
    assert manifest is not None
    for turn in range(3):
        pair.sending.offer(())
        pair.up.now += 1_000
        assert pair.sending.pinned == {manifest.index}
        pair.leader.snapshotting.pinned = pair.sending.pinned
        pair.leader.write(f"SET key1 {turn}")
        pair.leader.snapshot()
    pair.down.now += 5_000
    pair.turn()
    assert pair.begun == 1
    assert [installed for installed, _ in pair.installed] == [pair.receiving_of(manifest)]


def test_fetch_of_a_deleted_snapshot_sends_nothing(pair: Pair) -> None:
    """The thread deletes the snapshot while the fetch waits for the thread.

    That is not a fault of the node.
    """
    pair.sending.offer(pair.needs_snapshot)
    manifest = pair.leader.snapshots.newest
    assert manifest is not None
    held: list[tuple[Callable[[], object], Done]] = []
    pair.up.in_thread = lambda work, done: held.append((work, done))  # type: ignore[method-assign]
    pair.up.sent.clear()
    pair.sending.fetched("f", manifest.index, b"")
    for turn in range(2):
        pair.leader.write(*(f"SET key{n} {turn}" for n in range(4_000)))
        pair.leader.snapshot()
    assert manifest not in pair.leader.snapshots.manifests
    for work, done in held:
        try:
            work()
        except FatalError as fault:
            done(fault)
        else:
            done(None)
    assert not pair.up.sent
    del pair.up.in_thread
    pair.turn()
    check(pair)


def test_follower_that_cannot_load_a_snapshot_is_offered_a_newer_one(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the leader would send the same snapshot forever, and keep the log behind it forever."""
    bad = pair.leader.snapshots.newest
    assert bad is not None

    def load(manifest: Manifest, keyspace: Keyspace) -> Iterator[float]:
        if manifest.index == bad.index:
            raise Damaged("it does not fit")
        yield from whole(manifest, keyspace)

    whole = pair.follower.snapshots.load
    monkeypatch.setattr(pair.follower.snapshots, "load", load)
    for turn in range(100):
        pair.turn()
        pair.leader.snapshotting.pinned = pair.sending.pinned
        pair.leader.write(f"SET key1 {turn}")
        pair.leader.snapshot()
        if pair.installed:
            break
    monkeypatch.undo()
    assert pair.installed[0][0].index > bad.index


def test_follower_without_memory_for_two_states_restarts_with_the_new_one(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: Any) -> None:
        raise MemoryError

    monkeypatch.setattr(slot_codec.SlotLoader, "add", full)
    with pytest.raises(FatalError, match="Restart the node"):
        pair.turn()
    monkeypatch.undo()
    pair.follower = pair.follower.recovered()
    assert pair.follower.digest() == pair.leader.digest()


@pytest.mark.parametrize("records", [0, 20])
def test_old_keys_give_way_when_memory_gets_short(pair: Pair, records: int) -> None:
    answers = iter([True] * records + [False])
    pair.receiving.has_room = lambda size: next(answers)
    pair.turn()
    assert not pair.down.has_keys
    check(pair)


def test_follower_that_has_freed_its_keys_in_vain_restarts_with_them(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    def load(manifest: Manifest, keyspace: Keyspace) -> Iterator[float]:
        yield 0.5
        raise Damaged("a value cannot be decoded")

    monkeypatch.setattr(pair.follower.snapshots, "load", load)
    pair.receiving.has_room = lambda size: False
    with pytest.raises(FatalError, match="dropped its previous data from memory"):
        pair.turn()
    assert pair.follower.snapshots.newest is None
    assert not pair.installed


def test_snapshot_stays_pinned_while_the_follower_loads_it(pair: Pair) -> None:
    """Loading a large state takes minutes. Without the log behind it, the snapshot would be useless."""
    manifest = pair.leader.snapshots.newest
    assert manifest is not None
    slices: deque[Callable[[], None]] = deque()
    pair.down.run_later = lambda ms, work: slices.append(work)  # type: ignore[method-assign]
    for turn in range(300):
        pair.turn()
        assert pair.sending.pinned == {manifest.index}
        if turn % 50 == 20:
            pair.leader.snapshotting.pinned = pair.sending.pinned
            pair.leader.write(f"SET key1 {turn}")
            pair.leader.snapshot()
    assert slices
    assert not pair.installed
    while slices:  # first those that verify it, and then those that load it
        slices.popleft()()
        pair.turn()
    pair.turn()
    assert [installed for installed, _ in pair.installed] == [pair.receiving_of(manifest)]


def test_snapshot_is_unpinned_if_the_follower_does_not_answer(pair: Pair) -> None:
    pair.sending.offer(pair.needs_snapshot)
    assert pair.sending.pinned
    pair.up.now += transfer.TIMEOUT_MS + 1
    pair.sending.offer(())
    assert not pair.sending.pinned


def test_damaged_offers_and_records_are_rejected(pair: Pair) -> None:
    pair.sending.offer(pair.needs_snapshot)
    offer = pair.up.sent.popleft()
    assert offer[0] == OFFER
    damaged = bytearray(offer[2])
    damaged[9] ^= 1
    with pytest.raises(FatalError):
        pair.receiving.offered("l", offer[1], bytes(damaged), applied=0, term=1)
    pair.at_follower(offer)
    pair.at_leader(pair.down.sent.popleft())
    while pair.up.timers:
        pair.up.timers.popleft()()
    records = pair.up.sent.popleft()
    key, record = records[3][0]
    for spoiled in ([key, record[:-1] + b"?"], [key[:-1] + b"?", record], [key, b""], [b"", record], [1, 2]):
        with pytest.raises(Damaged):
            pair.receiving.received("l", records[1], b"", [spoiled], 1)
    assert not pair.installed


def test_outdated_and_unrequested_messages_are_ignored(pair: Pair) -> None:
    manifest = pair.leader.snapshots.newest
    assert manifest is not None
    pair.receiving.offered("l", manifest.index, manifest.packed(), applied=manifest.index, term=1)
    pair.receiving.received("l", manifest.index, b"", [], 0)
    pair.sending.fetched("stranger", manifest.index, b"")
    assert not pair.receiving.active
    assert not pair.down.sent
    assert not pair.up.sent


@pytest.mark.slow
@pytest.mark.parametrize("step", ["clear_leftovers", "put_records", "finish"])
def test_transfer_can_restart_after_a_disk_error(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    def full(*_: Any, **__: Any) -> int:
        raise FatalError("no free space")

    monkeypatch.setattr(pair.follower.snapshots, step, full)
    pair.turn()
    assert not pair.receiving.active
    monkeypatch.undo()
    pair.turn()
    check(pair)
