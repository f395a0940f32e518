"""A simulated node: a real Raft core with a clock, a disk with journal and snapshots, and clients."""

import random
from collections.abc import Callable
from dataclasses import replace
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Final
from zlib import crc32

from ironkv.errors import NotAvailable
from ironkv.raft.configuration import Address, Configuration
from ironkv.raft.core import RaftCore
from ironkv.raft.messages import Entry, EntryKind, Message, Role, WriteId
from tests.sim import describe
from tests.sim.checks import Snapshot, must
from tests.sim.disk import Disk

if TYPE_CHECKING:
    from tests.sim.cluster import Cluster


JOINED: Final = Configuration(addresses=(("n1", Address("10.0.0.1", 1, 2)),))
"""Initial configuration of a node that joins a cluster: the addresses that it received."""


class Node:
    """One node. `life` counts its starts, and events that were scheduled before a restart are dropped."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.name = name
        self.config = cluster.config(name)
        self.founding = self.file = Configuration(self.config.voters)
        """Configuration with which the present directory began, and the one in the settings."""
        self.disk = Disk(recovering=not self.file.voters or cluster.begins_fresh)
        self.lost: list[Disk] = []
        """Disks that the node has lost since it last completed a recovery."""
        self.incarnation = next(cluster.incarnations)
        self.known: dict[str, int] = {}
        """Incarnations of the other nodes that this process knows."""
        self.snapshot = Snapshot(0, 0, 0, self.founding)
        """Newest snapshot on disk."""
        self.core: RaftCore | None = None
        self.life = 0
        self.paused: list[Callable[[], None]] | None = None
        self.rate = 1.0
        self.offset = 0.0
        self.now = self.snapshot
        """The present state: the last applied entry and the checksum."""
        self.proposed: dict[int, Entry] = {}
        self.cut_at = 0.0
        """Time in ms when one of its links was last seen cut."""
        self.reads: dict[int, tuple[int, float]] = {}
        self.granted: list[tuple[int, int]] = []
        self.read_ids = count()
        self.disk_slow_until = 0.0
        self.lost_at = -inf
        """Time in ms when the disk was last lost."""
        self.crashed_at = 0.0
        """Time in ms when the earlier process of this node ended."""
        self._seen_leading = (0, False)
        self._tick_at = self._hurry_at = inf

    @property
    def core_now(self) -> RaftCore:
        assert self.core is not None
        return self.core

    @property
    def applied(self) -> int:
        return self.now.index

    def clock(self) -> float:
        return self.offset + self.rate * self.cluster.now

    def holds(self, entry: Entry) -> bool:
        """Return whether the core's log has the entry, durable or not."""
        log = self.core_now._log
        if entry.index < log.first_index:
            return True
        return entry.index <= log.last_index and log.slice(entry.index, entry.index, 1)[0] == entry

    # -- start and stop ---------------------------------------------------------------------------

    def start(self) -> None:
        chance = self.cluster.chance
        drift = self.cluster.weather.drift
        self.life += 1
        self.rate = 1 + chance.uniform(-drift, drift)
        self.offset = chance.uniform(0, 1e6)
        index, term, _, members = self.now = self.snapshot
        if index > self.disk.last_index or self.disk.term(index) != term:
            self.disk.reset(index, term)  # the snapshot was durable, but the journal had not been reset
        self.known = {}
        self.proposed = {}
        self.reads = {}
        self.granted = []
        self._seen_leading = (0, False)
        self._tick_at = inf
        self.paused = None
        self.core = RaftCore(
            replace(self.config, incarnation=self.incarnation),
            self.disk.hard,
            self.disk,
            random.Random(chance.random()),
            self.clock(),
            self.applied,
            self.disk.members((index, members)),
            self.clock() - self.rate * (self.cluster.now - self.crashed_at),
        )
        if self.core.is_blank and not self.cluster.checks.rules[0]:
            # The operator repeats the command until it has succeeded, which takes a committed first entry.
            self.core.found(inf)
        self.cluster.tell(f"{self.name} starts, term {self.core.term} log {self.disk.last_index}")
        self.cluster.connections(self.name, up=True)
        self.work()

    def crash(self) -> None:
        self.cluster.tell(f"{self.name} crashes")
        self.crashed_at = self.cluster.now
        self.disk.crash()
        self.core = None
        self.life += 1
        self.paused = None
        self.cluster.connections(self.name, up=False)

    @property
    def lost_just_now(self) -> bool:
        """Whether the disk was lost so recently that the last heartbeat may have been answered before."""
        return self.disk.hard.recovering and self.cluster.now - self.lost_at < 1.2 * self.config.heartbeat_ms

    def wipe(self, *, joins: bool) -> None:
        """Replace the disk by an empty one. The node starts with its old settings or joins a cluster."""
        if self.core is not None:
            self.crash()
        self.cluster.tell(f"{self.name} loses its disk")
        self.lost_at = self.cluster.now
        if not self.disk.hard.recovering:
            self.lost.clear()
        self.lost.append(self.disk)
        self.disk = Disk(recovering=True)
        self.founding = JOINED if joins else self.file
        self.snapshot = Snapshot(0, 0, 0, self.founding)
        self.incarnation = next(self.cluster.incarnations)

    def pause(self) -> None:
        self.cluster.tell(f"{self.name} is stopped")
        self.paused = []

    def resume(self) -> None:
        """Deliver everything that arrived during the pause. The timer runs before or after, at random."""
        self.cluster.tell(f"{self.name} goes on")
        waiting = self.paused or []
        self.paused = None
        if self.cluster.chance.random() < 0.5:
            self.tick()
        for action in waiting:
            action()

    def later(self, delay: float, action: Callable[[], None]) -> None:
        """Run `action` after `delay` unless the node restarts.

        If the node is paused then, run it after the pause.
        """
        life = self.life

        def run() -> None:
            if life == self.life and self.core is not None:
                if self.paused is None:
                    action()
                else:
                    self.paused.append(run)

        self.cluster.after(delay, run)

    # -- the driver ---------------------------------------------------------------------------------

    def receive(self, message: Message, sender_birth: int, incarnation: int, cluster_id: int) -> None:
        """Receive a message unless one of its incarnations is stale.

        In real nodes, peers.links checks this, and node.peer_events handles the id of the sender's cluster.
        """
        if incarnation != self.incarnation or not self.meet(message.sender, sender_birth):
            if self.cluster.trace:
                told = describe.message(message)
                self.cluster.tell(f"{message.sender} → {self.name} {told}   (of another life)")
            return
        if self.cluster.trace:
            self.cluster.tell(f"{message.sender} → {self.name} {describe.message(message)}")
        mine = self.now.members.cluster_id
        must(not (mine and cluster_id) or mine == cluster_id, "the nodes have founded two clusters")
        if cluster_id and not mine:
            self.core_now.cluster_exists(self.clock())
        self.core_now.step(message, self.clock())
        self.work()

    def meet(self, peer: str, incarnation: int) -> bool:
        """Note the peer's incarnation from a handshake or a message. Return False if it is stale."""
        known = self.known.get(peer, 0)
        if incarnation > known:
            if known:
                self.cluster.tell(f"{self.name} sees that {peer} began anew")
            self.known[peer] = incarnation
            self.core_now.peer_met(peer, incarnation, self.clock())
        return incarnation >= known

    def tick(self) -> None:
        self.core_now.tick(self.clock())
        self.work()

    def persisted(self, mark: WriteId) -> None:
        if self.disk.writing is None or self.disk.writing.mark != mark:
            return
        persist = self.disk.finish()
        if self.cluster.trace:
            written = describe.entries(persist.entries)
            self.cluster.tell(f"{self.name} disk term={persist.term} vote={persist.voted_for} {written}")
        self.core_now.persisted(mark, self.clock())
        self.work()

    def work(self) -> None:
        """Do everything that the core asks for, and check all of its output."""
        core = self.core_now
        cluster = self.cluster
        config = self.config
        while (ready := core.ready(self.clock())) is not None:
            for message in ready.messages:
                cluster.checks.leaving(self, message)
                cluster.send(message)
            if ready.persist is not None:
                self.disk.begin(ready.persist)
                mark = ready.persist.mark
                self.later(cluster.disk_delay(self), lambda mark=mark: self.persisted(mark))
            if ready.hurry_at != self._hurry_at:
                self._hurry_at = due = ready.hurry_at
                self.later(max(0.0, due - self.clock()) / self.rate, lambda due=due: self._hurry(due))
            self._look_at_role()
            for entry in ready.committed:
                self._apply(entry)
            for grant in ready.reads:
                must(grant.read_id in self.reads, "a read is answered twice")
                floor, _ = self.reads.pop(grant.read_id)
                if grant.index is not None:
                    self.granted.append((floor, grant.index))
            self._serve()
        self._look_at_role()
        for progress in core.followers.values():
            must(progress.flight_messages <= config.window_messages, "the window is overrun")
            must(
                progress.flight_bytes <= config.window_bytes + config.append_bytes + 200,
                "the window is overrun",
            )
        self._schedule_tick()

    def _hurry(self, due: float) -> None:
        if due == self._hurry_at:
            self.core_now.hurry()
            self.work()

    def _schedule_tick(self) -> None:
        due = (self.core_now.next_wakeup() - self.offset) / self.rate
        if due < self._tick_at or self._tick_at <= self.cluster.now:
            self._tick_at = due
            late = self.cluster.chance.uniform(0.01, 2)
            self.later(max(0.0, due - self.cluster.now) + late, lambda: self._ticked(due))

    def _ticked(self, due: float) -> None:
        if due == self._tick_at:
            self._tick_at = inf
            self.tick()

    def _look_at_role(self) -> None:
        core = self.core_now
        leading = (core.term, core.role is Role.LEADER)
        if leading != self._seen_leading:
            self._seen_leading = leading
            if leading[1]:
                self.cluster.tell(f"{self.name} LEADS term {core.term}")
                self.cluster.checks.elected(self)

    def _apply(self, entry: Entry) -> None:
        self.cluster.checks.applied(self, entry)
        members = self.now.members
        if entry.kind is EntryKind.CONFIG:
            members = Configuration.decode(entry.data)
            self.cluster.checks.changed(members)
        self.now = Snapshot(entry.index, entry.term, crc32(repr(entry).encode(), self.now.state), members)
        self.cluster.checks.stands(self.now)
        mine = self.proposed.pop(entry.index, None)
        if mine == entry:
            if self.cluster.trace:
                self.cluster.tell(f"{self.name} acknowledges {describe.entry(entry)}")
            self.cluster.checks.acknowledged(entry)
            self.cluster.spared_commits += any(each.is_spare for each in self.core_now.followers.values())
        elif mine is not None:
            self.cluster.checks.overwritten(mine)

    def _serve(self) -> None:
        served = [(floor, index) for floor, index in self.granted if index <= self.applied]
        self.granted = [(floor, index) for floor, index in self.granted if index > self.applied]
        for floor, _ in served:
            self.cluster.checks.answered(self, floor, self.applied)

    # -- snapshots ----------------------------------------------------------------------------------

    def take_snapshot(self) -> None:
        """Take a snapshot of the present state, which is on disk after a delay."""
        taken = self.now
        self.later(self.cluster.disk_delay(self), lambda: self._keep(taken))

    def _keep(self, snapshot: Snapshot) -> None:
        if snapshot.index > self.snapshot.index:
            self.snapshot = snapshot

    def compact(self) -> None:
        # Above the durable index, the disk may hold entries that the current write replaces.
        # A snapshot above the commit index has been received, but is not installed yet.
        maximum = min(self.snapshot.index, self.core_now.durable_index, self.core_now.commit)
        self.disk.compact(self.cluster.chance.randint(0, maximum))

    def receive_snapshot(self, snapshot: Snapshot) -> None:
        """Store a complete snapshot and install it afterwards. The node may crash between all steps."""
        self.later(self.cluster.disk_delay(self), lambda: self._stage(snapshot))

    def _stage(self, snapshot: Snapshot) -> None:
        self._keep(snapshot)
        self.later(self.cluster.chance.expovariate(1 / 5), lambda: self._install(snapshot))

    def _install(self, snapshot: Snapshot) -> None:
        if self.core_now.install(snapshot.index, snapshot.term, self.clock(), snapshot.members):
            self.cluster.tell(f"{self.name} goes on from snapshot {snapshot.index}.{snapshot.term}")
            self.cluster.installed += 1
            self.now = snapshot
            self.cluster.checks.stands(snapshot)
            for index in [index for index in self.proposed if index <= snapshot.index]:
                del self.proposed[index]  # their outcome is unknown
        self.work()

    # -- clients --------------------------------------------------------------------------------------

    def propose(self, data: bytes) -> Entry | None:
        try:
            entry = self.core_now.propose(data)
        except NotAvailable:
            return None
        self.proposed[entry.index] = entry
        if self.cluster.trace:
            self.cluster.tell(f"{self.name} proposes {describe.entry(entry)}")
        self.work()
        return entry

    def read(self) -> int:
        read_id = next(self.read_ids)
        self.reads[read_id] = (self.cluster.checks.seen, self.cluster.now)
        self.core_now.read(read_id, self.clock())
        self.work()
        return read_id

    def read_under_lease(self) -> None:
        """Serve a read under the lease, like a driver that checks the lease itself."""
        core = self.core_now
        if core.has_valid_lease(self.clock()) and core.commit <= self.applied:
            self.cluster.checks.answered(self, self.cluster.checks.seen, self.applied)

    def change(self, wanted: Callable[[Configuration], Configuration]) -> None:
        core = self.core_now
        try:
            configuration = wanted(core.configuration)
            if len(configuration.voters) == 1 and self.cluster.nodes[min(configuration.voters)].lost_just_now:
                return  # the leader cannot know, and the only voter never loses its disk
            core.change(configuration, self.clock())
        except NotAvailable:
            return
        self.cluster.tell(f"{self.name} changes the cluster: {describe.members(core.configuration)}")
        self.work()

    def transfer(self, target: str | None) -> None:
        try:
            self.core_now.transfer(target, self.clock())
        except NotAvailable:
            return
        self.cluster.tell(f"{self.name} hands over to {self.core_now.transferring_to}")
        self.work()
