"""Command table: one `Command` object per command, with all that the server needs to know about it.

A command is defined by one decorator and one handler function:

    @command("SETNX", 3, Route.WRITE, "write denyoom fast @string +counts_changes", keys=ONE_KEY)
    def setnx(db: Database, args: Args, now_ms: int) -> Reply: ...

The arity, flags and keys mean the same as in https://redis.io/docs/latest/commands/command/ : `arity`
includes the command's name, and a negative arity is a minimum. `keys` is (first, last, step), and a negative
`last` counts from the end. A word with `+` is a *trait*, which is a flag that only IronKV has (see `traits`).
Other modules must ask the `Command` object instead of keeping their own lists of command names. The
documentation for COMMAND DOCS is in `command_docs.json`.

Before the leader logs a write, it may need to measure the write's cost in a *dry run*, on a *draft*: a
private copy-on-write view of the data. A write with the trait `+plain` needs no dry run, because its cost
follows from its arguments.

Besides its handler, a `Command` can have *hooks*, which are functions that inspect a request: `check`,
`level`, `find_keys`, `key_flags_of`, `fills`, `size_hint`, `dry_run_when`, `small_form` and `allocates`. A
hook may be called before `check` has validated the request, for example to find the keys for an ACL check. So
it must cope with any request that has the right number of arguments. The three hooks `fills`, `dry_run_when`
and `key_flags_of` must not raise an exception for a malformed request, but their result may be meaningless.
The other hooks may raise CommandError. `tests/rows` checks this rule for every command.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Sequence
from enum import Enum
from typing import TYPE_CHECKING, Any, ClassVar, Final

from ironkv.errors import MACHINE_IS_FULL, OUT_OF_MEMORY, CommandError, FatalError, NotAvailable
from ironkv.hooks.registry import MODULES, UnknownData
from ironkv.resp.quoting import c_text
from ironkv.resp.replies import Reply
from ironkv.state import slots
from ironkv.state.commands.command_usage import CommandUsage
from ironkv.state.commands.traits import Traits
from ironkv.state.tables.registry import Tables
from ironkv.state.types.definitions.value_type import ValueType
from ironkv.state.types.value_types import VALUE_TYPES

if TYPE_CHECKING:
    from ironkv.state.commands.arguments import Expiry
    from ironkv.state.commands.costs.model import Allocation, SizeHint, SmallForm
    from ironkv.state.keyspace.keyspace import Keyspace

log = logging.getLogger(__name__)

type Args = list[bytes]
"""A request as the client sent it, with the name first. Handlers must not change it, because it is logged."""

type Handler = Callable[..., Reply]
"""(Database, Args, now_ms) -> Reply for READ and WRITE, (client, Args) -> Reply for LOCAL.

A command that `runs_on_leader` or `runs_lua` also takes the keyword `context` (`redis_call.Context`).
"""

type NoopCheck = Callable[[Any, Sequence[Args]], list[Reply]]
"""Finds writes that would change nothing, such as SETNX of an existing key, so that they skip the log.

It takes (database, requests), and returns the replies to the requests before the first one that may change
something. The requests have passed `Command.check`. Like a read, it may raise CommandError and
ExpiryNotLogged.
"""

type Check = Callable[[Args], Any]
"""Parses the arguments, raises CommandError. It runs before a write is logged, so no malformed write is."""

type ShardRefusal = Callable[[Args], CommandError | None]
"""Returns the error that a shard gives for a request because of its options, or None. Raises as `Check`."""

type Level = int | Callable[[Args], int]
"""A feature level (`state.tables.feature_level`), or a function that returns it for a request."""

type Key = tuple[int, bytes]
"""A key with the index of its database."""

type Filled = dict[Key, int]
"""The keys to which a write adds elements if it succeeds, each with the minimum number that it adds.

