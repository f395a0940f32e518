"""Pipelines of one command: run in bulk, which is a main source of the server's speed."""

from __future__ import annotations

from itertools import chain
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from ironkv.commands.costs.model import WORD_BYTES
from ironkv.commands.table import READ, TABLE, WRITE, Command
from ironkv.keyspace.keyspace import Database
from ironkv.resp.parser import Request
from ironkv.resp.replies import LARGE
from ironkv.server.noop_writes import answer_noop_writes

if TYPE_CHECKING:
    from ironkv.server.client_state import ClientState
    from ironkv.server.dispatch import Dispatch

NAME: Final = itemgetter(0)
RUN_MIN: Final = 4
"""Minimum number of requests at which checking for a pipeline of one command pays off."""


def _is_pipeline(requests: list[Request]) -> bool:
    """Return whether the requests are many enough, and all call the same command."""
    return len(requests) >= RUN_MIN and [*map(NAME, requests)].count(requests[0][0]) == len(requests)


def run_pipeline(
    dispatch: Dispatch, connection: ClientState, database: Database, requests: list[Request]
) -> bool:
    """Run the requests in bulk if all call the same command. Return False if they must run one by one."""
    row = TABLE.get(requests[0][0])
    if row is None or not _is_pipeline(requests):
        return False
    tracking = connection.tracking
    if tracking is not None and (tracking.caching or (row.route is READ and tracking.records)):
        return False
    if row.route is WRITE:
        done = _write_pipeline(dispatch, connection, row, requests)
    elif row.name == "PUBLISH":
        done = _publish_pipeline(dispatch, connection, row, requests)
    elif (
        row.run is None
        or connection.pending
        or connection.replies != "on"
        or dispatch.command_stats.large_reply <= LARGE
        or [*map(len, requests)].count(2) != len(requests)
        or not dispatch.server.may_read(connection)
    ):
        return False
    else:
        done = row.run(database, [key for _, key in requests], connection.out, connection.proto)
    if done:
        connection.last_row = dispatch.pipeline = row
    return done


def _publish_pipeline(
    dispatch: Dispatch, connection: ClientState, row: Command, requests: list[Request]
) -> bool:
    if connection.pending or connection.replies != "on" or connection.subscriptions is not None:
        return False
    for args in requests:
        if len(args) != row.arity:
            return False
    publish = dispatch.pubsub.publish
    connection.out += [b":%d\r\n" % publish(channel, message) for _, channel, message in requests]
    return True


def _write_pipeline(
    dispatch: Dispatch, connection: ClientState, row: Command, requests: list[Request]
) -> bool:
    """Propose a pipeline of one write. Return False if the requests must run one by one."""
    server = dispatch.server
    if (
        not server.leading
        or dispatch.blocking.queues
        or dispatch.client_pause.writes
        or server.no_room is not None
    ):
        return False
    name, size = requests[0][0], row.unchecked_size
    needs_check = not size or [*map(len, requests)].count(size) != len(requests)
    if needs_check and (
        row.blocks or row.subcommands or row.runs_on_leader or not _all_valid(dispatch, row, requests)
    ):
        return False
    if row.cost is not None and (
        row.costs_when is None or (needs_check and any(map(row.costs_when, requests)))
    ):
        return False
    memory = 0
    if row.adds_data:
        words = [*chain.from_iterable(requests)]
        memory = sum(map(len, words)) + WORD_BYTES * len(words) + row.key_bytes * len(requests)
        if not dispatch.admission.has_credit(memory):
            return False
    may_be_noop = len(requests[0]) >= row.noop_args_min
    if may_be_noop and (answered := answer_noop_writes(dispatch, connection, row, requests)):
        requests = requests[answered:]
        if not requests:
            return True
    connection.written_name = name
    if name != row.wire_name:
        for args in requests:
            args[0] = row.wire_name
    dispatch.propose(connection, requests, memory)
    return True


def _all_valid(dispatch: Dispatch, row: Command, requests: list[Request]) -> bool:
    """Return whether all requests are valid."""
    minimum, maximum, keyspace = row.minimum, row.maximum, dispatch.node.keyspace
    for args in requests:
        if not minimum <= len(args) <= maximum:
            return False
    if row.is_checked:
        try:
            for args in requests:
                row.verify(args, keyspace)
        except Exception:  # run one by one, the invalid ones get their own errors
            return False
    return True
