"""What a virtual node says about itself in INFO, its health report and its audit log."""

import json
from pathlib import Path
from typing import Any

from ironkv.features.health import exchange
from ironkv.features.health.exchange import GatheredFacts
from ironkv.web.findings import HealthVerdict, verdict_of
from tests.support.virtual_cluster import Client, Cluster, VirtualNode


def records(directory: Path | str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (Path(directory) / "audit.log").read_text().splitlines()]


def sections(text: bytes) -> dict[str, dict[str, str]]:
    found: dict[str, dict[str, str]] = {}
    for line in text.decode().removeprefix("txt:").splitlines():
        if line.startswith("# "):
            found[line[2:]] = {}
        elif line:
            name, _, value = line.partition(":")
            found[list(found)[-1]][name] = value
    return found


def info(client: Client, field: str) -> int:
    return int(client.ask("INFO")[0].partition(f"\n{field}:".encode())[2].split()[0])


def verdict(cluster: Cluster, node: VirtualNode) -> HealthVerdict:
    cluster.advance(exchange.REUSE_MS)
    gathered: list[GatheredFacts] = []
    node.do(lambda: node.features.facts.gather(gathered.append))
    cluster.settle()
    if not gathered:
        cluster.advance(1000 * exchange.ANSWER_S + 100)
    (facts,) = gathered
    return verdict_of(facts)


def errors(cluster: Cluster, node: VirtualNode) -> dict[str, str]:
    """Return the errors, without those about the machine that runs the test."""
    found = verdict(cluster, node).errors()
    return {subject: text for subject, text in found.items() if not subject.startswith(("disk", "memory"))}


def fields(node: VirtualNode) -> dict[str, Any]:
    return dict(node.features.info.fields("health"))
