"""Connects sharding to a node: creates its components, and hooks them into the core's features."""

from functools import partial
from typing import Any

from ironkv.features.forwarding.follower import ReplicaForwarding
from ironkv.features.pause import AllPaused
from ironkv.features.transactions.queue import TransactionQueue
from ironkv.modules.shards.node.access_report import AccessReport
from ironkv.modules.shards.node.facts import ShardFacts
from ironkv.modules.shards.node.gate import SlotGate
from ironkv.modules.shards.node.growth_check import GrowthCheck
from ironkv.modules.shards.node.growth_gate import GrowthGate
from ironkv.modules.shards.node.map_report import map_report
from ironkv.modules.shards.node.shards import Neighbours, Shards
from ironkv.modules.shards.node.status import ShardStatus
from ironkv.modules.shards.node.unjoined import Unjoined
from ironkv.node.features import Features
from ironkv.node.module_part import ModulePart, ModuleParts
from ironkv.server.server import Server


class ShardsPart(ModulePart):
    """What every node has of shards. `Shards` builds the rest once the cluster is one."""

    gates = frozendict(
        {
            Unjoined: AllPaused,  # CLUSTERDOWN
            SlotGate: AllPaused,  # CROSSSLOT, MOVED; waits, then TRYAGAIN
            GrowthGate: TransactionQueue,  # counts what shards would refuse
        }
    )
    # A change of users, functions or encoding limits goes to the first shard.
    wrappers = frozendict({Shards: ReplicaForwarding})

    def __init__(self, server: Server, features: Features, earlier: ModuleParts) -> None:
        authorizer = features.authorizer
        neighbours = Neighbours(
            features.transactions,
            features.blocking,
            features.tracking,
            features.pubsub,
            features.config,
            authorizer.accounts,
            authorizer.stale_logins,
            features.user_saving,
        )
        self.shards = Shards(server, neighbours)
        self.growth_check = GrowthCheck(server, authorizer, features.scripts.runner, self.shards.unjoined)
        self.access_report = AccessReport(server, authorizer.accounts)
        self.shard_status = ShardStatus(server, self.shards)
        self.shard_facts = ShardFacts(features.facts, self.shards, self.shard_status)
        features.topology.own_views.provide(self.shard_status.views)
        features.session_commands.map_report.provide(partial(map_report, server.group, self.shards.unjoined))

    def stats(self) -> dict[str, Any]:
        shards = self.shard_status.stats()
        return {"shards": shards} if shards else {}

    async def close(self) -> None:
        await self.shards.close()
