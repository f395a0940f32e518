"""Campaign: one large key goes through all that copies a value, on nodes that have little memory.

The first shard has one node, and the second one has three. Each node has 512 MB (RLIMIT_DATA) and a
`maxmemory` of 192 MB. A stage raises AssertionError if a node exits, or if the key is not what it was.
"""

import contextlib
import os
import resource
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from typing import Any, Final, NamedTuple

from ironkv.admin.client.connection import ErrorReply, info
from ironkv.state.slots import slot_of
from ironkv.system.cgroups import safe_maxmemory
from ironkv.testing import Cluster, Node, ShardedCluster, wait_for
from tests.cluster.limited_node import TURNS
from tests.sizes.keys import KEY, MB, Kind

MEMORY_MB: Final = 512
MAXMEMORY: Final = safe_maxmemory(MEMORY_MB * MB)
STEPS: Final = 10
"""Steps in which a key grows to its size. This is also the number of long elements."""
TIMEOUT_S: Final = 300.0
NEIGHBOUR: Final = "{large}neighbour"
"""Key in the slot of the large one."""
SLOT: Final = slot_of(KEY.encode())
OTHER_KEYS: Final = {"shard1": "b", "shard2": "a"}
"""A key of each shard in a slot that does not move."""
SETTINGS: Final[dict[str, dict[str, Any]]] = {
    "limits": {"maxmemory": MAXMEMORY},
    "snapshot": {"trailing_log_entries": 0, "trailing_log_bytes": 0},
    "cluster": {"compare_every_s": 5},
}


class Figures(NamedTuple):
    """What a run has measured."""

    data: int
    """Bytes by which the key has made a node grow."""
    move_s: float
    above_data: int
    """Most bytes that a node had during the move, beyond those of an empty node and of the key."""
    pause_s: float
    """Longest wait of a write to another slot during the move."""
    turn_s: float
    """Most processor time that one turn of an event loop took during the move."""
    other_turn_s: float
    """The same during the transfer of a snapshot, the comparison and the archive."""
    peak: int
    """Most bytes that a node had at any time."""
    elections: int
    """Terms that the second shard has begun, apart from its restart."""
    copies: str
    """Outcomes of DUMP and COPY."""


class _LimitedShards(ShardedCluster):
    """Shards whose nodes have `MEMORY_MB`, and record their long turns."""

    def _cluster(self) -> Cluster:
        self._size = 3 if self._clusters else 1
        cluster = super()._cluster()
        for node in cluster.nodes:
            node.command = sys.executable, "-m", "tests.cluster.limited_node", f"memory={MEMORY_MB},turns"
        return cluster


def _resident(node: Node) -> int:
    """Return the resident bytes of a node without mapped files; 0 if it does not run."""
    try:
        pid = node.pid_path.read_text().split()[0]
        _, resident, of_files, *_ = map(int, Path(f"/proc/{pid}/statm").read_text().split())
    except OSError, IndexError:
        return 0
    return (resident - of_files) * os.sysconf("SC_PAGE_SIZE")


def _call(node: Node, *words: Any) -> Any:
    with node.connect(TIMEOUT_S) as client:
        return client.call(*words)


def _field(node: Node, name: str) -> str:
    return info(_call(node, "INFO", "persistence"))[name]


@contextlib.contextmanager
def _repeating(step: Callable[[], object], rest_s: float) -> Iterator[None]:
    """Run a step again and again in a thread."""
    over = threading.Event()

    def repeat() -> None:
        while not over.wait(rest_s):
            step()

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(repeat)
        try:
            yield
        finally:
            over.set()
        running.result()