The number must not be too high. Otherwise the pop of a blocked client could find nothing, and a later client
could overtake that client.
"""

type Fills = Callable[[Args, int, Collection[Key]], Filled]
"""(request, index of its database, keys that clients wait for) -> the keys that it fills (`fills`)."""

type FindPrefixes = Callable[[Tables, Args], tuple[Sequence[bytes], int]]
"""(tables, request) -> (prefixes of the keys that it uses, `users.READ` or `users.WRITE` or both)."""


class RejectedName(bytes):
    """A fake command name that stands in for a request that was rejected early, such as by a rate limit.

    The placeholder stays in the client's queue like any other request, and `find` raises the stored error
    when its turn comes. So the error reply cannot overtake the replies to earlier requests.
    """

    error: CommandError
    request: Args
    """The rejected request."""

    @classmethod
    def because(cls, error: CommandError, request: Args) -> Args:
        """Return a request to put in place of a rejected one."""
        name = cls()
        name.error = error
        name.request = request
        return [name]


class WrongArity(CommandError):
    """The error for a wrong number of arguments. `usage` counts it as rejected once the reply is sent."""

    def __init__(self, text: str, usage: CommandUsage) -> None:
        super().__init__(text)
        self.usage = usage


class Route(Enum):
    """Place where a command runs."""

    LOCAL = "local"
    """On this node alone, without the replicated state."""
    READ = "read"
    """On this node, once its state is known to be current."""
    WRITE = "write"
    """On every replica, when the log entry is applied."""

    __hash__ = object.__hash__  # that of `Enum` is written in Python


LOCAL: Final = Route.LOCAL
READ: Final = Route.READ
WRITE: Final = Route.WRITE
"""The members again, because reading `Route.READ` takes ten times as long."""

_CORE_CATEGORIES: Final = (
    "keyspace", "read", "write", "set", "sortedset", "list", "hash", "string", "bitmap", "hyperloglog", "geo",
    "stream", "pubsub", "admin", "fast", "slow", "blocking", "dangerous", "connection", "transaction",
    "scripting",
)  # fmt: skip
CATEGORY_LEVELS: Final = {each.category: each.level for each in VALUE_TYPES.values()}
"""Feature level from which ACL rules may name a category and its commands. Others are always known."""
_OF_MODULES: Final = [category for module in MODULES for category in module.acl_categories]
CATEGORIES: Final = tuple(dict.fromkeys([*_CORE_CATEGORIES, *CATEGORY_LEVELS, *_OF_MODULES]))
"""ACL categories in the order of ACL CAT and COMMAND INFO. Those of Redis's modules come last."""
_PACKED_CATEGORIES: Final = {
    "geo",
    *(each.category for each in VALUE_TYPES.values() if each.packed_encodings),
}

NO_KEYS: Final = (0, 0, 0)
ONE_KEY: Final = (1, 1, 1)
TWO_KEYS: Final = (1, 2, 1)
ALL_KEYS: Final = (1, -1, 1)
SECOND: Final = (2, 2, 1)
"""The argument after the name of a subcommand."""

NEVER: Final = 1 << 62
"""Number of arguments that no request reaches."""
WORD_NS: Final = 1_000
"""Default of `Command.word_ns`."""
SHORT_REQUEST: Final = 16
"""Number of arguments up to which the size of a request does not matter."""
LONG_REQUEST: Final = 256
"""Number of arguments from which any request may take long."""
DEADLINE_BUCKET_BYTES: Final = 250
"""Further memory of a deadline if no other key expires in the same second (`state.expiry`)."""
QUOTED_ARGUMENTS: Final = ", with args beginning with: "
"""Text in the error for an unknown command, after which the error quotes the request."""


