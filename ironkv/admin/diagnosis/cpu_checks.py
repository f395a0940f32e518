"""Checks of CPU use. A node and a proxy each serve their clients on one core, which limits throughput."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from ironkv.admin.diagnosis.findings import CPU, Finding, fine, warning
from ironkv.admin.diagnosis.node_status import LEADER, RECENTLY, NodeStatus
from ironkv.admin.diagnosis.proxy_checks import ProxyStatus, proxies_of
from ironkv.system.units import duration

BUSY_PERCENT: Final = 70
"""Sustained share of one core above which little headroom is left for a burst, a snapshot or a failover."""
CPU_WAIT: Final = "cpu wait"
SHORT_S: Final = 10
"""Seconds within ten minutes in which a node may be short of CPU without a warning."""
WAITING_PERCENT: Final = 50
"""Share of the last seconds in which a node must have waited for a core, to get that warning immediately."""
PROXIES_SHOWN: Final = 20
"""Most proxies whose CPU use the findings and the metrics name.

Each name becomes a time series in Prometheus, and anybody who reaches a client port can report a proxy.
"""


def judge(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Warn about each node of a shard that is busy or waits for a core. Otherwise report each node's use."""
    waiting = [node for node in nodes if _waits_for_core(node)]
    for node in waiting:
        short = duration(node.number("recent_cpu_short_seconds"))
        percent = node.number("host_cpu_wait_percent")
        yield warning(
            CPU_WAIT,
            f"{node.id} was short of CPU for {short} {RECENTLY}, and now waits for a core {percent} % of the "
            "time. Other programs use the cores, or the node has used up its CPU limit. That delays its "
            "replies and heartbeats. Find these programs with `top`, or give the node more CPU",
        ).about(node.id)
    busy = [node for node in nodes if node.number("host_cpu_sustained_percent") > BUSY_PERCENT]
    for node in busy:
        remedy = "Send it fewer reads, or use a faster CPU or more shards"
        if node.role == LEADER:
            remedy = "Send fewer commands, send them in pipelines, or use a faster CPU or more shards"
        yield warning(
            CPU,
            f"{node.id} {_has_used(node.number('host_cpu_sustained_percent'))}. A node runs all commands on "
            "one core, so latency rises steeply near 100 %. `INFO commandstats` shows which commands take "
            f"the time. {remedy}",
        ).about(node.id)
    shares = [f"{node.id} {node.cpu_percent} %" for node in nodes if node.cpu_percent is not None]
    if shares and not busy and not waiting:
        yield fine(CPU, f"{', '.join(shares)} of one core")


def _waits_for_core(node: NodeStatus) -> bool:
    is_waiting_now = node.number("host_cpu_wait_percent") >= WAITING_PERCENT
    return is_waiting_now or node.number("recent_cpu_short_seconds") >= SHORT_S


def cause_of_delays(nodes: Sequence[NodeStatus]) -> str:
    """Return a sentence that names the nodes of a shard that wait for a core; empty if there are none.

    A commit or an election needs several nodes. If one of them waits for a core, the others see the same
    delay as with a slow disk or network. So this sentence replaces the advice to check those.
    """
    waiting = ", ".join(node.id for node in nodes if _waits_for_core(node))
    return waiting and f"The likely cause is the wait for a CPU core on {waiting}"


def judge_proxies(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Warn about each busy proxy. If none is busy, show the current use of all of them."""
    proxies = busiest(proxies_of(nodes))
    busy = [proxy for proxy in proxies if proxy.cpu_sustained_percent > BUSY_PERCENT]
    for proxy in busy:
        yield warning(
            CPU,
            f"the proxy {proxy.name} {_has_used(proxy.cpu_sustained_percent)}. A proxy serves all clients on "
            "one core, so latency rises steeply near 100 %. Start more proxies, and spread the clients over "
            "them",
        ).about(proxy.name)
    shares = [f"proxy {proxy.name} {proxy.cpu_percent} %" for proxy in proxies]
    if shares and not busy:
        yield fine(CPU, f"{', '.join(shares)} of one core")


def busiest(proxies: Iterable[ProxyStatus]) -> list[ProxyStatus]:
    """Return the `PROXIES_SHOWN` busiest of the proxies that report their CPU use, sorted by name."""
    reporting = [proxy for proxy in proxies if proxy.cpu_percent is not None]
    reporting.sort(key=lambda proxy: (proxy.cpu_sustained_percent, proxy.cpu_percent), reverse=True)
    return sorted(reporting[:PROXIES_SHOWN], key=lambda proxy: proxy.name)


def _has_used(percent: int) -> str:
    return f"has used {percent} % of a CPU core on average in the last five minutes"
