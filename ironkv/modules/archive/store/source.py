"""The uploader's connection to a cluster, from which it reads log entries and snapshots for the archive.

A `Source` reads from one node at a time, and switches to another one if that node fails. A frozen node
accepts connections and never answers, while a slow node may just need a few seconds. A timeout cannot tell
the two apart in time, because an archive should lag by at most two seconds. So when a node is silent, the
source also opens connections to the other nodes, which is called *greeting* them, and uses whichever node
answers first. That is the method of "Happy Eyeballs" (RFC 8305).
"""

import errno
import logging
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import suppress
from dataclasses import dataclass, replace
from math import inf
from tempfile import TemporaryFile, gettempdir
from typing import IO, Final, NamedTuple

import msgspec

from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.connection import Argument, Client, ErrorReply, InvalidReply, Reply, maps
from ironkv.admin.client.shard_status import ShardingStatus
from ironkv.admin.client.snapshot_wait import STALLED_S
from ironkv.message_pack import Mismatch
from ironkv.modules.archive.store import backup_file
from ironkv.modules.archive.store.bucket import BucketError
from ironkv.modules.archive.store.catalog import UNLIMITED, Point
from ironkv.modules.archive.store.objects import stamp_of, unpack_entries
from ironkv.raft.messages import Entry
from ironkv.state.tables.views import NO_EXPIRY_MS
from ironkv.storage.archive_evidence import Evidence
from ironkv.storage.origins import Ancestry, Origin
from ironkv.storage.skips import Skip, skips_in

log = logging.getLogger(__name__)

ANSWER_S: Final = 5.0
"""Seconds after which a request fails, even if no other node answers."""
REPLY_OVERDUE_S: Final = 0.3
"""Seconds without a reply after which the source checks that the node still runs."""
HEAD_START_S: Final = 0.2
"""Seconds that a node has for a greeting before the next one is greeted, too."""
SNAPSHOT_HEAD_START_S: Final = 2.0
"""Replaces `HEAD_START_S` during a snapshot. It is longer, because another node would have to start over."""
LOG_EVERY_S: Final = 30.0
"""Seconds between two lines about the progress of a snapshot."""


class NodeError(Unreachable):
    """Error: the current node cannot serve the uploader now. Another one may."""


class WrongCluster(OSError):
    """Error: the nodes and the archive do not belong together. An operator must decide what to do."""


class ForeignNode(NodeError):
    """Error: a node belongs to another cluster, such as a test restore at a former member's address."""

    def __init__(self, message: str, node: Access, *, is_last: bool) -> None:
        super().__init__(message)
        self.node = node
        self.is_last = is_last
        """Whether all other known addresses have also been found to belong to another cluster."""


class OtherCluster(WrongCluster):
    """Error: another cluster has taken the place of the known one, as after a restore in place."""

    def __init__(self, message: str, node: Access) -> None:
        super().__init__(message)
        self.node = node


@dataclass(frozen=True, slots=True)
class ParentNode(Access):
    """Access to the node that has started this process, through an inherited socket."""

    control: socket.socket | None = None

    def connect(self, host: str = "", port: int = 0, name: str = "", timeout: float = 10.0) -> Client:
        assert self.control is not None
        mine, theirs = socket.socketpair()
        with theirs:
            socket.send_fds(self.control, [b"."], [theirs.fileno()])
        return Client(self.host, self.port, timeout, connected=mine)


class EntriesReply(NamedTuple):
    """Reply to IRONKV ENTRIES."""

    is_current: bool
    """Whether a ReadIndex round has confirmed that the node is up to date."""
    first_index: int
    applied: int
    entries: list[Entry]


class _Greeted(NamedTuple):
    """Node that has answered on a new connection."""

    node: Access
    client: Client
    members: list[Access]
    """Members of its cluster; none if the user may not ask."""


