"""The commands of the scenario files: they control a few Raft cores and their network step by step.

Nothing happens without a command. Messages stay in the network until they are delivered. Time stands still
until `wait`. A disk that is held finishes its write only when it is released. Commands name nodes by their
numbers.

The election timeout is 100 ms, and the heartbeat interval 20 ms. Timeouts are not random: node 1 always waits
for 106.25 ms, node 2 for 118.75, node 3 for 131.25 …, so node 1 is the first candidate.

In traces, `recovering` marks a node that has an empty directory and has not caught up yet.
"""

import random
from collections.abc import Iterable
from dataclasses import replace
from math import inf

import msgspec

from ironkv.errors import FatalError, NotAvailable
from ironkv.raft import messages as raft_messages
from ironkv.raft.config import HardState, RaftConfig
from ironkv.raft.configuration import Configuration
from ironkv.raft.core import RaftCore
from ironkv.raft.messages import Append, Entry, EntryKind, Message, Role, WriteId
from tests.sim import describe
from tests.sim.disk import Disk
from tests.sim.node import JOINED

TIMEOUT_MS = 100.0
HEARTBEAT_MS = 20.0


class Fixed(random.Random):
    """A random generator that always returns the same place between the limits."""

    place = 0.5

    def uniform(self, a: float, b: float) -> float:
        return a + (b - a) * self.place

    def getrandbits(self, k: int) -> int:
        return 0


class Node:
    """One core with its disk, running or not."""

    def __init__(self, name: str, config: RaftConfig) -> None:
        self.name = name
        self.config = replace(config, incarnation=100 * int(name[1:]))
        self.disk = Disk()
        self.disk_held = False
        self.paused: list[Message] | None = None
        self.busy_since: float | None = None
        """Time at which a command blocked the event loop.

        Meanwhile the kernel answers probes (peers.probes).
        """
        self.random = Fixed()
        self.random.place = int(name[1:]) / 8 - 1 / 16
        self.core: RaftCore | None = None
        self.applied: list[Entry] = []
        self.snapshot = (0, 0)
        """(index, term) of the state on disk. Entries up to this index are not applied again."""
        self.members = Configuration(config.voters)
        """The configuration in the snapshot."""
        self.wiped = False
        self.hurry_at = inf

    def start(self, now: float) -> None:
        self.applied = []
        index, term = self.snapshot
        if index > self.disk.last_index or (index and self.disk.term(index) != term):
            self.disk.reset(index, term)
        self.core = RaftCore(
            self.config,
            self.disk.hard,
            self.disk,
            self.random,
            now,
            index,
            self.disk.members((index, self.members)),
        )
        self.core.found(float("inf"))  # the rules for empty nodes must hold even if each is told to found

    def wipe(self, joined: Configuration | None) -> None:
        self.disk = Disk()
        self.disk.hard = HardState(recovering=True)
        self.config = replace(self.config, incarnation=self.config.incarnation + 1)
        self.snapshot = (0, 0)
        self.wiped = True
        cluster_id = self.members.cluster_id  # the log of a scenario does not contain it
        self.members = joined or Configuration(self.config.voters, cluster_id=cluster_id)