class Command(Traits):
    """A command or subcommand in the command table."""

    __slots__ = (
        "acl_categories",
        "allocates",
        "arity",
        "blocks",
        "check",
        "counterparts",
        "dry_run_from",
        "dry_run_when",
        "enlarges",
        "estimated_from",
        "fills",
        "find_expiry",
        "find_keys",
        "find_prefixes",
        "flags",
        "handler",
        "has_one_key",
        "is_checked",
        "is_simple",
        "key_bytes",
        "key_flags",
        "key_flags_of",
        "key_specs",
        "keys",
        "leader_check",
        "leader_handler",
        "level",
        "lower_name",
        "maximum",
        "may_reveal_secret",
        "minimum",
        "name",
        "noop_args_min",
        "noop_check",
        "only_reads",
        "own_traits",
        "route",
        "secrets_from",
        "shard_refusal",
        "size_hint",
        "slow_from",
        "small_form",
        "subcommands",
        "takes_memory",
        "timed",
        "unchecked_size",
        "unpacks",
        "usage",
        "wire_name",
        "word_ns",
    )

    is_cached: ClassVar[bool] = False
    """Whether this stands in for a command whose reply the client may cache (`features.tracking`)."""

    def __init__(
        self,
        name: str,
        arity: int,
        route: Route,
        flags: str,
        handler: Handler,
        *,
        keys: tuple[int, int, int] = NO_KEYS,
        check: Check | None = None,
        leader_check: Callable[[Args, Keyspace], None] | None = None,
        unchecked_size: int = 0,
        find_expiry: Callable[[Args], Expiry | None] | None = None,
        find_keys: Callable[[Args], Sequence[bytes]] | None = None,
        key_flags: str = "",
        key_flags_of: Callable[[Args], str] | None = None,
        key_specs: str = "",
        fills: Fills | None = None,
        secrets_from: int = 0,
        shard_refusal: ShardRefusal | None = None,
        level: Level = 0,
        counterparts: str = "",
    ) -> None:
        words = flags.split()
        traits = frozenset(word[1:] for word in words if word[0] == "+")
        super().__init__(**dict.fromkeys(traits.intersection(Traits.__slots__), True))
        self.own_traits = traits.difference(Traits.__slots__)
        """The traits that are not common, and belong to the modules that read them (`traits`)."""
        self.name = name
        """Name in upper case; `CONTAINER|SUB` for a subcommand."""
        self.wire_name = name.partition("|")[0].encode()
        """Canonical first argument. It is one object, so its hash is computed once."""
        self.arity = arity
        self.minimum = abs(arity)
        self.maximum = arity if arity > 0 else NEVER
        self.route = route
        self.flags = frozenset(word for word in words if word[0] not in "@+")
        """Flags of COMMAND INFO."""
        self.may_reveal_secret = "admin" in self.flags or name.startswith(("ACL|", "CONFIG|"))
        """Whether the reply may hold a secret, and so must stay out of the log (`state.machine.receipts`)."""
        self.adds_data |= "denyoom" in self.flags
        self.acl_categories = _categories(self.flags, {word[1:] for word in words if word[0] == "@"})
        """ACL categories, without `@`."""
        self.counterparts = counterparts.split()
        """Commands of Redis with the same effect, in lower case. A rule that denies one denies this, too."""
        names_keys = bool(keys[0] or find_keys)
        self.blocks = "blocking" in self.flags and names_keys
        """Whether the command may wait for one of its keys."""
        self.is_simple = route in (READ, WRITE) and not (
            self.blocks or self.audited or "noscript" in self.flags
        )
        """Whether scripts may call this READ or WRITE without special rules. It is no container."""
        self.handler = self.timed = handler
        """`timed` is `handler`, or a wrapper that times each call of a heavy command."""
        self.usage = CommandUsage()
        """Statistics of this node since its start or the last CONFIG RESETSTAT."""
        self.keys = keys
        self.has_one_key = keys == ONE_KEY and find_keys is None
        """Whether its first argument is its only key."""
        self.check = check
        self.leader_check = leader_check
        """WRITE: runs after `check`, but is never repeated on the log, whose old entries may fail it."""
        self.find_expiry = find_expiry
        """Finds the expiry time in a checked request of a write that can take it as a Unix time."""
        self.find_keys = find_keys
        """Finds the keys of commands that (first, last, step) cannot describe."""
        self.find_prefixes: FindPrefixes | None = None
        """With `uses_index`: finds the prefixes that it uses."""
        self.leader_handler: Handler | None = None
        """With `uses_index`: runs on the leader's draft in place of `handler`, and records other effects.

        It is a handler with a `context`. The command's own handler still applies what the log has.
        """
        self.key_flags = key_flags or ("RW access update" if "write" in self.flags else "RO access")
        """Use of the keys at (first, last, step), for ACL rules. The default is the widest of its kind."""
        self.key_flags_of = key_flags_of
        """Returns the key flags of a request, if its options decide on them (`variable_flags`)."""
        self.key_specs = key_specs
        """Positions and flags of keys that differ in their use, in the notation of `commands.key_specs`."""
        self.fills = fills
        """WRITE: returns the keys where it may add elements for blocked clients."""
        self.secrets_from = secrets_from
        """Index of the first argument that no log or MONITOR may show, 0 if there is none."""
        self.shard_refusal = shard_refusal
        """Returns the error for a request that a sharded cluster does not allow, or None."""
        self.subcommands: dict[bytes, Command] = {}
        self.lower_name = name.lower()
        """Name as in error messages and COMMAND INFO: `get`, `client|list`."""
        self.level = level
        """Minimum feature level for a write, 0 for any. A number also holds for ACL rules with its name."""
        self.is_checked = bool(check or level)
        """WRITE: whether `verify` checks anything."""
        if level and not callable(level):
            unchecked_size = 0
        self.unchecked_size = unchecked_size or (arity if arity > 0 and not self.is_checked else 0)
        """WRITE: number of arguments of a request that is logged without a check, 0 if there is none.

        This only saves time. If such a request is malformed, the handler raises the error of the check.
        `tests/rows` verifies that no such request needs a feature level.
        """
        self.size_hint: SizeHint | None = None
        """READ: returns about how many elements a request visits (`costs.size_hints`)."""
        self.slow_from = LONG_REQUEST if "fast" in self.flags and "no_auth" not in self.flags else 0
        """READ, LOCAL: number of arguments from which a request may take long, or build a large reply.

        Its measured time then counts against a budget (`server.budget`). So does that of every login.
        """
        self.word_ns = WORD_NS
        """WRITE: work for each argument, in nanoseconds."""
        self.estimated_from = NEVER if self.adds_data else LONG_REQUEST
        """WRITE: number of arguments from which that work is charged. The memory is charged in any case."""
        self.dry_run_from = NEVER if self.plain else 0
        """WRITE: number of arguments from which a request may need a dry run (`server.dry_runs`)."""
        self.dry_run_when: Callable[[Args], bool] | None = None
        """Returns whether such a request needs the dry run. None if all do."""
        self.small_form: SmallForm | None = None
        """WRITE: finds the requests that are small enough to skip the dry run (`costs.plain_forms`)."""
        self.allocates: Allocation | None = None
        """WRITE: returns the memory that a dry run would notice too late or never (`costs.allocations`)."""
        self.takes_memory = self.adds_data or (names_keys and not (self.deletes or self.never_grows))
        """WRITE: whether a request counts towards the memory limit, and is rejected far above `maxmemory`.

        This includes some writes that Redis never rejects, because RENAME, for example, can give each key a
        name of a megabyte. Writes without keys, such as SHARDS MOVE, are exempt, because operators need them
        on a full node. They change only state outside the keys, which stays small (`tables.size_limits`).
        """
        self.unpacks = names_keys and not _PACKED_CATEGORIES.isdisjoint(self.acl_categories)
        """Whether it works on the elements of collections, and so may have to unpack them."""
        self.enlarges = self.takes_memory and self.unpacks
        """WRITE: whether it may make a collection too large to be packed (`costs.model.UNPACKED_BYTES`)."""
        self.key_bytes = next(
            (each.key_bytes for each in VALUE_TYPES.values() if each.category in self.acl_categories),
            ValueType.key_bytes if self.adds_data else DEADLINE_BUCKET_BYTES,
        )
        """WRITE: memory in bytes of a key or a deadline that it creates, without the arguments."""
        self.noop_check: NoopCheck | None = None
        """WRITE: finds no-op writes (`server.noops`)."""
        self.noop_args_min = NEVER
        """Minimum number of arguments of a no-op write, with the name."""
        self.only_reads: Callable[[Args], bool] | None = None
        """WRITE: returns whether a request, such as SORT without STORE, can be answered like a read."""

    def wrong_arity(self) -> WrongArity:
        error_text = f"wrong number of arguments for '{self.lower_name}' command"
        if self.name == "EXEC":
            return WrongArity(f"EXECABORT Transaction discarded because of: {error_text}", self.usage)
        return WrongArity(f"ERR {error_text}", self.usage)

    def is_refused_for(self, space_error: NotAvailable | None) -> bool:
        """Return whether this command must be rejected because the disk or the memory is full.

        `space_error` is the error for that condition, or None if there is enough space. Only commands that
        can add data are rejected. If it is the memory that is full, EVAL and FCALL are not rejected, because
        each command that the script calls is checked separately.
        """
        return (
            space_error is not None
            and self.adds_data
            and not (self.runs_lua and space_error in (OUT_OF_MEMORY, MACHINE_IS_FULL))
        )

    def needs_dry_run(self, args: Args) -> bool:
        """Return whether a request of this write is measured on a draft. A `small_form` may need no draft."""
        return len(args) >= self.dry_run_from and (self.dry_run_when is None or self.dry_run_when(args))

    def verify(self, args: Args, keyspace: Keyspace) -> None:
        """Check a write before it is logged. Raises CommandError."""
        needed = self.level(args) if callable(self.level) else self.level
        if needed > keyspace.feature_level:
            raise CommandError(
                f"ERR this form of '{self.lower_name}' needs feature level {needed}, the cluster has "
                f"{keyspace.feature_level}: {keyspace.leader_view.level_remedy or 'retry in a moment'}"
            )
        if self.check is not None:
            self.check(args)
        if self.leader_check is not None:
            self.leader_check(args, keyspace)
        if keyspace.leader_view.check_deadline is not None and self.find_expiry is not None:
            expiry = self.find_expiry(args)
            if expiry is not None and not expiry.relative:
                keyspace.leader_view.check_deadline(expiry.amount_ms)

    def key_args(self, args: Args) -> Sequence[bytes]:
        """Return the keys among `args`. May raise CommandError."""
        if self.find_keys is not None:
            return self.find_keys(args)
        first, last, step = self.keys
        return args[first : (last if last > 0 else len(args) + last) + 1 : step] if first else ()

    def slot_of(self, args: Args) -> int | None:
        """Return the slot of the first key of a request, or None if it has none."""
        try:
            keys = self.key_args(args)
        except CommandError:  # every node rejects the request with the same error
            return None
        return slots.slot_of(keys[0]) if keys else None


