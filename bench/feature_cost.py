"""Cost of features such as ACL and TLS: runs redis-benchmark with and without them, in turns."""

import contextlib
import statistics
import subprocess
import tempfile
import threading
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from bench.servers import benchmark_program, preload, redis
from bench.throughput import Workload, run
from ironkv.testing import Cluster, Node, free_ports

WORKLOADS: Final = (
    Workload(1, 50, "SET"), Workload(1, 50, "GET"), Workload(16, 50, "SET"), Workload(16, 50, "GET"),
)  # fmt: skip
USER = "bench"
PASSWORD = "a password of the bench"
UNREACHED: Final = 1 << 30
"""Rate limit that is tracked but never reached."""
TRIES: Final = 2
"""Runs of each workload in a round: one in each order."""


@dataclass(slots=True)
class Compared:
    """Commands per second in each round, without and with a feature."""

    without: list[float] = field(default_factory=list)
    within: list[float] = field(default_factory=list)

    @property
    def ratio(self) -> float:
        return statistics.median(b / a for a, b in zip(self.without, self.within, strict=True))

    def answers(self) -> str:
        a = statistics.median(self.without)
        b = statistics.median(self.within)
        return f"{b:,.0f}/s, without {a:,.0f}/s: {self.ratio:.2f}"


Way = tuple[int, Sequence[str]]
"""Port and options for redis-benchmark."""


def compare(
    without: Way, within: Way, rounds: int, quick: bool, say: Callable[[str], None]
) -> dict[str, Compared]:
    """Run all workloads both ways, and swap the order each time."""
    found: dict[str, Compared] = {}
    for turn in range(rounds * TRIES):
        for workload in WORKLOADS:
            compared = found.setdefault(str(workload), Compared())
            for way in (without, within) if turn % 2 else (within, without):
                rate = _rate(way, workload, 0.5 if quick else 0.8)
                (compared.without if way is without else compared.within).append(rate)
    for name, compared in found.items():
        say(f"{name:<14} {compared.answers()}")
    return found


def _rate(way: Way, workload: Workload, seconds: float) -> float:
    program = benchmark_program()
    port, options = way
    first = run(program, port, workload, 2_000 * workload.pipeline, options)
    return run(program, port, workload, int(first.per_second * seconds), options).per_second


def guarded(parent: Path, rounds: int, quick: bool, say: Callable[[str], None]) -> dict[str, Compared]:
    """Compare a cluster with a restricted user, all rate limits and one scrape per second to a plain one."""
    say("with and without metrics, ACL and rate limits")
    on: dict[str, dict[str, int]] = {
        "http": {"enabled": True},
        "limits": {f"rate_limit_{what}": UNREACHED for what in (
            "address_commands", "address_bytes", "user_commands", "user_bytes",
        )},
    }  # fmt: skip
    with (
        Cluster(3, parent=parent) as bare,
        Cluster(3, parent=parent, settings=on) as full,
    ):
        ports = [each.wait_for_leader().port for each in (bare, full)]
        for port in ports:
            preload(port)
        full.write("ACL", "SETUSER", USER, "on", f">{PASSWORD}", "~key:*", "+@all", "-@dangerous", "+config")
        with _scraped(full.wait_for_leader()):
            within = ports[1], ["--user", USER, "-a", PASSWORD]
            return compare((ports[0], []), within, rounds, quick, say)


@contextlib.contextmanager
def _scraped(node: Node) -> Iterator[None]:
    """Read /metrics every second, which is more often than Prometheus does."""
    over = threading.Event()

    def scrape() -> None:
        while not over.wait(1.0):
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
                f"http://127.0.0.1:{node.settings.http_port}/metrics", timeout=10
            ) as a:
                a.read()

    scraping = threading.Thread(target=scrape, daemon=True)
    scraping.start()
    try:
        yield
    finally:
        over.set()
        scraping.join()


def encrypted(
    parent: Path, rounds: int, quick: bool, say: Callable[[str], None]
) -> tuple[dict[str, Compared], dict[str, Compared]]:
    """Compare a port with TLS to one without, on a single node and on redis-server.

    The second result is empty if redis-server was built without TLS.
    """
    with tempfile.TemporaryDirectory() as directory:
        certificate, key = certified(Path(directory))
        options = ["--tls", "--cacert", certificate]
        port, other = free_ports(2)
        pem = {"cert_file": certificate, "key_file": key, "ca_cert_file": certificate, "auth_clients": "no"}
        with Cluster(1, parent=parent, settings={"tls": {"port": port, **pem}}) as lone:
            say("with and without TLS")
            plain = lone.wait_for_leader().port
            preload(plain)
            mine = compare((plain, []), (port, options), rounds, quick, say)
        say("redis-server with and without TLS")
        wanted = ["--tls-port", str(other), "--tls-cert-file", certificate, "--tls-key-file", key]
        wanted += ["--tls-ca-cert-file", certificate, "--tls-auth-clients", "no"]
        try:
            with redis(parent, *wanted) as partner:
                preload(partner.port())
                return mine, compare((partner.port(), []), (other, options), rounds, quick, say)
        except AssertionError:
            say("this redis-server does not support TLS")
            return mine, {}


def certified(directory: Path) -> tuple[str, str]:
    """Create a self-signed certificate for 127.0.0.1, and return the paths of certificate and key."""
    certificate = directory / "cert.pem"
    key = directory / "key.pem"
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=localhost",
         "-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1", "-keyout", key, "-out", certificate],
        check=True, capture_output=True,
    )  # fmt: skip
    return str(certificate), str(key)
