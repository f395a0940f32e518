"""Commands for keys of any type, such as DEL, EXISTS, RENAME, COPY and MOVE, and those such as FLUSHDB.

EXPIRE and TTL are in `expire`, KEYS and SCAN are in `scan`, and OBJECT is in `object_info`.
"""

from typing import Final, NamedTuple

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.resp.replies import OK, Reply, Status
from ironkv.state.commands import fills
from ironkv.state.commands.arguments import database_index, int32
from ironkv.state.commands.deletion import delete
from ironkv.state.commands.slot_checks import not_in_cluster_mode, refuse_during_move, refuse_with_shards
from ironkv.state.commands.table import ALL_KEYS, ONE_KEY, TWO_KEYS, Args, Route, command
from ironkv.state.keyspace.keyspace import DATABASES, Database
from ironkv.state.slots import slot_of
from ironkv.state.tables.registry import TABLES
from ironkv.state.types.packing import PackedValue
from ironkv.state.types.value_types import VALUE_TYPES, copied
from ironkv.state.types.values import Value, type_name

_TYPE_REPLIES: Final = {name: Status(name) for name in (b"none", *VALUE_TYPES)}


# -- deleting and testing


@command(
    "DEL",
    -2,
    Route.WRITE,
    "write @keyspace +deletes +heavy +counts_changes +splits +plain +repeated_by_undo +ends_returns",
    keys=ALL_KEYS,
    key_flags="RM delete",
)
def del_(db: Database, args: Args, now_ms: int) -> Reply:
    """Delete keys and return how many existed: DEL key [key ...]."""
    if len(args) == 2:
        return 1 if delete(db, args[1]) else 0
    keys = args[1:]
    if db.is_draft:  # BullMQ names six keys for each job that it removes, and usually one of them exists
        keys = [key for key in keys if key in db.values[slot_of(key)] or db.has_pops(key)]
        db.log_as([args[0], *keys])
    return sum(delete(db, key) for key in keys)


@command(
    "UNLINK",
    -2,
    Route.WRITE,
    "write fast @keyspace +deletes +counts_changes +splits +plain +repeated_by_undo +ends_returns",
    keys=ALL_KEYS,
    key_flags="RM delete",
)
def unlink(db: Database, args: Args, now_ms: int) -> Reply:
    """Delete keys: UNLINK key [key ...]. This is DEL, because no other thread frees memory here."""
    return del_(db, args, now_ms)


@command("EXISTS", -2, Route.READ, "readonly fast @keyspace +splits", keys=ALL_KEYS, key_flags="RO")
def exists(db: Database, args: Args, now_ms: int) -> Reply:
    """Count the keys that exist: EXISTS key [key ...]. A key that is given twice counts twice."""
    if len(args) == 2:
        return 0 if db.peek(args[1]) is None else 1
    return len(args) - 1 - [db.peek(key) for key in args[1:]].count(None)


@command("TOUCH", -2, Route.READ, "readonly fast @keyspace +splits", keys=ALL_KEYS, key_flags="RO")
def touch(db: Database, args: Args, now_ms: int) -> Reply:
    """Mark keys as recently used, and return how many of them exist: TOUCH key [key ...].

    Unlike other commands, TOUCH updates the LRU or LFU data even after CLIENT NO-TOUCH ON.
    """
    there = [key for key in args[1:] if db.peek(key) is not None]
    if db.accesses is not None:
        for key in there:
            db.accesses.note(slot_of(key), key, always=True)
    return len(there)


