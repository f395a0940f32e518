"""Replay of the log for a single key, so that `ironkv dump --key` need not load all other keys.

The state contains only the keys with the requested name, in all databases, and the tables (users, functions
and the other state outside the keys). Each log entry is reduced to the writes that affect those keys or the
tables, and is then applied as usual. For example, if the requested key is `a`:

    SET b 1          is dropped, because a write changes only the keys that it names
    INCR a           is kept, because the result depends only on `a` and on the entry's time
    MSET a 1 b 2     becomes MSET a 1
    RENAME b a       raises NeedsAllKeys, because the result depends on `b`

Any part of an entry that this module does not recognize raises NeedsAllKeys too. The caller then starts over
with all keys, which is slower but always correct.
"""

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
    effects.POP_RETURNED,
    effects.REPLIES_RECEIVED,
    effects.SCRIPT,
    effects.SESSION_END,
    effects.SESSION_OPEN,
    effects.SETTINGS_FILES,
    effects.SETTINGS_SET,
    effects.SETTINGS_USERS,
}
"""Effects that neither read nor change a key. Forgetting one here is safe: all keys are loaded then."""


class NeedsAllKeys(Exception):
    """What an entry does to the key may depend on other keys. The caller must discard the state."""


def apply_to_key(machine: StateMachine, entry: Entry, key: bytes) -> None:
    """Apply the next entry, reduced to its writes to `key`. Raises NeedsAllKeys and FatalError."""
    if entry.kind is not BATCH:
        machine.apply(entry)
        return
    keyspace = machine.keyspace
    # A change feed writes to its stream when other keys change, and a migration has effects of its own.
    if keyspace.tables.recording is not None or keyspace.upstream is not None:
        raise NeedsAllKeys
    stamp_ms, items = entry_codec.decode(entry.data)
    # An entry deletes only a limited number of expired hash fields, and all keys share that limit. So other
    # keys decide when a field of this key is deleted, which in turn affects the order of the hash's fields.
    if any(db.field_deadlines.from_ms <= max(stamp_ms, keyspace.stamp_ms) for db in keyspace.used()):
        raise NeedsAllKeys
    try:
        reduced = [*_reduce(items, key, keyspace.slot_ownership)]
    except CommandError as error:  # an unknown or malformed write
        raise NeedsAllKeys from error
    machine.apply(Entry(entry.index, entry.term, BATCH, entry_codec.encode(stamp_ms, reduced)))
    # The writes of an entry share one sequence of random numbers. A dropped write, such as an SPOP on another
    # key, would have advanced that sequence.
    if keyspace.has_used_rng():
        raise NeedsAllKeys


def _reduce(items: list[Any], key: bytes, ownership: SlotOwnership | None) -> Iterator[object]:
    """Yield the items that affect the key or the tables. Transactions and scripts are reduced in turn."""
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
    """Return writes that have the same effect on `key` as the write `args`, but involve no other key.

    The list is empty if `args` does not affect `key`. Raises NeedsAllKeys if the effect depends on other
    keys, and CommandError if `args` is malformed.
    """
    command = find(args)
    if command.for_all_shards:  # such a command changes only users, functions or settings
        return [args]
    keys = command.key_args(args)
    if not keys or command.ends_entry:
        raise NeedsAllKeys
    # A shard refuses a whole transaction if it does not serve one of the keys. Dropping the write to that
    # key would let the rest of the transaction succeed.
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
