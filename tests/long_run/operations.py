"""What operators and their hosts do in an ordinary month. No client of a proxy may notice any of it."""

import contextlib
import json
import mmap
import os
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from typing import Final

from ironkv.admin.client.connection import info, maps
from ironkv.testing import Node, wait_for
from tests.long_run.clients import LIMIT_S
from tests.long_run.clocks import FOLLOWS_S, Clocks
from tests.long_run.deployment import FIRST, Deployment
from tests.long_run.doctor import Doctor
from tests.long_run.faults import KILL
from tests.long_run.recording import FAULT, Recorder
from tests.sim.checks import Violation, must

RESTART: Final = "restart"
TRANSFER: Final = "transfer"
BACKUP: Final = "backup"
REPAIR: Final = "repair"
CLOCK: Final = "clock"
SLOW: Final = "slow"
HOST: Final = "host"
SYNC_MS: Final = 400
"""Time that a slow disk takes for a sync. That is longer than the default election timeout."""
MARKERS_DB: Final = 3
"""Database of the keys that the operator writes in order to look for them in files."""

Operation = Callable[[Node], None]
"""Gets the leader, and returns when all nodes run again. Raises Violation."""


class Operations:
    """The operations of one run. `calm_s` is the mean time between two of them."""

    def __init__(
        self, deployment: Deployment, clocks: Clocks, recorder: Recorder, chance: Random, calm_s: float
    ) -> None:
        self._deployment = deployment
        self._clocks = clocks
        self._recorder = recorder
        self._chance = chance
        self._calm_s = calm_s
        self._doctor = Doctor(deployment, recorder)
        self._markers: set[str] = set()

    def one_round(self) -> list[Operation]:
        """Return all operations in a random order."""
        deck = [
            self._kill_leader, self._terminate_leader, self._transfer, self._restart_all, self._back_up,
            self._dump_and_compact, self._replace_member, self._flip_bit,
            self._correct_late_clocks, self._correct_one_clock, self._slow_down, self._slow_down_disks,
            self._renew_certificate, self._break_log_file, self._slow_down_name_server,
        ]  # fmt: skip
        return self._chance.sample(deck, len(deck))

    def perform(self, operation: Operation) -> None:
        """Carry out an operation, and wait until the cluster is healthy. Raises NeverHappened."""
        try:
            operation(self._deployment.settle(FIRST))
        except Violation as error:
            self._recorder.violation(str(error))
        self._deployment.settle(FIRST)
        self._doctor.expect_health()

    def rest(self) -> None:
        time.sleep(self._chance.uniform(0.5, 1.5) * self._calm_s)

    def _begin(self, family: str, text: str) -> None:
        self._recorder.event(FAULT, text, family=family)

    def _any_node(self) -> Node:
        return self._chance.choice(self._deployment.nodes)

    @contextlib.contextmanager
    def _stopped(self, node: Node, how: signal.Signals) -> Iterator[None]:
        self._deployment.stop(node, how)
        try:
            yield
        finally:
            self._deployment.start(node)

    # -- changes of leader

    def _kill_leader(self, leader: Node) -> None:
        self._begin(KILL, f"kill -9 of the leader {leader.id}")
        with self._stopped(leader, signal.SIGKILL):
            self._doctor.expect_problem("nodes", leader, "error")
            self.rest()

    def _terminate_leader(self, leader: Node) -> None:
        self._begin(RESTART, f"SIGTERM to the leader {leader.id}")
        with self._stopped(leader, signal.SIGTERM):
            self.rest()

    def _transfer(self, leader: Node) -> None:
        self._begin(TRANSFER, f"{leader.id} hands over")
        self._deployment.tool("members", "transfer")

    def _restart_all(self, leader: Node) -> None:
        self._begin(RESTART, "rolling restart")
        for node in self._deployment.nodes:
            self._deployment.stop(node, signal.SIGTERM)
            self._deployment.start(node)
            self._deployment.settle(FIRST)
            self._doctor.expect_health()  # the guide's loop waits for `ironkv status`, which judges alike

    def _slow_down(self, leader: Node) -> None:
        self._begin(SLOW, "each node has a quarter of a core")
        with contextlib.ExitStack() as stack:
            for container in self._deployment.containers.values():
                stack.enter_context(container.throttled(0.25))
            time.sleep(5 + self._calm_s)
            self._transfer(self._deployment.first.wait_for_leader(LIMIT_S))
            time.sleep(5 + self._calm_s)

    def _slow_down_disks(self, leader: Node) -> None:
        self._begin(SLOW, f"each sync takes {SYNC_MS} ms on all disks")
        with self._deployment.slow_disks(SYNC_MS):
            time.sleep(5 + self._calm_s)
            self._transfer(self._deployment.first.wait_for_leader(LIMIT_S))
            time.sleep(5 + self._calm_s)

    # -- files

    def _write_marker(self, node: Node) -> bytes:
        """Write a new key through a node, and return its value.

        A snapshot has this value as it is, in pages of its own, because it is large and does not compress.
        """
        name = f"marker:{len(self._markers)}"
        value = self._chance.randbytes(16_000)
        with node.connect(LIMIT_S) as client:
            client.call("SELECT", MARKERS_DB)
            client.call("SET", name, value)
        self._markers.add(name)
        return value

    def _require_markers(self, directory: Path, host: Node | None = None) -> None:
        dump = self._deployment.offline_tool("dump", directory, "--keys", "marker:*", "--json", host=host)
        found = {json.loads(line)["key"] for line in dump.splitlines()}
        must(found == self._markers, f"the dump of {directory} is wrong in {sorted(found ^ self._markers)}")

    def _back_up(self, leader: Node) -> None:
        self._begin(BACKUP, "a backup is taken and restored")
        deployment = self._deployment
        file = deployment.directory / "daily.backup"
        restored = deployment.directory / "from-backup"
        shutil.rmtree(restored, ignore_errors=True)
        self._write_marker(leader)
        deployment.tool("backup", file, "--leader", "--force", user="backup")
        deployment.offline_tool("restore", file, "--cluster", "copy", "--into", f"node1={restored}")
        self._require_markers(restored)

    def _dump_and_compact(self, leader: Node) -> None:
        self._begin(REPAIR, f"kill -9, dump and compact of the leader {leader.id}")
        self._write_marker(leader)
        with self._stopped(leader, signal.SIGKILL):
            self._require_markers(leader.data_dir, host=leader)
            self._deployment.offline_tool("compact", leader.data_dir, host=leader)

    def _replace_member(self, leader: Node) -> None:
        deployment = self._deployment
        node = self._any_node()
        self._begin(REPAIR, f"{node.id} is lost and replaced")
        with self._stopped(node, signal.SIGKILL):
            deployment.tool("members", "remove", node.id, "--yes")
            shutil.rmtree(node.data_dir)
            member = self._chance.choice(deployment.first.followers(node))
            node.environment = {**node.environment, "IRONKV_CLUSTER_JOIN": member.address}

        def has_three_voters() -> bool:
            members = maps(deployment.first.write("RAFT", "MEMBERS"))
            return [each["vote"] for each in members] == ["voter"] * 3

        wait_for(has_three_voters, f"{node.id} votes", LIMIT_S, 0.2)

    def _flip_bit(self, leader: Node) -> None:
        """Damage a chunk that the next snapshot would share. The node must repair it, and start from it."""
        node = self._any_node()
        self._begin(REPAIR, f"a bit flips in the snapshot of {node.id}")
        value = self._write_marker(node)
        self._deployment.tool("snapshot", at=node)
        _flip_bit_in(node.data_dir / "snapshots" / "data.mdb", value[8_000:8_064])
        self._deployment.tool("snapshot", at=node)
        self._doctor.expect_problem("corruption", node, "warning")
        self._deployment.stop(node, signal.SIGTERM)
        self._deployment.start(node)

    # -- the host

    def _renew_certificate(self, leader: Node) -> None:
        """Replace the certificate, and change the leader, so that the proxies must open new connections."""
        self._begin(HOST, "the certificate is renewed")
        expiry = str(self._deployment.renew_certificate())

        def has_loaded(node: Node) -> bool:
            with node.connect(LIMIT_S) as client:
                return expiry in info(client.call("INFO", "everything")).values()

        wait_for(lambda: all(map(has_loaded, self._deployment.nodes)), "the nodes load it", LIMIT_S, 1)
        self._transfer(leader)

    def _break_log_file(self, leader: Node) -> None:
        """Make every write to the log file of all nodes fail, during a change of leader."""
        self._begin(HOST, "the log files are on a full disk")
        links = {node: self._deployment.log_link(node.id) for node in self._deployment.nodes}
        for link in links.values():
            _redirect(link, Path("/dev/full"))
        self.rest()
        self._transfer(leader)
        self._doctor.expect_problem("log", leader, "warning")
        for node, link in links.items():
            _redirect(link, node.log_path)

    def _slow_down_name_server(self, leader: Node) -> None:
        """Make each lookup take 5 s while the leader crashes and restarts."""
        self._begin(HOST, f"the first name server is silent, and the leader {leader.id} gets kill -9")
        servers = self._deployment.name_servers
        assert servers is not None
        servers.silent = {servers.addresses[0]}
        self.rest()
        with self._stopped(leader, signal.SIGKILL):
            self.rest()
        self._deployment.settle(FIRST)
        servers.silent = set()

    # -- clocks

    def _correct_late_clocks(self, leader: Node) -> None:
        """Set all clocks forward. Keys written afterwards must keep their time at the next leader."""
        self._begin(CLOCK, "the late clocks of all nodes are set forward")
        self._clocks.correct()
        time.sleep(FOLLOWS_S + 2)
        self._transfer(leader)

    def _correct_one_clock(self, leader: Node) -> None:
        node = self._any_node()
        self._begin(CLOCK, f"the clock of {node.id} is an hour ahead, and is corrected")
        self._clocks.shift(node.id, 3_600)
        self._doctor.expect_problem("clocks", node, "warning")
        self.rest()
        self._clocks.shift(node.id, -3_600)


def _redirect(link: Path, target: Path) -> None:
    """Change the target of a symbolic link atomically."""
    new = link.with_suffix(".new")
    new.symlink_to(target)
    new.replace(link)


def _flip_bit_in(path: Path, content: bytes) -> None:
    """Flip a bit wherever a file has this content. LMDB keeps old copies of pages."""
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as data:
        at = data.find(content)
        must(at >= 0, f"{path} lacks a value that was written before its snapshot")
        while at >= 0:
            os.pwrite(file.fileno(), bytes([content[0] ^ 1]), at)
            at = data.find(content, at + 1)
