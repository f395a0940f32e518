"""Accepts write commands in the form in which Redis and Valkey replicate them, or write them to an AOF.

Both the live migration and the import of files use this. Most replicated commands look like those of a
client. But the Redis server (the *source*) rewrites some commands before it replicates them, and the result
may have options that IronKV would reject from a client. `normalized` checks and repairs a command once,
before it is logged, and `apply` runs the result on every replica.

The source has already turned relative TTLs into absolute times, random choices into their results, and
scripts into their writes. It also sends a DEL or HDEL for everything that expires, so IronKV must not expire
anything by itself during a migration. JSON commands arrive unchanged. Commands for search indexes arrive
under internal names, such as `_FT.CREATE`.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from ironkv.errors import CommandError
from ironkv.modules.search.commands import definitions, drop
from ironkv.modules.search.commands.schema import parse_alter, parse_create
from ironkv.modules.search.commands.views import catalog_of
from ironkv.modules.search.state.indexes import IndexDefinition
from ironkv.resp.keyspace_events import UNANNOUNCED
from ironkv.resp.quoting import c_text
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.arguments import EXPIRY_UNITS, integer
from ironkv.state.commands.hashes import find_hash
from ironkv.state.commands.scripting import effects
from ironkv.state.commands.scripting.redis_call import Context
from ironkv.state.commands.streams.streams import parse_trimming
from ironkv.state.commands.table import TABLE, WRITE, Args, Command, Handler, find
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.rdb import payload
from ironkv.state.tables.views import NO_EXPIRY_MS
from ironkv.state.types import hyperloglog
from ironkv.state.types.field_expiry import DEADLINE_MAX
from ironkv.state.types.stream_blocks import KEEP_REFERENCES, id_text


class SourceForm(NamedTuple):
    """How a command of the source differs from that of a client."""

    rewrite: Callable[[Args], Args] | None = None
    """Called if the command's check rejects the arguments.

    Returns equivalent ones, or raises CommandError.
    """
    handler: Handler | None = None
    """A handler to use instead of the one in the command table."""


_PUBLIC_NAMES: Final = {
    b"FT._CREATEIFNX": b"FT.CREATE",
    b"FT._ALTERIFNX": b"FT.ALTER",
    b"FT._DROPINDEXIFX": b"FT.DROPINDEX",
    b"FT._ALIASADDIFNX": b"FT.ALIASUPDATE",
    b"FT._ALIASDELIFX": b"FT.ALIASDEL",
}
"""The commands that Redis's query engine sends in place of those of its clients."""


def find_command(args: Args) -> Command:
    """Look up a replicated command in the command table. Raises CommandError if it is unknown.

    Internal names of search commands in `args[0]` are replaced by the public ones, such as `FT._CREATEIFNX`
    by `FT.CREATE`. Redis Open Source also prefixes these names with an underscore, while Redis Enterprise
    does not.
    """
    name = args[0].upper()
    if name.startswith((b"FT.", b"_FT.")):
        name = name.removeprefix(b"_")
        args[0] = _PUBLIC_NAMES.get(name, name)
    return find(args)


def is_write(command: Command) -> bool:
    """Return whether a command is valid in a replication stream, and changes data without running Lua."""
    return command.wire_name in _FORMS or (
        command.route is WRITE
        and "admin" not in command.flags
        and not command.runs_on_leader
        and command.name != "EXEC"
    )


def loads_library(command: Command) -> bool:
    """Return whether a command runs the code of function libraries, which only the leader may do."""
    return command.wire_name == b"FUNCTION" and command.runs_on_leader


def normalized(command: Command, args: Args) -> Args:
    """Validate a replicated command, and return it in the form in which IronKV logs it.

    Arguments that only Redis's replication produces are rewritten to equivalent ones. Raises CommandError if
    the command is still invalid. Call this only for a command that changes data (`is_write`) or loads
    function libraries (`loads_library`).
    """
    args[0] = command.wire_name
    try:
        if command.check is not None and len(args) != command.unchecked_size:
            command.check(args)
    except CommandError:
        form = _FORMS.get(command.wire_name)
        if form is None or form.rewrite is None:
            raise
        return form.rewrite(args)
    return args


def apply(db: Database, item: Args, now_ms: int) -> None:
    """Apply a result of `normalized`, or an effect.

    Raises CommandError, or FatalError for an unknown name.
    """
    form = _FORMS.get(item[0])
    if form is not None and form.handler is not None:
        form.handler(db, item, now_ms)
    else:
        effects.handler_of(item)(db, item, now_ms)


def change_libraries(context: Context, db: Database, args: Args, now_ms: int) -> None:
    """Run a subcommand of FUNCTION. `context` gets the effects of loading. Raises CommandError."""
    command = find(args)
    if loads_library(command):
        command.handler(db, args, now_ms, context=context)
    else:
        command.handler(db, args, now_ms)


