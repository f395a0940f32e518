"""Simulated runs of whole nodes (`tests.sim.whole`) with fixed seeds. The nightly run tries new ones."""

import contextlib
import os
import re
import subprocess
import sys
from collections.abc import Iterator

import pytest

from ironkv.errors import UNKNOWN
from ironkv.features.tracking.tracked_client import TrackedClient
from tests.programs import REDIS
from tests.serial import server
from tests.sim.checks import Violation
from tests.sim.whole import backlog, knobs, liveness, lost_disks, retrying_clients, scenes, seeds, troubles
from tests.sim.whole.bystanders import AS_GUEST, WITH_KEYS, WITHOUT_KEYS, requests_of
from tests.sim.whole.callers import Caller, Request
from tests.sim.whole.clients import Client
from tests.sim.whole.cluster import Cluster, place
from tests.sim.whole.history import Op

pytestmark = pytest.mark.extended

SEED = "1012"
"""It has scenes with tight limits, forwarding and eviction."""
NEWEST = 3
"""Number of the seeds that have failed which pytest runs. `tools/sim --failed` runs all of them."""


def simulate(*words: str, hash_seed: str = "0") -> str:
    """Return the output of `tools/sim`. Outside of CI, the seeds also run without the serial oracle."""
    if os.environ.get("CI"):
        REDIS.require()
    done = subprocess.run(
        [sys.executable, "-m", "tests.sim.whole", "--jobs", "1", "--failures", os.devnull, *words],
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-3_000:] + done.stderr
    return done.stdout


def test_the_scenes_send_only_commands_that_exist() -> None:
    for scene in (*scenes.SCENES, *scenes.LATER_SCENES, *scenes.COSTLY, *WITH_KEYS, *WITHOUT_KEYS):
        for step in re.split(r"\|| & ", scene):
            requests_of(re.sub(r"^ *[A-DX]:", "", step))
    with pytest.raises(Violation, match="unknown command: BLMOVEM"):
        requests_of("BLMOVEM @l @m LEFT LEFT 1")


def test_each_drawn_constant_exists() -> None:
    for path in (
        *knobs.CONSTANTS,
        *knobs.OF_QUERIES,
        *knobs.IN_FLIGHT,
        *knobs.LIMITS,
        *knobs.OF_CLOCKS,
        *knobs.OF_DEAD_LINKS,
        *knobs.OF_WAITS,
        *knobs.OF_SPARES,
        *knobs.OF_HANGING_DISKS,
        *knobs.OF_MASS_EXPIRY,
        *knobs.OF_SICK_LEADERS,
        *knobs.OF_MEMORY_LIMITS,
    ):
        assert knobs.holders(path)


def test_an_unknown_outcome_does_not_pass_for_a_refusal() -> None:
    assert not [part for part in scenes.REFUSALS if part in UNKNOWN]


@pytest.mark.nightly
def test_seeds_that_failed_before() -> None:
    simulate("--failed", "--seeds", str(NEWEST))


@pytest.mark.smoke
def test_a_seed_has_no_violation() -> None:
    simulate("--first", SEED, "--seeds", "1")


@pytest.mark.system
@pytest.mark.slow
def test_a_seed_always_gives_the_same_run() -> None:
    """Clients get the same bytes in a campaign and in a replay, however Python hashes strings."""
    mark = simulate("--replay", SEED, hash_seed="1").split()[-1]
    assert f"mark {mark}" in simulate("--first", SEED, "--seeds", "1", hash_seed="2")


@pytest.fixture
def calm() -> Iterator[Cluster]:
    """Yield a simulated cluster with a leader, and without clients or troubles."""
    with place() as path:
        cluster = Cluster(min(seeds.PLAIN), path)
        cluster.weather = troubles.CALM
        with cluster._applied():
            for name in cluster.founders:
                cluster.computers[name].start()
            cluster.world.run_until(1500)
            yield cluster


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_the_liveness_phase_without_a_storm(seed: int) -> None:
    """A whole run costs ten times as much, and draws only one set of lasting faults as well."""
    with place() as path:
        cluster = Cluster(seed, path)
        with cluster._applied():
            cluster._calm()
            cluster.world.run_until(2500)
            liveness.run(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(200, 206))
