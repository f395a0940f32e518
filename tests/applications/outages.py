"""Outages: the workers of job queues must survive without a leader, as they survive a Redis that is frozen.

Each application runs twice with its default settings. When an outage begins, the *idle* worker is waiting for
a job, and the *busy* worker is in the middle of one. The workers may log what they like, but they must not
exit, and must do each job once. The producers submit nothing during an outage.

Two busy workers fall short of that on a frozen Redis, too, so each of them is forgiven one job per outage.
BullMQ repeats the job whose lock has expired. Dramatiq times out after 5 s, and a job that it was just
fetching then stays reserved for as long as the worker runs.
"""

from __future__ import annotations

import contextlib
import signal
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final

from ironkv.admin.client.connection import ErrorReply
from ironkv.admin.local.nodes import Node
from ironkv.admin.local.proxy import accepts_connections
from ironkv.state.slots import SLOTS
from ironkv.testing import Cluster, ShardedCluster, free_ports, wait_for
from tests.applications.campaign import wait_for_jobs
from tests.applications.catalog import Application
from tests.applications.running import Running
from tests.programs import REDIS
from tests.proxy_process import running_proxy

Applications = Mapping[str, Application]
Problems = dict[str, list[str]]
"""What has gone wrong with each worker, by a name such as `RQ-proxy-busy`."""

JOB_S: Final = {"idle": 0.0, "busy": 1.0}
"""Seconds that a job takes at each kind of worker."""


class Workers(contextlib.ExitStack):
    """The idle and the busy worker of each application, at each of `ports`.

    Each worker has a database of its own, or with shards a hash tag.
    """

    def __init__(
        self,
        applications: Applications,
        ports: Mapping[str, int],
        directory: Path,
        *,
        has_shards: bool = False,
    ) -> None:
        super().__init__()
        self.all: list[Running] = []
        for way, port in ports.items():
            for name, application in applications.items():
                for kind, job_s in JOB_S.items():
                    environment = {"JOB_S": str(job_s)}
                    if has_shards:
                        environment |= {"REMEDY": kind, "RQ_KEY_PREFIX": f"{{rq-{kind}}}"}
                    url = f"redis://127.0.0.1:{port}/{0 if has_shards else len(self.all)}"
                    configured = application._replace(environment=environment)
                    running = Running(f"{name}-{way}-{kind}", configured, url, directory, interval_s=0.3)
                    self.all.append(self.enter_context(contextlib.closing(running)))
        self._working = self.all
        self._outages = 0

    @contextlib.contextmanager
    def outage(self, also_idle: str = "-idle") -> Iterator[None]:
        """Prepare the workers for an outage. Workers whose names contain `also_idle` finish their jobs."""
        self._working = wait_for_jobs(self._working)
        for each in self._working:
            if "-idle" in each.name or also_idle in each.name:
                each.pause_feeding()
        time.sleep(3)  # the idle workers finish their bookkeeping, and then only wait
        for each in self._working:
            each.hold_feeding()
        time.sleep(0.2)  # a job may be on its way to the queue
        yield
        self._outages += 1
        for each in self._working:
            each.resume_feeding()

    def problems(self) -> Problems:
        wait_for_jobs(self._working)  # after its own node was down for long, RQ may sleep for another minute
        self._working = wait_for_jobs(self._working)
        for each in self._working:
            each.hold_feeding()
        for each in self._working:
            each.pause_feeding()
        return {each.name: self._problems_of(each) for each in self.all}

    def _problems_of(self, worker: Running) -> list[str]:
        forgiven = self._outages * worker.name.endswith("-busy")
        found = worker.problems(
            may_complain=True,
            may_lose=forgiven * worker.name.startswith("Dramatiq"),
            may_repeat=forgiven * worker.name.startswith("BullMQ"),
        )
        return found + ["it does no more jobs"] * (worker not in self._working)


def of_a_cluster(applications: Applications, outage_s: float, directory: Path) -> Problems:
    """Cause three outages, with workers behind a proxy, and at the node that outlives the majority."""
    with (
        Cluster(parent=directory) as cluster,
        running_proxy(cluster.addresses, directory / "proxy.log") as port,
    ):
        survivor, *others = cluster.nodes
        with Workers(applications, {"proxy": port, "direct": survivor.port}, directory) as workers:
            for what, leader in (("a follower", others[0]), ("the leader", survivor)):
                _make_leader(cluster, leader)
                with workers.outage():
                    _stop_for(outage_s, f"{what} loses the majority", cluster, others)
            # A busy worker whose own node stops may exit, as it may when Redis restarts.
            with workers.outage(also_idle="-direct"):
                _stop_for(outage_s, "all nodes stop", cluster, cluster.nodes)
            return workers.problems()


def of_a_shard(applications: Applications, outage_s: float, directory: Path) -> Problems:
    """Cause two outages of the shard that has the workers' keys, while the first shard keeps serving."""
    with ShardedCluster(2, parent=directory) as cluster:
        cluster.move(f"0-{SLOTS // 2 - 1}", "shard2")
        shard = cluster.shards["shard2"]
        with (
            running_proxy(cluster.addresses, directory / "proxy.log") as port,
            Workers(applications, {"shard": port}, directory, has_shards=True) as workers,
        ):
            for what, victims in (("the majority", shard.nodes[1:]), ("all nodes", shard.nodes)):
                with workers.outage():
                    _stop_for(outage_s, f"the shard loses {what}", shard, victims)
            return workers.problems()


def of_redis(applications: Applications, outage_s: float, directory: Path) -> Problems:
    """Freeze a Redis server three times, to show which problems the workers have there, too."""
    (port,) = free_ports(1)
    words = [REDIS.require().program("server"), "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(words, cwd=directory, stdout=subprocess.DEVNULL) as server:
        try:
            wait_for(lambda: accepts_connections(port), "Redis listens")
            with Workers(applications, {"redis": port}, directory) as workers:
                for _ in range(3):
                    with workers.outage():
                        print(f"Redis is frozen for {outage_s:.0f} s", flush=True)
                        server.send_signal(signal.SIGSTOP)
                        time.sleep(outage_s)
                        server.send_signal(signal.SIGCONT)
                return workers.problems()
        finally:
            server.kill()


SETUPS: Final[dict[str, Callable[[Applications, float, Path], Problems]]] = {
    "cluster": of_a_cluster,
    "shard": of_a_shard,
    "redis": of_redis,
}


def _stop_for(outage_s: float, what: str, cluster: Cluster, victims: Iterable[Node]) -> None:
    print(f"{what} for {outage_s:.0f} s", flush=True)
    for node in victims:
        node.kill()
    time.sleep(outage_s)
    cluster.start()


def _make_leader(cluster: Cluster, wanted: Node) -> None:
    def leads() -> bool:
        if cluster.wait_for_leader() is not wanted:
            # The node may still be catching up after the last outage.
            with contextlib.suppress(ErrorReply), cluster.connect_to_leader() as client:
                client.call("RAFT", "TRANSFER", wanted.id)
        return cluster.leader() is wanted

    wait_for(leads, f"{wanted.id} leads")
