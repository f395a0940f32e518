"""The phases of a long run."""

from __future__ import annotations

import argparse
import contextlib
import threading
import time
from collections import Counter
from collections.abc import Callable
from itertools import count
from typing import Final

import redis

from ironkv.admin.local.cluster import Sections
from ironkv.state.tables import feature_level
from ironkv.testing import wait_for
from tests.long_run import attacker
from tests.long_run.attacks import ATTACKS
from tests.long_run.careless import CarelessClient
from tests.long_run.checked_run import CheckedRun
from tests.long_run.clients import LIMIT_S
from tests.long_run.clocks import Clocks
from tests.long_run.deployment import Deployment, settings_for_faults
from tests.long_run.faults import Faults
from tests.long_run.host_names import named_hosts
from tests.long_run.operations import MARKERS_DB, Operations
from tests.long_run.recording import FAULTS_BEGIN, FAULTS_END, MONTH_BEGINS, Recorder
from tests.long_run.workload import CACHE_DB, MAIN_DB, Workload, memory_mb_for
from tests.sizes.campaign import MEMORY_MB
from tests.upgrade import PREVIOUS_LEVEL

CALM_MAX_S: Final = 15.0
"""Mean seconds between two operations. A run of a few minutes has less."""
CACHE_SETTINGS: Final[Sections] = {
    "limits": {
        "maxmemory_policy": "allkeys-lru",
        "maxmemory_policy_by_db": f"0 noeviction {MAIN_DB} noeviction {MARKERS_DB} noeviction",
    }
}


class UpgradedRun(CheckedRun):
    """The phases that the forms with and without shards have in common."""

    def _start_previous_version(self) -> None:
        self.deployment.install_previous_version()
        self._start_cluster()
        self._wait_for_level(PREVIOUS_LEVEL)

    def _upgrade_nodes(self) -> None:
        if self._options.no_upgrade:
            return
        deployment = self.deployment
        deployment.install_present_version()
        for name, shard in deployment.shards.items():
            for node in shard.nodes:
                self._wait_for_writes()
                self._stage(f"{node.id} is upgraded")
                deployment.upgrade(node)
                deployment.settle(name)
        self._wait_for_level(feature_level.LEVEL)

    def _faults(self) -> Faults:
        return Faults(self.deployment, self._recorder, self._chance, self._wait_for_writes)

    def _run_outages(self, after_each: Callable[[], None] = lambda: None) -> None:
        self._stage(FAULTS_BEGIN)
        self._faults().run(60 * self._options.outage_minutes, self._cut_short, after_each)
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
        settings = settings_for_faults(60 * options.outage_minutes)
        network, servers = stack.enter_context(named_hosts(recorder.directory))
        deployment = Deployment(
            stack, recorder, settings, network, is_sharded=True, container_mb=MEMORY_MB, name_servers=servers
        )
        super().__init__(deployment, recorder, options, cut_short)

    def _run(self) -> None:
        self._start_previous_version()
        with self._checking_replies():
            self._upgrade_nodes()
            self.deployment.upgrade_proxies()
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
        self._start_previous_version()
        self.deployment.start_sidecar()
        with self._checking_replies(), workload.light():
            wait_for(lambda: workload.has_started, "all applications work", LIMIT_S, 0.1)
            self._upgrade_nodes()
        self._stage("the applications restart with their proxies")
        self.deployment.upgrade_proxies()
        with self._recorder.strict(), self._checking_replies(), workload.full(60 * self._options.minutes):
            self._live_through_a_month()
        self._stage("the ordinary month ends")
        self._empty_cache()
        with self._checking_replies(), workload.with_waiting_workers():
            self._run_outages(after_each=workload.run_one_job_each)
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
