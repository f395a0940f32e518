"""Hot path: common requests of a client without special state, in a few calls.

Most clients send one request and wait for its reply, or a pipeline of one command. The general path
(`Dispatch.on_requests`) has a layer for each special state. Each call of a function costs more than most
commands, because its code is rarely in the processor's caches. Every request that needs one of the layers
takes the general path.

Special states are rare, so two flags record that `is_special` has found none: `ClientState.is_plain` and
`Dispatch.is_plain`. Whatever may begin such a state clears the flag, and the next request tests all states
again. So only a forgotten clear is dangerous, and the tests check each request for it.

    client  Its requests that may change its state take the general path, which clears the flag. As long as
            one of them waits, the client itself is special. Only a change of its user comes from elsewhere
            (`Authorizer`).
    node    Each state has a method that begins it, and clears the flag.
"""

from __future__ import annotations

from time import perf_counter_ns
from typing import TYPE_CHECKING, TypeAlias

from ironkv.commands.costs.model import WORD_BYTES
from ironkv.commands.table import READ, TABLE, WRITE, Command
from ironkv.histogram import SMALL
from ironkv.resp.parser import Request
from ironkv.resp.replies import BULK_HEADS, CRLF, LARGE, SHORT, Reply
from ironkv.server.backpressure import CHUNK_MAX
from ironkv.server.pipeline import run_pipeline

if TYPE_CHECKING:
    from ironkv.server.client_state import ClientState
    from ironkv.server.connection import Connection
    from ironkv.server.dispatch import Dispatch

Keys: TypeAlias = list[bytes] | None


def common_commands() -> dict[bytes, Command]:
    """Return the commands that need no layer of their own, by name in upper case and in lower case."""
    return {
        name: row
        for name, row in TABLE.items()
        if not row.subcommands
        and (
            row.route is WRITE
            or (
                row.route is READ
                and not row.blocks
                and not row.runs_lua
                and not row.cost
                and row.timed is row.handler
            )
        )
    }


