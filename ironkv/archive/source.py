"""Source: the nodes of a cluster, of which the uploader reads one at a time."""

from __future__ import annotations

import errno
import ssl
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from tempfile import TemporaryFile, gettempdir
from typing import IO, Final, NamedTuple

from ironkv.archive import backup_file
from ironkv.archive.bucket import BucketError
from ironkv.archive.catalog import UNLIMITED, Point
from ironkv.archive.objects import stamp_of, unpack_entries
from ironkv.client.access import Access, Unreachable
from ironkv.client.connection import Argument, Client, ErrorReply, ProtocolFault, Reply, maps
from ironkv.client.shards import Status
from ironkv.keyspace.migration import NO_EXPIRY_MS
from ironkv.message_pack import Mismatch
from ironkv.raft.messages import Entry

ANSWER_S: Final = 5.0


class NodeError(Unreachable):
    """Error: the current node cannot serve the uploader now. Another one may."""

    @property
    def is_rejected_login(self) -> bool:
        return any(code in str(self) for code in ("NOAUTH", "WRONGPASS", "NOPERM"))


class WrongCluster(OSError):
    """Error: the nodes and the archive do not belong together. An operator must decide what to do."""


class Reading(NamedTuple):
    """Reply to IRONKV ENTRIES."""

    is_current: bool
    """Whether a majority has confirmed that the node has applied all that was committed before."""
    first_index: int
    applied: int
    entries: list[Entry]


class Source:
    """Connection to one node, for one thread. Its methods raise NodeError and WrongCluster."""

    def __init__(
        self,
        seeds: Sequence[Access],
        tls: Callable[[], ssl.SSLContext | None] = lambda: None,
        shard: str = "",
    ) -> None:
        """`seeds` are the nodes that the operator has named. The other members are learned from them.

        `tls` makes the context for each connection anew, because certificates are renewed meanwhile. `shard`
        names a further shard. Without it, seeds of any shard lead to the first one.
        """
        self._seeds, self._tls, self._shard = seeds, tls, shard
        self.is_shard = False
        """Whether a node has reported that its cluster is a shard."""
        self.nodes = deque(seeds)
        """Known nodes, the current one first."""
        self.cluster_id = ""
        """Id that the nodes must have; empty until the first reply."""
        self.connections = 0
        self._client: Client | None = None

    @property
    def address(self) -> str:
        return f"{self.nodes[0].host}:{self.nodes[0].port}"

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
            current = self.nodes[0]
            self._client = replace(current, context=self._tls()).connect(timeout=ANSWER_S)
            self.connections += 1
            with suppress(ErrorReply):  # NOPERM: the seeds must do
                members = [
                    replace(current, host=each["host"], port=each["port"], name=each["id"])
                    for each in maps(self._client.call("RAFT", "MEMBERS"))
                ]
                known = {(each.host, each.port): each for each in (*self._seeds, *members)}
                here = current.host, current.port
                order = sorted(
                    known.keys() - {here}, key=lambda at: (at < here, at)
                )  # the same ring each time
                self.nodes = deque([known.get(here, current), *(known[at] for at in order)])
        return self._client

    def _failed(self, error: Exception) -> NodeError:
        self.close()
        reason = getattr(error, "strerror", None) or error
        return NodeError(str(error) if isinstance(error, Unreachable) else f"{self.address}: {reason}")

    def call(self, *command: Argument) -> Reply:
        try:
            return self._connected().call(*command)
        except (OSError, ErrorReply, ProtocolFault) as error:
            raise self._failed(error) from None

    def read(self, first: int) -> Reading:
        """Return some committed entries from `first` on; none if the node does not have that one."""
        match self.call("IRONKV", "ENTRIES", first):
            case [bytes(cluster_id), int(is_current), int(first_index), int(applied), bytes(packed), *shard]:
                self._check_shard(shard)
                self.cluster_id = self.cluster_id or cluster_id.decode()
                if cluster_id.decode() != self.cluster_id:
                    raise WrongCluster(
                        f"{self.address} is now of cluster {cluster_id.decode()}, the archive of "
                        f"{self.cluster_id}. A new or restored cluster needs a new prefix"
                    )
                with suppress(ValueError, Mismatch):
                    return Reading(bool(is_current), first_index, applied, unpack_entries(packed))
        raise self._failed(ProtocolFault("not a reply to IRONKV ENTRIES"))

    def _check_shard(self, reported: Sequence[Reply]) -> None:
        """Raise NodeError if the node is of another shard. The first shard's nodes are tried next."""
        self.is_shard |= bool(reported)
        if (reported or [b""])[0] == self._shard.encode():
            return
        error = NodeError(f"{self.address} is not a node of {self._shard or 'the first shard'}")
        if not self._shard and (members := Status.of(self.call("SHARDS", "STATUS")).shards[0].members):
            login = self.nodes[0]
            self._seeds = [replace(login, host=each.host, port=each.port, name=each.id) for each in members]
            self.nodes = deque(self._seeds)
        self.close()
        raise error

    def snapshot(self) -> tuple[Point, IO[bytes]]:
        """Return a backup of the node as its point and a temporary file, which the caller closes.

        A local file takes it quickly. So the node never has to keep a snapshot for a slow bucket. Raises
        BucketError if the file does not fit, because no other node would help.
        """
        file = TemporaryFile(prefix="ironkv-archive-")  # noqa: SIM115
        try:
            return self._write_snapshot(file), file
        except BaseException:
            with suppress(OSError):  # it may still lack the space for its buffer
                file.close()
            raise

    def _write_snapshot(self, file: IO[bytes]) -> Point:
        self.read(UNLIMITED)  # this finds the first shard
        try:
            client = self._connected()
            client.socket.settimeout(backup_file.TIMEOUT_S)
            manifest, _ = backup_file.fetch(client, file, lambda doing, done: None)
            client.socket.settimeout(ANSWER_S)
            file.flush()
        except (OSError, ErrorReply, ProtocolFault) as error:
            if getattr(error, "errno", None) not in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
                raise self._failed(error) from None
            self.close()
            raise BucketError(
                f"{gettempdir()} has no space for a snapshot: enlarge it, or set TMPDIR"
            ) from None
        entries = self.read(manifest.index).entries  # this also checks the cluster's id
        # During a migration, and before the first write, the state has no time of its own.
        time_ms = max(manifest.stamp_ms, stamp_of(entries[0]) if entries else 0)
        return Point(manifest.index, manifest.term, time_ms if time_ms > NO_EXPIRY_MS else manifest.taken_ms)
