"""Clients of the serial oracle (`tests.serial`). In half of the seeds they replace those of `clients`."""

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from ironkv.state.tables.feature_level import LEVEL
from tests.serial import replay
from tests.serial.grammar import Scale
from tests.serial.operations import Operation, Outcome, Session
from tests.serial.workload import Workload
from tests.sim.checks import must
from tests.sim.whole import seeds
from tests.sim.whole.bystanders import BYSTANDERS, Bystander
from tests.sim.whole.callers import Caller, Request
from tests.sim.whole.troubles import Weather
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer

CLIENTS = 6
BURST_EVERY_MS = 400.0
"""Mean time between two bursts. Only clients that send at the same time share a batch."""


def fitting(weather: Weather) -> Weather:
    """Return the weather without what Redis cannot repeat: a full disk, and clocks that are wrong by days."""
    kept = tuple(each for each in weather.troubles if each not in ("full disk", "clock jump"))
    return replace(weather, troubles=kept, clocks_off=min(weather.clocks_off, 5_000))


class SerialRequest(Request):
    def __init__(self, operation: Operation) -> None:
        super().__init__(operation.commands(), None)
        self.operation = operation


class SerialClient(Caller):
    def __init__(self, clients: SerialClients, name: str) -> None:
        super().__init__(clients.cluster, name)
        self._workload = clients.workload
        self._chance = clients.chance
        self._think_ms = clients.chance.choice((0.2, 2, 15))
        self._session: Session | None = None
        self._pipelines = 0
        """Number of pipelines that it still sends in this burst."""

    def burst(self) -> None:
        if not self.waiting:
            self._pipelines = self._chance.choice((0, 1, 1, 2, 3))
            if self.computer is None or self._chance.random() < 0.15:
                self._move()
            else:
                self._go_on_soon()

    def _move(self) -> None:
        cluster = self.cluster
        chance = self._chance
        leaders = cluster.leaders() if chance.random() < (0.3 if cluster.mode == "forward" else 0.7) else []
        self.open(chance.choice(leaders or [*cluster.computers.values()]), self._workload.session(self.name))
        if self.computer and self._session and self._session.proto == 3 and chance.random() < 0.3:
            self.send([Request([[b"CLIENT", b"TRACKING", b"ON"]], None)])

    def open(self, computer: Computer, session: Session) -> None:
        self.hang_up()
        self.connect(computer)
        if self.computer is not None:
            self._session = session
            self.send([Request(self._workload.greeting(session), None)])

    def take(self, request: Request) -> None:
        if isinstance(request, SerialRequest):
            self._workload.answered(request.operation, request.replies)
            self.cluster.tell(f"{self.name} ← {request.replies[-1]!r}")
        elif any(isinstance(reply, Error) for reply in request.replies):  # the session is not what it says
            self._session = None
        if not self.waiting:
            self._go_on_soon()

    def _go_on_soon(self) -> None:
        self.cluster.world.after(self._chance.expovariate(1 / self._think_ms), self._go_on)

    def _go_on(self) -> None:
        if self._session is None:
            self.hang_up()
        elif self._pipelines and self.computer is not None and not (self.waiting or self.stopped):
            self._pipelines -= 1
            if self._chance.random() < 0.1:
                self.stop_reading(self._chance.expovariate(1 / 30))
            self.run(self._workload.pipeline(self._session))
            if self._chance.random() < 0.02:
                self.cluster.world.after(self._chance.expovariate(1 / 2), self.half_close)

    def send_script(self, computer: Computer) -> bool:
        """Send a script if the client is idle and connected to this computer. Return whether it has."""
        if self.computer is not computer or self._session is None or self.waiting or self.stopped:
            return False
        self.run(self._workload.lone_script(self._session))
        return True

    def run(self, operations: list[Operation]) -> None:
        if operations:
            self.send([*map(SerialRequest, operations)])


class SerialClients:
    """All such clients of one run."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.chance = cluster.knobs.chance("serial clients")
        scale = Scale(cluster.knobs.chance("scale"), **cluster.knobs.sizes)
        json_share = 0.0
        if cluster.seed not in seeds.WITHOUT_JSON:
            json_share = cluster.knobs.chance("documents").choice((0.0, 0.0, 0.2, 0.6))
        bloom_share = 0.0
        if cluster.seed not in seeds.WITHOUT_FILTERS:
            bloom_share = cluster.knobs.chance("filters").choice((0.0, 0.0, 0.1, 0.4))
        self.workload = Workload(self.chance, ("source", 6379), scale, json_share, bloom_share)
        self.clients = [SerialClient(self, f"client {number}") for number in range(CLIENTS)]
        self.compared = 0
        """Number of replies that Redis has confirmed."""
        self._is_prepared = False
        for number in range(self.chance.choice((0, BYSTANDERS, BYSTANDERS))):
            cluster.world.after(1000, Bystander(self, number).go_on)

    def go_on(self) -> None:
        """Begin a burst. The first one waits for the newest feature level, whose replies are Redis's."""
        cluster = self.cluster
        if self.clients[0].stopped:
            return
        cluster.world.after(self.chance.expovariate(1 / BURST_EVERY_MS), self.go_on)
        if self._is_prepared:
            for client in self.clients:
                client.burst()
        for leader in cluster.leaders():
            assert leader.process is not None
            keyspace = leader.process.keyspace
            if keyspace.feature_level == LEVEL and (not self._is_prepared or self.chance.random() < 0.1):
                self._is_prepared = True
                cluster.order(leader, self.workload.preparations())

    def meet_script(self, computer: Computer) -> None:
        """Let one client send a script while another one runs in the thread, which bursts rarely do."""
        any(client.send_script(computer) for client in self.clients)

    def finish(self, members: list[Computer], redis: Path | None) -> None:
        """End a migration, read the whole state of a member, and let Redis judge all replies."""
        world = self.cluster.world
        workload = self.workload
        for client in self.clients:
            client.stop()
        world.run_until(world.now + 700)
        last = SerialClient(self, "the last writer")
        session = Session("the last writer", 0, 2)
        last.open(self.cluster.leaders()[0], session)
        world.run_until(world.now + 50)
        last.run(workload.last_write(session))
        world.run_until(world.now + 300)
        first = len(workload.operations)
        computer = self.chance.choice(members)  # `Checks.same_state` compares the others with it
        for reads in workload.whole_state(computer.name):
            reader = SerialClient(self, f"the reader of {computer.name}")
            reader.open(computer, reads[0].session)
            reader.run(reads)
        world.run_until(world.now + 1000)
        for read in workload.operations[first:]:
            must(read.outcome is Outcome.ANSWERED, f"a read after the storm: {read}")
        if redis is not None:
            self.compared = replay.judge(redis, self.cluster.checks.entries, workload.operations)