def _greet(node: Access, context: ssl.SSLContext | None) -> Future[_Greeted]:
    """Connect to a node in a thread of its own."""
    future: Future[_Greeted] = Future()

    def greet() -> None:
        client = None
        try:
            client = replace(node, context=context).connect(timeout=ANSWER_S)
            members = []
            if not isinstance(node, ParentNode):
                with suppress(ErrorReply):  # NOPERM: the seeds must do
                    members = [
                        replace(node, host=each["host"], port=each["port"], name=each["id"])
                        for each in maps(client.call("RAFT", "MEMBERS"))
                    ]
            future.set_result(_Greeted(node, client, members))
        except Exception as error:
            if client is not None:
                client.close()
            future.set_exception(error)

    threading.Thread(target=greet, name="greeting", daemon=True).start()
    return future


def _hang_up(greeting: Future[_Greeted]) -> None:
    if greeting.exception() is None:
        greeting.result().client.close()


def _first_to_answer(
    nodes: Sequence[Access], context: ssl.SSLContext | None, head_start_s: float
) -> _Greeted:
    """Connect to `nodes[0]`, and also to the next node after each `head_start_s` without an answer.

    Return the first connection that succeeds. If `nodes[0]` fails before any node has answered, its error is
    raised. Errors of the other nodes are ignored.
    """
    waiting = deque(nodes)
    preferred = _greet(waiting.popleft(), context)
    greetings = [preferred]
    try:
        while True:
            timeout_s = head_start_s if waiting else None
            done, _ = wait(greetings, timeout_s, FIRST_COMPLETED)
            for greeting in [each for each in greetings if each in done]:
                greetings.remove(greeting)
                if greeting is preferred or greeting.exception() is None:
                    return greeting.result()
            if waiting:
                greetings.append(_greet(waiting.popleft(), context))
    finally:
        for greeting in greetings:
            greeting.add_done_callback(_hang_up)


