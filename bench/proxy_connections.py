"""Connections through the proxy: the cost of short connections, and of reconnecting after a failover.

The clients never use TLS. The proxy connects to the nodes once without TLS, and once with it.
"""

import subprocess
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from bench.cost import Server
from bench.driver import Driver, chunk_of
from bench.workloads import LOGIN
from ironkv.admin.client.connection import Client
from ironkv.testing import Cluster, Node, free_ports
from tests.support.proxy_process import started_proxy

DIRECT: Final = "directly to the leader"
PLAIN: Final = "through the proxy"
TLS: Final = "through the proxy, with TLS to the nodes"
WEB_REQUEST: Final = (LOGIN, ("SELECT", "1"), ("GET", "session"), ("SETEX", "session", "1440", "x" * 200))
"""Requests that a web application sends over each new connection."""
WEB_WORKERS: Final = 16
"""Number of short connections at a time. Their writes share commits, as on a busy leader."""


class Sample(NamedTuple):
    """One round with many connections."""

    leader_ms: float
    """CPU time of the leader for one connection."""
    proxy_ms: float
    seconds: float = 0.0
    """Time from the leader's death until the last client has its reply."""


@dataclass(slots=True)
class ConnectionCosts:
    """Samples by way. Each list has a sample for each round."""

    clients: int
    """Number of clients during a failover."""
    short: dict[str, list[Sample]] = field(default_factory=dict)
    failover: dict[str, list[Sample]] = field(default_factory=dict)


def measure(parent: Path, rounds: int, clients: int, log: Callable[[str], None]) -> ConnectionCosts:
    """Measure on one cluster. A round has a fifth as many short connections as a failover has `clients`."""
    found = ConnectionCosts(clients)
    count = clients // 5
    cluster = Cluster(3, parent=parent)
    certificate = cluster.directory / "node.crt"
    tls_ports = _add_tls_ports(cluster.nodes, certificate)
    ways = {
        PLAIN: (cluster.addresses, []),
        TLS: ([("127.0.0.1", port) for port in tls_ports], ["--tls", "--cacert", str(certificate)]),
    }
    with cluster:
        with cluster.connect_to_leader() as client:
            client.call("ACL", "SETUSER", LOGIN[1], "on", f">{LOGIN[2]}", "~*", "+@all")
        direct = Server(cluster.wait_for_leader().port, [])
        found.short[DIRECT] = [_short_connections(cluster, direct, count) for _ in range(rounds)]
        for way, (addresses, options) in ways.items():
            log_path = cluster.directory / "proxy.log"
            # On a slow machine, the pause should be reported instead of ending in errors.
            with started_proxy(addresses, log_path, "--failover-timeout", "100", *options) as (port, pid):
                proxy = Server(port, [pid])
                found.short[way] = [_short_connections(cluster, proxy, count) for _ in range(rounds)]
                found.failover[way] = [_failover(cluster, proxy, clients) for _ in range(rounds)]
            pause_s = median(sample.seconds for sample in found.failover[way])
            log(f"{way}: {clients:,} clients wait for up to {pause_s:.1f} s at a failover")
    return found


def _add_tls_ports(nodes: Sequence[Node], certificate: Path) -> list[int]:
    """Create a self-signed certificate, give each node a second port with TLS, and return those ports."""
    key = certificate.with_suffix(".key")
    command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=bench"]
    command += ["-addext", "subjectAltName=IP:127.0.0.1", "-out", str(certificate), "-keyout", str(key)]
    subprocess.run(command, capture_output=True, check=True)
    ports = free_ports(len(nodes))
    for node, port in zip(nodes, ports, strict=True):
        with node.settings.config.open("a") as file:
            file.write(f'\n[tls]\nport = {port}\nauth_clients = "no"\n')
            file.write(f'cert_file = "{certificate}"\nkey_file = "{key}"\n')
    return ports


def _server(node: Node) -> Server:
    process = node.process()
    assert process is not None
    return Server(node.port, [process.pid])


def _short_connections(cluster: Cluster, entrance: Server, count: int) -> Sample:
    """Open and close `count` connections. An `entrance` without processes is the leader itself."""

    def serve_page(_: int) -> None:
        with Client("127.0.0.1", entrance.port, timeout=60) as client:
            for request in WEB_REQUEST:
                client.call(*request)

    leader = _server(cluster.wait_for_leader())
    with ThreadPoolExecutor(WEB_WORKERS) as pool:
        list(pool.map(serve_page, range(WEB_WORKERS)))  # to warm up
        leader_us = leader.cpu_us()
        proxy_us = entrance.cpu_us()
        list(pool.map(serve_page, range(count)))
    return Sample((leader.cpu_us() - leader_us) / count / 1000, (entrance.cpu_us() - proxy_us) / count / 1000)


def _failover(cluster: Cluster, proxy: Server, clients: int) -> Sample:
    """Kill the leader, and then send one SET from each of the connected clients."""
    writes = [chunk_of([("SET", f"client:{number}", "x")]) for number in range(clients)]
    with Driver(proxy.port, clients, LOGIN) as driver:
        driver.run(writes)
        followers_us = {node.id: _server(node).cpu_us() for node in cluster.followers()}
        proxy_us = proxy.cpu_us()
        killed = cluster.kill_leader()
        seconds = driver.run(writes)
        proxy_us = proxy.cpu_us() - proxy_us
        leader = cluster.wait_for_leader()
        leader_us = _server(leader).cpu_us() - followers_us[leader.id]
    killed.start()
    cluster.wait_until_level()
    return Sample(leader_us / clients / 1000, proxy_us / clients / 1000, seconds)


def answers(
    found: ConnectionCosts, show: Callable[[list[float], int], str]
) -> list[tuple[list[str], list[list[str]]]]:
    """Return the heads and the rows of both tables. `show` formats the rounds, with a number of digits."""

    def cpu_times(way: str, samples: list[Sample]) -> list[str]:
        leader = f"{show([sample.leader_ms for sample in samples], 1)} ms"
        proxy = f"{show([sample.proxy_ms for sample in samples], 1)} ms"
        return [way, leader, "" if way == DIRECT else proxy]

    short = [cpu_times(way, samples) for way, samples in found.short.items()]
    failover = [
        [*cpu_times(way, samples), f"{show([sample.seconds for sample in samples], 1)} s"]
        for way, samples in found.failover.items()
    ]
    pause = f"longest pause with {found.clients:,} clients"
    return [
        (["connection", "leader", "proxy"], short),
        (["connection", "leader's CPU time for a client", "proxy's CPU time", pause], failover),
    ]
