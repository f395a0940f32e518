"""Collects health data from the nodes of other shards, by extending `features.health.exchange`."""

from ironkv.features.health.exchange import FactsExchange, FactsOfNode, FactsRound
from ironkv.modules.shards.node.messages import FactsReply, FactsRequest
from ironkv.modules.shards.node.shards import ShardNode, Shards
from ironkv.modules.shards.node.status import ShardStatus


class ShardFacts:
    """Asks the nodes of other shards for their facts, and answers their questions."""

    def __init__(self, exchange: FactsExchange, shards: Shards, status: ShardStatus) -> None:
        self._exchange = exchange
        self._shards = shards
        self._shard_status = status
        shards.began.subscribe(self._listen_to_shards)
        exchange.ask_others.provide(self._ask_shards)

    def _listen_to_shards(self, node: ShardNode) -> None:
        directory = node.directory
        directory.on(
            FactsRequest,
            lambda envelope, request: directory.send(
                [envelope.node], FactsReply(request.number, self._exchange.own_facts())
            ),
        )
        directory.on(FactsReply, lambda envelope, reply: self._exchange.on_answer(reply.number, reply.facts))

    def _ask_shards(self, gathering: FactsRound) -> None:
        node = self._shards.node
        if node is None:
            return
        gathered = gathering.gathered
        gathered.sharding = self._shard_status.stats()
        sharding = node.own.sharding
        directory = node.directory
        if node.history_check.reason:  # a stopped node hears nothing
            return
        for shard in sharding.map.shards:
            heard = directory.heard.get(shard.name)
            if shard is sharding.own or heard is None:
                continue
            offline = heard.heartbeat.offline if directory.fresh(shard.name) else ()
            nodes = gathered.other_shards[shard.name] = []
            for member in directory.members(shard):
                other = FactsOfNode(member.id, member.host, member.port)
                nodes.append(other)
                if member.id in offline:
                    other.why = "the leader of its shard cannot reach this node"
                else:
                    directory.send([member], FactsRequest(self._exchange.expect(gathering, other)))