def run_common(
    dispatch: Dispatch, connection: Connection, requests: list[Request], size: int, keys: Keys = None
) -> bool:
    """Run one request, or a pipeline of one command, of `size` bytes.

    Return False if the requests need the general path; nothing was done then. `keys` is for a pipeline of
    GETs. `requests` holds only the first one then.
    """
    args = requests[0]
    row = dispatch.common.get(args[0])
    if row is None or not row.minimum <= len(args) <= row.maximum:
        return False
    node, stats = dispatch.node, dispatch.command_stats
    if size >= stats.large_request:
        return False
    if not (connection.is_plain and dispatch.is_plain):
        if is_special(dispatch, connection):
            return False
        connection.is_plain = dispatch.is_plain = True
    if keys is not None:
        if not _run_gets(dispatch, connection, row, requests[0][0], keys):
            return False
    elif len(requests) > 1:
        if not _run_pipeline(dispatch, connection, requests, size):
            return False
    elif row.route is READ:
        if connection.pending or not dispatch.server.may_read(connection):
            return False
        keyspace = node.keyspace
        hits, misses = keyspace.hits, keyspace.misses
        database = keyspace.databases[connection.db_index]
        if database is None:
            database = keyspace.database(connection.db_index)
        began = perf_counter_ns()
        try:
            reply = row.handler(database, args, keyspace.now_ms)
        except Exception:  # the general path handles errors, and keys that have just expired
            keyspace.hits, keyspace.misses = hits, misses
            return False
        if type(reply) is bytes and len(reply) < SHORT and not (connection.out or connection.dirty):
            wire = BULK_HEADS[len(reply)] + reply + CRLF
            node.bytes_out += len(wire)
            if len(wire) > connection.largest_write:
                connection.largest_write = len(wire)
            connection.transport.write(wire)
        else:
            _answer(dispatch, connection, args, reply)
        ns, usage = perf_counter_ns() - began, row.usage
        if ns < 1_024_000:  # as `Usage.took` does, without a call
            usage.ns += ns
            usage.counts[SMALL[ns // 1000]] += 1
        else:
            usage.took(ns)
        if ns >= stats.slow_ns:
            stats.note_slow(row, args, ns, connection)
    else:
        _write(dispatch, connection, row, requests, size)
    node.commands_processed += len(requests)
    node.bytes_in += size
    connection.last_active, connection.last_row = node.now_s, row
    return True


def is_special(dispatch: Dispatch, connection: ClientState) -> bool:
    """Return whether a state of the client or of the node needs the general path."""
    return (
        connection.guard is not None
        or connection.transaction is not None
        or connection.subscriptions is not None
        or connection.suspended
        or bool(connection.backlog)
        or connection.replies != "on"
        or connection.no_touch
        or (connection.tracking is not None and connection.tracking.records)
        or dispatch.hot_keys.due
        or bool(dispatch.monitors.clients)
        or dispatch.busy.is_on
        or dispatch.client_pause.writes
        or dispatch.rate_limits is not None
        or dispatch.server.loading
        or dispatch.server.is_suspect
    )


def _answer(dispatch: Dispatch, connection: Connection, args: Request, reply: Reply) -> None:
    """Answer a read in the general form, and record a large reply."""
    before, stats = connection.heavy, dispatch.command_stats
    connection.answer(reply)
    if connection.heavy - before >= stats.large_reply:
        stats.note_large_reply(connection, args, connection.heavy - before)


def _write(
    dispatch: Dispatch, connection: Connection, row: Command, requests: list[Request], size: int
) -> None:
    """Propose one write, or reject it."""
    server, args = dispatch.server, requests[0]
    pending = connection.pending
    memory = size + WORD_BYTES * len(args) + row.key_bytes if row.adds_data else 0
    if (
        len(args) == row.unchecked_size < row.noop_args_min
        and server.leading
        and server.no_room is None
        and memory <= dispatch.admission.credit
        and (row.cost is None or row.costs_when is not None)  # such a form has options
    ):
        connection.written_name = args[0]
        args[0] = row.wire_name
        dispatch.propose(connection, requests, memory)
    else:
        if dispatch.write(connection, row, args, iter(())):
            connection.is_plain = False  # it waits
        if connection.backlog:
            connection.backlog_bytes += size
    if connection.pending > pending:
        dispatch.backpressure.add(connection, size, dispatch.node.now_s)


def _run_gets(
    dispatch: Dispatch, connection: Connection, row: Command, name: bytes, keys: list[bytes]
) -> bool:
    """Answer a pipeline of GETs. Return False if they must run one by one."""
    stats, node, began = dispatch.command_stats, dispatch.node, perf_counter_ns()
    if (
        connection.pending
        or connection.tracking is not None
        or row.run is None
        or stats.large_reply <= LARGE
        or not dispatch.server.may_read(connection)
    ):
        return False
    database = node.keyspace.databases[connection.db_index]
    if database is None:
        database = node.keyspace.database(connection.db_index)
    out: list[bytes] = []
    if not row.run(database, keys, out, connection.proto):
        return False
    if connection.out or connection.dirty:
        connection.out += out
    else:
        wire = b"".join(out)
        node.bytes_out += len(wire)
        if len(wire) > connection.largest_write:
            connection.largest_write = len(wire)
        connection.transport.write(wire)
    node.commands_processed += len(keys) - 1  # `run_common` counts the first one
    ns = perf_counter_ns() - began
    row.usage.shared += len(keys)
    row.usage.took(ns, len(keys))
    if ns >= stats.slow_ns:
        stats.note_slow_chunk(connection, [[name, key] for key in keys], ns)
    return True


def _run_pipeline(dispatch: Dispatch, connection: Connection, requests: list[Request], size: int) -> bool:
    """Run a pipeline of one command in bulk. Return False if that is not possible."""
    if size > CHUNK_MAX:
        return False
    node, pending, began = dispatch.node, connection.pending, perf_counter_ns()
    if not run_pipeline(dispatch, connection, node.keyspace.database(connection.db_index), requests):
        return False
    row, dispatch.pipeline = dispatch.pipeline, None
    dispatch.command_stats.chunk(connection, requests, perf_counter_ns() - began, row)
    if connection.pending > pending:
        dispatch.backpressure.add(connection, size, node.now_s)
    return True
