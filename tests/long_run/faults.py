"""Faults in which clients may get errors, and the slot moves that they meet.

The faults are kills, freezes, outages, a wrong MTU, a forgetful firewall, and slow or full disks.

A kill also ends any leak of its process. So the first node of each shard is killed only in the first quarter
of the run, and the first proxy never. That node is still frozen, and leads in its turn.
"""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import cycle
from random import Random
from typing import Final

from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.admin.local.background import BackgroundProgram
from ironkv.admin.local.nodes import LEADER
from ironkv.state.slot_ranges import format_slots, slots_in
from ironkv.state.slots import slot_of
from ironkv.testing import Node, NodeSet, wait_for
from tests.long_run.clients import LIMIT_S
from tests.long_run.deployment import Deployment, host_number
from tests.long_run.recording import DETAIL, FAULT, MOVE, Recorder
from tests.long_run.values import FEED_PREFIX
from tests.support.small_disk import fill_completely

KILL: Final = "kill"
FREEZE: Final = "freeze"
FULL_DISK: Final = "full disk"
OUTAGE: Final = "outage"
SLOW_DISKS: Final = "slow disks"
SYNC_MS: Final = (700, 2_000)
"""Range of the time that a slow disk takes for a sync. An election must outlast such syncs."""
WAITING_CLIENTS: Final = 8
"""Clients without a timeout that send a write in each half of the long outage."""
WRONG_MTU: Final = "wrong MTU"
FIREWALL: Final = "forgetful firewall"
FIREWALL_IDLE_S: Final = 30
"""Seconds after which the firewall forgets an idle connection."""
SLOTS_PER_MOVE: Final = 2048
CALM_MAX_S: Final = 15.0
"""Mean seconds between two faults. A run of a few minutes has less."""

Fault = Callable[[NodeSet, Node], None]
"""Gets a shard and its leader, and returns when the fault is over."""


