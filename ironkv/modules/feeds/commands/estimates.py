"""Estimates for change feeds: the cost of the records that a write may cause.

A write's keys are compared with the rules of all databases, because MOVE and COPY also write to another one.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cache
from math import ceil
from typing import Any, Final

from ironkv.modules.feeds.state.change_feeds import FEEDS, ChangeFeeds, FeedRule
from ironkv.state.commands.costs.model import FREE, Cost
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.table import Args, Command, command_named, find
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.observers import any_begins_with
from ironkv.state.types.packing import readable
from ironkv.state.types.value_types import VALUE_TYPES, type_of
from ironkv.state.types.values import Value

RECORD_NS: Final = 10_000
RECORD_BYTES: Final = 400
"""Work and memory for a record without its key and its value, until the stream packs it."""
FIELD_NS: Final = 1_000
FIELD_BYTES: Final = 100
"""Work and memory for each field of a record's value, without its bytes."""
USUAL_FIELD: Final = 8
"""Bytes of a hash's field and its value that an estimate assumes at least. Few hashes have less."""
SMALL_RECORD: Final = 256
"""Bytes of its key and value up to which the record of a delete is accepted without free memory."""
_FIELDS_OF_ANY_TYPE: Final = max(each.record_fields_max for each in VALUE_TYPES.values())


def fields_of(value: Value, limit: int) -> list[bytes]:
    """Return a stored value as the names and values of a record's fields; none if it does not fit `limit`."""
    value_type = type_of(value)
    if not (limit and value_type.record_fields_max):
        return []
    return value_type.record_fields(readable(value), limit)


def cost_of_record(key: bytes, fields: list[bytes]) -> Cost:
    """Return the cost of one record with a result of `fields_of`."""
    return _cost(1, len(key) + sum(map(len, fields)), len(fields) // 2)


def _cost(records: int, size: int, fields: int) -> Cost:
    work = RECORD_NS * records + FIELD_NS * fields + size
    return Cost(work, RECORD_BYTES * records + FIELD_BYTES * fields + size)


def needs_room(command: Command, size: int) -> bool:
    """Return whether a write is refused if there is no memory for a record of `size` bytes of key and value.

    That includes writes that add no data themselves. Each EXPIRE of a key may copy its value into a stream,
    and so could take a full node far beyond its limit. Each XGROUP SETID copies its key's name, and so
    does each read or claim that creates a consumer.

    A delete that leaves its key is no different: each HDEL of one byte may copy the 64 kB that remain. But
    pops and trims must work on a full node, so a small record is free. So is that of DEL and UNLINK, which
    only takes the place of its key.
    """
    if command.adds_data or not command.deletes:
        return True
    return size > SMALL_RECORD and "keyspace" not in command.acl_categories


def bound_of_records(feeds: ChangeFeeds, command: Command, requests: Sequence[Args]) -> Cost:
    """Return an upper bound for the records of requests of one write, whose values are not known yet.

    The bound omits the records that are accepted without free memory (`needs_room`).
    """
    if command.has_one_key:
        keys = [args[1] for args in requests]
    else:
        keys = [key for args in requests for key in keys_of(command, args)]
    if not any_begins_with(keys, feeds.prefixes):
        return FREE
    total = FREE
    fields_max = _fields_max(command)
    for feed in feeds:
        rule = feed.rule
        lengths = [len(key) for key in keys if key.startswith(rule.prefixes)]
        bound = _bound(rule, len(lengths), sum(lengths), fields_max)
        size_max = max(lengths, default=0) + (rule.value_bytes if fields_max else 0)
        total += bound if needs_room(command, size_max) else Cost(bound.work)
    return total


def bound_of_work(rule: FeedRule) -> int:
    """Return an upper bound in nanoseconds for one record of a rule, whatever the type of its key."""
    return _bound(rule, 1, 0, _FIELDS_OF_ANY_TYPE).work


def _bound(rule: FeedRule, records: int, key_bytes: int, fields_max: int) -> Cost:
    fields = min(fields_max, ceil(rule.value_bytes / USUAL_FIELD))
    value_bytes = rule.value_bytes if fields else 0
    return _cost(records, key_bytes + records * value_bytes, records * fields)


@cache
def _fields_max(command: Command) -> int:
    """Return the most fields that the value has in a record of this write."""
    categories = command.acl_categories
    for value_type in VALUE_TYPES.values():
        if value_type.category in categories:
            return value_type.record_fields_max
    if "keyspace" not in categories:
        return 1  # bitmaps and HyperLogLogs are strings
    if command.deletes:
        return 0
    return _FIELDS_OF_ANY_TYPE


def costs_on_draft(draft: Keyspace, effects: Sequence[Any]) -> Iterator[Cost]:
    """Yield the cost of each record that effects will cause, from the values that they have left on a draft.

    Only records that need free memory count (`needs_room`), and none of a deleted key. The bound of
    `bound_of_records` would not do here: for many small values it may be a thousand times too high, and
    the leader would evict that much data.
    """
    feeds = FEEDS.of(draft)
    # By database and key: a write of that key, if possible one whose records always need free memory.
    keys: dict[int, dict[bytes, Command]] = {index: {} for index in feeds.prefixes_by_database}
    selected = 0
    for effect in effects:
        if type(effect) is int:
            selected = effect
        elif command_named(effect[0]) is not None:
            command = find(effect)
            # Only MOVE and COPY write to another database, and both are in this category. Otherwise a key of
            # the same name must not count, or a full node would refuse a JSON.DEL for it.
            is_anywhere = "keyspace" in command.acl_categories and not command.deletes
            written = [key for key in keys_of(command, effect) if key.startswith(feeds.prefixes)]
            for index, of_database in keys.items():
                if is_anywhere or index == selected:
                    for key in written:
                        if key not in of_database or not needs_room(of_database[key], 0):
                            of_database[key] = command
    for feed in feeds:
        rule = feed.rule
        database = draft.database(rule.database)
        streams = feeds.streams_in(rule.database)
        writers = keys[rule.database]
        matching = [key for key in writers if key.startswith(rule.prefixes) and key not in streams]
        for key in matching[-rule.maxlen :]:
            if (value := database.look_at(key, as_logged=True)) is not None:
                fields = fields_of(value, rule.value_bytes)
                if needs_room(writers[key], len(key) + sum(map(len, fields))):
                    yield cost_of_record(key, fields)