def _categories(flags: frozenset[str], named: set[str]) -> frozenset[str]:
    """Return a command's ACL categories: those in `named`, plus those that its `flags` imply.

    If `named` has a category of a Redis module, the flags imply nothing, as in Redis. For example, FT.CREATE
    has the flag `write`, but `+@write` does not allow it.

    https://redis.io/docs/latest/operate/oss_and_stack/management/security/acl/
    """
    if not named.issubset(_CORE_CATEGORIES):
        return frozenset(named)
    found = named | (flags & {"write", "admin", "pubsub", "blocking"})
    found.add("fast" if "fast" in flags else "slow")
    if "admin" in flags:
        found.add("dangerous")
    if "readonly" in flags and "scripting" not in named:
        found.add("read")
    return frozenset(found)


TABLE: Final[dict[bytes, Command]] = {}
"""Commands by name in upper case and in lower case. `find` handles mixed case."""
command_named: Final = TABLE.get
"""`TABLE.get` for hot paths. Python creates a bound method at each call on an imported name."""


UNSUPPORTED: Final[dict[bytes, str]] = {}
"""Why a command of Redis is missing, by its name in upper case. COMMAND INFO does not list it."""
RETIRED: Final[dict[bytes, Handler]] = {}
"""Handlers of subcommands that only old logs contain, by a name such as `IRONKV REFUSE-SCRIPT`."""


