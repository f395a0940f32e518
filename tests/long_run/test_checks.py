"""The checks of the long run notice what they are meant to notice. No node runs here."""

from pathlib import Path
from random import Random
from typing import Any
from xml.etree import ElementTree

import pytest

from ironkv.admin.client.connection import ErrorReply, ReplyReader
from ironkv.features.memory.unpack_budget import SPARE_SHARE
from ironkv.modules.feeds.client import FeedInfo, FeedRecord
from tests.long_run import growth, idle, plot
from tests.long_run.clients import CheckingClient, Endpoint, FeedChecker, InDoubt
from tests.long_run.growth import MB
from tests.long_run.recording import FAULT, FAULTS_BEGIN, FAULTS_END, STAGE, Recorder, Recording
from tests.long_run.values import FEED_PREFIX, KINDS, Command, Counters, ValueKind, keys_of
from tests.state.commands.local import Local

EACH_KIND = pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)


class WholeReply(ReplyReader):
    def _fill(self, missing: int = 1) -> None:
        raise EOFError


def call(local: Local, command: Command) -> Any:
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    return WholeReply(local.ask(words)).read()


class FaultyStore:
    """Stands for the connections of a client with one key. The next write meets `fault`."""

    endpoint = Endpoint("local", 0, 0.0)

    def __init__(self, tmp_path: Path, kind: ValueKind) -> None:
        self._local = Local()
        self.fault = ""
        self.late: list[Command] = []
        """Commands of a write that has not arrived yet."""
        self.recorder = Recorder(tmp_path)
        (self.key,) = keys_of("owner", (kind,), "app:", 1)
        self._client = CheckingClient("owner", self, self.recorder, Random(1))
        self.take_turns(3)

    def take_turns(self, count: int) -> None:
        for _ in range(count):
            self._client.take_turn(self.key)

    def switch(self) -> None:
        pass

    def _call(self, command: Command) -> Any:
        return call(self._local, command)

    def run(self, commands: list[Command]) -> Any:
        if len(commands) == 1:
            return self._call(commands[0])
        return [*map(self._call, commands[1:-1])]

    def ask(self, *commands: Command) -> Any:
        if not self.fault or commands[0] == self.key.kind.read(self.key):
            return self.run([*commands])
        fault = self.fault
        self.fault = ""
        if fault == "late":
            self.late = [*commands]
            raise InDoubt
        before = self._call(["DUMP", self.key.name])
        reply = self.run([*commands])
        if fault == "doubled":
            return self.run([*commands])
        self._call(["RESTORE", self.key.name, 0, before, "REPLACE"])
        return reply


@EACH_KIND
def test_a_correct_store_passes(tmp_path: Path, kind: ValueKind) -> None:
    store = FaultyStore(tmp_path, kind)
    store.take_turns(10)
    assert store.key.step >= 13
    assert store.recorder.violations == 0


@EACH_KIND
@pytest.mark.parametrize("fault", ["lost", "doubled"])
def test_a_wrong_write_is_reported_once(tmp_path: Path, kind: ValueKind, fault: str) -> None:
    store = FaultyStore(tmp_path, kind)
    store.fault = fault
    store.take_turns(3)
    assert store.recorder.violations == 1


@pytest.mark.parametrize("arrivals", [0, 1, 2])
def test_a_write_in_doubt_may_arrive_late_but_only_once(tmp_path: Path, arrivals: int) -> None:
    store = FaultyStore(tmp_path, Counters())
    store.fault = "late"
    store.take_turns(3)
    for _ in range(arrivals):
        store.run(store.late)
    store.take_turns(3)
    assert store.recorder.violations == (arrivals == 2)


class IdleStore:
    """Stands for the connections of the idle collections' client. The next pipeline meets `fault`."""

    endpoint = Endpoint("local", 0, 0.0)

    def __init__(self, tmp_path: Path, memory_mb: int) -> None:
        self.local = Local()
        self.fault = ""
        self.recorder = Recorder(tmp_path)
        self.client = idle.IdleClient(idle.OWNER, self, self.recorder, Random(1))
        for key in idle.collections_for(memory_mb):
            self.client.adopt([key])
            self.client._create(key)

    def take_turns(self, count: int) -> None:
        for _ in range(count):
            self.client.take_turn(self.client.keys[0])

    def switch(self) -> None:
        pass

    close = switch

    def ask(self, *commands: Command) -> Any:
        if len(commands) == 1:
            return call(self.local, commands[0])
        return [call(self.local, command) for command in commands[1:-1]]

    def pipeline(self, commands: list[Command]) -> list[Any]:
        fault = self.fault
        self.fault = ""
        if fault == "refused":
            return [ErrorReply("OOM command not allowed"), *map(self.ask, commands[1:])]
        name = commands[0][1]
        before = self.ask(["DUMP", name])
        replies = [*map(self.ask, commands)]
        if fault == "in doubt":
            raise InDoubt
        if fault == "lost":
            self.ask(["RESTORE", name, 0, before, "REPLACE"])
        return replies


