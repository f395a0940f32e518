"""Cluster clock: one wrong clock cannot shift it, and it never goes back."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ironkv.replication.reads.read_index import mode_of
from ironkv.system import clock
from ironkv.system.clock import ClusterClock

WALL = 1_800_000_000_000.0
YEAR = 365 * 24 * 3600 * 1000.0
offsets = st.floats(-50, 50)
HAPPENINGS = ("heard", "leader", "anchor", "pace")
bad = st.sampled_from([-YEAR, -3_600_000.0, 3_600_000.0, YEAR])


METAL = "processor\t: 0\nflags\t\t: fpu tsc constant_tsc\nvmx flags\t: ept\n"
GUEST = "processor\t: 0\nflags\t\t: fpu tsc constant_tsc hypervisor\n"
ARM = "processor\t: 0\nFeatures\t: fp asimd\n"


@pytest.mark.parametrize(
    ("cpu", "source", "reads"),
    [
        (METAL, "tsc", "lease"), (METAL, "hpet", "lease"), (METAL, None, "lease"),
        (GUEST, "tsc", "read_index"), (ARM, "arch_sys_counter", "read_index"), (None, "tsc", "read_index"),
        (METAL, "kvm-clock", "read_index"), (METAL, "hyperv_clocksource_tsc_page", "read_index"),
        (METAL, "xen", "read_index"),
    ],
)  # fmt: skip
def test_only_a_machine_that_shows_no_hypervisor_uses_a_lease(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cpu: str | None, source: str | None, reads: str
) -> None:
    for name, text in ("_CPU", cpu), ("_SOURCE", source):
        if text is not None:
            (tmp_path / name).write_text(f"{text}\n")
        monkeypatch.setattr(clock, name, tmp_path / name)
    assert mode_of("auto") == reads
    assert [mode_of(each) for each in ("lease", "read_index")] == ["lease", "read_index"]


def test_steady_clock_does_not_go_back() -> None:
    assert clock.boot_ms() <= clock.boot_ms()
    assert abs(clock.wall_ms() - clock.wall_ms()) < 60_000


@given(offsets, offsets, bad, st.permutations(["a", "b", "c"]))
def test_one_wrong_clock_of_three_does_not_move_cluster_time(
    one: float, two: float, off: float, names: list[str]
) -> None:
    """Any node may be elected, also the one with the wrong clock, once it has heard the others."""
    wall = dict(zip(names, (WALL + one, WALL + two, WALL + off), strict=True))
    for me in names:
        mine = ClusterClock(1000.0, wall[me])
        for peer in names:
            if peer != me:
                mine.heard(peer, wall[peer], 1000.0)
        mine.anchor(1000.0, wall[me], {*names} - {me})
        assert abs(mine.now_ms(1000.0) - WALL) <= 51


@given(offsets, st.sampled_from([3_600_000.0, YEAR]))
def test_earlier_of_two_clocks_sets_cluster_time(own: float, off: float) -> None:
    ahead = ClusterClock(0.0, WALL + off)
    ahead.heard("peer", WALL + own, 0.0)
    ahead.anchor(0.0, WALL + off, ["peer", "down"])
    assert abs(ahead.now_ms(0.0) - WALL) <= 51


def test_anchor_returns_the_offset_of_the_local_clock() -> None:
    mine = ClusterClock(0.0, WALL + YEAR)
    mine.heard("a", WALL, 0.0)
    mine.heard("b", WALL + 3, 0.0)
    assert mine.anchor(0.0, WALL + YEAR, ["a", "b"]) == YEAR - 3


@pytest.mark.parametrize(
    ("own", "peers", "step_ms"),
    [
        (6e3, [], 6e3), (6e3, [6e3, 6e3], 6e3), (0, [6e3, YEAR], 6e3), (YEAR, [6e3, None], 6e3),
        (YEAR, [0, 0], 0), (YEAR, [0, None], 0), (0, [YEAR, None], 0), (YEAR, [None, None], 0),
        (YEAR, [0], 0), (YEAR, [YEAR, 0, 0], 0), (YEAR, [YEAR, 0, None, None], 0),
    ],
)  # fmt: skip
@pytest.mark.parametrize("is_election", [False, True])
def test_time_steps_only_as_far_as_most_voters_have_freshly_reported(
    own: float, peers: list[float | None], step_ms: float, is_election: bool
) -> None:
    """None is a voter that is down, and whose clock was ahead before that. A learner's is ahead, too."""
    mine = ClusterClock(0.0, WALL)
    others = [str(number) for number in range(len(peers))]
    mine.anchor(0.0, WALL, others)
    mine.heard("learner", WALL + YEAR, 0.0)
    for peer, off in zip(others, peers, strict=True):
        mine.heard(peer, WALL + YEAR, -5_000.0)
        if off is not None:
            mine.heard(peer, WALL + off, 0.0)
    if is_election and peers != [None, None]:  # these would elect nobody
        mine.step_down(0.0)
        mine.anchor(0.0, WALL + own, others)
    else:
        assert mine.catch_up(0.0, WALL + own, others) == step_ms
    assert mine.now_ms(0.0) == WALL + step_ms


