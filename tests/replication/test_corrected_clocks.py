"""What clients see after the clocks of the machines were set forward or back."""

import json
from importlib.resources import files

import pytest

from ironkv.replication.wiring import Wiring
from ironkv.state.commands.table import TABLE, WRITE
from tests.support.virtual_cluster import Cluster, Maker
from tests.support.wall_clocks import HOUR, YEAR, off_by, right_now

NAMES = ("node1", "node2", "node3")
DAY = 24 * HOUR
REFUSAL = "ironkv recover --reset-time"


def set_clocks(cluster: Cluster, off_ms: float) -> None:
    cluster.walls = dict.fromkeys(NAMES, off_ms)
    for node in cluster.nodes.values():
        node.wall_off_ms = off_ms


def corrected(make_cluster: Maker, off_ms: float, size: int = 3) -> Cluster:
    """Return a cluster that has begun with wrong clocks, shortly after their correction."""
    cluster = make_cluster(size, walls=dict.fromkeys(NAMES, off_ms)).boot()
    cluster.elect("node1").client().ask("SET k 1", "HSET h f v")
    set_clocks(cluster, 0.0)
    return cluster.advance(300)


def restart(cluster: Cluster) -> None:
    for name in [*cluster.nodes]:
        cluster.crash(name)
    cluster.boot().elect()


# -- forward


