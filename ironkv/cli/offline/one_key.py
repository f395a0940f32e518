"""Replay for one key: lets `ironkv dump --key` follow the log without loading the other keys.

The state holds the tables, and the keys of one name in all databases. Each entry is reduced to the writes
that concern these, and then applied like any other. For the key `a`:

    SET b 1          is left out, because a write with keys changes no others
    INCR a           stays, because it depends only on `a` and on the time
    MSET a 1 b 2     becomes MSET a 1
    RENAME b a       needs all keys, and so does every item that this module does not know
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from ironkv.errors import CommandError
from ironkv.raft.messages import BATCH, Entry
from ironkv.state.commands.acl.permissions import READS_BY_PATTERN
from ironkv.state.commands.scripting import effects
from ironkv.state.commands.table import Args, find
from ironkv.state.commands.transactions import EXEC
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.slots import slot_of
from ironkv.state.tables.views import SlotOwnership

_EFFECTS_WITHOUT_KEYS: Final = {
    effects.FEATURE_LEVEL,
    effects.FIRST_USERS,
    effects.LIBRARIES,
    effects.MESSAGE,
    effects.SCRIPT,
    effects.SESSION_END,
    effects.SESSION_OPEN,
}
"""Effects that neither read nor change a key. One that is missing here only forces the full load."""


class NeedsAllKeys(Exception):
    """The effect of an entry on the key may depend on other keys. The state must not be used any more."""


def apply_to_key(machine: StateMachine, entry: Entry, key: bytes) -> None:
    """Apply what the next entry does to the keys with this name. Raises NeedsAllKeys, FatalError."""
    if entry.kind is not BATCH:
        machine.apply(entry)
        return
    keyspace = machine.keyspace
    if keyspace.tables.recording is not None or keyspace.upstream is not None:
        raise NeedsAllKeys
    stamp_ms, items = entry_codec.decode(entry.data)
    # All keys share the limit of a purge, and the time of a field's purge affects the order of its hash.
    if any(db.field_deadlines.from_ms <= max(stamp_ms, keyspace.stamp_ms) for db in keyspace.used()):
        raise NeedsAllKeys
    try:
        reduced = [*_reduce(items, key, keyspace.slot_ownership)]
    except CommandError as error:  # an unknown or malformed write
        raise NeedsAllKeys from error
    machine.apply(Entry(entry.index, entry.term, BATCH, entry_codec.encode(stamp_ms, reduced)))
    if keyspace.has_used_rng():  # the writes of an entry share one sequence of random numbers
        raise NeedsAllKeys


def _reduce(items: list[Any], key: bytes, ownership: SlotOwnership | None) -> Iterator[object]:
    """Yield what concerns the key or the tables among the items of an entry, a transaction or a script."""
    for item in items:
        match item:
            case int():
                yield item
            case [effects.EFFECTS, list(inner)]:
                yield [effects.EFFECTS, [*_reduce(inner, key, ownership)]]
            case [name, expires_at_ms, list(inner)] if name == EXEC:
                yield [EXEC, expires_at_ms, [*_reduce(inner, key, ownership)]]
            case [bytes(name), *_]:
                if name in _EFFECTS_WITHOUT_KEYS:
                    yield item
                elif name not in effects.EVICTIONS:
                    yield from _reduce_write(item, key, ownership)
                elif key in item[1:]:
                    yield [name, key]
            case _:
                raise NeedsAllKeys


def _reduce_write(args: Args, key: bytes, ownership: SlotOwnership | None) -> list[Args]:
    """Return the writes that do the same to the key. Raises NeedsAllKeys, CommandError."""
    command = find(args)
    if command.for_all_shards:  # it changes only users, functions or settings
        return [args]
    keys = command.key_args(args)
    if not keys or command.ends_entry:
        raise NeedsAllKeys
    # A shard refuses a whole transaction because of any one of its keys.
    if ownership is not None and not all(ownership.served[slot_of(each)] for each in keys):
        raise NeedsAllKeys
    if key not in keys:
        return []
    if {*keys} == {key} and READS_BY_PATTERN not in command.own_traits:
        return [args]
    first, _, step = command.keys
    if command.splits and len(args) == first + step * len(keys):
        places = range(first, len(args), step)
        return [[args[0], *args[at : at + step]] for at in places if args[at] == key]
    raise NeedsAllKeys
