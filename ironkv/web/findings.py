"""Runs the health checks of `ironkv doctor` inside a node, for the console, /health and the alerts.

A *finding* is the result of one check, such as a warning about disk space. A *verdict* is the list of
findings for the whole cluster. The node's event loop only collects INFO and the settings from all nodes
(`features.health.exchange`). The HTTP thread then runs the checks, so they do not delay clients.
"""

import asyncio
import json
from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ironkv.admin.client.shard_status import ShardingStatus
from ironkv.admin.diagnosis.cpu_checks import busiest
from ironkv.admin.diagnosis.findings import Finding, Level, worst, worst_first
from ironkv.admin.diagnosis.health_checks import AllShards
from ironkv.admin.diagnosis.judgment import ClusterFacts, judge, judge_alone
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.admin.diagnosis.proxy_checks import ProxyStatus, proxies_of
from ironkv.features.health.exchange import ANSWER_S, FactsOfNode, GatheredFacts
from ironkv.system import clock
from ironkv.web.node_api import Busy

if TYPE_CHECKING:
    from ironkv.web.node_api import AskNode, NodeApi

FRESH_S: Final = 1.0
"""Seconds for which a verdict is cached, so that frequent HTTP requests do not flood the other nodes."""


class HealthVerdict(NamedTuple):
    """Result of one run of the health checks on the whole cluster."""

    findings: list[Finding]
    """Findings above the level FINE, the worst first."""
    proxies: list[ProxyStatus]

    def for_console(self) -> dict[str, Any]:
        return {
            "level": worst(self.findings).label,
            "findings": [{**each._asdict(), "level": each.level.label} for each in self.findings],
            "proxies": [{**each._asdict(), "state": each.state} for each in self.proxies],
        }

    def for_metrics(self) -> dict[str, Any]:
        """Return the number of findings for each combination of their labels.

        The findings' texts are left out, because they contain figures that change. As a Prometheus label,
        each new text would start a new time series, and so restart the `for` timer of an alert.
        """
        counts = Counter(
            (each.level.label, each.subject, each.shard, each.node, each.exception) for each in self.findings
        )
        return {
            "health": worst(self.findings).rank,
            "findings": [
                {
                    "level": level,
                    "subject": subject,
                    "shard": shard,
                    "node": node,
                    "exception": exception,
                    "count": count,
                }
                for (level, subject, shard, node, exception), count in counts.items()
            ],
            "proxy_cpu_percent": {each.name: each.cpu_percent for each in busiest(self.proxies)},
        }

    def errors(self) -> dict[str, str]:
        """Return the first sentence of each finding that is an error, grouped by shard and subject.

        The remedy after the first sentence is left out, because it names commands and directories, and
        /health may be readable without a token.
        """
        sentences: dict[str, list[str]] = {}
        for each in self.findings:
            if each.level is Level.TROUBLE:
                sentences.setdefault(each.heading, []).append(each.shown().partition(". ")[0])
        return {heading: "; ".join(texts) for heading, texts in sentences.items()}


class Findings:
    """Source of the newest verdict. Only the HTTP thread uses it."""

    def __init__(self, source: NodeApi, ask: AskNode) -> None:
        self._source = source
        self._ask = ask
        self._newest: asyncio.Task[HealthVerdict] | None = None
        self._began_at = 0.0

    async def current(self) -> HealthVerdict:
        """Return a recent verdict. Concurrent requests share one. Raises Busy."""
        if self._newest is None or (self._newest.done() and clock.boot_s() - self._began_at > FRESH_S):
            self._began_at = clock.boot_s()
            self._newest = asyncio.create_task(self._judge())
        return await asyncio.shield(self._newest)

    async def _judge(self) -> HealthVerdict:
        gathering = await self._ask(lambda: self._source.gather_facts())
        try:
            gathered = await asyncio.wait_for(asyncio.wrap_future(gathering), 2 * ANSWER_S)
        except TimeoutError:
            raise Busy from None
        return verdict_of(gathered)


def verdict_of(gathered: GatheredFacts) -> HealthVerdict:
    """Judge the facts that a node has gathered."""
    me = _status(gathered.own)
    if me.loading:
        return HealthVerdict(worst_first(judge_alone(me)), [])
    peers = [_status(each) for each in gathered.peers]
    nodes = _by_id([me, *peers])
    shards = None
    if gathered.sharding is not None:
        status = ShardingStatus.of({**gathered.sharding, b"token": b""})
        by_shard: dict[str, Sequence[NodeStatus]] = {
            each.name: _by_id([*map(_status, gathered.other_shards.get(each.name, ()))])
            for each in status.shards
        }
        shards = AllShards(status, {**by_shard, status.shard: nodes})
    return HealthVerdict(worst_first(judge(ClusterFacts(nodes, shards))), proxies_of(nodes))


def _by_id(nodes: list[NodeStatus]) -> list[NodeStatus]:
    return sorted(nodes, key=lambda node: node.id)


def _status(answer: FactsOfNode) -> NodeStatus:
    if not answer.facts:
        return NodeStatus(answer.id, answer.host, answer.port, why=answer.why)
    facts = json.loads(answer.facts)
    return NodeStatus(
        answer.id,
        answer.host,
        answer.port,
        facts["info"],
        facts["members"],
        config=facts["config"],
        received_us=(answer.asked_us + answer.answered_us) // 2,
        uncertain_us=(answer.answered_us - answer.asked_us) // 2,
    )