def commands() -> list[Command]:
    """Return the top-level commands, sorted by name."""
    return sorted(set(TABLE.values()), key=lambda command: command.name)


def every() -> list[Command]:
    """Return all commands, sorted by name. Subcommands follow their container."""
    return [each for command in commands() for each in (command, *command.subcommands.values())]


def command[F: Handler](
    name: str,
    arity: int,
    route: Route,
    flags: str = "",
    *,
    keys: tuple[int, int, int] = NO_KEYS,
    check: Check | None = None,
    leader_check: Callable[[Args, Keyspace], None] | None = None,
    unchecked_size: int = 0,
    find_expiry: Callable[[Args], Expiry | None] | None = None,
    find_keys: Callable[[Args], Sequence[bytes]] | None = None,
    key_flags: str = "",
    key_flags_of: Callable[[Args], str] | None = None,
    key_specs: str = "",
    fills: Fills | None = None,
    secrets_from: int = 0,
    shard_refusal: ShardRefusal | None = None,
    level: Level = 0,
    counterparts: str = "",
) -> Callable[[F], F]:
    """Return a decorator that adds a command to the table, with the decorated function as its handler.

    A subcommand is named like `CLIENT|LIST`, and must be added after its parent command.

    - `flags` is a string with the flags of COMMAND INFO, ACL categories such as `@string`, and traits such as
      `+plain`. Categories that follow from the flags may be omitted.
    - `check` validates the arguments of a write before it is logged. It is skipped for a request with exactly
      `unchecked_size` arguments, such as a SET without options.
    - `level` is the feature level that the write requires. That is a cluster-wide version number, which is
      raised only when all nodes are upgraded. So a node with an older version never has to apply the write.

    The attributes of `Command` describe the other parameters.
    """

    def enter(handler: F) -> F:
        command = Command(
            name,
            arity,
            route,
            flags,
            handler,
            keys=keys,
            check=check,
            leader_check=leader_check,
            unchecked_size=unchecked_size,
            find_expiry=find_expiry,
            find_keys=find_keys,
            key_flags=key_flags,
            key_flags_of=key_flags_of,
            key_specs=key_specs,
            fills=fills,
            secrets_from=secrets_from,
            shard_refusal=shard_refusal,
            level=level,
            counterparts=counterparts,
        )
        container, _, sub = name.encode().partition(b"|")
        if sub:
            TABLE[container].subcommands[sub] = command
            TABLE[container].is_simple = False
        else:
            TABLE[container] = TABLE[container.lower()] = command
        return handler

    return enter


