"""Findings of `ironkv doctor` from simulated facts, and a real measurement of a disk."""

import re
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.diagnosis import cluster_checks, credential_checks, host_checks
from ironkv.admin.diagnosis.findings import Level
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.cli.online import disk
from tests.support.doctor import CONFIG, GIB, IDS, INFO, cluster, judged, wrong


def disk_with(free: int, *, spare: int) -> dict[str, str]:
    return {"host_disk_free": str(free), "ironkv_disk_bytes_spare": str(spare)}


def test_empty_node_names_the_founding_command_and_the_restore() -> None:
    nodes = cluster()
    nodes[1] = replace(nodes[1], info={**nodes[1].info, "raft_awaits_founding": "1"})
    (finding,) = wrong(nodes)
    assert "`ironkv members found`" in finding.text
    assert "`ironkv restore`" in finding.text


def test_empty_node_is_not_blamed_for_lacking_the_clusters_users() -> None:
    nodes = cluster()
    nodes[1] = replace(nodes[1], info={**nodes[1].info, "users_only_in_file": "1", "raft_fresh": "1"})
    assert [finding.subject for finding in wrong(nodes)] == ["state"]


def test_a_held_feature_level_gets_a_reminder() -> None:
    first, second, third = cluster()
    holding = replace(second, info={**second.info, "raft_holds_feature_level": "1"})
    (finding,) = [each for each in judged([first, holding, third]) if "level is held on node2" in each.text]
    assert finding.level is Level.ADVICE


def test_the_feature_level_of_a_loading_node_is_not_compared() -> None:
    nodes = cluster(raft_feature_level="1")
    nodes[1].info["loading"] = "1"
    assert not [finding for finding in wrong(nodes) if "feature level" in finding.text]


def test_a_node_without_maxmemory_gets_a_warning() -> None:
    nodes = cluster()
    nodes[1].info["maxmemory"] = "0"
    (finding,) = wrong(nodes)
    assert finding.level is Level.WARNING
    assert finding.text.startswith("node2 has no maxmemory")


@pytest.mark.parametrize(("maxmemory_mb", "is_safe"), [(960, True), (1_024, False)])
def test_half_of_the_memory_must_hold_the_data_and_the_empty_process(
    maxmemory_mb: int, is_safe: bool
) -> None:
    nodes = cluster()
    nodes[1].info.update(host_memory_limit=str(2 * GIB), maxmemory=str(maxmemory_mb << 20))
    advice = [finding.text for finding in wrong(nodes)]
    assert advice == [] if is_safe else "at most 960" in advice[0]


def test_defaults_of_maxmemory_on_equal_machines_do_not_differ() -> None:
    assert wrong(cluster(maxmemory=str(GIB - 4_096))) == []


def test_healthy_cluster_has_no_findings() -> None:
    assert wrong(cluster()) == []
    subjects = [finding.subject for finding in judged(cluster()) if finding.level is Level.FINE]
    assert subjects == ["nodes", "leader", "links", "versions", "clocks", *host_checks.CHECKS]


