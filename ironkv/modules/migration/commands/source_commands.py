"""Writes as Redis and Valkey send them to a replica, and as their append-only files hold them.

Most of these writes are what a client may send, but some are not. The source rewrites commands before it
passes them on, and the result may have options that IronKV would refuse from a client. This module handles
those cases, for both the migration and the import of files. `normalized` checks a command once, before it is
logged, and `apply` runs the result on every replica.

The source has already turned relative times into deadlines, random choices into their results, and scripts
into their writes. It also sends a DEL or HDEL for whatever expires, so nothing may expire here meanwhile.
JSON commands arrive as the client has sent them. Commands for search indexes arrive under internal names.
"""

from __future__ import annotations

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
from ironkv.state.types.stream_blocks import HALF_MAX, KEEP_REFERENCES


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
    """Look up a command of the source, and give `args` the command's public name. Raises CommandError.

    Redis Open Source puts an underscore in front of each FT.* name, and Redis Enterprise does not.
    """
    name = args[0].upper()
    if name.startswith((b"FT.", b"_FT.")):
        name = name.removeprefix(b"_")
        args[0] = _PUBLIC_NAMES.get(name, name)
    return find(args)


def is_write(command: Command) -> bool:
    """Return whether the source may send a command to change keys or libraries, without running any code."""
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
    """Check a command of the source, and return the form in which it is logged. Raises CommandError.

    The command must be one for which `is_write` or `loads_library` is true.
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
    """Drop a trailing IFEQ or IFNE that has lost its value.

    The source removes the option GET by deleting every such word, even if it is the value in `IFEQ GET`. The
    condition has held, or the command would not be in the stream.
    """
    if len(args) > 3 and args[-1].upper() in (b"IFEQ", b"IFNE"):
        args = args[:-1]
    return _checked(args)


def _msetex(args: Args) -> Args:
    """Drop repeated options behind the pairs of keys and values."""
    end = 2 + 2 * max(0, integer(args[1]))
    return _checked([*args[:end], *_each_once(args[end:])])


def _each_once(options: Args) -> Args:
    """Return the options without repetitions.

    Of several expiry options, only the last is kept. That is the one which the source has turned into a
    deadline.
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
    """Apply `PFCOUNT key`, which the source sends when it has cached the count inside the HyperLogLog.

    IronKV's own PFCOUNT is a pure read. Here the cached count must be stored as well, because later commands
    such as SET IFEQ and BITOP may depend on the exact bytes.
    """
    count = TABLE[b"PFCOUNT"].handler(db, args, now_ms)
    if len(args) == 2 and (value := db.string(args[1])) is not None:
        assert isinstance(count, int)
        db.update(args[1], hyperloglog.with_cardinality(value, count))
        db.notify(UNANNOUNCED, args[1])
    return OK


# -- sorted sets and streams


def _georadiusbymember(args: Args) -> Args:
    """Replace an invalid radius by a valid one.

    If the key is missing, the source does not look at the radius. It only deletes the destination.
    """
    return _checked([*args[:3], b"0", b"m", *args[5:]])


def _exact_trim(args: Args) -> Args:
    """Remove LIMIT from an XADD or XTRIM that trims exactly.

    The source replaces an approximate trim (`~`) by its exact result, but keeps LIMIT, which requires `~`.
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
        words += b"MINID", b"%d-%d" % (cut.minimum >> 64, cut.minimum & HALF_MAX)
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
    """Accept Valkey's late deadlines, and its combinations of conditions.

    `XX GT` means the same as GT, because a field without a deadline never passes GT. `XX LT` differs from LT,
    so both words are kept, and `_expire_fields` handles them.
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
    """Apply RESTORE even if its deadline has passed by this node's clock.

    A later command of the source may have extended or removed the deadline, and needs the key to exist.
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
    """Return the index that the source has changed. Raises CommandError.

    A replica of Redis ignores the drop of an unknown index. Here the name may be an alias that the transfer
    has not brought, and its index would differ from the source's without a sign.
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