def _checked(args: Args) -> Args:
    command = find(args)
    if command.check is not None:
        command.check(args)
    return args


# -- strings


def _set(args: Args) -> Args:
    """Repair a replicated SET that ends in IFEQ or IFNE without a value, by dropping that word.

    Redis strips the option GET before replicating by deleting every argument that reads `GET`. So `SET k v
    IFEQ GET` arrives as `SET k v IFEQ`. Dropping the condition is safe, because the command would not have
    been replicated if the condition had failed.
    """
    if len(args) > 3 and args[-1].upper() in (b"IFEQ", b"IFNE"):
        args = args[:-1]
    return _checked(args)


def _msetex(args: Args) -> Args:
    """Drop repeated options behind the pairs of keys and values."""
    end = 2 + 2 * max(0, integer(args[1]))
    return _checked([*args[:end], *_each_once(args[end:])])


def _each_once(options: Args) -> Args:
    """Return a command's options without duplicates, and with at most one expiry option.

    Of several expiry options, as in `EX 10 PXAT 1700000000000`, only the last is kept, because the source
    converts only the last to an absolute time.
    """
    flags: dict[bytes, None] = {}
    expiry: Args = []
    words = iter(options)
    for word in words:
        if word.upper() in EXPIRY_UNITS:
            expiry = [word.upper(), next(words, b"")]
        else:
            flags[word.upper()] = None
    return [*flags, *expiry]


def _store_count(db: Database, args: Args, now_ms: int) -> Reply:
    """Apply a replicated `PFCOUNT key`, which Redis sends when it has cached the count in the HyperLogLog.

    IronKV's own PFCOUNT never changes the value. But here the cached count must be stored too, because later
    commands such as SET IFEQ and BITOP may depend on the value's exact bytes.
    """
    count = TABLE[b"PFCOUNT"].handler(db, args, now_ms)
    if len(args) == 2 and (value := db.string(args[1])) is not None:
        assert isinstance(count, int)
        db.update(args[1], hyperloglog.with_cardinality(value, count))
        db.notify(UNANNOUNCED, args[1])
    return OK


# -- sorted sets and streams


def _georadiusbymember(args: Args) -> Args:
    """Repair a replicated GEORADIUSBYMEMBER that has an invalid radius, by substituting `0 m`.

    Redis accepts that command if the key does not exist: it never parses the radius, and only deletes the
    STORE destination. A valid radius has the same effect here.
    """
    return _checked([*args[:3], b"0", b"m", *args[5:]])


def _exact_trim(args: Args) -> Args:
    """Repair a replicated XADD or XTRIM that combines exact trimming with LIMIT, by removing LIMIT.

    Redis replicates approximate trimming (`MAXLEN ~ 1000`) as exact trimming to the resulting length. But it
    keeps the option LIMIT, which is a syntax error without `~`.
    """
    options = parse_trimming(args, adding=args[0] == b"XADD")
    cut = options.cut
    rest = args[options.end :]
    if rest and rest[0].upper() in (b"IDMP", b"IDMPAUTO"):
        raise CommandError(f"IronKV does not have the option {rest[0].upper().decode()}")
    if cut is None or cut.roughly:
        return _checked(args)
    words = args[:2] if options.make else [*args[:2], b"NOMKSTREAM"]
    if options.references != KEEP_REFERENCES:
        words.append(options.references)
    if cut.maximum is None:
        words += b"MINID", id_text(cut.minimum)
    else:
        words += b"MAXLEN", b"%d" % cut.maximum
    return _checked(words + rest)


# -- deadlines of hash fields


def _split_at_fields(args: Args) -> tuple[Args, Args]:
    """Return (the words between the key and FIELDS, the words from FIELDS on)."""
    at = next((at for at in range(2, len(args)) if args[at].upper() == b"FIELDS"), len(args))
    return args[2:at], args[at:]


def _in_range(deadline_ms: bytes) -> bytes:
    """Clamp a deadline to the latest one that a field can have. Only Valkey goes beyond the year 4199."""
    return b"%d" % min(integer(deadline_ms), DEADLINE_MAX)


def _hsetex(args: Args) -> Args:
    """Accept the repeated options and the late deadlines of Valkey."""
    if args[1].upper() == b"FIELDS" and args[2].isdigit():
        # Valkey lets a key named FIELDS double as the keyword. Repeat the word, so that both are present.
        return _checked([*args[:2], *args[1:]])
    options, fields = _split_at_fields(args)
    options = _each_once(options)
    if options[-2:-1] == [b"PXAT"]:
        options[-1] = _in_range(options[-1])
    return _checked([*args[:2], *options, *fields])


