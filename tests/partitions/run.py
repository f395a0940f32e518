"""The stages of one run with partitions."""

from __future__ import annotations

import argparse
import contextlib
from collections import Counter
from functools import partial
from random import Random

from ironkv import __version__
from ironkv.admin.client.connection import Client
from ironkv.modules.shards import client as shards
from ironkv.state.tables import feature_level
from tests.chaos.network import Network
from tests.long_run.clients import LIMIT_S, Endpoint, start_thread
from tests.long_run.deployment import FIRST
from tests.long_run.recording import COMPLETE, FAULTS_BEGIN, FAULTS_END, Recorder
from tests.long_run.run import PASSWORD, USER, LongRun
from tests.partitions import applications
from tests.partitions.applications import Application, Caller
from tests.partitions.faults import PartitionFaults
from tests.sim.checks import Violation


class PartitionRun(LongRun):
    """A long run without the upgrade, and with applications and partitions."""

    def __init__(
        self, stack: contextlib.ExitStack, recorder: Recorder, options: argparse.Namespace, network: Network
    ) -> None:
        super().__init__(stack, recorder, options, network)
        self._network = network
        self._applications: list[Application] = [
            applications.Transfers(),
            applications.Pipelines(),
            applications.Queue("orders"),
            applications.Queue("reports"),
            applications.ClientCache(),
            applications.Channel(self._over),
            applications.Scans(),
        ]

    def run(self) -> None:
        deployment = self.deployment
        self._stage("three nodes start")
        first = deployment.start_shard(FIRST, is_previous_version=False)
        self._wait_for_version(__version__, feature_level.LEVEL)
        if self._options.shards:  # an empty cluster with `cluster.sharded` serves no slot before that
            with first.follow_leader(LIMIT_S) as leader:
                shards.found(leader)
        self._start_clients(first)
        first.write("ACL", "SETUSER", USER, "&app:*", "+keys")
        self._use_all_features()
        self._start_applications()
        self._stage(FAULTS_BEGIN)
        connect = partial(self._connect, deployment.proxy_endpoints[0])
        faults = PartitionFaults(deployment, self._recorder, self._chance, self._network, connect)
        faults.run(60 * self._options.minutes, self.cut_short)
        self._stage(FAULTS_END)
        self._stop_clients()
        self._check_applications()
        self._check_keys()
        self._check_restore()
        self._stage(COMPLETE)

    def _connect(self, endpoint: Endpoint) -> Client:
        return endpoint.connect(self.deployment.login(USER, PASSWORD))

    def _caller(self) -> Caller:
        chance = Random(self._chance.random())
        return Caller(lambda: self._connect(chance.choice(self.deployment.proxy_endpoints)), chance)

    def _start_applications(self) -> None:
        with contextlib.closing(self._caller()) as caller:
            for application in self._applications:
                for turn in application.start(caller):
                    work = partial(application.run, turn, self._caller(), self._options.rate, self._over)
                    self._threads.append(start_thread(type(application).__name__, work, self._recorder))

    def _check_applications(self) -> None:
        with contextlib.closing(self._caller()) as caller:
            for application in self._applications:
                try:
                    application.check_at_rest(caller)
                except Violation as error:
                    self._recorder.violation(str(error))

    def _counts(self) -> Counter[str]:
        counts = super()._counts()
        for application in self._applications:
            counts.update(dict(application.counts))
        return counts

    def _stored_keys(self) -> list[str]:
        """Leave out the keys of the applications, which have their own checks."""
        return [name for name in super()._stored_keys() if not name.startswith(applications.PREFIX)]