@command("TYPE", 2, Route.READ, "readonly fast @keyspace", keys=ONE_KEY, key_flags="RO")
def type_(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the type of a key's value: TYPE key."""
    value = db.peek(args[1])
    return _TYPE_REPLIES[b"none" if value is None else type_name(value)]


@command("RANDOMKEY", 1, Route.READ, "readonly @keyspace +on_every_shard")
def randomkey(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a random key."""
    return db.random_key(db.keyspace.read_rng)


# -- renaming, copying and moving


@command(
    "RENAME",
    3,
    Route.WRITE,
    "write @keyspace +plain",
    keys=TWO_KEYS,
    key_specs="1 range 0 1 0: RW access delete; 2 range 0 1 0: OW update",
    fills=fills.second_key,
)
def rename(db: Database, args: Args, now_ms: int) -> Reply:
    """Rename a key: RENAME key newkey."""
    value = db.find(args[1], as_stored=True)
    if value is None:
        raise CommandError("ERR no such key")
    if args[1] != args[2]:
        old = _carry(db, args[1], db, args[2])
        db.remove(args[1], is_moved=True)
        db.publish_event(b"rename_from", args[1])
        db.notify(b"rename_to", args[2])
        db.publish_overwrite(args[2], old, value)
    return OK


@command(
    "RENAMENX",
    3,
    Route.WRITE,
    "write fast @keyspace +counts_changes +plain",
    keys=TWO_KEYS,
    key_specs="1 range 0 1 0: RW access delete; 2 range 0 1 0: OW insert",
    fills=fills.second_key,
)
def renamenx(db: Database, args: Args, now_ms: int) -> Reply:
    """Rename a key unless the new name exists: RENAMENX key newkey."""
    if db.find(args[1], as_stored=True) is None:
        raise CommandError("ERR no such key")
    if db.find(args[2], as_stored=True) is not None:
        return 0
    rename(db, args, now_ms)
    return 1


class CopyOptions(NamedTuple):
    """The options of COPY."""

    database: int | None
    """Index of the target database. None means the same database."""
    replace: bool


def parse_copy(args: Args) -> CopyOptions:
    """Parse COPY source destination [DB destination-db] [REPLACE]."""
    index = None
    replace = False
    words = iter(args[3:])
    for word in words:
        option = word.upper()
        if option == b"REPLACE":
            replace = True
        elif option == b"DB" and (number := next(words, None)) is not None:
            index = database_index(number)
        else:
            raise CommandSyntaxError
    return CopyOptions(index, replace)


def _copy_on_shard(args: Args) -> CommandError | None:
    return not_in_cluster_mode("Copying to another database") if parse_copy(args).database else None


@command(
    "COPY",
    -3,
    Route.WRITE,
    "write denyoom @keyspace +heavy +crosses_databases",
    keys=TWO_KEYS,
    key_specs="1 range 0 1 0: RO access; 2 range 0 1 0: OW update",
    check=parse_copy,
    fills=fills.copied,
    shard_refusal=_copy_on_shard,
)
def copy(db: Database, args: Args, now_ms: int) -> Reply:
    """Copy a key: COPY source destination [DB destination-db] [REPLACE]."""
    options = parse_copy(args)
    if options.database:
        refuse_with_shards(db, _copy_on_shard, args)
    target = db if options.database is None else db.keyspace.database(options.database)
    source = args[1]
    destination = args[2]
    if target is db and source == destination:
        raise _same_object()
    value = db.find(source)
    if value is None or (not options.replace and target.find(destination, as_stored=True) is not None):
        return 0
    old = _carry(db, source, target, destination, twice=True)
    target.notify(b"copy_to", destination)
    target.publish_overwrite(destination, old, value)
    return 1


def parse_move(args: Args) -> int:
    """Parse MOVE key db -> db."""
    return database_index(args[2])


def _never_on_shard(args: Args) -> CommandError:
    return not_in_cluster_mode(args[0].upper().decode())


@command(
    "MOVE",
    3,
    Route.WRITE,
    "write fast @keyspace +plain +crosses_databases",
    keys=ONE_KEY,
    check=parse_move,
    fills=fills.moved,
    shard_refusal=_never_on_shard,
)
def move(db: Database, args: Args, now_ms: int) -> Reply:
    """Move a key to another database: MOVE key db."""
    refuse_with_shards(db, _never_on_shard, args)
    target = db.keyspace.database(parse_move(args))
    if target is db:
        raise _same_object()
    key = args[1]
    if db.find(key, as_stored=True) is None or target.find(key, as_stored=True) is not None:
        return 0
    _carry(db, key, target, key)
    db.remove(key, is_moved=True)
    db.publish_event(b"move_from", key)
    target.notify(b"move_to", key)
    return 1


def _carry(
    source: Database, key: bytes, target: Database, new_key: bytes, *, twice: bool = False
) -> Value | None:
    """Store the value and TTL of `key` in `source` as `new_key` in `target`, for RENAME, MOVE or COPY.

    Return the previous value of `new_key`, or None. `key` must exist, and is not deleted here. With `twice`,
    the new key gets a copy of the value, so that both keys can remain.
    """
    # A packed value never changes, so it can move as it is. A structure must be prepared for changes.
    value = source.find(key, as_stored=not twice and type(source.look_at(key)) is PackedValue)
    deadline_ms = source.deadline(key)
    old = target.find(new_key, as_stored=True)
    target.set(new_key, copied(value) if twice else value, as_new=True)
    if deadline_ms is not None:
        target.set_deadline(new_key, deadline_ms)
    return old


def _same_object() -> CommandError:
    return CommandError("ERR source and destination objects are the same")


# -- whole databases


@command("DBSIZE", 1, Route.READ, "readonly fast @keyspace +on_every_shard")
def dbsize(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the number of keys. Expired keys count until they are purged."""
    return db.key_count()


def check_flush(args: Args) -> None:
    """Check FLUSHALL [ASYNC | SYNC]."""
    if len(args) > 2 or (len(args) == 2 and args[1].upper() not in (b"ASYNC", b"SYNC")):
        raise CommandSyntaxError


@command(
    "FLUSHALL",
    -1,
    Route.WRITE,
    "write @keyspace @dangerous +deletes +heavy +audited +on_every_shard +plain +flushes +crosses_databases",
    check=check_flush,
)
def flushall(db: Database, args: Args, now_ms: int) -> Reply:
    """Delete all keys of all databases: FLUSHALL [ASYNC | SYNC]. Both options do the same here."""
    check_flush(args)
    refuse_during_move(db)
    db.keyspace.flush()
    return OK


@command(
    "FLUSHDB",
    -1,
    Route.WRITE,
    "write @keyspace @dangerous +deletes +heavy +audited +on_every_shard +plain +flushes",
    check=check_flush,
)
def flushdb(db: Database, args: Args, now_ms: int) -> Reply:
    """Delete all keys of the database: FLUSHDB [ASYNC | SYNC]. Both options do the same here."""
    check_flush(args)
    refuse_during_move(db)
    db.keyspace.flush([db.index])
    return OK


def parse_swapdb(args: Args) -> tuple[int, int]:
    """Parse SWAPDB index1 index2."""
    one = int32(args[1], "ERR invalid first DB index")
    other = int32(args[2], "ERR invalid second DB index")
    if not (0 <= one < DATABASES and 0 <= other < DATABASES):
        raise CommandError("ERR DB index is out of range")
    return one, other


@command(
    "SWAPDB",
    3,
    Route.WRITE,
    "write fast @keyspace @dangerous +heavy +audited +audits_arguments +plain +crosses_databases",
    check=parse_swapdb,
    fills=fills.swapped,
    shard_refusal=_never_on_shard,
)
def swapdb(db: Database, args: Args, now_ms: int) -> Reply:
    """Swap two databases: SWAPDB index1 index2."""
    refuse_with_shards(db, _never_on_shard, args)
    one, other = parse_swapdb(args)
    for table in TABLES:
        table.check_swap(table.of(db.keyspace), (one, other))
    db.keyspace.swap(one, other)
    return OK
