"""XINFO: the state of a stream, its groups and their consumers."""

from itertools import islice
from typing import Any, Final

from ironkv.errors import CommandError
from ironkv.resp.replies import Reply
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.containers import container, wrong_subcommand
from ironkv.state.commands.streams.stream_groups import named_group
from ironkv.state.commands.streams.stream_ids import entry_reply, stream_at
from ironkv.state.commands.table import SECOND, Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.rax_size import node_count
from ironkv.state.types.stream_blocks import ID_MAX, id_text, signed
from ironkv.state.types.stream_groups import NEVER, UNKNOWN, Consumer, ConsumerGroup
from ironkv.state.types.streams import Stream

FULL_COUNT: Final = 10


container(
    "XINFO",
    """
CONSUMERS <key> <groupname>
    Show consumers of <groupname>.
GROUPS <key>
    Show the stream consumer groups.
STREAM <key> [FULL [COUNT <count>]
    Show information about the stream.
""",
    flags="loading stale @stream",
    route=Route.READ,
)


def _stream_of(db: Database, key: bytes) -> Stream:
    stream = stream_at(db, key)
    if stream is None:
        raise CommandError("ERR no such key")
    return stream


@command("XINFO|CONSUMERS", 4, Route.READ, "readonly @stream", keys=SECOND)
def xinfo_consumers(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the consumers of a group: XINFO CONSUMERS key group.

    In the reply, `idle` is the milliseconds since the consumer's last request. `inactive` is the milliseconds
    since it last received entries, or -1 if it never has.
    """
    group = named_group(_stream_of(db, args[2]), args[2], args[3])
    return [
        {
            b"name": each.name,
            b"pending": len(each.ids),
            b"idle": max(0, now_ms - each.seen_ms),
            b"inactive": NEVER if each.active_ms == NEVER else now_ms - each.active_ms,
        }
        for each in group.in_order()
    ]


@command("XINFO|GROUPS", 3, Route.READ, "readonly @stream", keys=SECOND)
def xinfo_groups(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the groups of a stream: XINFO GROUPS key."""
    stream = _stream_of(db, args[2])
    return [
        {
            b"name": name,
            b"consumers": len(group.consumers),
            b"pending": len(group.pending),
            **_progress(stream, group),
        }
        for name, group in stream.groups_in_order()
    ]


def _progress(stream: Stream, group: ConsumerGroup) -> dict[bytes, Any]:
    return {
        b"last-delivered-id": id_text(group.last_id),
        b"entries-read": None if group.entries_read == UNKNOWN else group.entries_read,
        b"lag": stream.lag(group),
    }


# -- XINFO STREAM


@command("XINFO|STREAM", -3, Route.READ, "readonly @stream", keys=SECOND)
def xinfo_stream(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the state of a stream: XINFO STREAM key [FULL [COUNT count]]."""
    stream = _stream_of(db, args[2])
    options = [word.upper() for word in args[3:]]
    if options not in ([], [b"FULL"]) and (len(options) != 3 or options[:2] != [b"FULL", b"COUNT"]):
        raise wrong_subcommand(args)
    count = integer(args[5]) if len(options) == 3 else FULL_COUNT
    beginning = {
        b"length": len(stream),
        b"radix-tree-keys": len(stream.entries.keys),
        b"radix-tree-nodes": node_count(stream.entries.keys),
        b"last-generated-id": id_text(stream.last_id),
        b"max-deleted-entry-id": id_text(stream.max_deleted),
        b"entries-added": signed(stream.added),
        b"recorded-first-entry-id": id_text(stream.entries.first()),
    }
    if options:
        return beginning | _in_full(stream, count if count >= 0 else FULL_COUNT)
    first = next(map(entry_reply, stream.entries.between(0, ID_MAX)), None)
    last = next(map(entry_reply, stream.entries.between_backwards(0, ID_MAX)), None)
    return beginning | {b"groups": len(stream.groups), b"first-entry": first, b"last-entry": last}


def _in_full(stream: Stream, count: int) -> dict[bytes, Any]:
    """Return up to `count` entries of each kind; 0 for all."""
    maximum = count or None
    return {
        b"entries": list(map(entry_reply, islice(stream.entries.between(0, ID_MAX), maximum))),
        b"groups": [
            {
                b"name": name,
                **_progress(stream, group),
                b"pel-count": len(group.pending),
                b"pending": [
                    [id_text(id_), each.consumer.name, each.delivered_ms, each.deliveries]
                    for id_, each in islice(group.pending.items(), maximum)
                ],
                b"consumers": [_consumer_in_full(group, each, maximum) for each in group.in_order()],
            }
            for name, group in stream.groups_in_order()
        ],
    }


def _consumer_in_full(group: ConsumerGroup, consumer: Consumer, maximum: int | None) -> dict[bytes, Any]:
    found = ((id_, group.pending[id_]) for id_ in islice(consumer.ids, maximum))
    return {
        b"name": consumer.name,
        b"seen-time": consumer.seen_ms,
        b"active-time": consumer.active_ms,
        b"pel-count": len(consumer.ids),
        b"pending": [[id_text(id_), each.delivered_ms, each.deliveries] for id_, each in found],
    }
