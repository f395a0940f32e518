"""A leader that keeps standing still, or whose disk is full, hands over. A busy one does not."""

import pytest

from ironkv.replication.leadership import automatic_transfer
from ironkv.storage import disk_space
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

pytestmark = pytest.mark.extended

STABLE_MS = 4_000.0
SOON_MS = STABLE_MS + 3_000
"""Time within which a stalled leader has noticed its state, and has handed over."""
IDLE = (0.02, 0.0)


@pytest.fixture
def cluster(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """Return a cluster that node1 leads. Its nodes use little CPU time."""
    monkeypatch.setattr(automatic_transfer, "STABLE_MS", STABLE_MS)
    made = make_cluster(on_follower_write="forward")
    made.clock.thread_shares = IDLE
    with monkeypatch.context() as patch:
        patch.setattr(automatic_transfer, "FORGIVEN_MS", 0.0)  # the first leader has not failed
        made.boot().elect("node1")
    return made


@pytest.fixture
def free(monkeypatch: pytest.MonkeyPatch) -> dict[str, int]:
    """Return the free bytes of the nodes' disks, which the test may set."""
    sizes: dict[str, int] = {}
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: sizes.get(path.name, 1 << 40))
    return sizes


def stall(cluster: Cluster, names: list[str], ms: float, period_ms: float = 200) -> str:
    """Stop some nodes for nine tenths of each period, and return the leader at the end."""
    for _ in range(int(ms / period_ms)):
        for name in names:
            cluster.nodes[name].pause()
        cluster.advance(0.9 * period_ms)
        for name in names:
            cluster.nodes[name].resume()
        cluster.advance(0.1 * period_ms)
    return cluster.leader().id


def fill_disk(cluster: Cluster, free: dict[str, int]) -> VirtualNode:
    """Fill the leader's disk, and return the leader once it has noticed that."""
    leader = cluster.leader()
    free[leader.id] = 2 << 20
    while leader.persistence.lacking is None:
        cluster.advance(50)
    return leader


def pass_leadership_around(cluster: Cluster, rounds: int) -> None:
    """Let each node lead briefly in each round, which counts as a failure. At the end, node1 leads again."""
    for name in ["node2", "node3", "node1"] * rounds:
        assert cluster.leader().client().ask(f"RAFT TRANSFER {name} NOPIN") == [b"OK"]
        assert cluster.advance(200).leader().id == name


def term_of(cluster: Cluster) -> int:
    return int(cluster.leader().core.term)


@pytest.mark.parametrize("period_ms", [100, 200])
def test_stalled_leader_hands_over_once(
    cluster: Cluster, period_ms: int, caplog: pytest.LogCaptureFixture
) -> None:
    term = term_of(cluster)
    assert stall(cluster, ["node1"], STABLE_MS, period_ms) == "node1"
    assert dict(cluster.leader().features.info.fields("host"))["host_stalled_percent"] != 0
    assert stall(cluster, ["node1"], SOON_MS, period_ms) != "node1"
    assert term_of(cluster) == term + 1
    assert "without using the CPU: transferring leadership to node" in caplog.text


def test_stalls_that_pass_move_nothing(cluster: Cluster) -> None:
    for _ in range(3):
        assert stall(cluster, ["node1"], 1_600) == "node1"
        cluster.advance(4_000)
    assert cluster.leader().id == "node1"


@pytest.mark.parametrize(
    "shares",
    [
        pytest.param((1.0, 0.0), id="busy"),
        pytest.param((0.1, 0.9), id="overloaded machine or CPU quota"),
        pytest.param((0.25, 0.0), id="quota of a virtual machine"),
        pytest.param(None, id="unknown"),
    ],
)
def test_leader_that_uses_or_awaits_the_cpu_stays(
    cluster: Cluster, shares: tuple[float, float] | None
) -> None:
    cluster.clock.thread_shares = shares
    term = term_of(cluster)
    assert stall(cluster, ["node1"], 2 * SOON_MS) == "node1"
    assert term_of(cluster) == term


@pytest.mark.parametrize("period_ms", [100, 200])
def test_leader_stays_if_the_others_are_as_sick(cluster: Cluster, period_ms: int) -> None:
    term = term_of(cluster)
    assert stall(cluster, cluster.names, 2 * SOON_MS, period_ms) == "node1"
    assert term_of(cluster) == term


def test_healthy_follower_is_chosen(cluster: Cluster) -> None:
    assert stall(cluster, ["node1", "node2"], SOON_MS) == "node3"


def test_follower_that_lags_is_not_chosen(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster.nodes["node3"], "finish", lambda: False)
    cluster.leader().client().ask("SET a 1")
    transfers: list[bool] = []
    cluster.leader().group.events.transfer_changed.subscribe(transfers.append)
    assert stall(cluster, ["node1", "node2"], 2 * SOON_MS) == "node1"
    assert not transfers


def test_priority_brings_a_node_back_only_when_it_is_healthy(cluster: Cluster) -> None:
    cluster.nodes["node1"].settings.raft.priority = 1
    successor = stall(cluster, ["node1"], SOON_MS)
    assert successor != "node1"
    term = term_of(cluster)
    assert stall(cluster, ["node1"], 2 * SOON_MS) == successor
    assert term_of(cluster) == term
    assert cluster.advance(SOON_MS + 2_000).leader().id == "node1"


