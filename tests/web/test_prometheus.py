"""Files for Prometheus and Grafana: valid rules, existing metrics, and a scrape by a real Prometheus."""

import json
import re
import shutil
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from ironkv.testing import Cluster, free_ports, wait_for
from tests.programs import PROMETHEUS, PROMTOOL
from tests.support.alert_rules import DEPLOY, RULES, named
from tests.web.conftest import TOKEN, get

MONITORING = DEPLOY.parent / "docs" / "monitoring.md"
METRICS = DEPLOY.parent / "docs" / "metrics.md"
"""Generated list, which also has the metrics of optional features."""


@pytest.mark.system
def test_every_metric_of_dashboard_and_alerts_exists(watched: Cluster) -> None:
    leader = watched.wait_for_leader()
    with leader.connect() as client:
        client.pipeline([["SET", "a", "1"], ["NONSENSE"]])
    told = named(get(leader, "/metrics").text)
    dashboard = json.loads((DEPLOY / "grafana" / "ironkv.json").read_text())
    expressions = " ".join(target["expr"] for panel in dashboard["panels"] for target in panel["targets"])
    assert named(expressions)
    of_single_queues = {name for name in named(METRICS.read_text()) if name.startswith("ironkv_queue_")}
    assert named(expressions) - told - of_single_queues == {"ironkv_shard_in_map"}, (
        "a backup's age suits shards"
    )
    assert "process_cpu_seconds_total" in get(leader, "/metrics").text
    assert named(RULES.read_text()) <= told | named(METRICS.read_text())


def test_every_alert_is_documented() -> None:
    alerts = re.findall(r"alert: (\w+)", RULES.read_text())
    text = MONITORING.read_text()
    assert len(alerts) == len(set(alerts)) >= 4
    for alert in alerts:
        assert f"`{alert}`" in text, alert


@pytest.mark.system
def test_prometheus_accepts_configuration_and_rules() -> None:
    for command in (
        ("check", "config", "--syntax-only", "prometheus.yml"),
        ("check", "rules", "ironkv-alerts.yml"),
        ("test", "rules", "ironkv-alerts-test.yml"),
    ):
        ran = subprocess.run(
            [PROMTOOL.require(), *command], cwd=RULES.parent, capture_output=True, text=True, timeout=60
        )
        assert ran.returncode == 0, ran.stdout + ran.stderr


@pytest.mark.system
@pytest.mark.parametrize("file", ["prometheus/local-cluster.yml", "docker/monitoring/prometheus.yml"])
def test_a_real_prometheus_scrapes_nodes_without_their_token(file: str, tmp_path: Path) -> None:
    settings = {"http": {"enabled": True, "token": TOKEN}}
    with Cluster(1, parent=tmp_path, settings=settings) as guarded:
        scrape(guarded, DEPLOY / file, tmp_path)


def scrape(cluster: Cluster, settings: Path, checkout: Path) -> None:
    """Run Prometheus with these settings, and wait until it has metrics of all nodes.

    Only the nodes' addresses and the intervals differ from the settings.
    """
    targets = json.dumps([f"127.0.0.1:{node.settings.http_port}" for node in cluster.nodes])
    text = re.sub(r"targets: .*", f"targets: {targets}", settings.read_text().replace("10s", "1s"))
    directory = checkout / "deploy" / "prometheus"
    directory.mkdir(parents=True)
    (directory / "prometheus.yml").write_text(text)
    shutil.copy(RULES, directory)
    (port,) = free_ports(1)
    command = [
        PROMETHEUS.require(),
        f"--config.file={directory}/prometheus.yml",
        f"--storage.tsdb.path={directory}/data",
        f"--web.listen-address=127.0.0.1:{port}",
    ]
    with (directory / "log").open("wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:

            def scraped() -> bool:
                try:
                    url = f"http://127.0.0.1:{port}/api/v1/query?query=sum(ironkv_raft_has_leader)"
                    with urllib.request.urlopen(url, timeout=10) as answer:
                        result = json.loads(answer.read())["data"]["result"]
                except urllib.error.HTTPError as refusal:  # Prometheus is still starting
                    refusal.close()
                    return False
                except OSError:
                    return False
                return bool(result) and result[0]["value"][1] == str(len(cluster.nodes))

            wait_for(scraped, "all nodes know a leader", pause=0.2)
        finally:
            process.terminate()
