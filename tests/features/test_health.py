"""Facts for the judgment of health, in virtual time. tests/health/ has real clusters."""

import pytest

from ironkv.admin.diagnosis import cpu_checks
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.admin.diagnosis.proxy_checks import proxies_of
from ironkv.features.health import last_backup, proxies, recent
from ironkv.system import cpu_meter
from ironkv.web.node_stats import collect_stats
from tests.support.call_counts import calls_in
from tests.support.node_reports import errors, fields, verdict
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

REPORT = (
    "id={:016x},name={},version=1,clients=2,maxclients=9,uptime=60,leaderless={},stopping=0,"
    "abandoning=0,abandoned_ago=0"
)


def test_a_follower_whose_disk_hangs_is_found(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> None:
    """It still answers the leader, so all connections and heartbeats look well."""
    cluster = make_cluster(3).boot()
    leader = cluster.elect()
    stuck, other = cluster.followers()
    assert errors(cluster, other) == {}
    monkeypatch.setattr(stuck, "finish", lambda: False)
    assert leader.client().ask("SET a 1") == [b"OK"]
    cluster.advance(12_000)
    assert f"{stuck.id} is 1" in errors(cluster, other)["followers"]


def test_counts_cover_only_the_recent_past(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recent, "RECENT_S", 4)
    monkeypatch.setattr(recent, "SAMPLE_EVERY_S", 1)
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    node.server.statistics.connections_rejected += 1
    assert (fields(node)["recent_rejected_connections"], fields(node)["recent_starts"]) == (1, 1)
    cluster.advance(6_000)
    assert (fields(node)["recent_rejected_connections"], fields(node)["recent_starts"]) == (0, 0)


@pytest.mark.extended
@pytest.mark.parametrize("is_orderly", [True, False])
def test_only_starts_after_a_crash_are_reported(make_cluster: Maker, is_orderly: bool) -> None:
    cluster = make_cluster(3).boot()
    for _ in range(5):
        cluster.elect()
        cluster.advance(100)
        for node in [*cluster.nodes.values()]:
            if is_orderly:
                node.features.recent.note_stop()
            cluster.crash(node.id)
        cluster.boot()
    subjects = {each.subject for each in verdict(cluster, cluster.elect()).findings}
    assert subjects & {"elections", "restarts"} == (set() if is_orderly else {"elections", "restarts"})


def test_proxies_that_die_or_lack_the_leader_are_found(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    client = node.client()

    def poll(number: int, name: str, leaderless_s: int = 0) -> None:
        client.call(b"IRONKV", b"LEADER", b"", REPORT.format(number, name, leaderless_s).encode())

    poll(1, "dead:1")
    poll(2, "restarted:1")
    cluster.advance(5_000)
    poll(3, "restarted:1")
    poll(4, "lost:1", leaderless_s=20)
    states = [(each.name, each.state) for each in verdict(cluster, node).proxies]
    assert states == [("dead:1", "silent"), ("lost:1", "no leader"), ("restarted:1", "up")]
    assert "lost:1" in errors(cluster, node)["proxies"]


def test_strangers_cannot_fill_the_list_of_proxies(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(proxies, "PROXIES_MAX", 3)
    node = make_cluster(1).boot().elect()
    client = node.client()
    for number in range(9):
        client.call(b"IRONKV", b"LEADER", b"", REPORT.format(number, "a", 0).encode() + b",later=\r\nx:1")
    listed = [text for name, text in fields(node).items() if name.startswith("proxy")]
    assert len(listed) == 3
    assert "\n" not in "".join(listed)


def test_work_for_the_list_of_proxies_is_linear() -> None:
    """Strangers can report 1,000 proxies to each node. Comparing all pairs took seconds for each scrape."""
    count = 200
    reports = {
        f"proxy{number}": REPORT.format(number, f"p{number}", 0) + f",ip=::1,silent_seconds={9 + number}"
        for number in range(count)
    }
    nodes = [NodeStatus("node1", "host", 1, reports)]
    assert len(proxies_of(nodes)) == count
    assert calls_in(lambda: proxies_of(nodes)) < 30 * count


def texts(cluster: Cluster, node: VirtualNode, subject: str) -> list[str]:
    return [each.text for each in verdict(cluster, node).findings if each.subject == subject]


@pytest.mark.parametrize(("cores", "warns"), [(0.7, False), (0.85, True)])
def test_a_node_that_stays_busy_gets_a_warning(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, cores: float, warns: bool
) -> None:
    monkeypatch.setattr(cpu_meter, "SUSTAINED_S", 8)
    cluster = make_cluster(1)
    cluster.clock.process_cores = cores
    node = cluster.boot().elect()
    cluster.advance(2_500)
    assert collect_stats(node)["cpu_percent"] == round(100 * cores)
    assert texts(cluster, node, "cpu") == [], "a short burst"
    cluster.advance(8_000)
    found = [text.partition(" of a CPU core")[0] for text in texts(cluster, node, "cpu")]
    assert found == ["node1 has used 85 %"] * warns


def test_cpu_of_proxies_is_reported_unless_they_are_silent(make_cluster: Maker) -> None:
    cluster = make_cluster(3).boot()
    leader = cluster.elect()

    def poll(node: VirtualNode, number: int, name: str, more: str = "") -> None:
        node.client().call(b"IRONKV", b"LEADER", b"", (REPORT.format(number, name, 0) + more).encode())

    poll(leader, 1, "dead:1", ",log_failing=0,cpu=99,cpu_sustained=99")
    cluster.advance(3_000)
    poll(leader, 2, "busy:1", ",log_failing=0,cpu=93,cpu_sustained=88")
    cluster.advance(200)
    assert verdict(cluster, leader).for_metrics()["proxy_cpu_percent"] == {"busy:1": 93}
    (text,) = texts(cluster, leader, "cpu")
    assert text.startswith("the proxy busy:1 has used 88 % of a CPU core")


def test_reports_that_differ_only_in_the_cpu_can_be_judged(make_cluster: Maker) -> None:
    """A stranger can send them, and would otherwise make /metrics and /health fail."""
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    for number, more in enumerate(("", ",cpu=1,cpu_sustained=1")):
        node.client().call(b"IRONKV", b"LEADER", b"", (REPORT.format(number, "a:1", 0) + more).encode())
    assert [each.name for each in verdict(cluster, node).proxies] == ["a:1", "a:1"]


def test_only_the_busiest_proxies_become_labels_of_metrics(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cpu_checks, "PROXIES_SHOWN", 2)
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    for percent in (80, 99, 75, 90):
        report = REPORT.format(percent, f"p{percent}", 0) + f",cpu={percent},cpu_sustained={percent}"
        node.client().call(b"IRONKV", b"LEADER", b"", report.encode())
    metrics = verdict(cluster, node).for_metrics()
    assert metrics["proxy_cpu_percent"] == {"p90": 90, "p99": 99}
    assert {each["node"] for each in metrics["findings"] if each["subject"] == "cpu"} == {"p90", "p99"}


def take_backup(node: VirtualNode) -> None:
    node.do(node.features.last_backup.note)


def test_a_backup_stays_known_without_the_node_that_served_it(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(last_backup, "TELL_EVERY_S", 1.0)
    cluster = make_cluster(3).boot()
    cluster.elect("node1")
    assert texts(cluster, cluster.nodes["node1"], "backup")
    cluster.crash("node3")
    take_backup(cluster.nodes["node2"])
    cluster.advance(100)
    for name in ("node1", "node2"):
        cluster.crash(name)
    cluster.boot("node1", "node3")
    cluster.advance(2_000)
    assert texts(cluster, cluster.nodes["node3"], "backup") == []
    assert collect_stats(cluster.nodes["node3"])["last_backup_s"] > 0, "it was down during the backup"


def test_a_backup_from_a_wrong_clock_hides_no_later_one(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(3).boot()
    leader = cluster.elect()
    wrong = cluster.followers()[0]
    now_s = int(leader.group.scheduler.wall_ms() / 1000)
    with monkeypatch.context() as patch:
        patch.setattr(wrong.features.last_backup, "_now_s", lambda: now_s + 365 * 86_400)
        take_backup(wrong)
        cluster.settle()
    assert {node.features.last_backup.time_s for node in cluster.nodes.values()} == {0}
    take_backup(leader)
    cluster.settle()
    assert {node.features.last_backup.time_s for node in cluster.nodes.values()} == {now_s}


def test_internal_commands_are_not_counted_as_those_of_applications(make_cluster: Maker) -> None:
    node = make_cluster(1).boot().elect()
    client = node.client()
    (session,) = client.ask("IRONKV SESSION-OPEN")
    before = collect_stats(node)["commands"]["processed"]
    head = f"IRONKV SESSION-RUN {session.decode()} {node.core.term} 0 1 1"
    assert client.ask(head, "SET a 1") == [b"OK", b"OK"]
    stats = collect_stats(node)
    assert stats["commands"]["processed"] == before + 1
    assert [name for name in stats["calls"] if "ironkv" in name] == []
