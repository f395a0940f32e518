"""The kills and freezes of the long run, with partitions and restarts of a proxy instead of full disks."""

import contextlib
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Final

from ironkv.admin.client.connection import Client
from ironkv.testing import Node, NodeSet
from tests.long_run.deployment import Deployment, host_number
from tests.long_run.faults import Fault, Faults
from tests.long_run.recording import NOTE, Recorder
from tests.partitions.applications import PREFIX, Caller

WORKERS: Final = 5


class PartitionFaults(Faults):
    """The faults of one run. `connect` connects to the first proxy, which no fault hits."""

    def __init__(
        self,
        deployment: Deployment,
        recorder: Recorder,
        chance: Random,
        wait_for_writes: Callable[[], None],
        connect: Callable[[], Client],
    ) -> None:
        super().__init__(deployment, recorder, chance, wait_for_writes)
        self._connect = connect

    def _deck(self) -> list[Fault]:
        return [
            self._kill_leader, self._kill_majority, self._kill_follower_for_long, self._kill_all_nodes,
            self._freeze_leader, self._freeze_follower,
            self._kill_leader, self._terminate_leader, self._transfer_lead,
            self._kill_proxy, self._freeze_proxy, self._restart_proxy,
            self._cut_leader_from_peers, self._cut_leader_from_all, self._cut_leader_from_proxies,
            self._cut_one_direction, self._cut_one_link, self._cut_at_random,
        ]  # fmt: skip

    def _terminate_leader(self, shard: NodeSet, leader: Node) -> None:
        spared, *others = shard.nodes
        if leader is spared:
            leader = self._hand_over(shard, leader, self._chance.choice(others))
        victim = others[0] if leader is spared else leader
        self._begin("restart", [victim], leader)
        self._deployment.stop(victim, signal.SIGTERM)
        self._deployment.start(victim)

    def _transfer_lead(self, shard: NodeSet, leader: Node) -> None:
        self._begin("transfer", [leader], leader)
        self._hand_over(shard, leader, self._chance.choice(shard.followers(leader)))

    def _restart_proxy(self, shard: NodeSet, leader: Node) -> None:
        proxy = self._deployment.proxies[-1]
        self._begin("restart", [proxy], leader)
        self._deployment.stop(proxy, signal.SIGTERM)
        self._deployment.start(proxy)

    def _kill_all_nodes(self, shard: NodeSet, leader: Node) -> None:
        """Kill all nodes, and let blocked workers leave meanwhile. They must take no job afterwards.

        In any other fault, a leader might pop a job just before it learns that the worker has left.
        """
        deployment = self._deployment
        key = f"{PREFIX}abandoned:{self._chance.getrandbits(64)}"
        is_pushed = False
        with self._tolerating_errors(), contextlib.ExitStack() as stack:
            producer, *workers = (stack.enter_context(self._connect()) for _ in range(1 + WORKERS))
            for worker in workers:
                worker.send(["BLPOP", key, 0])
            time.sleep(0.5)
            with self._killed(deployment.nodes, leader):
                for worker in workers:
                    worker.close()
                time.sleep(1.0)
                with self._tolerating_errors():  # the nodes must start again in any case
                    producer.send(["RPUSH", key, *range(WORKERS)])
            is_pushed = producer.read() == WORKERS
        for name in deployment.shards:
            deployment.settle(name)
        if not is_pushed:
            return
        with contextlib.closing(Caller(self._connect, self._chance)) as caller:
            left = caller.insist(["LLEN", key])
        if left == WORKERS:
            self._recorder.event(NOTE, "workers that had left have taken no job")
        else:
            self._recorder.violation(f"workers that had left have taken {WORKERS - left} jobs of {key}")

    # -- partitions

    @contextlib.contextmanager
    def _partition(self, kind: str, victims: Sequence[Node], leader: Node) -> Iterator[None]:
        """Let the block drop packets, and heal the network some seconds later."""
        self._begin(f"partition ({kind})", victims, leader)
        yield
        time.sleep(self._chance.uniform(1.0, 14.0))
        self._network.heal()

    def _drop(self, sender: Node, receiver: Node) -> None:
        self._network.cut(host_number(sender.id), host_number(receiver.id))

    def _separate(self, node: Node, others: Sequence[Node]) -> None:
        for other in others:
            if other is not node:
                self._drop(node, other)
                self._drop(other, node)

    def _cut_leader_from_peers(self, shard: NodeSet, leader: Node) -> None:
        """Take the leader's majority away. The proxies and the other shards still reach the leader."""
        with self._partition("from its peers", [leader], leader):
            self._separate(leader, shard.nodes)

    def _cut_leader_from_all(self, shard: NodeSet, leader: Node) -> None:
        with self._partition("from all", [leader], leader):
            self._network.cut_from_clients(host_number(leader.id))
            self._separate(leader, self._deployment.nodes)

    def _cut_leader_from_proxies(self, shard: NodeSet, leader: Node) -> None:
        """Drop the leader's replies. The leader keeps its majority, and runs the requests that reach it."""
        with self._partition("from the proxies", [leader], leader):
            self._network.cut_from_clients(host_number(leader.id))

    def _cut_one_direction(self, shard: NodeSet, leader: Node) -> None:
        is_deaf = self._chance.random() < 0.5
        with self._partition("one direction", [leader], leader):
            for follower in shard.followers(leader):
                if is_deaf:
                    self._drop(follower, leader)
                else:
                    self._drop(leader, follower)

    def _cut_one_link(self, shard: NodeSet, leader: Node) -> None:
        follower = self._chance.choice(shard.followers(leader))
        with self._partition("one link", [leader, follower], leader):
            self._separate(leader, [follower])

    def _cut_at_random(self, shard: NodeSet, leader: Node) -> None:
        """Divide all nodes in two parts. With shards, the parts are often the two shards."""
        nodes = self._deployment.nodes
        some = self._chance.sample(nodes, len(nodes) // 2)
        if len(self._deployment.shards) > 1 and self._chance.random() < 0.5:
            some = [*shard.nodes]
        with self._partition("two parts", some, leader):
            for node in some:
                self._separate(node, [other for other in nodes if other not in some])