def test_retries_leave_no_copies_while_the_disks_hang(seed: int) -> None:
    with place() as path:
        cluster = Cluster(seed, path)
        with cluster._applied():
            cluster._calm()
            if cluster.proxies is not None:
                cluster.proxies.proxy.start()
            cluster.world.run_until(2500)
            retrying_clients.hanging_disks(cluster, cluster.leaders()[0], cluster.chance)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [300, 301])
@pytest.mark.parametrize("has_survivor", [False, True])
def test_nodes_wait_after_the_loss_of_their_disks(seed: int, has_survivor: bool) -> None:
    with place() as path:
        cluster = Cluster(seed, path)
        with cluster._applied():
            cluster._calm()
            if cluster.proxies is not None:
                cluster.proxies.proxy.start()
            cluster.world.run_until(2500)
            lost_disks.run(cluster, cluster.chance, has_survivor)


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.parametrize("seed", [409, 421], ids=["followers forward", "followers reject"])
@pytest.mark.parametrize("is_outpaced", [False, True], ids=["few sessions", "sessions outpace the drain"])
def test_a_backlog_drains_through_failovers(seed: int, is_outpaced: bool) -> None:
    with place() as path, server.running(REDIS.require()) as redis:
        cluster = Cluster(seed, path, redis=redis)
        with cluster._applied():
            cluster._calm()
            cluster.world.run_until(2500)
            phase = backlog.Backlog(cluster, cluster.knobs.chance("backlog"))
            phase.is_outpaced = is_outpaced
            phase.run()
    expected = {
        "new jobs refused", "sessions refused", "sessions in the margin", "writes of workers in the margin",
        "writes of jobs in the margin", "failovers", "replies equal to Redis's",
    }  # fmt: skip
    if is_outpaced:
        expected |= {"fetches held back", "writes in a portion", "jobs in a try", "failovers while outpaced"}
    assert {*+cluster.backlog_counts} >= expected


def test_a_paused_node_accepts_a_connection_before_it_reads_from_it(calm: Cluster) -> None:
    (leader,), caller, request = calm.leaders(), Caller(calm, "a caller"), Request([[b"PING"]], None)
    assert leader.process is not None
    reads = leader.process.late_reads = []
    leader.pause()
    leader.do(lambda: [read() for read in reads])  # as the end of a script's thread does
    caller.connect(leader)
    caller.send([request])
    leader.resume()
    calm.world.run_until(1600)
    assert request.replies == [b"PONG"]


@pytest.mark.parametrize("invalidates", [True, False])
def test_a_cache_is_judged_after_the_last_slice_of_an_output(
    calm: Cluster, monkeypatch: pytest.MonkeyPatch, invalidates: bool
) -> None:
    monkeypatch.setattr("ironkv.server.connection.OUT_SLICE", 8)
    if not invalidates:
        monkeypatch.setattr(TrackedClient, "invalidate", lambda *_, **__: None)
    calm.caching, client, key = True, Client(calm, 0), b"register 0.0"
    client.connect(calm.leaders()[0])
    client.read([key])
    calm.world.run_until(1600)
    write = Request([[b"SET", key, bytes(5_000)]], None)  # its invalidation follows both replies
    client.send([write, Request([[b"GET", key]], Op("get", key, b"", calm.world.now))])
    with contextlib.nullcontext() if invalidates else pytest.raises(Violation, match="has cached None"):
        calm.world.run_until(1700)
    assert not client.waiting


@pytest.mark.parametrize(
    "scene",
    [
        f"C: {AS_GUEST} | C: FLUSHALL",
        f"C: ACL SETUSER guest on >secret +@all -flushall | | | | C: {AS_GUEST} | D: CLIENT KILL USER guest "
        "| | C: FLUSHALL",
    ],
    ids=["AUTH fails", "the connection ends"],
)
def test_a_scene_sends_the_steps_of_the_guest_as_no_other_user(calm: Cluster, scene: str) -> None:
    stage = scenes.Stage(calm, 0)
    stage._steps = scene.split("|")
    stage._pause_ms = 40
    stage._begin = lambda: None  # type: ignore[method-assign]
    stage.go_on()
    calm.world.run_until(2500)
    assert not any(b"FLUSHALL" in entry.data for entry in calm.checks.entries)
