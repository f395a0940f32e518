"""The stages of one run with partitions."""

import argparse
import contextlib
import threading
from collections import Counter
from functools import partial
from random import Random

from ironkv.admin.client.connection import Client
from tests.chaos.network import Network
from tests.long_run.checked_run import CheckedRun
from tests.long_run.clients import Endpoint, start_thread
from tests.long_run.deployment import PASSWORD, USER, Deployment, settings_for_faults
from tests.long_run.recording import FAULTS_BEGIN, FAULTS_END, Recorder
from tests.partitions import applications
from tests.partitions.applications import Application, Caller
from tests.partitions.faults import PartitionFaults
from tests.sim.checks import Violation


class PartitionRun(CheckedRun):
    """A long run without the upgrade, and with applications and partitions."""

    def __init__(
        self,
        stack: contextlib.ExitStack,
        recorder: Recorder,
        options: argparse.Namespace,
        cut_short: threading.Event,
        network: Network,
    ) -> None:
        settings = settings_for_faults(60 * options.minutes)
        deployment = Deployment(stack, recorder, settings, network, is_sharded=options.shards)
        super().__init__(deployment, recorder, options, cut_short)
        self._threads: list[threading.Thread] = []
        self._over = threading.Event()
        stack.callback(self._over.set)
        self._applications: list[Application] = [
            applications.Transfers(),
            applications.Pipelines(),
            applications.Queue("orders"),
            applications.Queue("reports"),
            applications.ClientCache(),
            applications.Channel(self._over),
            applications.Scans(),
        ]

    def _run(self) -> None:
        deployment = self.deployment
        self._start_cluster()
        deployment.first.write("ACL", "SETUSER", USER, "&app:*", "+keys")
        connect = partial(self._connect, deployment.proxy_endpoints[0])
        faults = PartitionFaults(deployment, self._recorder, self._chance, self._wait_for_writes, connect)
        with self._checking_replies():
            self._start_applications()
            self._stage(FAULTS_BEGIN)
            faults.run(60 * self._options.minutes, self._cut_short)
            self._stage(FAULTS_END)
            self._over.set()
            for thread in self._threads:
                thread.join()
        self._check_applications()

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
