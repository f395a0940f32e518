"""The event queue, a network that may fail, and the faults of the nodes."""

import random
from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count
from math import inf

from ironkv.raft.config import RaftConfig
from ironkv.raft.configuration import Configuration
from ironkv.raft.messages import Message, Role
from tests.sim import describe, faults
from tests.sim.checks import Checks, must
from tests.sim.node import Node

HEARTBEAT_MS = 50.0
TIMEOUT_MS = 300.0
STORM_MS = 5000.0
CALM_MS = 4000.0


class Cluster:
    """One run: a storm with faults, then a calm without them."""

    def __init__(self, seed: int, trace: bool = False) -> None:
        self.chance = random.Random(seed)
        self.trace = trace
        self.now = 0.0
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._order = count()
        self.weather = faults.draw(self.chance)
        self.cuts: set[tuple[str, str]] = set()
        self.values = count(1)
        self._limits = self.chance.choice(
            (
                {},
                {"append_bytes": 300, "window_messages": 3, "tail_bytes": 1500, "apply_bytes": 500},
                {"window_bytes": 600, "append_bytes": 400, "tail_bytes": 0, "uncommitted_bytes": 3000},
            )
        )
        self._lease_reads = self.chance.random() < 0.8
        self.spare_chance = random.Random(f"{seed} spares")
        """Random numbers for all that concerns spare followers."""
        self._baseline_commits = self.spare_chance.choice((0, 1, 1, 3))
        self.spared_commits = 0
        """Entries that a leader has acknowledged while a follower was spare."""
        self.begins_fresh = self.chance.random() < 0.5
        """Whether the nodes begin as recovering. Otherwise each is certain that it has promised nothing."""
        self.incarnations = count(1)
        self.installed = self.wiped = 0
        self.housekeeping_every = self.chance.choice((20, 120, 1000))
        self._streams: set[str] = set()
        founders = self.chance.choice((1, 2, 3, 3, 4, 5))
        spares = self.chance.choice((1, 2))
        if "change" not in self.weather.troubles:
            spares = int(founders == 1)
        self.names = [f"n{number + 1}" for number in range(founders + spares)]
        """Names of all nodes. The last ones are not members at first."""
        self.founders = frozenset(self.names[:founders])
        self.checks = Checks(self)
        self.nodes = {name: Node(self, name) for name in self.names}
        self.stormy = True
        self.tell(f"{self.weather} {self._limits} lease={self._lease_reads}")

    def config(self, name: str) -> RaftConfig:
        return RaftConfig(
            name,
            self.founders if name in self.founders else frozenset(),
            HEARTBEAT_MS,
            TIMEOUT_MS,
            lease_reads=self._lease_reads,
            baseline_commits=self._baseline_commits,
            **self._limits,
        )

    def tell(self, line: str) -> None:
        if self.trace:
            print(f"{self.now:9.2f}  {line}")

    # -- events -------------------------------------------------------------------------------------

    def after(self, delay: float, action: Callable[[], None]) -> None:
        if delay < inf:
            heappush(self._events, (self.now + delay, next(self._order), action))

    def run_until(self, end: float) -> None:
        while self._events and self._events[0][0] <= end:
            self.now, _, action = heappop(self._events)
            action()
        self.now = end

    # -- network and disk ---------------------------------------------------------------------------

    def send(self, message: Message) -> None:
        chance = self.chance
        weather = self.weather
        sender = self.nodes[message.sender]
        to = self.nodes[message.to]
        if to.core is not None and sender.known.get(to.name) != to.incarnation:
            if to.name in sender.known:
                # The connection leads to the stale incarnation, so it breaks. The next one starts anew.
                sender.later(chance.expovariate(1 / weather.delay), lambda: self._hello(sender, to))
                return
            sender.meet(to.name, to.incarnation)
        origin = sender.incarnation, to.incarnation, sender.now.members.cluster_id
        copies = 2 if chance.random() < weather.repeat else 1
        for _ in range(copies):
            if (message.sender, message.to) in self.cuts or chance.random() < weather.loss:
                if self.trace:
                    self.tell(f"{message.sender} → {message.to} {describe.message(message)}   (lost)")
                continue
            delay = chance.expovariate(1 / weather.delay)
            if chance.random() < weather.late:
                delay += chance.uniform(0, weather.late_by)
            self.after(delay, lambda: self._arrive(message, *origin))

    def _arrive(self, message: Message, sender_birth: int, incarnation: int, cluster_id: int) -> None:
        # A message may reach a process that was started after the original receiver crashed. It never reaches
        # a new incarnation, which began with an empty disk.
        node = self.nodes[message.to]
        if node.core is not None:
            node.later(0, lambda: node.receive(message, sender_birth, incarnation, cluster_id))

    def connections(self, name: str, up: bool) -> None:
        """Let the other nodes notice, after a delay or never, that a node started or stopped."""
        for other in self.nodes.values():
            if other.name != name and other.core is not None and self.chance.random() < 0.8:
                other.later(
                    self.chance.expovariate(1 / 5), lambda other=other: self._connection(other, name, up)
                )

    @staticmethod
    def _connection(node: Node, peer: str, up: bool) -> None:
        (node.core_now.peer_back if up else node.core_now.peer_lost)(peer, node.clock())
        node.work()

    def _hello(self, node: Node, peer: Node) -> None:
        if peer.core is not None and (node.name, peer.name) not in self.cuts:
            node.meet(peer.name, peer.incarnation)
            node.work()

    def _stream(self) -> None:
        """Send snapshots from the leaders to the followers that need one."""
        for node in self.nodes.values():
            if node.core is not None and node.paused is None and node.snapshot.index:
                for peer in node.core.needs_snapshot():
                    if peer not in self._streams:
                        self._streams.add(peer)
                        self._send_snapshot(node, self.nodes[peer])
        self.after(20, self._stream)

    def _send_snapshot(self, node: Node, peer: Node) -> None:
        chance = self.chance
        snapshot = node.snapshot
        incarnations = (node.incarnation, peer.incarnation)
        lives = node.life, peer.life
        lost = chance.random() < min(0.5, 5 * self.weather.loss)

        def arrive() -> None:
            self._streams.discard(peer.name)
            if lost or lives != (node.life, peer.life) or (node.name, peer.name) in self.cuts:
                return
            if (
                incarnations[1] == peer.incarnation
                and peer.known.get(node.name, incarnations[0]) == incarnations[0]
            ):
                peer.later(0, lambda: peer.receive_snapshot(snapshot))

        # A transfer that begins in the storm must end in the calm.
        self.after(min(chance.expovariate(1 / (10 * self.weather.delay)), CALM_MS / 2), arrive)

    def disk_delay(self, node: Node) -> float:
        delay = self.chance.expovariate(1 / 0.7)
        if self.chance.random() < self.weather.slow_disk:
            delay += self.chance.uniform(0, self.weather.slow_by)
        return delay + max(0.0, node.disk_slow_until - self.now)

    # -- trouble ------------------------------------------------------------------------------------

    def _trouble(self) -> None:
        if not self.stormy:
            return
        chance = self.chance
        kind = chance.choice((*self.weather.troubles, "better"))
        node = self._victim()
        getattr(self, "_" + kind.replace(" ", "_"))(node)
        self.after(chance.expovariate(1 / self.weather.trouble_every), self._trouble)

    def _victim(self) -> Node:
        """Choose the node for a fault. Leaders are chosen more often, because their faults reveal more."""
        leaders = self._leaders()
        if leaders and self.chance.random() < 0.5:
            return self.chance.choice(leaders)
        return self.nodes[self.chance.choice(self.names)]

    def _crash(self, node: Node) -> None:
        if node.core is not None:
            node.crash()
            self.after(
                self.chance.expovariate(1 / 150), lambda: node.core is None and self.stormy and node.start()
            )

    def _amnesia(self, node: Node) -> None:
        """Pause a leader until it is replaced.

        Then wipe a voter of the new one and connect it with the old one.
        """
        old = self._leader()
        if old is None or old.paused is not None:
            return
        old.pause()
        term = old.core_now.term
        life = old.life
        self._isolate(old)

        def strike() -> None:
            if old.life != life or old.paused is None:
                return
            newer = [each for each in self._leaders() if each.core_now.term > term]
            others = [each for each in self.nodes.values() if each is not old and each not in newer]
            if newer and others:
                voter = self.chance.choice(others)
                self._wipe(voter)
                self._isolate(voter)
                self.cuts -= {(old.name, voter.name), (voter.name, old.name)}
                if voter.core is None:
                    voter.start()
                self.after(self.chance.uniform(100, 500), lambda: self._heal(node))
            old.resume()

        self.after(self.chance.uniform(500, 1300), strike)

    def _isolate(self, node: Node) -> None:
        self.tell(f"{node.name} is cut off")
        for other in self.names:
            if other != node.name:
                self.cuts |= {(node.name, other), (other, node.name)}

    def ruling(self) -> list[Configuration]:
        """Return the newest committed configuration and those that may follow it."""
        index, committed = self.checks.rules
        logs = [node.disk.members((0, committed)) for node in self.nodes.values()]
        running = [node.core for node in self.nodes.values() if node.core is not None]
        newer = [each for log in logs for at, each in log if at > index]
        return [committed, *newer, *(core.configuration for core in running if core._members.index > index)]

    def _may_lose_its_disk(self, node: Node) -> bool:
        """Return whether the node's disk may be lost now (raft.voters).

        Only one member at a time may lose its disk: the next only after the last node has recovered or was
        removed. The only voter never loses its disk. Removed nodes may lose theirs at any time.
        """
        ruling = self.ruling()

        def is_member(each: Node) -> bool:
            return any(each.name in members.everybody for members in ruling)

        if any({node.name} in (members.voters, members.outgoing) for members in ruling):
            return False
        return not is_member(node) or not any(
            each.lost and each.disk.hard.recovering and is_member(each)
            for each in self.nodes.values()
            if each is not node
        )

    def _wipe(self, node: Node) -> None:
        """Lose a disk, or delete the directory of a removed node, and start the process again."""
        if not self._may_lose_its_disk(node):
            return
        joins = self.checks.rules[0] > 0 and self.chance.random() < 0.3
        self.wiped += 1
        node.wipe(joins=joins)
        self.after(
            self.chance.expovariate(1 / 100), lambda: node.core is None and self.stormy and node.start()
        )

    def _change(self, node: Node) -> None:
        """Add, promote, remove or replace a member. The cluster may shrink to one voter and grow again."""
        leader = self._leader()
        if leader is None or leader.paused is not None:
            return
        now = leader.core_now.configuration
        if node.name in now.learners and self.chance.random() < 0.7:
            leader.change(lambda members: members.promoted(node.name))
        elif node.name not in now.everybody:
            leader.change(lambda members: members.with_learner(node.name))
        elif node.name in now.learners or len(now.voters) > 3 or self.chance.random() < 0.5:
            leader.change(lambda members: members.without(node.name))
        elif now.learners and self.chance.random() < 0.5:
            # Replace one node by another in one step.
            other = min(now.learners)
            leader.change(lambda members: members.promoted(other).without(node.name))

    def _reunion(self, node: Node) -> None:
        """Stop a node while the members change, and then connect it only with the voters in its log.

        Some of these have been removed since and start with an empty disk.
        """
        if node.core is None or self._leader() is None:
            return
        node.crash()
        for _ in range(6):
            other = self.nodes[self.chance.choice(self.names)]
            delay = self.chance.uniform(0, 1200)
            self.after(delay, lambda other=other: self.stormy and self._change(other))

        def meet() -> None:
            if node.core is not None or not self.stormy:
                return
            _, members = node.disk.members((node.snapshot.index, node.snapshot.members))[-1]
            present = sorted(members.electors | {node.name})
            self.tell(f"{node.name} meets {present}")
            for name in present:
                if name != node.name:
                    self._wipe(self.nodes[name])
            self._part(present)
            node.start()
            self.after(self.chance.uniform(600, 1500), lambda: self._heal(node))

        self.after(1300, meet)

    def _outage(self, node: Node) -> None:
        """Crash all nodes at once, as in a power failure."""
        for each in self.nodes.values():
            self._crash(each)

    def _cut(self, node: Node) -> None:
        self._part(self.chance.sample(self.names, self.chance.randint(1, len(self.names) // 2)))

    def _part(self, side: list[str]) -> None:
        self.tell(f"cut off: {side}")
        for a in side:
            for b in self.names:
                if b not in side:
                    self.cuts |= {(a, b), (b, a)}

    def _one_way(self, node: Node) -> None:
        other = self.chance.choice(self.names)
        pair = self.chance.choice(((node.name, other), (other, node.name)))
        self.tell(f"cut one way: {pair}")
        self.cuts.add(pair)

    def _blink(self, node: Node) -> None:
        """Restart a process before other nodes notice, to check that it keeps its promises."""
        if node.core is not None:
            node.crash()
            self.after(self.chance.uniform(1, 60), lambda: node.core is None and self.stormy and node.start())

    def _thin_lease(self, node: Node) -> None:
        """Restart the followers that confirm the leader's lease. The other voters do not hear the leader."""
        leader = self._leader()
        if leader is None:
            return
        others = [name for name in sorted(leader.core_now.configuration.voters) if name != leader.name]
        self.chance.shuffle(others)
        near = others[: len(others) // 2]
        far = others[len(others) // 2 :]
        self.cuts = {pair for name in far for pair in ((leader.name, name), (name, leader.name))}

        def strike() -> None:
            self.cuts |= {pair for name in near for pair in ((leader.name, name), (name, leader.name))}
            for each in map(self.nodes.__getitem__, near):
                if each.core is not None:
                    each.crash()
                    self.after(
                        self.chance.uniform(5, 400), lambda each=each: each.core is None and each.start()
                    )

        self.after(self.chance.uniform(350, 700), strike)
        self.after(1_300, lambda: self._heal(node))

    def _leaders(self) -> list[Node]:
        return [
            node for node in self.nodes.values() if node.core is not None and node.core.role is Role.LEADER
        ]

    def _leader(self) -> Node | None:
        leaders = self._leaders()
        return self.chance.choice(leaders) if leaders else None

    def _deaf(self, node: Node) -> None:
        """Cut one follower off from the leader's messages, so that it starts elections."""
        leader = self._leader()
        if leader is not None and leader is not node:
            self.tell(f"{node.name} does not hear {leader.name}")
            self.cuts.add((leader.name, node.name))

    def _mute(self, node: Node) -> None:
        """Drop all messages of the leader, which still receives those of the others."""
        leader = self._leader()
        if leader is not None:
            self.tell(f"nobody hears {leader.name}")
            self.cuts |= {(leader.name, name) for name in self.names if name != leader.name}

    def _heal(self, node: Node) -> None:
        self.tell("the network heals")
        self.cuts.clear()

    _better = _heal

    def _pause(self, node: Node) -> None:
        if node.core is not None and node.paused is None:
            node.pause()
            life = node.life

            def go_on() -> None:
                if node.life == life and node.paused is not None:
                    node.resume()

            self.after(self.chance.expovariate(1 / 250), go_on)

    def _stall(self, node: Node) -> None:
        self.tell(f"the disk of {node.name} stalls")
        node.disk_slow_until = self.now + self.chance.uniform(0, 2000)

    def _transfer(self, node: Node) -> None:
        for each in self.nodes.values():
            if each.core is not None and each.paused is None and each.core.role is Role.LEADER:
                each.transfer(self.chance.choice((None, *(name for name in self.names if name != each.name))))

    def _second_thoughts(self, node: Node) -> None:
        """Cancel a transfer while its messages are still in flight."""
        leader = self._leader()
        if leader is not None and leader.paused is None and leader is not node:
            leader.transfer(node.name)

            def give_up() -> None:
                self._connection(leader, node.name, up=False)
                self._connection(leader, node.name, up=True)

            leader.later(self.chance.expovariate(1 / 10), give_up)

    def _flap(self, node: Node) -> None:
        """Break and restore a connection, on one side only."""
        peer = self.chance.choice(self.names)
        if node.core is not None and node.paused is None and peer != node.name:
            self._connection(node, peer, up=False)
            node.later(self.chance.expovariate(1 / 50), lambda: self._connection(node, peer, up=True))

    # -- clients ------------------------------------------------------------------------------------

    def _client(self) -> None:
        chance = self.chance
        node = self.nodes[chance.choice(self.names)]
        if node.core is not None and node.paused is None:
            what = chance.random()
            if what < 0.5:
                node.propose(b"v%d" % next(self.values) + b"." * chance.choice((0, 0, 50, 500)))
            elif what < 0.8:
                node.read()
            else:
                node.read_under_lease()
        self.after(chance.expovariate(1 / self.weather.client_every), self._client)

    def _come_and_go(self) -> None:
        """Let the clients of a node connect or leave. A node without any may become a spare."""
        chance = self.spare_chance
        node = self.nodes[chance.choice(self.names)]
        if node.core is not None and node.paused is None:
            node.core.set_idle(chance.random() < 0.85)
            node.work()
        self.after(chance.expovariate(1 / 30), self._come_and_go)

    def _look_around(self) -> None:
        """Run the expensive checks from time to time, and look for reads that get no reply."""
        self.checks.logs_match()
        for node in self.nodes.values():
            if any(node.name in ends for ends in self.cuts):
                node.cut_at = self.now
            if node.core is not None and node.paused is None:
                for _, asked in node.reads.values():
                    # A lost request is repeated after a timeout, and may be lost again.
                    must(
                        self.now - max(asked, node.cut_at) < 10 * TIMEOUT_MS or not self._was_awake(node),
                        "a read waits forever",
                    )
        self.after(250, self._look_around)

    def _keep_house(self) -> None:
        """Take a snapshot on one node and compact the log of another, even if others still need entries."""
        taker, trimmer = (self.nodes[self.chance.choice(self.names)] for _ in range(2))
        if taker.core is not None and taker.paused is None:
            taker.take_snapshot()
        if trimmer.core is not None:
            trimmer.compact()
        self.after(self.chance.expovariate(1 / self.housekeeping_every), self._keep_house)

    def _was_awake(self, node: Node) -> bool:
        """Return whether the run has no pauses.

        A pause excuses a late reply, so only such runs check this strictly.
        """
        return "pause" not in self.weather.troubles

    # -- the run ------------------------------------------------------------------------------------

    def run(self) -> None:
        for node in self.nodes.values():
            self.after(self.chance.uniform(0, 100), lambda node=node: node.core is None and node.start())
        self.after(0, self._client)
        self.after(self.chance.expovariate(1 / self.weather.trouble_every), self._trouble)
        self.after(250, self._look_around)
        self.after(0, self._stream)
        self.after(0, self._keep_house)
        if self._baseline_commits:
            self.after(0, self._come_and_go)
        self.run_until(STORM_MS)
        self._calm()
        self.run_until(STORM_MS + CALM_MS)
        self._demand_progress()

    def _calm(self) -> None:
        self.tell("the storm is over")
        self.stormy = False
        self.weather = faults.CALM
        self.cuts.clear()
        for node in self.nodes.values():
            node.disk_slow_until = 0
            if node.core is None:
                node.start()
            elif node.paused is not None:
                node.resume()

    def _demand_progress(self) -> None:
        """Check for one leader.

        Within an election timeout, a write must reach every node, and each must answer a read.
        """
        leaders = [node for node in self.nodes.values() if node.core_now.role is Role.LEADER]
        must(len(leaders) == 1, f"{len(leaders)} leaders after the storm")
        entry = leaders[0].propose(b"at last")
        must(entry is not None, "a write is refused after the storm")
        members = leaders[0].core_now.configuration
        must(not members.joint, "a change of membership is not brought to its end after the storm")
        present = [self.nodes[name] for name in sorted(members.everybody)]
        asked = [(node, node.read()) for node in present]
        self.run_until(self.now + TIMEOUT_MS)
        for node in present:
            must(entry is not None and node.applied >= entry.index, f"{node.name} lags after the storm")
            must(not node.disk.hard.recovering, f"{node.name} is still fresh after the storm")
        must(
            all(read_id not in node.reads for node, read_id in asked),
            "a read is not answered after the storm",
        )
        self.checks.logs_match()
