"""The phases of a long run."""

import argparse
import contextlib
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from itertools import count
from random import Random
from typing import Final

import redis

from ironkv.admin.client.connection import info
from ironkv.admin.local.cluster import Sections
from ironkv.state.tables import feature_level
from ironkv.testing import Node, wait_for
from tests.long_run import attacker, idle
from tests.long_run.attacks import ATTACKS
from tests.long_run.careless import CarelessClient
from tests.long_run.checked_run import CheckedRun, wait_until_archived
from tests.long_run.clients import LIMIT_S, Connections
from tests.long_run.clocks import Clocks
from tests.long_run.deployment import PASSWORD, USER, Deployment, settings_for_faults
from tests.long_run.faults import FIREWALL_IDLE_S, Faults
from tests.long_run.host_names import named_hosts
from tests.long_run.operations import MARKERS_DB, Operations
from tests.long_run.recording import DETAIL, FAULTS_BEGIN, FAULTS_END, MONTH_BEGINS, NOTE, Recorder
from tests.long_run.workload import CACHE_DB, MAIN_DB, Workload, memory_mb_for
from tests.sim.checks import Violation, must
from tests.sizes.campaign import MEMORY_MB
from tests.upgrade import PREVIOUS_LEVEL

CALM_MAX_S: Final = 15.0
"""Mean seconds between two operations. A run of a few minutes has less."""
UPGRADED: Final = "upgraded"
ROLLED_BACK: Final = "rolled back"
CACHE_SETTINGS: Final[Sections] = {
    "limits": {
        "maxmemory_policy": "allkeys-lru",
        "maxmemory_policy_by_db": f"0 noeviction {MAIN_DB} noeviction {MARKERS_DB} noeviction",
    }
}

Applications = Callable[[], AbstractContextManager[None]]
"""Returns a block during which the applications run."""


class UpgradedRun(CheckedRun):
    """The phases that the forms with and without shards have in common."""

    _idle: idle.IdleClient

    def _start_previous_version(self, memory_mb: int) -> None:
        """Start the cluster, and prepare the idle collections for nodes with this much memory."""
        deployment = self.deployment
        deployment.install_previous_version()
        self._start_cluster()
        self._wait_for_level(PREVIOUS_LEVEL)
        # A client of the nodes would time out again and again in an outage, with a whole pipeline in doubt.
        chance = Random(self._chance.random())
        connections = Connections(
            deployment.login(USER, PASSWORD), lambda: deployment.proxy_endpoints, chance
        )
        self._idle = idle.IdleClient(idle.OWNER, connections, self._recorder, chance)
        self._idle.adopt(idle.collections_for(memory_mb * len(deployment.shards)))
        if not deployment.is_sharded:
            self._idle.use_indexes()
        self._clients.append(self._idle)

    def _change_versions(self, applications: Applications) -> None:
        """Upgrade, roll back and upgrade again, as docs/upgrade.md says."""
        if self._options.no_upgrade:
            return
        deployment = self.deployment
        snapshots = deployment.count_archived_snapshots() + len(deployment.shards)
        # The previous version must be able to read a snapshot that this one has put into the archive.
        deployment.install_present_version(
            IRONKV_ARCHIVE_SNAPSHOT_EVERY_S="1", IRONKV_CLUSTER_HOLD_FEATURE_LEVEL="true"
        )
        self._change_version(UPGRADED, PREVIOUS_LEVEL, applications)
        wait_for(lambda: deployment.count_archived_snapshots() >= snapshots, "new snapshots", LIMIT_S, 1)
        deployment.install_previous_version()
        self._change_version(ROLLED_BACK, PREVIOUS_LEVEL, applications)
        self._stage("the previous version verifies the archive")
        deployment.offline_tool("archive", "verify", deployment.archive_url, "-q")
        deployment.install_present_version()
        self._change_version(UPGRADED, feature_level.LEVEL, applications)

    def _change_version(self, change: str, level: int, applications: Applications) -> None:
        """Restart the nodes under load, and then the applications together with their proxies."""
        with self._checking_replies(), applications():
            self._reinstall_nodes(change)
            self._wait_for_level(level)
            self._use_snapshots_and_archive()
        self._stage(f"the proxies are {change}")
        self.deployment.reinstall_proxies()

    def _reinstall_nodes(self, change: str) -> None:
        """Restart one node after the other with the installed version, and each shard's leader last."""
        deployment = self.deployment
        for name, shard in deployment.shards.items():
            leader = deployment.settle(name)
            for node in (*shard.followers(leader), leader):
                self._wait_for_writes()
                self._stage(f"{node.id} is {change}")
                deployment.reinstall(node)
                deployment.settle(name)
                wait_for(self._status_succeeds, "ironkv status succeeds", LIMIT_S, 1)
                if change == ROLLED_BACK:
                    self._require_that_data_fits(node)
            if deployment.is_sharded:  # after the first shard, the two shards run different versions
                self._faults().move_slots()

    def _status_succeeds(self) -> bool:
        try:
            self.deployment.tool("status")
        except Violation as error:
            self._recorder.event(DETAIL, str(error))
            return False
        return True

    def _require_that_data_fits(self, node: Node) -> None:
        """Check the guide's condition for a rollback. If it fails, the run has too many idle collections."""
        with node.connect(LIMIT_S) as client:
            memory = info(client.call("INFO", "memory"))
        used = int(memory["used_memory"]) / int(memory["maxmemory"])
        text = f"the previous version of {node.id} uses {used:.0%} of maxmemory"
        must(used < 1, text)
        self._recorder.event(NOTE, text)

    def _use_snapshots_and_archive(self) -> None:
        """Let the installed version write snapshots, and continue the other version's archive."""
        deployment = self.deployment
        for shard in deployment.shards.values():
            for node in shard.nodes:
                deployment.tool("snapshot", at=node)
            self._wait_for_writes()
            wait_until_archived(shard, wait_for(shard.wait_for_leader(LIMIT_S).facts, "INFO", LIMIT_S).commit)

    def _faults(self) -> Faults:
        return Faults(self.deployment, self._recorder, self._chance, self._wait_for_writes)

    def _run_outages(self, after_each: Callable[[], None] = lambda: None) -> None:
        faults = self._faults()
        # These two come only once, and kill any node. So they precede the time in which growth is judged.
        for fault in (partial(faults.cause_long_outage, self._options.long_outage), faults.slow_down_disks):
            if not self._cut_short.is_set():
                fault()
                after_each()
        self._stage(FAULTS_BEGIN)
        faults.run(60 * self._options.outage_minutes, self._cut_short, after_each)
        self._stage(FAULTS_END)

    def _run_on_small_machines(self) -> None:
        self._stage("the nodes move to small machines")
        self.deployment.move_to_small_machines()
        self._stage("disks are full")
        self._faults().fill_disks()
        self._wait_for_writes()
        self._stage("a client sends careless requests")
        self.deployment.first.write("ACL", "SETUSER", attacker.USER, *attacker.RULES)
        careless = CarelessClient(self.deployment, self._recorder, self._chance)
        for name in self._chance.sample(self._options.careless, len(self._options.careless)):
            if not self._cut_short.is_set():
                careless.take_turn(ATTACKS[name])
                self._wait_for_writes()
        for name in self.deployment.shards:
            self.deployment.settle(name)