class Source:
    """Connection to one node, for one thread. Its methods raise NodeError."""

    def __init__(
        self,
        seeds: Sequence[Access],
        tls: Callable[[], ssl.SSLContext | None] = lambda: None,
        shard: str = "",
    ) -> None:
        """Read from the nodes `seeds`, and from the other members that those nodes name.

        `tls` returns the TLS context, and is called for each connection, so that renewed certificates are
        used. `shard` is the name of the shard to read. If it is empty, the source reads the shard with which
        the cluster began, and `seeds` may then be nodes of any shard.
        """
        self._seeds = seeds
        self._tls = tls
        self._shard = shard
        self.is_shard = False
        """Whether the cluster is sharded, according to the latest reliable reply."""
        self.nodes = deque(seeds)
        """Known nodes, the current one first."""
        self._own_nodes = seeds
        """The known nodes at the last reply of the right cluster."""
        self._foreign: set[tuple[str, int]] = set()
        """Addresses at which another cluster has answered since then."""
        self.cluster_id = ""
        """Id that the nodes must have; empty until the first reply."""
        self.map_id = ""
        """Id of the map of their sharded cluster; empty without shards."""
        self.connections = 0
        self._client: Client | None = None

    @property
    def address(self) -> str:
        node = self.nodes[0]
        return node.host if isinstance(node, ParentNode) else f"{node.host}:{node.port}"

    def close(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None

    def switch(self) -> None:
        """Use the next node from now on."""
        self.close()
        known = {(each.host, each.port) for each in self.nodes}
        self.nodes += (each for each in [*self._seeds] if (each.host, each.port) not in known)  # a new map's
        self.nodes.rotate(-1)

    def _connected(self) -> Client:
        if self._client is None:
            current, self._client, members = _first_to_answer(self.nodes, self._tls(), HEAD_START_S)
            self._watch(self._client, REPLY_OVERDUE_S, HEAD_START_S, ANSWER_S)
            self.connections += 1
            self._arrange(current, members or self.nodes)
        return self._client

    def _arrange(self, current: Access, members: Iterable[Access]) -> None:
        """Let `nodes` be the current node, followed by the seeds and these members."""
        known = {(each.host, each.port): each for each in (*self._seeds, *members)}
        here = current.host, current.port
        order = sorted(known.keys() - {here}, key=lambda at: (at < here, at))  # the same ring each time
        self.nodes = deque([known.get(here, current), *(known[at] for at in order)])

    def _watch(self, client: Client, interval_s: float, head_start_s: float, limit_s: float) -> None:
        """Make `client` wait up to `limit_s` for a reply, but give up early if its node seems to be frozen.

        After each `interval_s` of silence, the client's node is greeted, and `head_start_s` later the other
        nodes follow one by one. The wait ends if one of the other nodes answers its greeting first.
        """

        def keeps_waiting(silent_s: float) -> bool:
            if silent_s >= limit_s:
                return False
            if len(self.nodes) == 1:
                return True
            try:
                greeted = _first_to_answer(self.nodes, self._tls(), head_start_s)
            except OSError, InvalidReply:  # it may only refuse further connections
                return True
            greeted.client.close()
            return greeted.node == self.nodes[0]

        client.wait_while(keeps_waiting, interval_s)

    def _failed(self, error: Exception) -> NodeError:
        self.close()
        reason = getattr(error, "strerror", None) or error
        return NodeError(str(error) if isinstance(error, Unreachable) else f"{self.address}: {reason}")

    def call(self, *command: Argument) -> Reply:
        try:
            return self._connected().call(*command)
        except (OSError, ErrorReply, InvalidReply) as error:
            raise self._failed(error) from None

    def ask_about(self, archive: str) -> tuple[int, tuple[Origin, ...]]:
        """Return the last index that the node has recorded as uploaded, and the cluster's `Origin`s."""
        try:
            match self._connected().call("IRONKV", "ARCHIVED", archive):
                case [int(uploaded), bytes(packed)]:
                    return uploaded, msgspec.json.decode(packed, type=Ancestry).origins
            raise backup_file.not_a_reply("IRONKV ARCHIVED")
        except (OSError, ErrorReply, InvalidReply, msgspec.MsgspecError) as error:
            raise self._failed(error) from None

    def evidence(self, archive: str) -> Evidence | None:
        """Return the node's record of its uploads to an archive, or None if it has no record."""
        try:
            match self._connected().call("IRONKV", "ARCHIVED", archive, "EVIDENCE"):
                case bytes(packed):
                    return msgspec.json.decode(packed, type=Evidence)
            return None
        except (OSError, ErrorReply, InvalidReply, msgspec.MsgspecError) as error:
            raise self._failed(error) from None

    def note(self, archive: str, evidence: Evidence) -> None:
        """Replace the nodes' evidence for an archive."""
        self.call("IRONKV", "ARCHIVED", archive, "EVIDENCE", msgspec.json.encode(evidence))

    def skips(self, archive: str) -> list[Skip]:
        """Return what `ironkv skip` has removed from the node's log."""
        try:
            match self._connected().call("IRONKV", "ARCHIVED", archive, "SKIPS"):
                case bytes(names):
                    return skips_in(names)
            raise backup_file.not_a_reply("IRONKV ARCHIVED")
        except (OSError, ErrorReply, InvalidReply) as error:
            raise self._failed(error) from None

    def tell(self, archive: str, what: str, reason: str) -> None:
        """Tell the nodes of trouble with an archive (FAILED, LOST or MAINTENANCE), if they can be reached."""
        with suppress(NodeError):
            self.call("IRONKV", "ARCHIVED", archive, what, reason)

    def read(self, first: int) -> EntriesReply:
        """Return some committed entries from `first` on; none if the node does not have that one."""
        match self.call("IRONKV", "ENTRIES", first):
            case [bytes(cluster_id), int(is_current), int(first_index), int(applied), bytes(packed), *shard]:
                self._check_shard(shard)
                self.cluster_id = self.cluster_id or cluster_id.decode()
                if cluster_id.decode() != self.cluster_id:
                    raise self._leave_foreign_node(cluster_id.decode())
                self._own_nodes = [*self.nodes]
                self._foreign.clear()
                if is_current and not shard:  # as after SHARDS DISABLE
                    self.is_shard = False
                with suppress(ValueError, Mismatch):
                    return EntriesReply(bool(is_current), first_index, applied, unpack_entries(packed))
        raise self._failed(backup_file.not_a_reply("IRONKV ENTRIES"))

    def _leave_foreign_node(self, cluster_id: str) -> ForeignNode:
        """Forget the members that the current node has named, and return the error for that node."""
        node = self.nodes[0]
        text = (
            f"{self.address} now belongs to cluster {cluster_id}, not to cluster {self.cluster_id}, so "
            "the uploader does not archive that node's data"
        )
        self.close()
        self._arrange(node, self._own_nodes)
        self._foreign.add((node.host, node.port))
        is_last = self._foreign.issuperset((each.host, each.port) for each in self.nodes)
        return ForeignNode(text, node, is_last=is_last)

    def _check_shard(self, reported: Sequence[Reply]) -> None:
        """Raise NodeError if the connected node is not in the shard that this source must read.

        `reported` is what the node has said about itself: its shard's name and the ID of the slot map, or
        nothing without shards. A source without a shard name must read the shard with which the cluster
        began. Before it raises the error, that source asks the node for that shard's addresses, and uses them
        for the next attempt.
        """
        self.is_shard |= bool(reported)
        if (reported or [b""])[0] == self._shard.encode():
            if len(reported) > 1 and isinstance(reported[1], bytes):
                self.map_id = reported[1].hex()
            return
        error = NodeError(f"{self.address} is not a node of {self._shard or 'the first shard'}")
        if not self._shard and (
            members := ShardingStatus.of(self.call("SHARDS", "STATUS")).shards[0].members
        ):
            login = self.nodes[0]
            self._seeds = [replace(login, host=each.host, port=each.port, name=each.id) for each in members]
            self.nodes = deque(self._seeds)
        self.close()
        raise error

    def snapshot(self, on_progress: Callable[[], None] = lambda: None) -> tuple[Point, IO[bytes]]:
        """Download a backup from the node to a temporary file. Return its log position and the open file.

        The caller must close the file. Uploading directly would force the node to keep the snapshot for as
        long as a slow store needs. If the local disk is full, this raises BucketError instead of NodeError,
        because trying another node would not help.
        """
        file = TemporaryFile(prefix="ironkv-archive-")  # noqa: SIM115
        try:
            return self._write_snapshot(file, on_progress), file
        except BaseException:
            with suppress(OSError):  # it may still lack the space for its buffer
                file.close()
            raise

    def _write_snapshot(self, file: IO[bytes], on_progress: Callable[[], None]) -> Point:
        logged_s = time.monotonic()

        def report(doing: str, done: float | None) -> None:
            nonlocal logged_s
            on_progress()
            if time.monotonic() - logged_s >= LOG_EVERY_S:
                logged_s = time.monotonic()
                log.info("%s of %s, %.0f %%", doing, self.address, 100 * (done or 0.0))

        self.read(UNLIMITED)  # this finds the first shard
        try:
            client = self._connected()
            self._watch(client, SNAPSHOT_HEAD_START_S, SNAPSHOT_HEAD_START_S, inf)
            begun = backup_file.take_snapshot(replace(self.nodes[0], context=self._tls()), client, report)
            self._watch(client, SNAPSHOT_HEAD_START_S, SNAPSHOT_HEAD_START_S, STALLED_S)
            manifest, _ = backup_file.fetch(client, begun, file, report)
            self._watch(client, REPLY_OVERDUE_S, HEAD_START_S, ANSWER_S)
            file.flush()
        except (OSError, ErrorReply, InvalidReply) as error:
            if getattr(error, "errno", None) not in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
                raise self._failed(error) from None
            self.close()
            raise BucketError(
                f"{gettempdir()} has too little disk space for a snapshot: free some space, or set TMPDIR to "
                "another directory"
            ) from None
        entries = self.read(manifest.index).entries  # this also checks the cluster's id
        # During a migration, and before the first write, the state has no time of its own.
        time_ms = max(manifest.stamp_ms, stamp_of(entries[0]) if entries else 0)
        return Point(manifest.index, manifest.term, time_ms if time_ms > NO_EXPIRY_MS else manifest.taken_ms)
