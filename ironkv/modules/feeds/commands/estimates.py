"""Estimates the CPU time and memory of the change feed records that a write will cause.

A change feed appends a *record* to a stream for each change of the keys that its *rule* selects, and the
record may include the key's value. So a tiny write can use much memory, and the leader must know that before
it logs the write. The leader has two ways to find out. It can compute an upper bound from the request alone
(`bound_of_records`). Or it can run the write on a *draft*, a private copy-on-write view of the data, and look
at the real sizes (`costs_on_draft`).

*Work* is CPU time in nanoseconds. The upper bound considers the rules of all databases, because MOVE and COPY
can write to another database.
"""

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
"""Assumed minimum bytes of a hash field plus its value, to estimate how many fields a record can have."""
SMALL_RECORD: Final = 256
"""Bytes of key and value up to which the record of a deleting command is allowed even if memory is full."""
_FIELDS_OF_ANY_TYPE: Final = max(each.record_fields_max for each in VALUE_TYPES.values())


def fields_of(value: Value, limit: int) -> list[bytes]:
    """Return a key's value as record fields, [name, value, …], or [] if it exceeds `limit` bytes."""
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
    """Return whether a write must be rejected if its record, with `size` bytes, does not fit into memory.

    This is true for most writes, even for those that add no data themselves. For example, an HDEL of one
    field may copy the rest of a 64 kB hash into its record. Repeating such commands could take a full node
    far beyond `maxmemory`.

    But users must be able to free memory on a full node. So the result is False for a deleting command such
    as LPOP if `size` is at most `SMALL_RECORD`. It is always False for DEL and UNLINK, because deleting the
    key frees about as much memory as its record takes.
    """
    if command.adds_data or not command.deletes:
        return True
    return size > SMALL_RECORD and "keyspace" not in command.acl_categories


def bound_of_records(feeds: ChangeFeeds, command: Command, requests: Sequence[Args]) -> Cost:
    """Return an upper bound for the cost of the records of `requests`, which all run the same command.

    The values are not known yet, so each record is assumed to be as large as its rule allows. Records that
    are allowed even if memory is full (`needs_room`) count with their work, but not with their memory.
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
    """Yield the cost of each record that some writes will cause, given the values they have left on `draft`.

    `effects` lists the write commands, and an integer in the list selects the database for the commands after
    it. Nothing is yielded for a deleted key, or for a record that is allowed even if memory is full
    (`needs_room`).

    This is more exact than `bound_of_records`. For many small values, that bound can be a thousand times too
    high, and the leader would evict far more keys than necessary to make space for the records.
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