def _hpexpireat(args: Args) -> Args:
    """Repair an HPEXPIREAT from Valkey, which allows larger expiry times and two conditions at once.

    The time is clamped to IronKV's maximum. `XX GT` becomes GT, which means the same, because GT never
    applies to a field without a TTL. `XX LT` has no equivalent single condition, so it is kept, and
    `_expire_fields` implements it when the command is applied.
    """
    options, fields = _split_at_fields(args)
    head = [*args[:2], _in_range(args[2])]
    conditions = _each_once(options[1:])
    if sorted(conditions) == [b"LT", b"XX"]:
        _checked([*head, b"LT", *fields])
        return [*head, b"XX", b"LT", *fields]
    if b"GT" in conditions:
        conditions = [b"GT"]
    return _checked([*head, *conditions, *fields])


def _expire_fields(db: Database, args: Args, now_ms: int) -> Reply:
    """Apply HPEXPIREAT. With Valkey's `XX LT`, apply LT to those fields that have a deadline."""
    if args[3:5] == [b"XX", b"LT"]:
        hash_ = find_hash(db, args[1])
        fields = [field for field in args[7:] if hash_ is not None and hash_.deadline(field) is not None]
        if not fields:
            return OK
        args = [*args[:3], b"LT", b"FIELDS", b"%d" % len(fields), *fields]
    return TABLE[b"HPEXPIREAT"].handler(db, args, now_ms)


# -- keys


def _restore(db: Database, args: Args, now_ms: int) -> Reply:
    """Apply a replicated RESTORE, and create the key even if its absolute expiry time has already passed.

    The replication stream may be lagging. A later command in it may extend or remove the TTL, and needs the
    key to exist.
    """
    is_absolute = any(word.upper() == b"ABSTTL" for word in args[4:])
    args = [*args[:3], payload.with_deadlines_in_range(args[3]), *args[4:]]
    return TABLE[b"RESTORE"].handler(db, args, NO_EXPIRY_MS if is_absolute else now_ms)


# -- search indexes
#
# The definitions of a transfer are read a moment after its keys (`modules.migration.client.source_indexes`).
# In rare cases they already have a change that the stream brings once more. So each of these handlers leads
# to the source's result, whether or not the change is there.


def _create_index(db: Database, args: Args, now_ms: int) -> Reply:
    """Apply FT.CREATE. The source had no index of this name, so one that exists here is out of date."""
    present = catalog_of(db).definitions.get(args[1])
    if present == parse_create(args):
        return OK
    if present is not None:
        drop.ft_dropindex(db, [b"FT.DROPINDEX", args[1]], now_ms)
    return definitions.ft_create(db, args, now_ms)


def _alter_index(db: Database, args: Args, now_ms: int) -> Reply:
    """Apply FT.ALTER, unless the index has all these fields."""
    present = _known_index(db, args[1])
    if set(parse_alter(args, present.on, ())) <= set(present.fields):
        return OK
    return definitions.ft_alter(db, args, now_ms)


def _keep_documents(args: Args) -> Args:
    """Remove the option _FORCEKEEPDOCS. After DD, the source has sent a DEL for each document."""
    return _checked(args[:2] if args[2:] == [b"_FORCEKEEPDOCS"] else args)


def _drop_index(db: Database, args: Args, now_ms: int) -> Reply:
    _known_index(db, args[1])
    return drop.ft_dropindex(db, args, now_ms)


def _known_index(db: Database, name: bytes) -> IndexDefinition:
    """Return the search index that a replicated FT.ALTER or FT.DROPINDEX names, or raise CommandError.

    A Redis replica would ignore the drop of an unknown index. But here the name may be an alias that the
    migration could not copy. Ignoring the command would then silently leave the real index different from the
    source's.
    """
    definition = catalog_of(db).get(name)
    if definition is None:
        raise CommandError(f"{c_text(name[:128])} is no index here. It may be an alias that was not copied")
    return definition


def _delete_alias(db: Database, args: Args, now_ms: int) -> Reply:
    """Apply FT.ALIASDEL, unless the alias was never copied."""
    if args[1] not in catalog_of(db).aliases:
        return OK
    return definitions.ft_aliasdel(db, args, now_ms)


_FORMS: Final[dict[bytes, SourceForm]] = {
    b"FT.ALIASDEL": SourceForm(handler=_delete_alias),
    b"FT.ALTER": SourceForm(handler=_alter_index),
    b"FT.CREATE": SourceForm(handler=_create_index),
    b"FT.DROPINDEX": SourceForm(_keep_documents, _drop_index),
    b"GEORADIUSBYMEMBER": SourceForm(_georadiusbymember),
    b"HPEXPIREAT": SourceForm(_hpexpireat, _expire_fields),
    b"HSETEX": SourceForm(_hsetex),
    b"MSETEX": SourceForm(_msetex),
    b"PFCOUNT": SourceForm(handler=_store_count),
    b"PFDEBUG": SourceForm(),  # an administrator's command, but it makes a HyperLogLog dense
    b"RESTORE": SourceForm(handler=_restore),
    b"SET": SourceForm(_set),
    b"XADD": SourceForm(_exact_trim),
    b"XTRIM": SourceForm(_exact_trim),
}