def test_a_slow_election_takes_the_earliest_clock() -> None:
    mine = ClusterClock(0.0, WALL + YEAR)
    mine.heard("a", WALL, 0.0)
    mine.anchor(5_000.0, WALL + YEAR, ["a", "b"])
    assert mine.now_ms(5_000.0) == WALL + 5_000


@given(offsets, bad, offsets)
def test_new_leader_is_not_behind_the_previous_leader(first: float, second: float, peer: float) -> None:
    old = ClusterClock(0.0, WALL + first)
    new = ClusterClock(0.0, WALL + second)
    old.heard("c", WALL + peer, 0.0)
    old.anchor(0.0, WALL + first, ["c"])
    said = old.now_ms(100.0)
    new.heard_leader(said, 100.0)
    new.heard("c", WALL + peer, 100.0)
    new.anchor(100.0, WALL + second + 100.0, ["c"])
    assert new.now_ms(100.0) >= said


@given(st.lists(st.tuples(st.sampled_from(HAPPENINGS), st.floats(-1e6, 1e6)), max_size=30))
def test_time_of_a_leader_never_goes_back(happenings: list[tuple[str, float]]) -> None:
    mine = ClusterClock(0.0, WALL)
    mine.anchor(0.0, WALL, ["a"])
    said = 0
    for number, (what, by) in enumerate(happenings, 1):
        now = 1_001 * number
        if what == "heard":
            mine.heard("a", WALL + by, now)
        elif what == "pace":
            for at in range(11):  # long enough to slow down
                mine.catch_up(now - 1_000 + 100 * at, WALL + by, ["a"])
                mine.pace(now - 1_000 + 100 * at, WALL + by, ["a"])
                assert mine.now_ms(now - 1_000 + 100 * at) >= said
        elif what == "leader":
            mine.heard_leader(WALL + by, now)
        else:
            mine.step_down(now)
            mine.anchor(now, WALL + by, ["a"])
        assert mine.now_ms(now) >= said
        said = mine.now_ms(now)


def test_follower_uses_the_time_of_its_leader() -> None:
    follower = ClusterClock(0.0, WALL + YEAR)
    follower.heard_leader(WALL + 20, 20.0)
    assert follower.now_ms(30.0) == WALL + 30


def paced(walls: list[float], until_ms: int, step_ms: int = 100) -> ClusterClock:
    """Return a leader's clock after it has compared itself with machines that are off by `walls`."""
    leader = ClusterClock(0.0, WALL)
    leader.anchor(0.0, WALL, [])
    others = [str(number) for number in range(1, len(walls))]
    for now in range(0, until_ms + 1, step_ms):
        for peer in others:
            leader.heard(peer, WALL + now + walls[int(peer)], now)
        leader.pace(now, WALL + now + walls[0], others)
    return leader


@pytest.mark.parametrize(
    ("walls", "lost_ms"),
    [
        ([-6e3], 6e3), ([-6e3, -6e3, -6e3], 6e3), ([0, -6e3, -9e3], 6e3), ([-6e3, -6e3, YEAR], 6e3),
        ([-6e3, 0, 0], 0), ([-6e3, 0], 0), ([-6e3, -6e3, 0, 0], 0), ([-400, -400, -400], 0),
    ],
)  # fmt: skip
def test_clock_runs_slowly_until_it_agrees_with_most_machines(walls: list[float], lost_ms: float) -> None:
    halfway = paced(walls, 31_000)
    assert halfway.now_ms(31_000) == pytest.approx(WALL + 31_000 - lost_ms / 2, abs=20)
    assert clock.seconds_to_lose(halfway.ahead_ms) == max(1, lost_ms / 200)
    assert paced(walls, 100_000).now_ms(200_000) == pytest.approx(WALL + 200_000 - lost_ms, abs=20)


def test_old_reports_after_pauses_do_not_slow_the_clock() -> None:
    assert not paced([0, -2e4, -2e4], 60_000, step_ms=20_000).is_far_ahead
    assert paced([0, -2e3, -2e3], 60_000, step_ms=2_000).now_ms(60_000) == WALL + 60_000


def test_late_messages_hardly_lower_the_time_of_the_next_leader() -> None:
    follower = ClusterClock(0.0, WALL - YEAR)
    follower.heard_leader(WALL, 0.0)
    follower.heard_leader(WALL + 45, 3_000.0)
    follower.anchor(3_000.0, WALL - YEAR, [])
    assert follower.now_ms(3_000.0) >= WALL + 2_994