@pytest.mark.parametrize(("fault", "violations"), [("", 0), ("refused", 0), ("in doubt", 0), ("lost", 1)])
def test_a_lost_write_to_an_idle_collection_is_reported(tmp_path: Path, fault: str, violations: int) -> None:
    store = IdleStore(tmp_path, memory_mb=2)
    store.fault = fault
    store.take_turns(12)
    store.client.check_at_rest()
    assert store.recorder.violations == violations
    assert all(key.step > 2 for key in store.client.keys if not key.is_spoiled)


def test_smaller_machines_get_fewer_idle_collections(tmp_path: Path) -> None:
    store = IdleStore(tmp_path, memory_mb=2)
    store.client.shrink_to(1)
    assert store.ask(["DBSIZE"]) == len(store.client.keys) == idle.COLLECTIONS_PER_MB


def test_the_idle_collections_exceed_the_budget_for_unpacked_values(tmp_path: Path) -> None:
    memory_mb = len(idle.WIDTHS)  # one collection of each kind and width
    store = IdleStore(tmp_path, memory_mb)
    store.client.check_at_rest()
    assert store.local.keyspace.unpacked_bytes() > 1.25 * SPARE_SHARE * memory_mb * MB


@pytest.mark.parametrize(
    ("values", "is_right"), [((2, 3, 4), True), ((2, 4), False), ((2, 3, 3), False), ((2, 3, 4, 4), False)]
)
def test_the_feed_has_one_record_for_each_write(tmp_path: Path, values: tuple[int], is_right: bool) -> None:
    (key,) = keys_of("owner", (Counters(),), FEED_PREFIX, 1)
    key.has_deadline = False
    key.unrecorded.extend((1, 2, 3))
    recorder = Recorder(tmp_path)
    checker = FeedChecker(None, FeedInfo(b"stream", 0, [], 10, 10, [], b"0-0"), [key], recorder)
    for value in values:
        checker.check(FeedRecord(b"", key.name.encode(), b"string", [], None, b"%d" % value, 0, b""))
    assert (recorder.violations == 0) == is_right


def recording_of_an_hour(leak_per_hour: int) -> Recording:
    """Return the samples of a node whose snapshots take 20 MB, and which leads most of the last quarter."""
    events = [
        {"at": 0, "kind": STAGE, "text": FAULTS_BEGIN},
        {"at": 100, "kind": FAULT, "text": "kill of node2", "family": "kill"},
        {"at": 3600, "kind": STAGE, "text": FAULTS_END},
    ]
    samples = []
    for at_s in range(0, 3600, 10):
        leads = at_s > 2700 and at_s % 30 != 0
        memory = 60 * MB + 20 * MB * (at_s % 150 == 0) + leak_per_hour * at_s // 3600
        node = {"pid": 1, "role": "leader" if leads else "follower", "files": 40 + 10 * leads}
        programs = {"node1": {**node, "memory": memory, "allocated_memory": memory, "disk": at_s % 60 * MB}}
        samples.append({"at": at_s, "programs": programs, "times_ms": [2.0]})
    return Recording(events, samples)


@pytest.mark.parametrize(("leak_per_hour", "growing"), [(0, []), (50 * MB, ["allocated_memory"])])
def test_growth_is_told_from_cycles_and_roles(leak_per_hour: int, growing: list[str]) -> None:
    trends = growth.trends(recording_of_an_hour(leak_per_hour))
    assert len(trends) == 4
    assert [trend.measure for trend in trends if trend.is_growth] == growing


def test_a_cycle_of_memory_is_no_growth_if_the_node_leads_at_its_top() -> None:
    recording = recording_of_an_hour(0)
    for sample in recording.samples:
        filled = sample["at"] % 900 / 900
        leads = sample["at"] < 2700 and filled > 0.3
        role = "leader" if leads else "follower"
        memory = int((52 + 6 * filled) * MB)
        sample["programs"] = {"node1": {"pid": 1, "role": role, "allocated_memory": memory}}
    assert [trend.is_growth for trend in growth.trends(recording)] == [False]


def test_a_cache_that_fills_after_a_restart_is_no_growth() -> None:
    """In the third quarter, the node leads only while its cache is filling."""
    recording = recording_of_an_hour(0)
    for sample in recording.samples:
        is_filling = 1800 <= sample["at"] < 2100
        role = "leader" if is_filling or sample["at"] > 3000 else "follower"
        memory = (90 if is_filling else 120) * MB
        node = {"pid": 1 + (sample["at"] > 2500), "role": role, "allocated_memory": memory}
        sample["programs"] = {"node1": node}
    assert not any(trend.is_growth for trend in growth.trends(recording))


@pytest.mark.parametrize(
    ("role", "step_mb", "is_growth"), [("leader", 10, False), ("leader", 100, True), ("proxy", 10, True)]
)
def test_only_a_node_may_keep_freed_memory(role: str, step_mb: int, is_growth: bool) -> None:
    recording = recording_of_an_hour(0)
    for sample in recording.samples:
        memory = (140 + step_mb * (sample["at"] >= 2700)) * MB
        sample["programs"] = {"program": {"pid": 1, "role": role, "memory": memory}}
    assert [trend.is_growth for trend in growth.trends(recording)] == [is_growth]


def test_the_plot_has_a_line_for_each_measure() -> None:
    picture = ElementTree.fromstring(plot.draw(recording_of_an_hour(0)))
    assert len(picture.findall("{*}polyline")) == 5