@pytest.mark.parametrize(
    ("facts", "level", "subject", "said"),
    [
        ({"ironkv_version": "1.0.0+77b01de"}, Level.WARNING, "versions", "1.0.0+77b01de on node2"),
        (
            {"raft.election_timeout_ms": "2000"},
            Level.TROUBLE,
            "leases",
            "2000 on node2; 300 on node1, node3",
        ),
        (
            {"server.on_follower_write": "reject"},
            Level.WARNING,
            "settings",
            "forward on node1, node3; reject on node2",
        ),
        ({"cluster.compare_every_s": "0"}, Level.WARNING, "settings", "compare_every_s differs"),
        ({"raft_cluster_id": "7f"}, Level.TROUBLE, "cluster", "3c on node1, node3; 7f on node2"),
        ({"raft_feature_level": "1"}, Level.WARNING, "versions", "1 on node2; 2 on node1, node3"),
        (
            {"host_cluster_secret": "9999"},
            Level.TROUBLE,
            "secrets",
            "cluster.secret is not the same on node1, node3 and on node2",
        ),
        ({"host_http_token": "77aa"}, Level.WARNING, "secrets", "http.token is not the same"),
        (
            disk_with(100 << 20, spare=99 << 20),
            Level.WARNING,
            "disk space",
            "100",
        ),
        ({"host_clock_usec": str(10**9 + 60_000_000)}, Level.WARNING, "clocks", "60.0 s ahead"),
        ({"host_clock_usec": str(10**9 - 5_000_000)}, Level.WARNING, "clocks", "5.0 s behind"),
        ({"recent_rollbacks": "node2"}, Level.WARNING, "data directory", "node2 was found"),
        ({"recent_unpacking_seconds": "40"}, Level.WARNING, "memory", "on unpacking compressed collections"),
        ({"recent_write_pacing_seconds": "40"}, Level.WARNING, "writes", "held back writes for 40"),
        ({"recent_publisher_throttle_seconds": "40"}, Level.WARNING, "publishers", "held back publishers"),
        (
            {"connection_failure0": "target=link to node1,age=2.0,text=the link from node2 is dead"},
            Level.TROUBLE,
            "links",
            "the link from node2 is dead",
        ),
        ({"host_clock_may_stop": "1"}, Level.WARNING, "leases", "stale reads"),
        ({"connected_clients": "9500"}, Level.WARNING, "clients", "9,500 of 10,000"),
        ({"protected-mode": "no"}, Level.WARNING, "settings", "protected-mode differs"),
        ({"host_password": "none"}, Level.WARNING, "access", "rejects clients"),
        ({"cluster.allow_insecure": "yes"}, Level.WARNING, "access", "can act as a node"),
        ({"host_open_files": "1024"}, Level.WARNING, "limits", "no more than 768 clients"),
        ({"host_address_space": str(GIB)}, Level.WARNING, "limits", "ulimit -v"),
        ({"host_memory_limit": str(GIB + GIB // 20)}, Level.TROUBLE, "memory", "OOM-killed"),
        ({"host_memory_limit": str(GIB + GIB // 2)}, Level.WARNING, "memory", "at most 704"),
        (
            {"maxmemory": str(2 * GIB)},
            Level.WARNING,
            "settings",
            "1.00 GiB on node1, node3; 2.00 GiB on node2",
        ),
        ({"host_memory_swapped": str(GIB)}, Level.WARNING, "memory", "1.00 GiB of node2"),
        ({"host_disk_filesystem": "tmpfs"}, Level.WARNING, "disk", "in memory"),
        ({"host_disk_filesystem": "nfs4"}, Level.TROUBLE, "disk", "network file system"),
        ({"host_disk_filesystem": "overlay"}, Level.WARNING, "disk", "Use a volume"),
        ({"host_disk_options": "rw,nobarrier"}, Level.TROUBLE, "disk", "power cut"),
        ({"host_journal_p50_usec": "15"}, Level.WARNING, "disk speed", "ignores fsync"),
        ({"host_journal_slow_write_ms": "5000"}, Level.WARNING, "disk speed", "has taken 5.0 s"),
        ({"host_journal_p99_usec": "90000"}, Level.WARNING, "disk speed", "90 ms"),
        ({"host_journal_p99_usec": "400000"}, Level.TROUBLE, "disk speed", "election timeout"),
        (disk_with(100 << 20, spare=36 << 20), Level.WARNING, "disk space", "will reject commands"),
        (disk_with(GIB, spare=960 << 20), Level.WARNING, "disk space", "another 960.0 MiB"),
        (disk_with(5 * GIB, spare=4 * GIB), Level.WARNING, "disk space", "5.00 GiB of free disk space"),
        ({"connected_clients": "10000"}, Level.TROUBLE, "clients", "has reached maxclients"),
        ({"connected_clients": "7001"}, Level.WARNING, "clients", "a failover can lock out"),
        ({"raft_leader": ""}, Level.TROUBLE, "leader", "not followed by node2"),
        ({"paused_all_milliseconds": "9000"}, Level.TROUBLE, "clients", "for another 9 s"),
        ({"recent_replica_differences": "1"}, Level.TROUBLE, "replicas", "different data"),
        ({"ironkv_replicas_left_out": "node2"}, Level.WARNING, "replicas", "node2 was left out"),
        ({"recent_refused_writes": "3"}, Level.WARNING, "writes", "OOM"),
        ({"recent_stalls": "12"}, Level.WARNING, "event loop", "or more 12 times"),
        ({"host_cpu_sustained_percent": "71"}, Level.WARNING, "cpu", "71 % of a CPU core"),
        ({"host_overcommit_memory": "2"}, Level.WARNING, "kernel", "overcommit"),
        ({"host_thp_defrag": "always"}, Level.WARNING, "kernel", "huge pages"),
        ({"host_somaxconn": "128"}, Level.WARNING, "kernel", "somaxconn"),
        ({"host_loop_late_p99_usec": "150000"}, Level.WARNING, "event loop", "150 ms"),
    ],
)
def test_one_fact_makes_one_finding(facts: dict[str, str], level: Level, subject: str, said: str) -> None:
    (finding,) = wrong(cluster(**facts))
    assert (finding.level, finding.subject) == (level, subject)
    assert said in finding.text
    assert "node2" in finding.text


def test_one_pause_after_a_start_is_not_often() -> None:
    assert not wrong(cluster(host_loop_samples="40", host_loop_late_p99_usec="150000"))


@pytest.mark.parametrize(
    ("facts", "subject", "said"),
    [
        ({"raft_behind_seconds": "node2=0,node3=40"}, "followers", "node3 is 40 s behind"),
        ({"raft_unapplied_seconds": "7"}, "writes", "for a commit for 7 s"),
        ({"migration_state": "stopped", "migration_error": "no room"}, "migration", "has stopped: no room"),
        ({"migration_state": "following", "migration_lag_seconds": "?"}, "checks", "migration.checks failed"),
    ],
)
def test_one_fact_of_the_leader_makes_one_error(facts: dict[str, str], subject: str, said: str) -> None:
    leader, *others = cluster()
    (finding,) = wrong([replace(leader, info={**leader.info, **facts}), *others])
    assert (finding.level, finding.subject) == (Level.TROUBLE, subject)
    assert said in finding.text


def test_a_rolling_restart_is_no_unsteady_leadership() -> None:
    """A node that has just started takes the present leader for elected, but the others know better."""
    nodes = cluster(recent_leader_terms=",".join(f"{term}=election" for term in range(1, 7)))
    assert [(each.subject, each.level) for each in wrong(nodes)] == [("elections", Level.WARNING)]
    transfers = ",".join(f"{term}=transfer" for term in range(2, 7))
    nodes[2] = replace(nodes[2], info={**INFO, "recent_leader_terms": transfers})
    assert wrong(nodes) == []


def test_any_new_setting_is_compared_but_no_secret() -> None:
    nodes = [
        replace(node, config={**CONFIG, "new": node.id, "requirepass": node.id, "port": node.id})
        for node in cluster()
    ]
    assert [each.text.partition(":")[0] for each in wrong(nodes)] == ["new differs"]


def test_open_access_is_found() -> None:
    found = wrong(cluster(**{"host_password": "none", "protected-mode": "no"}))
    assert [each.subject for each in found] == ["access", "settings"]
    assert "node2 serves any client" in found[0].text


def test_slower_reads_of_a_virtual_machine_are_explained() -> None:
    facts = {"host_clock_may_stop": "1", "raft.reads": "auto"}
    (finding,) = (each for each in judged(cluster(**facts)) if each.subject == "leases")
    assert finding.level is Level.FINE
    assert "node2: a majority confirms the reads" in finding.text


def test_lost_nodes_broken_links_and_missing_leaders_are_found() -> None:
    nodes = cluster()
    away = NodeStatus("node3", "127.0.0.1", 6383, why="127.0.0.1:6383: Connection refused")
    gone = [{"id": name, "online": name != "node3"} for name in IDS]
    gone[2]["offline_since"] = 1_700_000_000
    left = [replace(node, members=gone) for node in nodes[:2]]
    (lost,) = wrong([*left, away])
    assert (lost.level, lost.since) == (Level.TROUBLE, 1_700_000_000)
    assert lost.text.startswith(
        "node3 is down since {since}. If one more node fails, writes stop. "
        "Start it with `systemctl start ironkv@node3`. If it exits with status 70"
    )
    assert re.search(r"since 2023-11-1\d \d\d:\d\d:20\.", lost.shown())
    (hidden,) = wrong([*nodes[:2], away])
    assert hidden.level is Level.TROUBLE
    assert "node3 is running, but does not answer" in hidden.text
    cut = [{"id": name, "online": name != "node3"} for name in IDS]
    found = wrong([nodes[0], replace(nodes[1], members=cut), nodes[2]])
    assert [finding.subject for finding in found] == ["links"]
    assert "node2 has no connection to node3" in found[0].text
    failures = {
        "connection_failure0": "target=node3,age=0.1,text=cannot connect to node3 at c:1: one, two",
        "connection_failure1": "target=lookup of c,age=0.1,text=cannot resolve c: no answer",
    }
    link, dns = wrong([nodes[0], replace(nodes[1], members=cut, info={**INFO, **failures}), nodes[2]])
    assert "node2 cannot connect to node3 at c:1: one, two. " in link.text
    assert dns.text.startswith("node2 cannot resolve c: no answer")
    deposed = replace(nodes[0], info=INFO)
    assert "there is no leader" in wrong([deposed, *nodes[1:]])[0].text
    alone = [{"id": name, "online": name == "node2"} for name in IDS]
    found = wrong([replace(nodes[0], why="gone", info={}), replace(nodes[1], members=alone), away])
    assert found[0].text.startswith(
        "writes have stopped, because only 1 of 3 nodes is up. Start node1, node3 "
    )
    assert not any("recover" in each.text or len(each.text) > 160 for each in found)


@pytest.mark.parametrize(
    ("why", "advice"),
    [("the server closed the connection", "maxclients"), ("NOAUTH Authentication required.", "requirepass")],
)
def test_leader_that_rejects_the_doctor_still_leads(why: str, advice: str) -> None:
    leader = NodeStatus("node1", "127.0.0.1", 6379, why=why, rejects_login="NOAUTH" in why)
    (finding,) = wrong([leader, *cluster()[1:]])
    assert (finding.level, finding.subject) == (Level.TROUBLE, "nodes")
    assert advice in finding.text


def test_two_emptied_nodes_are_a_lost_majority() -> None:
    nodes = cluster()
    waiting = {**INFO, "raft_leader": ""}
    empty = {**waiting, "raft_fresh": "1", "raft_feature_level": "1"}
    new = [replace(node, info=empty) for node in nodes]
    assert "majority" not in [each.subject for each in wrong(new)], "a new cluster"
    found = {each.subject: each.text for each in wrong([*new[:2], replace(nodes[2], info=waiting)])}
    assert "stop node3, run `ironkv recover" in found["majority"]
    assert "versions" not in found


def test_one_emptied_node_of_two_needs_no_recovery() -> None:
    intact, emptied = (replace(node, members=node.members[:2]) for node in cluster()[:2])
    waiting = {**INFO, "raft_leader": ""}
    nodes = [replace(intact, info=waiting), replace(emptied, info={**waiting, "raft_fresh": "1"})]
    assert not [each for each in wrong(nodes) if "ironkv recover" in each.text]


def test_no_advice_to_empty_a_second_node() -> None:
    members = [{"id": name, "online": name != "node3"} for name in IDS]
    first, second, _ = (replace(node, members=members) for node in cluster())
    second = replace(second, info={**INFO, "raft_fresh": "1"})
    down = wrong([first, second, NodeStatus("node3", "127.0.0.1", 6383, why="Connection refused")])[0]
    assert "keep its data directory" in down.text


def test_writes_do_not_need_a_learner() -> None:
    members = [{"id": name, "online": 1, "vote": "voter"} for name in IDS]
    members.append({"id": "node4", "online": 0, "vote": "learner", "offline_since": 1_700_000_000})
    nodes = [replace(node, members=members) for node in cluster()]
    (lost,) = wrong([*nodes, NodeStatus("node4", "127.0.0.1", 6385, why="Connection refused")])
    assert "node4 is down since {since}. It is not a voter, so writes do not depend on it." in lost.text


def test_loading_node_is_an_error_with_its_progress() -> None:
    nodes = cluster()
    loading = {"loading": "1", "loading_loaded_perc": "61.70", "loading_eta_seconds": "8"}
    nodes[2] = replace(nodes[2], info={**INFO, **loading}, members=[{"id": "node1", "online": 0}], config={})
    (finding,) = wrong(nodes)
    assert (finding.level, finding.subject) == (Level.TROUBLE, "state")
    assert finding.text == "node3: loading, 62 %, 8 s left"
    (first, *_) = wrong([replace(node, info={**INFO, **loading}) for node in nodes])
    assert first.text == "there is no leader, so nothing can be written. Nodes are still loading"


def test_doctor_works_without_permission_to_read_settings() -> None:
    bare: list[Any] = [replace(node, config={}) for node in cluster()]
    assert wrong(bare) == []


def test_disk_latency_is_measured(tmp_path: Path) -> None:
    took = disk.measure(tmp_path)
    assert 0 < took.median <= took.p99 <= took.worst
    assert list(tmp_path.iterdir()) == []
    assert any(finding.subject == "this disk" for finding in disk.judge(tmp_path))
    shared = Path("/dev/shm")
    if shared.is_dir():
        assert any(f.level is Level.WARNING and "in memory" in f.text for f in disk.judge(shared))


@pytest.mark.parametrize(
    ("lifetime_days", "left_days", "level", "text"),
    [
        (90, 30, Level.FINE, "the next one expires in 30 days"),
        (90, 10, Level.WARNING, "node2: its certificate expires in 10 days"),
        (1, 0.5, Level.FINE, "the next one expires in 12 hours"),
        (90, -3, Level.TROUBLE, "node2: its certificate expired 3 days ago"),
    ],
)
def test_expiry_of_certificates(lifetime_days: int, left_days: float, level: Level, text: str) -> None:
    end = int(10**9 + left_days * 86_400)
    nodes = cluster(
        host_clock_usec=str(10**15),
        host_tls_certificate_not_before=str(end - lifetime_days * 86_400),
        host_tls_certificate_not_after=str(end),
    )
    (found,) = credential_checks.judge(nodes)
    assert (found.level, found.text[: len(text)]) == (level, text)


def test_rotation_is_a_reminder_and_no_difference() -> None:
    rotating = cluster(
        host_cluster_secret="ffff", host_previous_cluster_secret="1a2b",
        host_previous_settings="cluster.previous_secret",
    )  # fmt: skip
    (found,) = credential_checks.judge(rotating)
    assert "node2 still has cluster.previous_secret" in found.text
    assert found.level is Level.ADVICE


def test_password_that_the_cluster_has_stored_is_no_problem() -> None:
    """CONFIG GET shows no password then, and the settings still have the old one."""
    nodes = [
        replace(node, info={**node.info, "users_differing_from_file": "app default"})
        for node in cluster(requirepass="")
    ]
    assert wrong(nodes) == []
    (found,) = (each for each in judged(nodes) if each.subject == "users")
    assert "node1, node2, node3 have other passwords or rules than the cluster" in found.text


def test_full_disk_is_reported_once_and_only_while_it_is_full() -> None:
    nodes = cluster(host_disk_free=str(70 << 20))
    facts = {
        "ironkv_writes_refused": "the disk is nearly full: 9 MiB missing",
        "ironkv_disk_bytes_spare": "0",
        "rdb_last_bgsave_status": "err",
    }
    with_full_disk = [nodes[0], replace(nodes[1], info={**nodes[1].info, **facts}), nodes[2]]
    (finding,) = wrong(with_full_disk)
    assert "9 MiB missing" in finding.text
    assert "disk space" not in [each.subject for each in judged(with_full_disk)], "it is not called fine"
    # Deletes free pages inside the files, and nothing on the file system.
    nodes[1] = replace(nodes[1], info={**nodes[1].info, "ironkv_disk_bytes_spare": str(40 * GIB)})
    assert wrong(nodes) == []


def test_cached_pages_of_files_are_no_lack_of_memory() -> None:
    full = {"host_memory_limit": str(4 * GIB), "used_memory_rss": str(4 * GIB)}
    assert wrong(cluster(**full, host_memory_anonymous=str(GIB))) == []
    assert [each.subject for each in wrong(cluster(**full, host_memory_anonymous=str(4 * GIB)))] == ["memory"]


def test_cpu_of_each_node_is_shown_unless_its_version_has_none() -> None:
    (finding,) = (each for each in judged(cluster(host_cpu_percent="95")) if each.subject == "cpu")
    assert (finding.level, finding.text) == (Level.FINE, "node2 95 % of one core")


def test_a_certificate_for_servers_only_comes_before_its_consequences() -> None:
    facts = {"raft_leader": "", "host_tls_rejection": "use clientAuth", "host_tls_rejection_is_certain": "1"}
    nodes = [
        replace(node, info={**INFO, **facts}, members=[{"id": id_, "online": id_ == node.id} for id_ in IDS])
        for node in cluster()
    ]
    found = judged(nodes)
    assert found[0].text == "node1: use clientAuth"
    assert [each.subject for each in found if each.is_problem] == [*["certificates"] * 3, "leader"]
    assert "links" not in [each.subject for each in found], "they are not called fine"


def test_node_that_cannot_be_asked_because_its_certificate_has_expired() -> None:
    nodes = cluster()
    nodes[1] = NodeStatus(
        "node2", "127.0.0.1", 6379, why="certificate verify failed: certificate has expired"
    )
    first, *_ = wrong(nodes)
    assert (first.subject, first.node) == ("certificates", "node2")
    assert "`ironkv init`, and then `ironkv install`" in first.text


def test_nodes_in_pods_get_advice_for_kubernetes() -> None:
    config = {**CONFIG, "node.start_command": "kubectl -n prod delete pod {id}"}

    def advice_without(*down: str) -> str:
        members = [{"id": name, "online": name not in down} for name in IDS]
        nodes = [
            NodeStatus(node.id, node.host, node.port, why="Connection refused")
            if node.id in down
            else replace(node, members=members, config=config)
            for node in cluster()
        ]
        return wrong(nodes)[0].text

    said = advice_without("node3")
    assert "Kubernetes restarts it. If it stays down, `kubectl -n prod describe pod node3`" in said
    assert "kubernetes.md#replace-a-lost-volume" in said
    assert "`kubectl -n prod describe pod node2 node3`" in advice_without("node2", "node3")


def test_election_timeouts_may_differ_if_no_node_uses_a_lease():
    nodes = cluster(**{"raft.election_timeout_ms": "2000"})
    for node in nodes:
        node.config["raft.reads"] = "auto"
        node.info["host_clock_may_stop"] = "1"
    assert [finding.level for finding in cluster_checks._leases(nodes)] == [Level.FINE]
