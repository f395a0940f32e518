"""The campaign: applications work through one proxy, while one node after the other is killed."""

import contextlib
import shutil
import statistics
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Final

from ironkv.testing import Cluster, NeverHappened, wait_for
from tests.applications.catalog import Application
from tests.applications.running import Running
from tests.support import leader_loss
from tests.support.proxy_process import running_proxy

PATIENCE_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class Verdict:
    """What became of one application."""

    jobs: int
    pauses_s: list[float]
    """Its pause after each change of leader."""
    problems: list[str]

    def __str__(self) -> str:
        pauses = self.pauses_s or [float("nan")]
        median = statistics.median(pauses)
        longest = max(pauses)
        head = f"{self.jobs:5} jobs; pause at a new leader: median {median:.2f} s, longest {longest:.2f} s"
        return "\n    ".join([head, *(f"✗ {each}" for each in self.problems)])


def run(
    applications: Mapping[str, Application],
    cluster: Cluster,
    kills: int,
    seed: int,
    *,
    interval_s: float = 0.1,
    say: Callable[[str], None] = print,
) -> dict[str, Verdict]:
    """Depose the leader twice, then kill a follower, and so on. The logs go to the cluster's directory."""
    chance = Random(seed)
    directory = Path(cluster.directory)
    leader_kills: list[float] = []
    with contextlib.ExitStack() as stack:
        port = stack.enter_context(running_proxy(cluster.addresses, directory / "proxy.log"))
        running = [
            stack.enter_context(
                contextlib.closing(Running(*each, f"redis://127.0.0.1:{port}/{db}", directory, interval_s))
            )
            for db, each in enumerate(applications.items())
        ]
        working = wait_for_jobs(running)
        for each in working:
            each.skip_banner()
        for number in range(kills):
            if working != running:
                break
            time.sleep(chance.uniform(0, 0.5))
            leader = cluster.wait_for_leader()
            victim = chance.choice(cluster.followers(leader)) if number % 3 == 2 else leader
            way = leader_loss.way_of(len(leader_kills)) if victim is leader else leader_loss.KILL
            say(f"{way} {victim.id}{', which leads' * (victim is leader)}")
            if victim is leader:
                leader_kills.append(time.monotonic())
            leader_loss.depose(victim, way)
            cluster.wait_for_leader()
            working = wait_for_jobs(working)
            cluster.start()
        return finish(running, working, leader_kills)


def finish(
    running: Sequence[Running], working: Sequence[Running], leader_kills: Sequence[float]
) -> dict[str, Verdict]:
    """Wait for the last jobs, and judge each application. Those that are not in `working` are stuck."""
    for each in running:
        each.stop_feeding()
    with contextlib.suppress(NeverHappened):  # the verdict names the missing jobs
        wait_for(lambda: all(each.is_finished or each.is_broken for each in running), "", PATIENCE_S)
    return {each.name: _verdict(each, leader_kills, is_stuck=each not in working) for each in running}


def keep_logs(clusters: Iterable[Cluster]) -> None:
    """Copy the logs out of the directories of these clusters, which end with them, and print where to."""
    kept = Path(tempfile.mkdtemp(prefix="ironkv-applications-"))
    for cluster in clusters:
        for log in cluster.directory.glob("*.log"):
            shutil.copy(log, kept / f"{cluster.nodes[0].settings.cluster_name}-{log.name}")
    print(f"the logs are kept in {kept}")


def wait_for_jobs(running: Sequence[Running]) -> list[Running]:
    """Wait until each application has accepted a job and done a job, and return those that have."""
    before = {each: (len(each.submitted), each.newest_done) for each in running}

    def progressed() -> list[Running]:
        return [
            each
            for each in running
            if len(each.submitted) > before[each][0] and each.newest_done > before[each][1]
        ]

    with contextlib.suppress(NeverHappened):
        wait_for(
            lambda: {*progressed(), *(each for each in running if each.is_broken)} == {*running},
            "",
            PATIENCE_S,
        )
    return progressed()


def _verdict(running: Running, leader_kills: Sequence[float], *, is_stuck: bool) -> Verdict:
    pauses = [pause for moment in leader_kills if (pause := running.pause_after(moment)) is not None]
    stuck = [f"it has done no job for {PATIENCE_S:g} s"] * (is_stuck and not running.is_broken)
    return Verdict(len(running.submitted), pauses, stuck + running.problems())