class ShardedRun(UpgradedRun):
    """Two shards with moves. It has no applications, so its data keeps its size, and a leak shows."""

    def __init__(
        self,
        stack: contextlib.ExitStack,
        recorder: Recorder,
        options: argparse.Namespace,
        cut_short: threading.Event,
    ) -> None:
        # A node keeps a connection that a firewall has forgotten until its next probe. With the default of
        # 300 s, two such faults would fill most of a quarter of the run, and look like a leak of files.
        server = {"tcp_keepalive": 2 * FIREWALL_IDLE_S}
        settings: Sections = {**settings_for_faults(60 * options.outage_minutes), "server": server}
        network, servers = stack.enter_context(named_hosts(recorder.directory))
        deployment = Deployment(
            stack, recorder, settings, network, is_sharded=True, container_mb=MEMORY_MB, name_servers=servers
        )
        super().__init__(deployment, recorder, options, cut_short)

    def _run(self) -> None:
        self._start_previous_version(MEMORY_MB)
        self._change_versions(contextlib.nullcontext)
        with self._checking_replies():
            self._run_outages()
            self._run_on_small_machines()


class OrdinaryRun(UpgradedRun):
    """Three nodes with the settings for production, under real applications."""

    def __init__(
        self,
        stack: contextlib.ExitStack,
        recorder: Recorder,
        options: argparse.Namespace,
        cut_short: threading.Event,
    ) -> None:
        self._clocks = Clocks()
        settings = CACHE_SETTINGS if options.cache else {}
        network, servers = stack.enter_context(named_hosts(recorder.directory))
        deployment = Deployment(
            stack,
            recorder,
            settings,
            network,
            container_mb=memory_mb_for(options),
            clocks=self._clocks,
            name_servers=servers,
        )
        super().__init__(deployment, recorder, options, cut_short)
        url = deployment.application_url
        cache_url = url if options.cache else None
        self._workload = Workload(
            url, deployment.admin_url, cache_url, options, recorder, self._clocks, self._chance
        )

    def _run(self) -> None:
        workload = self._workload
        self._start_previous_version(memory_mb_for(self._options))
        self.deployment.start_sidecar()
        self._change_versions(workload.light)
        with self._recorder.strict(), self._checking_replies(), workload.full(60 * self._options.minutes):
            self._live_through_a_month()
        self._stage("the ordinary month ends")
        self._empty_cache()
        with self._checking_replies(), workload.with_busy_workers():
            self._run_outages(after_each=workload.require_jobs)
        self._idle.shrink_to(MEMORY_MB)
        with self._checking_replies(), workload.without_queues():
            self._run_on_small_machines()
        with self._recorder.strict(), workload.light():
            self._stage("the applications work without errors again, and find the jobs that have waited")
        self._remove_deadlines()

    def _live_through_a_month(self) -> None:
        """Operate the cluster for the given time, but at least for one round and until the backlogs drain."""
        self._stage(MONTH_BEGINS)
        duration_s = 60 * self._options.minutes
        end = time.monotonic() + duration_s
        calm_s = min(CALM_MAX_S, 0.5 + duration_s / 120)
        operations = Operations(self.deployment, self._clocks, self._recorder, self._chance, calm_s)
        for rounds in count():
            for operation in operations.one_round():
                operations.rest()
                is_over = rounds > 0 and time.monotonic() > end and not self._workload.needs_more_time
                if is_over or self._cut_short.is_set():
                    return
                with self._workload.maintenance:
                    operations.perform(operation)

    def _empty_cache(self) -> None:
        with redis.from_url(f"{self.deployment.admin_url}/{CACHE_DB}", socket_timeout=LIMIT_S) as client:
            client.flushdb()

    def _remove_deadlines(self) -> None:
        """Keep the applications' keys from expiring, because the check of the archive needs a log at rest."""
        with redis.from_url(f"{self.deployment.admin_url}/{MAIN_DB}", socket_timeout=LIMIT_S) as client:
            client.eval("for _, key in ipairs(redis.call('KEYS', '*')) do redis.call('PERSIST', key) end", 0)

    def _counts(self) -> Counter[str]:
        counts = super()._counts()
        counts.update(self._workload.counts())
        return counts