def test_named_leader_stays_and_says_why(
    cluster: Cluster, free: dict[str, int], caplog: pytest.LogCaptureFixture
) -> None:
    assert cluster.leader().client().ask("RAFT TRANSFER node2") == [b"OK"]
    cluster.advance(500)
    assert stall(cluster, ["node2"], 2 * SOON_MS) == "node2"
    free["node2"] = 2 << 20
    cluster.advance(1_500)
    assert str(cluster.leader().client().ask("SET a 1")[0]).startswith("-MISCONF")
    assert cluster.advance(SOON_MS).leader().id == "node2"
    assert caplog.text.count("because an operator chose it") == 1


def test_leader_that_was_named_with_nopin_hands_over(cluster: Cluster) -> None:
    assert cluster.nodes["node3"].client().ask("RAFT TRANSFER node2 NOPIN") == [b"OK"]
    assert cluster.advance(500).leader().id == "node2"
    assert stall(cluster, ["node2"], SOON_MS) != "node2"


@pytest.mark.parametrize("transfers", [1, 2])
def test_drained_follower_takes_over_from_a_sick_leader_if_no_other_can(
    cluster: Cluster, free: dict[str, int], transfers: int
) -> None:
    drained = set()
    for _ in range(transfers):
        drained.add(cluster.leader().id)
        cluster.cut |= {(name, cluster.leader().id) for name in drained}  # so that they are not chosen
        cluster.leader().client().ask("INCR n")
        assert cluster.leader().client().ask("RAFT TRANSFER") == [b"OK"]
        cluster.heal()
        assert cluster.advance(500).leader().id not in drained
    sick = fill_disk(cluster, free)
    client = sick.client().send("INCR n")
    cluster.advance(4_000)
    assert client.take() == [transfers + 1]
    assert (cluster.leader().id in drained) == (transfers == 2)


def test_transfer_does_not_expire_while_its_leader_stands_still(cluster: Cluster) -> None:
    leader = cluster.leader()
    cluster.isolate("node2")
    leader.client().ask("SET a 1")
    leader.core.transfer("node2", cluster.now)
    stall(cluster, ["node1"], 400)
    assert leader.core.transferring_to == "node2"
    cluster.advance(400)
    assert leader.core.transferring_to is None


def test_leader_with_a_full_disk_hands_over_without_an_error(
    cluster: Cluster, free: dict[str, int], caplog: pytest.LogCaptureFixture
) -> None:
    client = cluster.nodes["node2"].client()
    free["node1"] = 2 << 20
    replies = []
    for _ in range(50):
        replies += client.send("INCR n").take()
        cluster.advance(100)
    assert replies + client.take() == list(range(1, 51))
    assert cluster.leader().id != "node1"
    assert "for the next snapshot and the reserve: transferring leadership to node" in caplog.text


def test_transaction_waits_for_the_successor_too(cluster: Cluster, free: dict[str, int]) -> None:
    client = fill_disk(cluster, free).client().send("MULTI").send("INCR n").send("EXEC")
    cluster.advance(3_000)
    assert client.take() == [b"OK", b"QUEUED", [1]]


def test_new_data_waits_for_a_successor_that_has_led_briefly_twice(
    cluster: Cluster, free: dict[str, int]
) -> None:
    pass_leadership_around(cluster, rounds=2)
    client = fill_disk(cluster, free).client().send("INCR n")
    cluster.advance(4_000)
    assert client.take() == [1]


def test_failures_of_long_ago_do_not_delay_a_handover(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(automatic_transfer, "FORGOTTEN_MS", 2_000.0)
    pass_leadership_around(cluster, rounds=3)
    cluster.advance(2_500)
    assert stall(cluster, ["node1"], SOON_MS) != "node1"


@pytest.mark.parametrize("later_ms", [0, 400])
def test_leader_stays_and_refuses_data_if_all_disks_fill_up(
    cluster: Cluster, free: dict[str, int], later_ms: int
) -> None:
    term = term_of(cluster)
    leader = fill_disk(cluster, free)
    client = leader.client().send("SET a 1")
    cluster.advance(later_ms)
    assert leader.client().ask("DEL a") == [0], "only new data waits"
    free["node2"] = free["node3"] = 2 << 20
    cluster.advance(1_500)
    assert str(client.take()[0]).startswith("-MISCONF")
    assert cluster.advance(SOON_MS).leader() is leader
    assert term_of(cluster) == term


def test_follower_whose_disk_is_almost_as_full_does_not_take_over(
    cluster: Cluster, free: dict[str, int]
) -> None:
    disk = cluster.nodes["node2"].persistence.disk
    enough = next(
        size
        for size in range(0, 1 << 40, 1 << 12)
        if disk.space.shortage(disk.usage._replace(free=size), refusing=False) is None
    )
    free.update(node1=2 << 20, node2=enough + (1 << 20), node3=enough + (1 << 20))
    assert cluster.advance(SOON_MS).leader().id == "node1"
    assert disk.lacking is None
    free["node3"] = 1 << 40
    assert cluster.advance(SOON_MS).leader().id == "node3"