@pytest.mark.parametrize("size", [1, 3])
def test_keys_written_after_a_correction_survive_elections(
    make_cluster: Maker, size: int, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = corrected(make_cluster, -2 * HOUR, size)
    assert cluster.leader().client().ask("SET a 1 EX 3600") == [b"OK"]
    assert cluster.elect(NAMES[size - 1]).client().ask("GET a") == [b"1"]
    restart(cluster)
    assert cluster.leader().client().ask("GET a") == [b"1"]
    assert off_by(cluster.leader()) < 10
    assert caplog.text.count("cluster clock advanced by 7200.0 s") == 1


@pytest.mark.parametrize("wrong", ["node1", "node2"])
@pytest.mark.parametrize("is_one_down", [False, True])
def test_one_wrong_clock_expires_nothing(make_cluster: Maker, wrong: str, is_one_down: bool) -> None:
    cluster = make_cluster().boot()
    assert cluster.elect("node1").client().ask("SET a 1 EX 3600") == [b"OK"]
    if is_one_down:
        cluster.nodes["node3"].wall_off_ms = YEAR
        cluster.advance(200).crash("node3")
        cluster.advance(1_500)
    cluster.nodes[wrong].wall_off_ms = YEAR
    for name in ("node1", "node2", "node1"):
        leader = cluster.elect(name)
        cluster.advance(1_000)
        assert leader.client().ask("GET a") == [b"1"]


def test_sessions_and_requests_in_flight_survive_a_step(make_cluster: Maker) -> None:
    cluster = make_cluster(on_follower_write="forward").boot()
    leader = cluster.elect("node1")
    writer, waiter = (cluster.nodes["node2"].client() for _ in range(2))
    assert waiter.ask("BLPOP jobs 60") == []
    sessions = {*leader.keyspace.tables.sessions.reply_limits}
    set_clocks(cluster, DAY)
    for _ in range(30):
        writer.send("INCR n")
        cluster.advance(50)
    assert writer.take() == [*range(1, 31)]
    assert leader.keyspace.stamp_ms > right_now(cluster) + HOUR
    assert {*leader.keyspace.tables.sessions.reply_limits} == sessions != set()
    assert writer.ask("RPUSH jobs a") == [1]
    assert waiter.take() == [[b"jobs", b"a"]]


def test_a_write_runs_once_if_its_leader_is_lost_at_a_step(make_cluster: Maker) -> None:
    cluster = make_cluster(on_follower_write="forward").boot()
    leader = cluster.elect("node1")
    client = cluster.nodes["node2"].client()
    assert client.ask("INCR n") == [1]
    cluster.cut.add(("node1", "node2"))
    assert client.ask("INCR n") == []
    set_clocks(cluster, DAY)
    cluster.advance(200)
    assert leader.client().ask("SET other 1", "GET n") == [b"OK", b"2"]
    cluster.crash("node1")
    cluster.advance(3_000)
    assert client.take() == [2]
    assert client.ask("GET n") == [b"2"]


# -- back

WITH_UNIX_TIME = [
    "SET k 1 EXAT {s}",
    "SET k 1 PXAT {s}000",
    "GETEX k EXAT {s}",
    "MSETEX 1 k 1 EXAT {s}",
    "INCREX k EXAT {s}",
    "EXPIREAT k {s}",
    "PEXPIREAT k {s}000",
    "RESTORE k {s}000 payload REPLACE ABSTTL",
    "HEXPIREAT h {s} FIELDS 1 f",
    "HPEXPIREAT h {s}000 FIELDS 1 f",
    "HSETEX h EXAT {s} FIELDS 1 f v",
    "HGETEX h EXAT {s} FIELDS 1 f",
]


def test_every_write_with_a_unix_time_is_covered() -> None:
    documented = json.loads((files("ironkv.state.commands") / "command_docs.json").read_text())
    names = {name.upper() for name, each in documented.items() if "unix-time" in str(each)}
    writes = {name for name in names if TABLE[name.encode()].route is WRITE}
    # The time of XCLAIM is no deadline.
    assert writes - {"XCLAIM"} | {"RESTORE"} == {line.split()[0] for line in WITH_UNIX_TIME}


def test_a_deadline_that_is_past_only_by_the_clusters_time_is_refused(make_cluster: Maker) -> None:
    cluster = corrected(make_cluster, DAY)
    leader = cluster.leader()
    client = leader.client()
    for template in WITH_UNIX_TIME:
        line = template.format(s=int(right_now(cluster) + HOUR) // 1000)
        before = leader.core.last_index
        assert [REFUSAL in reply for reply in client.ask(*[line] * 20)] == [True] * 20, line
        assert leader.core.last_index == before
        assert REFUSAL in str(client.ask("MULTI", line, "EXEC")[-1][0]), line
        assert REFUSAL in client.ask(f"EVAL return(redis.call(unpack(ARGV))) 0 {line}")[0], line
    assert client.ask("GET k", "HGET h f") == [b"1", b"v"]


def test_other_deadlines_work_while_the_time_is_ahead(make_cluster: Maker) -> None:
    cluster = corrected(make_cluster, DAY)
    client = cluster.leader().client()
    now_ms = int(right_now(cluster))
    assert client.ask("SET a 1 EX 60", "TTL a", "EXPIRE a 0") == [b"OK", 60, 1]
    assert client.ask(f"SET a 1 PXAT {now_ms + int(2 * DAY)}", "GET a") == [b"OK", b"1"]
    assert client.ask(f"PEXPIREAT a {now_ms - 5}", "SET k 1 EXAT 1", "EXISTS a k") == [1, b"OK", 0]


@pytest.mark.parametrize("size", [1, 3])
def test_the_refusal_lasts_exactly_as_long_as_the_difference(make_cluster: Maker, size: int) -> None:
    cluster = corrected(make_cluster, DAY, size)
    line = f"SET a 1 PXAT {int(right_now(cluster) + HOUR)}"
    assert REFUSAL in cluster.elect(NAMES[size - 1]).client().ask(line)[0]
    restart(cluster)
    assert REFUSAL in cluster.leader().client().ask(line)[0]
    set_clocks(cluster, DAY)
    assert cluster.advance(300).leader().client().ask(line) == [b"OK"]


def test_one_clock_that_is_behind_refuses_nothing(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect()
    leader.wall_off_ms = -DAY
    cluster.advance(2_000)
    assert leader.client().ask(f"SET a 1 PXAT {int(right_now(cluster) - HOUR)}") == [b"OK"]


def test_a_restart_gives_no_idle_time_back_while_the_time_is_ahead(make_cluster: Maker) -> None:
    cluster = corrected(make_cluster, DAY, 1)
    cluster.leader().client().ask("SET a 1 EX 100")
    restart(cluster.advance(20_000))
    assert cluster.leader().client().ask("TTL a") == [pytest.approx(82, abs=2)]


# -- faults that must not move the time


@pytest.mark.parametrize("is_election", [False, True])
def test_a_pause_between_two_readings_is_not_taken_for_a_step(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, is_election: bool
) -> None:
    cluster = make_cluster(1).boot()
    cluster.elect().client().ask("SET lock 1 EX 30")
    wall_ms = Wiring.wall_ms
    pauses_ms = [20_000]

    def after_a_pause(wiring: Wiring) -> float:
        if pauses_ms and any(not node.group.loading for node in cluster.nodes.values()):
            cluster.now += pauses_ms.pop()
        return wall_ms(wiring)

    monkeypatch.setattr(Wiring, "wall_ms", after_a_pause)
    if is_election:
        restart(cluster)
    cluster.advance(300)
    assert not pauses_ms
    assert off_by(cluster.leader()) < 10
    assert cluster.leader().client().ask("GET lock") == [b"1"]


def test_the_last_report_of_a_dead_node_does_not_slow_the_time(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect("node1")
    cluster.nodes["node3"].wall_off_ms = -DAY
    cluster.advance(200).crash("node3")
    cluster.advance(1_500).nodes["node2"].wall_off_ms = -DAY
    cluster.advance(3_000)
    assert off_by(leader) < 10
    assert not leader.group.time.is_far_ahead


# -- the times that a node shows


@pytest.mark.parametrize("off_ms", [-DAY, DAY])
def test_a_follower_with_a_wrong_clock_shows_the_clusters_time(make_cluster: Maker, off_ms: float) -> None:
    cluster = make_cluster(walls={"node3": off_ms}).boot()
    cluster.elect("node1")
    ((seconds, _),) = cluster.advance(200).nodes["node3"].client().ask("TIME")
    assert int(seconds) == pytest.approx(right_now(cluster) / 1000, abs=1)


def test_a_node_that_has_heard_no_leader_shows_its_own_time(make_cluster: Maker) -> None:
    cluster = corrected(make_cluster, DAY).advance(2_000)
    for name in NAMES:
        cluster.crash(name)
    ((seconds, _),) = cluster.boot().nodes["node1"].client().ask("TIME")
    assert int(seconds) == pytest.approx(right_now(cluster) / 1000, abs=1)


def test_the_age_of_a_local_event_does_not_include_the_lead(make_cluster: Maker) -> None:
    client = corrected(make_cluster, DAY, 1).leader().client()
    _, (entry,) = client.ask("AUTH nobody wrong", "ACL LOG")
    assert float(entry[entry.index(b"age-seconds") + 1]) < 1
