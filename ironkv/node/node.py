"""Node: builds the components of one server process, starts them, and stops them in reverse order.

At its start, a node locks the data directory and opens its ports. It answers clients with LOADING while it
loads the snapshot and replays the journal, which is the Raft log on disk. Only then does the node take part
in Raft, so it never reports an incomplete state to its peers.
"""

import asyncio
import contextlib
import logging
import ssl
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ironkv.hooks.registry import provided
from ironkv.node.address_check import AddressCheck
from ironkv.node.busy_signal import BusySignal
from ironkv.node.features import GATES, WRAPPERS, Features
from ironkv.node.graceful_stop import await_subscribers, hand_over, wait_until
from ironkv.node.join import first_configuration
from ironkv.node.loading_call import call_founders
from ironkv.node.module_part import ModulePart, ModuleParts, merged
from ironkv.node.ports import NodePorts, cluster_secret
from ironkv.node.stall_watch import STOP_SIGNALS, StallWatch
from ironkv.replication.disk.recovery import recover
from ironkv.replication.group import Group
from ironkv.replication.peers.probes import CpuTimer
from ironkv.replication.scheduler import Scheduler
from ironkv.server.console_client import ConsoleClient
from ironkv.server.listener import Listener
from ironkv.server.server import Server
from ironkv.server.statistics import Statistics
from ironkv.system.internal_errors import reporting_uncaught_errors, start_task
from ironkv.system.listening import naming_port
from ironkv.system.systemd import sd_notify

if TYPE_CHECKING:
    from ironkv.config.settings import Settings
    from ironkv.node.ports import HttpPort

log = logging.getLogger(__name__)

_PARTS: Final[list[type[ModulePart]]] = provided(lambda module: module.parts)
ALL_GATES: Final = merged(GATES, [part.gates for part in _PARTS])
ALL_WRAPPERS: Final = merged(WRAPPERS, [part.wrappers for part in _PARTS])


class Node:
    """One server process: a Raft group, the server in front of it, the features, and the modules."""

    def __init__(
        self,
        settings: Settings,
        open_http: Callable[[Node, ssl.SSLContext | None], HttpPort | None] = lambda node, context: None,
    ) -> None:
        """Open the data directory and build the components. A new node with `--join` also joins its cluster.

        `open_http` is called during `run` to start the HTTP server, with the TLS context for that port or
        None. Raises FatalError or OSError.
        """
        self.settings = settings
        self._open_http = open_http
        self._stopping = asyncio.Event()
        statistics = Statistics()
        self.group = Group(
            settings,
            Scheduler(),
            first_configuration(settings),
            cluster_secret(settings.cluster),
            lambda: statistics.commands_processed,
        )
        self.keyspace = self.group.keyspace
        self.server = Server(self.group, statistics, ALL_GATES, ALL_WRAPPERS)
        self.features = Features(self.server, self.stop)
        self.modules = ModuleParts(_PARTS, self.server, self.features)
        self._listener = Listener(self.server)
        self._ports = NodePorts(self.server)
        self.certificates = self._ports.certificates
        self.busy_signal = BusySignal(
            self.server, self.features.scripts.runner, self.features.pubsub.exchange
        )
        self._cpu_timer = CpuTimer(self.busy_signal.handle, self.busy_signal.check_memory)
        self._stall_watch = StallWatch(self.group.machine, self.group.persistence.directory.path)

    def run_for_console(
        self, args: list[bytes], database: int, address: str, done: Callable[[bytes, int], None]
    ) -> Callable[[], None]:
        """Run a command for the web console, and return a function that cancels the command.

        `address` is shown as the client's address. `done` is called with the reply in RESP2, and with the
        number of the database that is selected after the command.
        """
        client = ConsoleClient(self.server, address, database, done)
        client.run(args)
        return client.kill

    # -- running

    @property
    def stopping(self) -> bool:
        return self._stopping.is_set()

    def stop(self) -> None:
        """Stop the node in good order, as on SIGTERM."""
        self._stopping.set()

    async def run(self) -> None:
        """Serve until SIGTERM or SIGINT. Raises FatalError, or OSError if a port cannot be opened."""
        self.group.scheduler.start()
        for number in STOP_SIGNALS:
            asyncio.get_running_loop().add_signal_handler(number, self.stop)
        self._stall_watch.start()
        try:
            with reporting_uncaught_errors(self.group.scheduler.report):
                await self._start()
                await self._stopping.wait()
                await self._hand_over()
        finally:
            self._stall_watch.stop()
            await self._stop()

    async def _start(self) -> None:
        cluster = self.settings.cluster
        self.features.scripts.runner.lua.build()
        for part in self.modules.all:
            part.start()
        if cluster.enabled:
            await self._ports.open_cluster_port(self.group.links)
        await self._ports.open_client_ports(self._listener)
        with naming_port("http.port", self.settings.http.bind, self.settings.http.port):
            self._ports.http = self._open_http(self, self._ports.of_http(self.settings.tls.files))
        if self.settings.uses_tls:
            self.certificates.watch()
        log.info("%s listens on %s, recovering its state", self.settings.node.id, self._ports.addresses)
        sd_notify("STATUS=Recovering its state")
        address = AddressCheck(self.group) if cluster.enabled else None
        with contextlib.ExitStack() as loading:
            if address is not None and address.is_in_place:
                loading.callback(start_task(call_founders(self.group)).cancel)
            if not await recover(self.group, self._stopping.is_set, lambda text: sd_notify(f"STATUS={text}")):
                return
        if address is not None and not await address.wait(self._stopping.is_set):
            return
        self.group.start()
        self.group.persistence.writer.attach_loop(asyncio.get_running_loop())
        self.group.cron.start()
        self._cpu_timer.start()
        if cluster.enabled:
            self.group.links.dial()
        else:  # a single node is its own majority, so clients never need to see it without a leader
            driver = self.group.driver
            await wait_until(self.group, lambda: driver.settled or driver.core.reads_alone)
        self.group.serve()
        self.features.warm_up.begin()
        # Redis's words, for which Testcontainers and other tools wait.
        log.info("%s: Ready to accept connections", self.settings.node.id)
        sd_notify("READY=1\nSTATUS=Ready")

    async def _hand_over(self) -> None:
        await await_subscribers(self.server, self.features)
        self._ports.stop_accepting()
        log.info("%s is shutting down", self.settings.node.id)
        sd_notify("STOPPING=1")
        if not self.group.loading:
            for part in reversed(self.modules.all):
                part.begin_stop()
            await hand_over(self.server, self.features)
            self._listener.close_clients()  # so that no write follows the last work of the modules
            for part in reversed(self.modules.all):
                await part.finish()

    async def _stop(self) -> None:
        self._ports.stop_accepting()
        self._listener.close_clients()
        self._cpu_timer.stop()
        self.certificates.close()
        for part in reversed(self.modules.all):
            await part.close()
        await self.group.links.close()
        if self._ports.http is not None:
            self._ports.http.stop()
        await asyncio.sleep(0)
        self.group.scheduler.close()
        if not self.group.loading:
            self.group.persistence.note_commit()
        self.group.persistence.close()