def noop_when[F: Handler](name: str, *, minimum: int) -> Callable[[F], F]:
    """Add the `NoopCheck` of a WRITE command. A no-op has at least `minimum` arguments, with the name."""

    def enter(check: F) -> F:
        command = TABLE[name.encode()]
        command.noop_check = check
        command.noop_args_min = minimum
        return check

    return enter


def read_when(name: str, only_reads: Callable[[Args], bool]) -> None:
    """Declare for which requests the handler of a WRITE command writes nothing, whatever the data.

    `only_reads` should use the handler's own parser, and may raise CommandError. If it wrongly returned True,
    the leader would change its data without a log entry.
    """
    _named(name).only_reads = only_reads


def size_hint_of(*names: str) -> Callable[[SizeHint], SizeHint]:
    """Add the function that is `Command.size_hint` for these reads."""

    def enter(size_hint: SizeHint) -> SizeHint:
        for command in map(_named, names):
            command.size_hint = size_hint
            command.slow_from = 0
        return size_hint

    return enter


def cost_of_arguments(word_ns: int, *names: str) -> None:
    """Declare that each argument of these writes takes more work than `WORD_NS`."""
    for command in map(_named, names):
        command.word_ns = word_ns
        command.estimated_from = min(command.estimated_from, LONG_REQUEST * WORD_NS // word_ns)


def dry_run_when(*names: str, minimum: int) -> Callable[[Callable[[Args], bool]], Callable[[Args], bool]]:
    """Return a decorator that registers a predicate for whether a request needs a dry run.

    `names` are `+plain` write commands. These normally need no dry run, but can be expensive with some
    options, such as LPOP with a large count. The predicate is called only for requests with at least
    `minimum` arguments, including the command's name.
    """

    def enter(is_metered: Callable[[Args], bool]) -> Callable[[Args], bool]:
        for command in map(_named, names):
            assert command.plain, f"{command.name} is always tried"
            command.dry_run_from = minimum
            command.dry_run_when = is_metered
        return is_metered

    return enter


def small_form_of(*names: str) -> Callable[[SmallForm], SmallForm]:
    """Add the function that is `Command.small_form` for these writes."""

    def enter(small_form: SmallForm) -> SmallForm:
        for command in map(_named, names):
            command.small_form = small_form
        return small_form

    return enter


def allocation_of(*names: str) -> Callable[[Allocation], Allocation]:
    """Add the function that is `Command.allocates` for these writes."""

    def enter(allocates: Allocation) -> Allocation:
        for command in map(_named, names):
            command.allocates = allocates
        return allocates

    return enter


def leader_handler_of[F: Handler](name: str) -> Callable[[F], F]:
    """Add the function that decides on the leader which effects the log gets for a request."""

    def enter(handler: F) -> F:
        _named(name).leader_handler = handler
        return handler

    return enter


def prefixes_of(*names: str) -> Callable[[FindPrefixes], FindPrefixes]:
    """Add the function that finds the prefixes of keys which these commands use through an index."""

    def enter(find_prefixes: FindPrefixes) -> FindPrefixes:
        for command in map(_named, names):
            command.find_prefixes = find_prefixes
        return find_prefixes

    return enter


def _named(name: str) -> Command:
    container, _, sub = name.encode().partition(b"|")
    return TABLE[container].subcommands[sub] if sub else TABLE[container]


def find(args: Args) -> Command:
    """Return the command of a request, and check the arity. Raises CommandError with Redis's texts."""
    name = args[0]
    command = TABLE.get(name) or TABLE.get(name.upper())
    if command is None:
        if type(name) is RejectedName:
            raise name.error
        raise CommandError(_unknown(name, args[1:]))
    if command.subcommands and len(args) > 1:
        sub = command.subcommands.get(args[1].upper())
        if sub is None:
            advice = (
                f"{command.name} HELP" if b"HELP" in command.subcommands else f"COMMAND DOCS {command.name}"
            )
            raise CommandError(f"ERR unknown subcommand '{c_text(args[1][:128])}'. Try {advice}.")
        command = sub
    if not command.minimum <= len(args) <= command.maximum:
        raise command.wrong_arity()
    return command


def logged_handler(args: Args) -> Handler:
    """Return the handler for a write command from a log entry.

    Raises FatalError, which stops this node, if this version does not know the command or cannot apply it. An
    error reply would be wrong: the leader has accepted the command, and other replicas may have applied it,
    so this replica would diverge.
    """
    try:
        command = find(args)
    except CommandError as error:
        if retired := RETIRED.get(b" ".join(args[:2]).upper()):
            return retired
        name = c_text(args[0])
        text = f"the log holds the command {name}, which this version of IronKV does not know"
        raise UnknownData(text) from error
    if command.runs_on_leader:
        raise FatalError(f"the log holds the command {command.name} instead of its effects")
    return command.handler


def check_failed(args: Args) -> None:
    """After a logged write has returned an error, raise FatalError if its syntax is the cause.

    The leader has checked the syntax before logging the write, and this function repeats that check. If the
    check fails now, the leader must have a newer version of IronKV, and the write uses an option that this
    version does not know. Other replicas may have applied the write, so this node must stop instead of
    diverging.
    """
    try:
        command = find(args)
        if command.check is not None and len(args) != command.unchecked_size:
            command.check(args[:])  # a check may hide passwords in its arguments, as this node's settings say
    except CommandError as error:
        text = f"the log holds a form of {c_text(args[0])} that this version of IronKV does not know"
        raise UnknownData(f"{text} ({error})") from error
    except Exception:  # this says nothing about the version, and the command has its reply
        log.exception("the check of %r has failed", args[0])


def _unknown(name: bytes, rest: Iterable[bytes]) -> str:
    if name.upper() in UNSUPPORTED:
        return f"ERR unknown command '{c_text(name)}': {UNSUPPORTED[name.upper()]}"
    # Redis shows 128 bytes of the name and of all arguments together (processCommand).
    shown = b""
    for arg in rest:
        if len(shown) >= 128:
            break
        shown += b"'%b' " % arg.partition(b"\0")[0][: 128 - len(shown)]
    text = f"ERR unknown command '{c_text(name[:128])}'"
    return f"{text}{QUOTED_ARGUMENTS}{c_text(shown)}" if shown else text


def meant_by(args: Args) -> Command | None:
    """Return the command that a request names, even if its arguments are invalid; None if there is none."""
    command = TABLE.get(args[0].upper())
    if command is None or not command.subcommands:
        return command
    return command.subcommands.get(args[1].upper()) if len(args) > 1 else None


def heads_group(args: Args) -> bool:
    """Return whether a request, which may be invalid, is one of a command with the trait `heads_group`."""
    command = meant_by(args)
    return command is not None and command.heads_group