class Faults:
    """The faults of one run. `wait_for_writes` returns once the clients have got further acknowledgements."""

    def __init__(
        self, deployment: Deployment, recorder: Recorder, chance: Random, wait_for_writes: Callable[[], None]
    ) -> None:
        self._deployment = deployment
        self._network = deployment.network
        self._recorder = recorder
        self._chance = chance
        self._wait_for_writes = wait_for_writes
        self._kills_all_until = 0.0

    def run(
        self, duration_s: float, cut_short: threading.Event, after_each: Callable[[], None] = lambda: None
    ) -> None:
        """Alternate between faults and calm. Raises NeverHappened if a shard does not recover."""
        deployment = self._deployment
        began = time.monotonic()
        self._kills_all_until = began + duration_s / 4
        calm_s = min(CALM_MAX_S, duration_s / 60)
        for name, fault in zip(cycle(deployment.shards), self._dealt()):
            if time.monotonic() > began + duration_s or cut_short.is_set():
                return
            self._inflict(fault, name)
            after_each()
            time.sleep(self._chance.uniform(0.5, 1.5) * calm_s)

    def cause_long_outage(self, duration_s: float) -> None:
        """Take the majority of one shard away for this time. Requests without a timeout must succeed."""
        name = self._chance.choice([*self._deployment.shards])
        self._inflict(partial(self._stop_for_long, duration_s), name)

    def slow_down_disks(self) -> None:
        """Make all disks slow. Each shard must serve writes, replace its leader, and take that node back."""
        for name in self._deployment.shards:
            self._inflict(self._kill_leader_on_slow_disks, name)

    def move_slots(self) -> None:
        """Move some slots to another shard, and wait until they have arrived. Raises NeverHappened."""
        self._start_move()
        self._wait_for_move()

    def _wait_for_move(self) -> None:
        wait_for(lambda: self._deployment.sharding_status().is_settled, "the move ends", LIMIT_S, 0.5)

    def fill_disks(self) -> None:
        """Fill the disk of each shard's leader for some seconds, and then all its disks."""
        for name in self._deployment.shards:
            self._inflict(self._fill_disk_of_leader, name)
            self._inflict(self._fill_all_disks, name)

    def _inflict(self, fault: Fault, name: str) -> None:
        deployment = self._deployment
        fault(deployment.shards[name], deployment.settle(name))
        deployment.settle(name)
        if len(deployment.shards) > 1:
            self._wait_for_move()

    def _dealt(self) -> Iterator[Fault]:
        """Yield all faults in a random order, again and again. So each quarter has the same mix."""
        deck = self._deck()
        while True:
            yield from self._chance.sample(deck, len(deck))

    def _deck(self) -> list[Fault]:
        return [
            self._kill_leader, self._kill_leader, self._kill_majority, self._kill_follower_for_long,
            self._freeze_leader, self._freeze_leader, self._freeze_follower,
            self._kill_proxy, self._freeze_proxy,
            self._stop_all_nodes, self._drop_large_packets_of_leader, self._forget_connections,
        ]  # fmt: skip

    def _begin(self, family: str, victims: Sequence[BackgroundProgram], leader: Node) -> None:
        """Record a fault. With shards, most faults hit a move that has just begun."""
        if len(self._deployment.shards) > 1 and self._chance.random() < 0.75:
            self._start_move()
            time.sleep(self._chance.uniform(0.0, 0.3))
        names = ", ".join(each.id + " (leader)" * (each is leader) for each in victims)
        self._recorder.event(FAULT, f"{family} of {names}", family=family, hits_leader=leader in victims)

    def _start_move(self) -> None:
        """Move slots from the larger shard to the smaller one, so that both keep about the same size."""
        target, *_, source = sorted(self._deployment.sharding_status().shards, key=lambda s: s.slot_count)
        movable = [slot for slot in slots_in(source.slots) if slot != slot_of(FEED_PREFIX.encode())]
        first = self._chance.randrange(len(movable) - SLOTS_PER_MOVE)
        slots = format_slots(sum(1 << slot for slot in movable[first : first + SLOTS_PER_MOVE]))
        with self._tolerating_errors(), self._deployment.first.follow_leader(LIMIT_S) as client:
            client.call("SHARDS", "MOVE", target.name, slots, repeatable=False)
            self._recorder.event(MOVE, f"{SLOTS_PER_MOVE} slots to {target.name}", slots=slots)

    @contextlib.contextmanager
    def _tolerating_errors(self) -> Iterator[None]:
        """Go on if a command fails. On a busy machine, an election may come at any time."""
        try:
            yield
        except (OSError, ErrorReply) as error:
            self._recorder.event(DETAIL, f"a command of the administrator has failed: {error}")

    def _hand_over(self, shard: NodeSet, leader: Node, successor: Node) -> Node:
        """Ask for another leader, and return the node that leads then."""
        if successor is not leader:
            with self._tolerating_errors(), leader.connect() as client:
                client.call("RAFT", "TRANSFER", successor.id)
        return shard.wait_for_leader(LIMIT_S)

    # -- kills

    @contextlib.contextmanager
    def _killed(self, victims: Sequence[BackgroundProgram], leader: Node) -> Iterator[None]:
        self._begin(KILL, victims, leader)
        for victim in victims:
            self._deployment.stop(victim)
        yield
        for victim in victims:
            self._deployment.start(victim)

    def _kill_leader(self, shard: NodeSet, leader: Node) -> None:
        spared, *others = shard.nodes
        if leader is spared:
            leader = self._hand_over(shard, leader, self._chance.choice(others))
        with self._killed([others[0] if leader is spared else leader], leader):
            time.sleep(self._chance.uniform(0.2, 3.0))

    def _kill_majority(self, shard: NodeSet, leader: Node) -> None:
        victims = shard.nodes[1:]
        if time.monotonic() < self._kills_all_until:
            victims = shard.nodes
        with self._killed(victims, leader):
            time.sleep(self._chance.uniform(0.2, 1.0))

    def _kill_follower_for_long(self, shard: NodeSet, leader: Node) -> None:
        """Keep a follower away until the others have trimmed their logs, so that it needs a snapshot."""
        victim = self._chance.choice([node for node in shard.nodes[1:] if node is not leader])
        with self._killed([victim], leader):
            time.sleep(15.0)
            for node in shard.followers(victim):
                with self._tolerating_errors(), node.connect() as client:
                    client.call("BGSAVE", "SCHEDULE")
            time.sleep(3.0)

    def _kill_proxy(self, shard: NodeSet, leader: Node) -> None:
        with self._killed(self._deployment.proxies[-1:], leader):
            time.sleep(self._chance.uniform(0.2, 3.0))

    # -- freezes

    def _freeze(self, victim: BackgroundProgram, leader: Node) -> None:
        self._begin(FREEZE, [victim], leader)
        victim.pause()
        time.sleep(self._chance.uniform(1.0, 8.0))
        victim.resume()

    def _freeze_leader(self, shard: NodeSet, leader: Node) -> None:
        self._freeze(leader, leader)

    def _freeze_follower(self, shard: NodeSet, leader: Node) -> None:
        self._freeze(self._chance.choice(shard.followers(leader)), leader)

    def _freeze_proxy(self, shard: NodeSet, leader: Node) -> None:
        self._freeze(self._deployment.proxies[-1], leader)

    # -- outages

    def _stop_all_nodes(self, shard: NodeSet, leader: Node) -> None:
        """Stop all nodes for longer than the failover timeout. The spared node is only frozen."""
        spared, *others = shard.nodes
        self._begin(OUTAGE, shard.nodes, leader)
        spared.pause()
        for node in others:
            self._deployment.stop(node)
        time.sleep(self._chance.uniform(15.0, 75.0))
        for node in others:
            self._deployment.start(node)
        spared.resume()

    def _stop_for_long(self, duration_s: float, shard: NodeSet, leader: Node) -> None:
        """Kill two nodes, and after half of the time the third one, which may be holding requests."""
        deployment = self._deployment
        *majority, last = self._chance.sample(shard.nodes, len(shard.nodes))
        text = f"{OUTAGE} of {duration_s:g} s, in whose first half {last.id} runs"
        with contextlib.ExitStack() as stack:
            clients = [
                stack.enter_context(self._connect_without_timeout()) for _ in range(WAITING_CLIENTS * 2)
            ]
            keys = {client: f"waiting:{self._chance.getrandbits(64)}" for client in clients}
            self._recorder.event(FAULT, text, family=OUTAGE, hits_leader=leader in majority)
            for victims, senders in ((majority, clients[::2]), ([last], clients[1::2])):
                for node in victims:
                    deployment.stop(node)
                for client in senders:
                    client.send(["INCR", keys[client]])
                time.sleep(duration_s / 2)
            for node in shard.nodes:
                deployment.start(node)
            for client, key in keys.items():
                replies = [client.read(), *client.pipeline([["GETDEL", key]])]
                if replies != [1, b"1"]:
                    self._recorder.violation(f"an INCR that has waited, and a GETDEL, have got {replies}")

    def _connect_without_timeout(self) -> Client:
        """Connect to the first proxy, which no fault hits. Only a stuck cluster reaches the timeout."""
        endpoint = self._deployment.proxy_endpoints[0]._replace(timeout_s=LIMIT_S)
        return endpoint.connect(self._deployment.operator)

    # -- networks

    def _drop_large_packets_of_leader(self, shard: NodeSet, leader: Node) -> None:
        """Let only the leader's heartbeats through. Another node must lead while the fault lasts."""
        self._begin(WRONG_MTU, [leader], leader)
        for follower in shard.followers(leader):
            self._network.drop_large_packets(host_number(leader.id), host_number(follower.id))

        def is_replaced() -> bool:
            facts = (follower.facts() for follower in shard.followers(leader))
            return any(each is not None and each.role == LEADER for each in facts)

        wait_for(is_replaced, f"another node than {leader.id} leads", LIMIT_S, 0.5)
        self._wait_for_writes()
        self._network.heal()

    def _forget_connections(self, shard: NodeSet, leader: Node) -> None:
        """Start firewalls that know none of the open connections. Writes must succeed behind them."""
        self._begin(FIREWALL, shard.nodes, leader)
        hosts = [host_number(node.id) for node in shard.nodes]
        for host in hosts:
            self._network.start_firewall(host, FIREWALL_IDLE_S, spares_clients=False)
        time.sleep(1.5 * FIREWALL_IDLE_S)
        self._wait_for_writes()
        for host in hosts:
            self._network.stop_firewall(host)

    # -- disks

    def _kill_leader_on_slow_disks(self, shard: NodeSet, leader: Node) -> None:
        deployment = self._deployment
        sync_ms = self._chance.randint(*SYNC_MS)
        self._recorder.event(FAULT, f"each sync takes {sync_ms} ms on all disks", family=SLOW_DISKS)
        with deployment.slow_disks(sync_ms):
            self._wait_for_writes()
            leader = shard.wait_for_leader(LIMIT_S)
            with self._killed([leader], leader):
                shard.wait_for_leader(LIMIT_S)
                self._wait_for_writes()
            wait_for(partial(_knows_leader, leader, shard), f"{leader.id} has started again", LIMIT_S, 0.5)

    def _fill(self, victims: Sequence[Node], leader: Node) -> None:
        self._begin(FULL_DISK, victims, leader)
        fillers = [fill_completely(self._deployment.disk_of(node)) for node in victims]
        time.sleep(self._chance.uniform(3.0, 10.0))
        for filler in fillers:
            filler.unlink()

    def _fill_disk_of_leader(self, shard: NodeSet, leader: Node) -> None:
        self._fill([leader], leader)

    def _fill_all_disks(self, shard: NodeSet, leader: Node) -> None:
        self._fill(shard.nodes, leader)


def _knows_leader(node: Node, shard: NodeSet) -> bool:
    facts = node.facts()
    return facts is not None and any(facts.all.get("raft_leader") == each.id for each in shard.nodes)
