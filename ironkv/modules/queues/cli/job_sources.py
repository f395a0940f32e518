"""Where `ironkv queues NAME` reads: from a running cluster, or from stored data."""

import argparse
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any, NamedTuple

import msgspec

from ironkv import exit_status
from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import Client, ErrorReply, ReplyReader, info
from ironkv.admin.diagnosis.node_status import NodeStatus, leader_of
from ironkv.cli import output
from ironkv.cli.failure import Refused
from ironkv.cli.offline.data_source import open_backup
from ironkv.cli.offline.salvage import open_node
from ironkv.cli.online.connection_options import access_from
from ironkv.cli.online.shard_queries import read_cluster
from ironkv.errors import CommandError
from ironkv.modules.queues.cli.listing import queues_in
from ironkv.modules.queues.state.jobs.reader import EDGE_BYTES, STRING_MAX, KeyReader, Shortened
from ironkv.modules.queues.state.table import QueueTable
from ironkv.modules.queues.state.view import Place
from ironkv.resp.replies import encode
from ironkv.state.commands import registry  # noqa: F401  (importing it fills the command table)
from ironkv.state.commands.table import find
from ironkv.state.keyspace.keyspace import Keyspace


class FoundQueue(NamedTuple):
    name: str
    place: Place
    dead_holders: Sequence[bytes] = ()


class JobSource(NamedTuple):
    """One shard, or all stored keys."""

    queues: list[FoundQueue]
    read: Callable[[int], AbstractContextManager[KeyReader]] | None
    """Function that opens a database; None if the shard cannot be asked."""
    problem: str = ""
    """Why queues may be missing."""


def sources_from(options: argparse.Namespace) -> list[JobSource]:
    if "source" in options:
        keyspace = stored_keyspace(options)
        queues = [FoundQueue(each.row.name, each.place, each.dead_holders) for each in queues_in(keyspace)]
        return [JobSource(queues, partial(_read_stored, keyspace))]
    access = access_from(options)
    with access.connect() as client:
        fields = info(client.call("INFO", "everything", "queues"))
    # Any node has the table and answers reads, unless it redirects. Listing the members would need the right
    # to RAFT MEMBERS, which the user of an application lacks.
    if fields.get("cluster_enabled") == "0" and "shard_name" not in fields:
        node = NodeStatus(access.name, access.host, access.port, fields)
        return [_of_shard(access, "", node if fields.get("raft_leader") else None)]
    by_shard = read_cluster(access, "queues").by_shard
    return [_of_shard(access, shard, leader_of(nodes)) for shard, nodes in by_shard.items()]


def _checked(reply: Any) -> Any:
    if not isinstance(reply, ErrorReply):
        return reply
    if reply.code == "WRONGTYPE":
        return None
    if reply.code == "NOPERM":
        why = "Listing jobs needs a user who may read the keys of the queue"
        raise Refused(f"{reply}. {why}", exit_status.NO_PERMISSION)
    raise reply


# -- a running cluster


def why_no_table(shard: str, leader: NodeStatus | None) -> str:
    why = "there is no leader"
    if leader is not None:
        node = leader.id or f"{leader.host}:{leader.port}"
        why = f"{node} has only just started, or runs a version that does not show them"
    return f"the queues{f' of {shard}' * bool(shard)} are not known: {why}"


def _of_shard(access: Access, shard: str, node: NodeStatus | None) -> JobSource:
    if node is None or "queue_places" not in node.info:
        return JobSource([], None, why_no_table(shard, node))
    table = msgspec.json.decode(node.info["queue_table"], type=QueueTable)
    places = msgspec.json.decode(node.info["queue_places"], type=list[Place])
    dead = msgspec.json.decode(node.info.get("queue_dead_holders", "{}"), type=dict[int, list[bytes]])
    queues = [FoundQueue(row.name, places[at], dead.get(at, ())) for at, row in enumerate(table.rows)]
    problem = "" if table.is_complete else "the search for queues is still running"
    return JobSource(queues, partial(_read_node, access, node), problem)


class _ShorteningClient(Client):
    """Client that keeps only the two ends of a long string, so that a job of 500 MB takes no memory."""

    def _bulk(self, size: int) -> bytes:
        if size <= STRING_MAX:
            return super()._bulk(size)
        head = self._next(EDGE_BYTES)
        for left in range(size - STRING_MAX, 0, -EDGE_BYTES):
            self._next(min(left, EDGE_BYTES))
        return Shortened(head + super()._bulk(EDGE_BYTES), size)

    def _next(self, size: int) -> bytes:
        """Return the next bytes of a string. `_bulk` also skips the two behind them, as a line break."""
        data = super()._bulk(size)
        self._at -= 2
        return data


@contextmanager
def _read_node(access: Access, node: NodeStatus, database: int) -> Iterator[KeyReader]:
    with access.connect(node.host, node.port, node.id) as connected:
        client = _ShorteningClient(node.host, node.port, connected=connected.socket)

        def run(words: list[bytes]) -> Any:
            return _checked(client.pipeline([words])[0])

        if database:
            run([b"SELECT", b"%d" % database])
        yield KeyReader(run, node.number("server_time_usec") // 1000)


# -- a stopped node or a backup


def stored_keyspace(options: argparse.Namespace) -> Keyspace:
    """Return the keys of the data directory or the backup that --from names."""
    path = options.source
    with open_backup(path, options.identity) or open_node(path, accept_loss=False) as source:
        with output.progress(quiet=False) as report:
            machine = source.state(source.last, report)
        source.warn_of_doubts(machine)
    return machine.keyspace


class _EncodedReply(ReplyReader):
    def _fill(self, missing: int = 1) -> None:
        raise EOFError


def stored_reader(keyspace: Keyspace, database: int) -> KeyReader:
    """Return a reader that calls the handlers of the commands, at the time of the last applied entry."""
    keyspace.now_ms = keyspace.stamp_ms

    def run(words: list[bytes]) -> Any:
        try:
            reply = find(words).handler(keyspace.database(database), words, keyspace.now_ms)
        except CommandError as error:
            reply = error
        return _checked(_EncodedReply(encode(reply)).read())

    return KeyReader(run, keyspace.now_ms)


@contextmanager
def _read_stored(keyspace: Keyspace, database: int) -> Iterator[KeyReader]:
    yield stored_reader(keyspace, database)