class World:
    def __init__(self) -> None:
        self.now = 0.0
        self.nodes: dict[str, Node] = {}
        self.network: list[Message] = []
        self.cuts: set[tuple[str, str]] = set()
        self.held: set[tuple[str, str]] = set()
        self.trace: list[str] = []
        self.options: dict[str, object] = {}

    def run(self, line: str) -> list[str]:
        """Run one command and return the lines that it leaves in the trace."""
        self.trace = []
        words = line.split("#")[0].split()
        if words:
            quietly = words[0] == "quietly"
            name, *args = words[quietly:]
            try:
                getattr(self, f"do_{name}")(*args)
            except NotAvailable as error:
                self.tell(f"refused: {error}")
            except FatalError as error:
                self.tell(f"fault: {error}")
            if quietly:
                self.trace = []
        return self.trace

    def tell(self, line: str) -> None:
        self.trace.append(line)

    def node(self, number: str) -> Node:
        return self.nodes[f"n{number}"]

    def core(self, number: str) -> RaftCore:
        core = self.node(number).core
        assert core is not None, f"n{number} is down"
        return core

    def running(self) -> Iterable[tuple[Node, RaftCore]]:
        return [
            (node, node.core) for node in self.nodes.values() if node.core is not None and node.paused is None
        ]

    # -- setup ----------------------------------------------------------------------------------

    def do_config(self, *options: str) -> None:
        """config append_bytes=100 …: change settings of all nodes, before `cluster`."""
        for option in options:
            name, value = option.split("=")
            self.options[name] = int(value)

    def do_cluster(self, size: str, *options: str) -> None:
        """cluster 3 [leader=1] [recovering] [down]: create nodes that have never run, and elect the leader.

        Without `recovering`, the nodes are not recovering: each is certain that it has promised nothing.
        Their cluster has an id, so that the first leader logs none.
        """
        names = [f"n{number + 1}" for number in range(int(size))]
        for name in names:
            config = RaftConfig(name, frozenset(names), HEARTBEAT_MS, TIMEOUT_MS, **self.options)  # type: ignore[arg-type]
            self.nodes[name] = node = Node(name, config)
            node.disk.hard = HardState(recovering="recovering" in options)
            if not node.disk.hard.recovering:
                node.members = replace(node.members, cluster_id=1)
        if "down" in options:
            return
        self.do_start()
        for option in set(options) - {"recovering"}:
            self.do_elect(option.removeprefix("leader="))
            self.trace = []

    def do_journal(self, number: str, *words: str) -> None:
        """journal 1 terms=1,1,2 [term=3] [vote=2] [commit=1] [base=1]: write a stopped node's journal.

        With `base`, there is a snapshot at this index, and the entries up to it are compacted away.
        """
        disk = self.node(number).disk
        given = dict(word.split("=") for word in words)
        terms = [int(term) for term in given.get("terms", "").split(",") if term]
        base = int(given.get("base", 0))
        disk.log = [Entry(i + 1, term, EntryKind.BATCH, f"t{term}".encode()) for i, term in enumerate(terms)]
        disk.compact(base)
        self.node(number).snapshot = (base, disk.base_term)
        term = int(given.get("term", max(terms, default=0)))
        disk.hard = HardState(
            term, f"n{given['vote']}" if "vote" in given else None, int(given.get("commit", 0))
        )

    def do_start(self, *numbers: str) -> None:
        """start 1 2: start nodes from the state on their disks."""
        for number in numbers or [name[1:] for name in self.nodes]:
            self.node(number).start(self.now)
            self._introduce(self.node(number))
            if self.node(number).wiped:
                self.node(number).wiped = False
                for other in self.nodes:
                    if self.nodes[other].core is not None and other != f"n{number}":
                        self.do_incarnation(other[1:], number)

    def _introduce(self, node: Node) -> None:
        """Exchange incarnations between a node that starts and all running nodes."""
        for other in self.nodes.values():
            if other is not node and other.core is not None and node.core is not None:
                node.core.peer_met(other.name, other.config.incarnation, self.now)
                if not node.wiped:
                    other.core.peer_met(node.name, node.config.incarnation, self.now)

    def do_restart(self, number: str) -> None:
        self.do_start(number)

    def do_crash(self, number: str) -> None:
        """crash 1: stop a node; it loses everything that is not on its disk."""
        node = self.node(number)
        node.disk.crash()
        node.core = node.busy_since = None
        node.disk_held = False

    def do_wipe(self, number: str, *options: str) -> None:
        """wipe 1 [joins]: crash a node and delete its directory. Messages in flight to it are lost.

        `start` then runs it with its old settings or, with `joins`, as a node that joins the cluster,
        and that has learned the voters from the leader.
        """
        self.do_crash(number)
        joined = None
        if "joins" in options:
            cores = [node.core for node in self.nodes.values() if node.core is not None]
            [leader] = [core for core in cores if core.role is Role.LEADER]
            joined = replace(JOINED, voters=leader.configuration.voters)
        self.node(number).wipe(joined)
        self.network = [m for m in self.network if m.to != f"n{number}"]

    def do_incarnation(self, number: str, peer: str) -> None:
        """reborn 1 2: tell node 1 of the new incarnation of node 2, and drop messages of the stale one.

        `start 2` does this for all nodes.
        """
        name = f"n{number}"
        gone = f"n{peer}"
        self.network = [m for m in self.network if (m.sender, m.to) != (gone, name)]
        self.core(number).peer_met(gone, self.node(peer).config.incarnation, self.now)

    def do_hear(self, number: str) -> None:
        """hear 2: tell node 2 that a peer belongs to an existing cluster."""
        self.core(number).cluster_exists(self.now)

    def do_elect(self, number: str) -> None:
        """elect 1: wait until the election timeout of node 1 ends, and settle."""
        self.do_wait(str(round(self.core(number).next_wakeup() - self.now + 0.5)))
        assert self.core(number).role is Role.LEADER, "somebody else was elected"

    # -- members ----------------------------------------------------------------------------------

    def do_join(self, number: str) -> None:
        """join 4: start a node that has an empty directory and knows no cluster."""
        config = RaftConfig(f"n{number}", frozenset(), HEARTBEAT_MS, TIMEOUT_MS, **self.options)  # type: ignore[arg-type]
        self.nodes[config.node_id] = node = Node(config.node_id, config)
        node.disk.hard = HardState(recovering=True)
        self.do_start(number)

    def do_add(self, number: str, *nodes: str) -> None:
        """add 1 4: make node 4 a learner; node 1 is the leader."""
        core = self.core(number)
        wanted = core.configuration
        for node in nodes:
            wanted = wanted.with_learner(f"n{node}")
        core.change(wanted, self.now)
        self._collect()

    def do_promote(self, number: str, *nodes: str) -> None:
        """promote 1 4 5: give learners a vote; node 1 is the leader."""
        core = self.core(number)
        wanted = core.configuration
        for node in nodes:
            wanted = wanted.promoted(f"n{node}")
        core.change(wanted, self.now)
        self._collect()

    def do_remove(self, number: str, *nodes: str) -> None:
        """remove 1 2: remove node 2 from the cluster; node 1 is the leader."""
        core = self.core(number)
        wanted = core.configuration
        for node in nodes:
            wanted = wanted.without(f"n{node}")
        core.change(wanted, self.now)
        self._collect()

    def do_members(self, *numbers: str) -> None:
        """members [1 …]: show the members of the cluster as each node sees them."""
        for number in numbers or [name[1:] for name, node in self.nodes.items() if node.core is not None]:
            self.tell(f"n{number} {describe.members(self.core(number).configuration)}")

    # -- the network ------------------------------------------------------------------------------

    def _pairs(self, words: tuple[str, ...]) -> list[tuple[str, str]]:
        """Return pairs of sender and receiver: `1 | 2 3` for both directions, `1 > 2 3` for one."""
        sign = "|" if "|" in words else ">"
        left = [f"n{number}" for number in words[: words.index(sign)]]
        right = [f"n{number}" for number in words[words.index(sign) + 1 :]]
        pairs = [(a, b) for a in left for b in right]
        return pairs + [(b, a) for a, b in pairs] if sign == "|" else pairs

    def do_cut(self, *words: str) -> None:
        """cut 1 | 2 3: drop all messages in both directions; `1 > 2`: only those from 1 to 2."""
        self.cuts.update(self._pairs(words))

    def do_heal(self) -> None:
        self.cuts.clear()

    def do_hold(self, *words: str) -> None:
        """hold 1 > 2: keep messages in the network until `release`."""
        self.held.update(self._pairs(words))

    def do_release(self) -> None:
        self.held.clear()
        self.do_settle()

    def do_lost(self, number: str, peer: str) -> None:
        """lost 2 1: tell node 2 that its connection to node 1 is broken."""
        self.core(number).peer_lost(f"n{peer}", self.now)

    def do_back(self, number: str, peer: str) -> None:
        self.core(number).peer_back(f"n{peer}", self.now)

    def do_inject(self, kind: str, *words: str) -> None:
        """inject Append sender=n2 to=n1 term=1 …: deliver a forged message. Omitted fields are 0."""
        given = dict(word.split("=") for word in words)
        values: dict[str, object] = {}
        shape = getattr(raft_messages, kind)
        for field in msgspec.structs.fields(shape):
            word = given.get(field.name, "0")
            if field.name == "entries":
                names = [name.split(".") for name in word.split(",") if name != "0"]
                values["entries"] = tuple(Entry(int(i), int(t), EntryKind.BATCH, b"new") for i, t in names)
            elif field.name in ("sender", "to"):
                values[field.name] = word
            else:
                values[field.name] = int(word) if word != "none" else None
        self.network.append(shape(**values))
        self.do_settle()

    def _collect(self) -> bool:
        """Do everything that the cores ask for. Return whether there was anything."""
        busy = False
        for node, core in self.running():
            while (ready := core.ready(self.now)) is not None:
                busy = True
                node.hurry_at = ready.hurry_at
                self.network.extend(ready.messages)
                if ready.persist is not None:
                    node.disk.begin(ready.persist)
                    if not node.disk_held:
                        self._finish_write(node)
                for entry in ready.committed:
                    node.applied.append(entry)
                    self.tell(f"{node.name} applies {describe.entry(entry)}")
                for grant in ready.reads:
                    self.tell(
                        f"{node.name} read {grant.read_id} "
                        + ("refused" if grant.index is None else f"granted at {grant.index}")
                    )
        return busy

    def _finish_write(self, node: Node) -> None:
        persist = node.disk.finish()
        vote = f" vote={persist.voted_for}" if persist.voted_for else ""
        if persist.recovering:
            vote += " recovering"
        if persist.reset is not None:
            vote += " reset={}.{}".format(*persist.reset)
        written = f" {describe.entries(persist.entries)}" if persist.entries else ""
        self.tell(f"{node.name} disk term={persist.term}{vote}{written}")
        if node.core is not None:
            node.core.persisted(persist.mark, self.now)

    def _deliver(self, message: Message) -> None:
        line = f"{message.sender} → {message.to} {describe.message(message)}"
        node = self.nodes.get(message.to)
        if (message.sender, message.to) in self.cuts or node is None or node.core is None:
            self.tell(f"{line}   (lost)")
        elif node.paused is not None:
            node.paused.append(message)
        else:
            self.tell(line)
            node.core.step(message, self.now)

    def do_settle(self, maximum: str = "1000") -> None:
        """settle [n]: deliver messages in the order of sending until none is left, but at most n."""
        left = int(maximum)
        while True:
            busy = self._collect()
            message = next((m for m in self.network if (m.sender, m.to) not in self.held), None)
            if message is None and busy:
                continue
            if message is None or left == 0:
                return
            left -= 1
            self.network.remove(message)
            self._deliver(message)

    def do_deliver(self, number: str, peer: str, maximum: str = "1") -> None:
        """deliver 1 2 [n]: deliver the n oldest messages (default: 1) from 1 to 2, held or not."""
        found = [m for m in self.network if (m.sender, m.to) == (f"n{number}", f"n{peer}")]
        for message in found[: int(maximum)]:
            self.network.remove(message)
            self._deliver(message)
            self._collect()

    def do_repeat(self, number: str, peer: str) -> None:
        """repeat 1 2: duplicate the messages in flight from 1 to 2."""
        self.network += [m for m in self.network if (m.sender, m.to) == (f"n{number}", f"n{peer}")]

    # -- the disk ---------------------------------------------------------------------------------

    def do_disk(self, number: str, what: str) -> None:
        """disk 1 hold: delay writes; disk 1 sync: finish the current write; disk 1 release: end the delay."""
        node = self.node(number)
        node.disk_held = what != "release"
        if what != "hold" and node.disk.writing is not None:
            self._finish_write(node)
            self._collect()

    def do_report(self, number: str, *words: str) -> None:
        """report 1 serial=3 term=1 last_index=2: report a write as durable that may not exist."""
        given = {name: int(value) for name, value in (word.split("=") for word in words)}
        self.core(number).persisted(WriteId(**given), self.now)
        self._collect()

    # -- snapshots --------------------------------------------------------------------------------

    def do_compact(self, number: str, index: str) -> None:
        """compact 1 5: store a snapshot of the state at entry 5, and delete the entries up to it."""
        node = self.node(number)
        node.snapshot = (int(index), node.disk.term(int(index)))
        for at, members in node.disk.members((0, node.members)):
            if at <= int(index):
                node.members = members
        node.disk.compact(int(index))

    def do_install(self, number: str, snapshot: str, of: str = "") -> None:
        """install 2 5.1 [1]: install on node 2 a snapshot of node 1 that ends with entry 5 of term 1."""
        node = self.node(number)
        index, term = (int(part) for part in snapshot.split("."))
        members = self.node(of).members if of else None
        installed = self.core(number).install(index, term, self.now, members)
        if installed:
            node.members = members or node.members
            node.snapshot = (index, term)
        self.tell(f"n{number} {'goes on from' if installed else 'has no need of'} snapshot {snapshot}")

    def do_needs_snapshot(self, number: str) -> None:
        """needs_snapshot 1: show the followers that need a snapshot, and how far compaction may go."""
        core = self.core(number)
        whom = " ".join(core.needs_snapshot()) or "nobody"
        lowest = core.lowest_match(self.now)
        self.tell(f"n{number} needs_snapshot: {whom}; lowest={lowest}")

    # -- time -------------------------------------------------------------------------------------

    def do_wait(self, ms: str) -> None:
        """wait 50: advance the time by 50 ms and run all timers; messages take no time."""
        until = self.now + float(ms)
        self.do_settle()
        for _ in range(10_000):
            due = min((core.next_wakeup() for _, core in self.running()), default=until)
            if due > until:
                self.now = until
                return
            self.now = max(self.now, due)
            for node, _ in self.running():
                self._tick(node)
            self.do_settle()
        raise AssertionError("time does not pass: a node is due again and again")

    def do_sleep(self, ms: str) -> None:
        """sleep 50: advance the time by 50 ms without running timers."""
        self.now += float(ms)

    def do_tick(self, number: str) -> None:
        self._tick(self.node(number))
        self._collect()

    def _tick(self, node: Node) -> None:
        """Run a node's timer. Like `Driver.timer`, probe silent peers first."""
        core = node.core
        name = node.name
        assert core is not None, f"{name} is down"
        for peer in core.silent(self.now):
            cut = {(name, peer), (peer, name)} & self.cuts
            if peer in self.nodes and self.nodes[peer].busy_since is not None and not cut:
                core.alive(peer, self.now)
        core.tick(self.now)

    def do_busy(self, *numbers: str) -> None:
        """busy 1: block the event loop of node 1 with a long command; messages to it wait."""
        for number in numbers:
            self.do_pause(number)
            self.node(number).busy_since = self.now

    def do_free(self, number: str) -> None:
        """free 1: finish the long command.

        The timer runs before the sockets are read, which is the worse order.
        """
        node = self.node(number)
        assert node.busy_since is not None
        since = node.busy_since
        node.busy_since = None
        self.do_resume(number)
        self.core(number).resumed(self.now - since, self.now)
        self.do_tick(number)

    def do_pause(self, number: str) -> None:
        """pause 1: stop the process; messages to it wait."""
        self.node(number).paused = []

    def do_resume(self, number: str) -> None:
        node = self.node(number)
        assert node.paused is not None
        waiting = node.paused
        node.paused = None
        self.network = waiting + self.network

    # -- clients ----------------------------------------------------------------------------------

    def do_propose(self, number: str, *values: str) -> None:
        """propose 1 a b: propose two entries."""
        for value in values:
            entry = self.core(number).propose(value.encode())
            self.tell(f"n{number} proposes {describe.entry(entry)}")

    def do_fill(self, number: str, count: str, size: str) -> None:
        """fill 1 100 1000: propose 100 entries of 1000 bytes."""
        for _ in range(int(count)):
            self.core(number).propose(b"x" * int(size))

    def do_write(self, number: str, *values: str) -> None:
        """write 1 a b: propose entries, settle, and wait until the leader has sent the commit index."""
        self.do_propose(number, *values)
        self.do_wait("5")

    def do_read(self, number: str, read_id: str) -> None:
        self.core(number).read(int(read_id), self.now)
        self._collect()

    def do_idle(self, *numbers: str) -> None:
        """idle 2 3: let nodes serve no clients."""
        for number in numbers:
            self.core(number).set_idle(True)

    def do_connect(self, number: str) -> None:
        """connect 2: give node 2 a client."""
        self.core(number).set_idle(False)

    def do_hurry(self, number: str) -> None:
        """hurry 1: run the timer that node 1 has set for a late commit."""
        assert self.node(number).hurry_at < inf, "it has set no such timer"
        self.core(number).hurry()

    def do_lease(self, number: str) -> None:
        """lease 1: show whether the lease of node 1 holds."""
        self.tell(
            f"n{number} lease {'holds' if self.core(number).has_valid_lease(self.now) else 'does not hold'}"
        )

    def do_transfer(self, number: str, *target: str) -> None:
        self.core(number).transfer(f"n{target[0]}" if target else None, self.now)
        self._collect()

    # -- state ------------------------------------------------------------------------------------

    def do_status(self, *numbers: str) -> None:
        """status [1 …]: show one line for each node."""
        for number in numbers or [name[1:] for name in self.nodes]:
            node = self.node(number)
            core = node.core
            if core is None:
                self.tell(f"{node.name} down")
                continue
            role = core.role.name.lower() + (
                f"({core.leader})" if core.role is Role.FOLLOWER and core.leader else ""
            )
            self.tell(
                f"{node.name} {role:12} term={core.term} last={core.last_index} durable={core.durable_index} "
                f"commit={core.commit} applied={len(node.applied)}{' recovering' if core.recovering else ''}"
            )

    def do_log(self, *numbers: str) -> None:
        """log [1 …]: show each log as index.term; that on the disk if the node is down."""
        for number in numbers or [name[1:] for name in self.nodes]:
            node = self.node(number)
            held: Iterable[Entry] = node.disk.log
            if node.core is not None:
                log = node.core._log
                first = log.first_index
                held = log.slice(first, log.last_index, 1 << 30) if log.last_index >= first else ()
                if held and held[-1].index < log.last_index:
                    held = [*held, *log.slice(held[-1].index + 1, log.last_index, 1 << 30)]
            self.tell(f"{node.name} {describe.entries(tuple(held))}")

    def do_flow(self, number: str) -> None:
        """flow 1: show the leader's view of its followers."""
        needs_snapshot = self.core(number).needs_snapshot()
        for peer, progress in self.core(number).followers.items():
            self.tell(
                f"{peer} {progress.flow.name.lower()} match={progress.match} next={progress.next} "
                f"flight={progress.flight_messages}/{progress.flight_bytes}"
                f"{' lost' if progress.lost else ''}{' needs_snapshot' if peer in needs_snapshot else ''}"
            )

    def do_network(self) -> None:
        """network: show the messages in flight."""
        for message in self.network:
            self.tell(f"{message.sender} → {message.to} {describe.message(message)}")

    def do_count(self, number: str, peer: str) -> None:
        """count 1 2: count the messages in flight from 1 to 2, and their entries."""
        found = [m for m in self.network if (m.sender, m.to) == (f"n{number}", f"n{peer}")]
        entries = sum(len(m.entries) for m in found if isinstance(m, Append))
        self.tell(f"n{number} → n{peer}: {len(found)} messages, {entries} entries")
