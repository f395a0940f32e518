"""Findings and status of a cluster with shards, from simulated facts."""

from argparse import Namespace
from dataclasses import replace

import pytest

from ironkv.admin.client.shard_status import MoveInfo, ShardInfo, ShardingStatus
from ironkv.admin.diagnosis.findings import Finding, Level
from ironkv.admin.diagnosis.health_checks import AllShards
from ironkv.admin.diagnosis.judgment import ClusterFacts, judge
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.cli import output
from ironkv.cli.online.status import ClusterView
from tests.support.doctor import CONFIG, GIB, IDS, INFO

SLOTS = {"s1": (0, 5460), "s2": (5461, 10921), "s3": (10922, 16383)}
MOVE = MoveInfo(7, "s1", "s2", ((0, 99),), "copying", 10, 100, "")
ARCHIVE = {"ironkv_archive0": "name=s3://b/p,lag_seconds=0,uploaded_index=9,last_gap_time=0"}


def nodes_of(name: str, leader: str, facts: dict[str, str]) -> list[NodeStatus]:
    info = {
        **INFO, "raft_leader": leader, "used_memory": str(GIB), "shard_name": name, "shard_map_version": "9",
        "shard_map_age_seconds": "60", "shard_count_down": "0", "shard_held_seconds": "0",
        **facts,
    }  # fmt: skip
    config = {**CONFIG, "server.on_follower_write": facts.get("mode", "redirect")}
    members = [{"id": each, "online": 1, "match": 0} for each in IDS]
    return [
        NodeStatus(
            each, f"10.0.0.{each[-1]}", 7000,
            {**info, "raft_role": "leader" if each == leader else "follower"}, members, config=config,
        )
        for each in IDS
    ]  # fmt: skip


def cluster(leaders: tuple[str, ...] = IDS, **facts: dict[str, str]) -> AllShards:
    """Return three healthy shards on three machines. The nodes of a shard may have other facts."""
    shards = tuple(ShardInfo(name, (slots,), True, 9, ()) for name, slots in SLOTS.items())
    nodes = {
        name: nodes_of(name, leader, facts.get(name, {})) for name, leader in zip(SLOTS, leaders, strict=True)
    }
    return AllShards(ShardingStatus("s1", b"", True, 9, shards, ()), nodes)


def with_shard(shards: AllShards, number: int, **changes: object) -> AllShards:
    changed = [*shards.status.shards]
    changed[number] = replace(changed[number], **changes)  # type: ignore[arg-type]
    return replace(shards, status=replace(shards.status, shards=tuple(changed)))


def with_move(shards: AllShards, move: MoveInfo = MOVE) -> AllShards:
    return replace(shards, status=replace(shards.status, moves=(move,)))


def wrong(shards: AllShards) -> list[Finding]:
    found = judge(ClusterFacts(shards.nodes["s1"], shards))
    return [each for each in found if each.level is not Level.FINE and each.subject != "backup"]


@pytest.mark.parametrize(
    "shards",
    [
        cluster(),
        cluster(s1=ARCHIVE, s2=ARCHIVE, s3=ARCHIVE),
        cluster(s1={"shard_map_version": "10", "shard_map_age_seconds": "0"}),
        with_move(with_shard(cluster(s1={"used_memory": str(9 * GIB)}), 1, slots=())),
        cluster(("node1",) * 3, **{name: {"shard_machine": "laptop"} for name in SLOTS}),
    ],
    ids=["healthy", "archived", "new map", "rebalancing", "one machine"],
)
def test_nothing_is_found(shards: AllShards) -> None:
    assert wrong(shards) == []
    assert ClusterView(ClusterFacts([], shards), Namespace()).exit_status == 0


@pytest.mark.parametrize(
    ("shards", "level", "said"),
    [
        (cluster(s2={"connected_clients": "9500"}), Level.WARNING, "s2 clients: node1 has 9,500"),
        (with_shard(cluster(), 1, up=False), Level.TROUBLE, "its heartbeats do not reach s1"),
        (cluster(s3={"shard_count_down": "1"}), Level.WARNING, "s3 gets no heartbeats from 1 of the"),
        (cluster(s2={"shard_map_version": "8"}), Level.WARNING, "s2 still has version 8 of the slot map"),
        (cluster(s2={"shard_map_version": ""}), Level.TROUBLE, "s2 is in the slot map, but its nodes"),
        (cluster(s1={"shard_strays": "s4=h:1"}), Level.WARNING, "s4 runs at h:1, but is not in the slot map"),
        (
            cluster(s1={"shard_held_seconds": "40", "shard_slots_held": "512"}), Level.TROUBLE,
            "512 slots of s1 have been frozen for 40 s",
        ),
        (
            with_move(cluster(), replace(MOVE, obstacle="the target is too full")), Level.WARNING,
            "move 7 from s1 to s2 waits: the target is too full",
        ),
        (cluster(s3={"mode": "forward"}), Level.TROUBLE, "of s3 has server.on_follower_write = forward"),
        (cluster(s3={"ironkv_version": "1.1.0"}), Level.WARNING, "1.1.0 on s3"),
        (with_shard(cluster(), 1, slots=((0, 9),)), Level.ADVICE, "s3 has 5,462 slots, and s2 has 10."),
        (cluster(s2={"used_memory": str(3 * GIB)}), Level.WARNING, "3.00 GiB of memory, and s1 only 1.00"),
        (cluster(("node1", "node2", "node1")), Level.ADVICE, "Give node3 of s3 the highest raft.priority"),
        (cluster(s1=ARCHIVE, s3=ARCHIVE), Level.TROUBLE, "there is none for s2,"),
        (cluster(s1=ARCHIVE, s2={"shard_map_version": "-1"}, s3=ARCHIVE), Level.TROUBLE, "lost all"),
    ],
)  # fmt: skip
def test_one_problem_is_found(shards: AllShards, level: Level, said: str) -> None:
    found = wrong(shards)
    assert {(each.level, each.subject) for each in found} == {(level, found[0].subject)}
    assert said in f"{found[0].heading}: {found[0].text}"


def test_status_names_a_shard_without_a_leader(capsys: pytest.CaptureFixture[str]) -> None:
    down = {"shard_count_down": "1"}
    shards = with_move(with_shard(cluster(("node1", "", "node3"), s1=down, s3=down), 1, up=False))
    seen = ClusterView(ClusterFacts(shards.nodes["s1"], shards), Namespace())
    assert "s2 has no leader, so its 5,461 slots are not served" in seen.document()["problems"]
    assert [(each["shard"], each["leader"]) for each in seen.document()["shards"]] == [
        ("s1", "node1"), ("s2", None), ("s3", "node3"),
    ]  # fmt: skip
    output.report(seen.shown())
    assert "i 100 slots still to move" in capsys.readouterr().out


@pytest.mark.parametrize(("age_s", "count"), [(0.5, 3), (30, 0)])
def test_a_failing_connection_to_another_shard_is_reported_with_its_reason(age_s: float, count: int) -> None:
    text = "cannot connect to node2 at h:7100: timed out"
    found = wrong(cluster(s1={"connection_failure0": f"target=node2 at h:7100,age={age_s},text={text}"}))
    assert [(each.shard, text in each.text) for each in found] == [("s1", True)] * count