class Campaign:
    """Stages for one key, in the order of `run`."""

    def __init__(self, cluster: ShardedCluster, kind: Kind, tell: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._kind = kind
        self._tell = tell
        self._source = cluster.first.nodes[0]
        self._target = cluster.shards["shard2"]
        self._empty = {node: _resident(node) for node in cluster.nodes}
        self._peaks = dict.fromkeys(cluster.nodes, 0)
        self._began = time.monotonic()
        self._replies: list[Any] = []

    def run(self, size: int) -> Figures:
        with _repeating(self._sample_memory, 0.01):
            data = self._fill(size)
            self._replies = self._read(self._source)
            first_term = self._term()
            peak = max(self._peaks.values())
            self._peaks = dict.fromkeys(self._peaks, 0)
            with self._stage("move") as turns:
                move_s, pause_s = self._move(data)
            above_data = max(self._peaks[node] - self._empty[node] - data for node in self._peaks)
            with self._stage("transfer to a follower, and comparison") as other_turns:
                self._transfer()
                self._compare()
            with self._stage("archive") as more_turns:
                self._archive()
            other_turns += more_turns
            elections = self._term() - first_term
            with self._stage("restart"):
                self._target.kill_all()
                for node in self._target.nodes:
                    node.start()
                self._wait(self._target.leader, "a leader")
            assert self._read(self._leader()) == self._replies, "the key has changed"
            with self._stage("DUMP and COPY"):
                first_term = self._term()
                copies = self._copy()
                elections += self._term() - first_term
        peak = max(peak, *self._peaks.values())
        return Figures(
            data, move_s, above_data, pause_s, max(turns), max(other_turns), peak, elections, copies
        )

    # -- observation

    def _sample_memory(self) -> None:
        peaks = self._peaks
        for node in peaks:
            peaks[node] = max(peaks[node], _resident(node))

    def _check_nodes(self) -> None:
        for node in self._cluster.nodes:
            assert node.process() or not node.pid_path.exists(), f"{node} has ended:\n{node.log_tail()}"

    def _wait(self, condition: Callable[[], object], what: str) -> None:
        def is_met() -> bool:
            self._check_nodes()
            with contextlib.suppress(OSError, ErrorReply):
                return bool(condition())
            return False

        wait_for(is_met, what, TIMEOUT_S, 0.1)

    def _leader(self) -> Node:
        return self._target.wait_for_leader(TIMEOUT_S)

    def _term(self) -> int:
        return int(info(_call(self._leader(), "INFO", "raft"))["raft_term"])

    @contextlib.contextmanager
    def _stage(self, name: str) -> Iterator[list[float]]:
        """Yield a list that gets the seconds of processor time of the stage's long turns."""
        files = [shard.directory / TURNS for shard in self._cluster.shards.values()]
        for file in files:
            file.write_text("")
        turns = [0.0]
        try:
            yield turns
        finally:
            self._check_nodes()
        turns += (float(word) for file in files for word in file.read_text().split())
        peaks = " ".join(str(peak // MB) for peak in self._peaks.values())
        self._tell(f"{time.monotonic() - self._began:5.1f} s {name}: turn {max(turns):.2f} s, MB {peaks}")

    def _read(self, node: Node) -> list[Any]:
        return [_call(node, *read.replace(" K", f" {KEY}").split()) for read in self._kind.reads]

    # -- stages

    def _fill(self, size: int) -> int:
        """Let the key grow until it takes `size` bytes, and return how many it takes."""
        data = 0
        with self._stage("fill"), self._source.connect(TIMEOUT_S) as client:
            for number in count():
                step = size // STEPS
                if number >= STEPS - 2:  # it takes at least `size`, but not much more
                    step = min(step, size - data + size // 50)
                commands = self._kind.grow(number, step)
                for at in range(0, len(commands), 500):
                    errors = [each for each in client.pipeline(commands[at : at + 500]) if _is_error(each)]
                    assert not errors, errors[0]
                if number >= STEPS - 3:
                    data = self._data_bytes()
                    if data >= size:
                        break
        return data

    def _data_bytes(self) -> int:
        """Return the memory of the source's keys: the lower of two measures that may both be too high."""
        _call(self._source, "MEMORY", "PURGE")
        fields = info(_call(self._source, "INFO", "memory"))
        return min(int(fields["used_memory_dataset"]), _resident(self._source) - self._empty[self._source])

    def _snapshot(self, node: Node) -> None:
        """Take a snapshot while the slot of the large key is written."""
        before = _field(node, "ironkv_snapshot_index")

        def is_taken() -> bool:
            _call(node, "INCR", NEIGHBOUR)
            return _field(node, "ironkv_snapshot_index") != before

        with node.connect(TIMEOUT_S) as client:
            client.pipeline([("INCR", NEIGHBOUR), ("BGSAVE", "SCHEDULE")])
        self._wait(is_taken, "a snapshot")

    def _move(self, data: int) -> tuple[float, float]:
        """Move a key of `data` bytes. Return the seconds of the move and of the longest pause.

        All nodes take a snapshot when most of the key has arrived, because that needs the most memory.
        """
        cluster = self._cluster
        waits = [0.0]

        def has_arrived_mostly() -> bool:
            node = self._target.nodes[0]
            return _resident(node) - self._empty[node] > 0.9 * data or cluster.status().is_settled

        def save() -> None:
            with contextlib.suppress(ErrorReply):  # the slot may have moved
                _call(self._source, "INCR", NEIGHBOUR)
            for node in cluster.nodes:
                with contextlib.suppress(ErrorReply):
                    _call(node, "BGSAVE")

        with contextlib.ExitStack() as stack:
            for name, key in OTHER_KEYS.items():
                leader = stack.enter_context(cluster.shards[name].follow_leader())

                def write(leader: Any = leader, key: str = key) -> None:
                    began = time.monotonic()
                    leader.call("SET", key, 1)
                    waits.append(time.monotonic() - began)

                write()
                stack.enter_context(_repeating(write, 0.02))
            began = time.monotonic()
            cluster.move(str(SLOT), "shard2", wait=False)
            self._wait(has_arrived_mostly, "most of the key")
            save()
            self._wait(lambda: cluster.status().is_settled, "the end of the move")
            move_s = time.monotonic() - began
            self._wait(lambda: not _call(self._source, "SHARDS", "SIZES", SLOT)[0], "a sweep")
        assert self._read(self._leader()) == self._replies, "the key has changed"
        return move_s, max(waits)

    def _transfer(self) -> None:
        """Let a follower that has the key load the leader's snapshot beside it."""
        leader = self._leader()
        follower = self._target.followers(leader)[0]
        self._target.wait_until_level(TIMEOUT_S)
        follower.kill()
        missed = int(info(_call(leader, "INFO", "raft"))["raft_commit_index"])
        while int(_field(leader, "ironkv_journal_first_index")) <= missed + 1:
            self._snapshot(leader)
        follower.start()
        self._wait(lambda: "sends snapshot" in follower.log_path.read_text(), "a transfer")
        self._wait(lambda: (facts := follower.facts()) and facts.applied > missed, "the end of the transfer")

    def _compare(self) -> None:
        """Wait until the replicas have found their states equal after a change in the key's slot."""
        leader = self._leader()
        _call(leader, "INCR", NEIGHBOUR)
        changed = int(info(_call(leader, "INFO", "raft"))["raft_commit_index"])

        def is_compared() -> bool:
            _call(leader := self._leader(), "SET", OTHER_KEYS["shard2"], 1)
            return int(_field(leader, "ironkv_replicas_equal_index")) >= changed

        self._wait(is_compared, "a comparison")
        assert all(_field(node, "ironkv_replica_difference") == "no" for node in self._target.nodes)

    def _archive(self) -> None:
        """Archive both shards, and verify the archive, which restores it. The tool has a node's memory."""
        url = (self._cluster.first.directory / "archive").as_uri()
        limit = MEMORY_MB * MB
        for words in ((url, "-p", str(self._source.port), "--once"), ("verify", url, "-q")):
            command = [sys.executable, "-m", "ironkv.cli", "archive", *words]
            with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
                resource.prlimit(process.pid, resource.RLIMIT_DATA, (limit, limit))
                output = process.communicate()[0].decode()
            assert process.returncode == 0, output[-3_000:]

    def _copy(self) -> str:
        """Return what DUMP and COPY answer."""
        outcomes = []
        for words in (("DUMP", KEY), ("COPY", KEY, "{large}copy")):
            with self._leader().connect(TIMEOUT_S) as client:
                (reply,) = client.pipeline([words])
            if isinstance(reply, ErrorReply):
                self._tell(f"{words[0]}: {reply}")
                assert reply.code in ("OOM", "ERR", "TRYAGAIN"), f"{words[0]}: {reply}"
                assert "internal error" not in str(reply), f"{words[0]}: {reply}"
            outcomes.append("refused" if _is_error(reply) else "done")
        self._target.wait_until_level(TIMEOUT_S)
        return ", ".join(outcomes)


def _is_error(reply: object) -> bool:
    return isinstance(reply, ErrorReply)


def run(
    kind: Kind, size: int, parent: Path | None = None, tell: Callable[[str], None] = lambda line: None
) -> Figures:
    """Take a key of this kind and of `size` bytes through all stages, on new nodes below `parent`."""
    with _LimitedShards(1, parent=parent, settings=SETTINGS) as cluster:
        cluster.move(str(slot_of(OTHER_KEYS["shard2"].encode())), cluster.add_shard())
        return Campaign(cluster, kind, tell).run(size)
