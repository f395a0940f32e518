"""Decides whether a user's ACL rules allow a request, and builds the NOPERM error if not.

As in Redis, a user has one or more *selectors*, each with its own rules for commands, keys and channels. A
request is allowed if a single selector allows all of it. The *uses* of a key are the permissions that a
command needs for it: READ, WRITE or both.
"""

from collections.abc import Callable, Sequence
from enum import Enum
from functools import lru_cache, partial
from typing import Final, NamedTuple

from ironkv.errors import CommandError
from ironkv.resp.quoting import decode_text
from ironkv.state.commands.acl.rules import matches
from ironkv.state.commands.key_specs import key_specs, keys_and_uses
from ironkv.state.commands.patterns import beginning, literal_prefix, matcher
from ironkv.state.commands.table import Args, Command
from ironkv.state.commands.traits import OwnTrait
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.users import READ, WRITE, Selector, User

USERS_KNOWN: Final = 256
"""Number of cached permissions. A changed user takes a new place."""
_CHANGES: Final = frozenset({"insert", "delete", "update"})

FOR_EVERY_USER: Final = OwnTrait("for_every_user")
"""Whether no ACL rule can forbid it, as with `no_auth`. But the client must have authenticated."""
READS_ALL_KEYS: Final = OwnTrait("reads_all_keys")
"""Whether its user needs the right to read all keys, beside the rights to the keys that it names."""
TAKES_PATTERNS: Final = OwnTrait("takes_patterns")
"""Whether it subscribes to patterns instead of channels."""
READS_BY_PATTERN: Final = OwnTrait("reads_by_pattern")
"""Whether its options can make it read keys that it does not name, as SORT's BY and GET do."""


class Reason(Enum):
    """Reason for a denial, as in ACL LOG."""

    COMMAND = "command"
    KEY = "key"
    CHANNEL = "channel"
    AUTH = "auth"


class Denial(NamedTuple):
    """Denial of a request."""

    user: bytes
    reason: Reason
    object: bytes
    """Name of the command, key or channel."""

    def describe(self) -> str:
        """Return the full text, for ACL DRYRUN."""
        prefix = f"User {decode_text(self.user)} has no permissions to"
        if self.reason is Reason.COMMAND:
            return f"{prefix} run the '{decode_text(self.object)}' command"
        return f"{prefix} access the '{decode_text(self.object)}' {self.reason.value}"

    def error(self) -> CommandError:
        """Return the error for the client, which does not repeat the name of a key or channel."""
        if self.reason is Reason.COMMAND:
            return CommandError(f"NOPERM {self.describe()}")
        return CommandError(f"NOPERM No permissions to access a {self.reason.value}")


class _Patterns:
    """Patterns of keys or channels. A plain name, or a prefix and a star, needs no regular expression."""

    __slots__ = ("_lengths", "_names", "_others", "_prefix_set", "prefixes")

    def __init__(self, patterns: Sequence[bytes]) -> None:
        prefixes = {pattern: beginning(pattern) for pattern in patterns}
        self.prefixes = tuple(each for each in prefixes.values() if each is not None)
        self._prefix_set = frozenset(self.prefixes)
        self._lengths = sorted(set(map(len, self.prefixes)))
        self._names = frozenset(pattern for pattern in patterns if literal_prefix(pattern) == pattern)
        self._others = [
            matcher(pattern)
            for pattern, each in prefixes.items()
            if each is None and pattern not in self._names
        ]

    def match(self, name: bytes) -> bool:
        """Return whether a pattern matches. The time does not grow with the number of names and prefixes."""
        for length in self._lengths:
            if name[:length] in self._prefix_set:
                return True
            if length >= len(name):
                break
        return name in self._names or any(fits(name) for fits in self._others)


class Rules:
    """Selector of a user, with compiled patterns."""

    def __init__(self, selector: Selector) -> None:
        self._selector = selector
        self._commands: dict[str, bool | None] = {}
        self._keys = [
            _Patterns([pattern for granted, pattern in selector.keys if granted & uses == uses])
            for uses in range((READ | WRITE) + 1)
        ]
        """Key patterns by the uses that they allow."""
        self._channels = _Patterns(selector.channels)
        self._channel_patterns = frozenset(selector.channels)

    def allows(self, command: Command, args: Args) -> bool:
        if "no_auth" in command.flags or FOR_EVERY_USER in command.own_traits:
            return True
        known = self._commands.get(command.name, ...)
        if known is ... or known is None:
            return self._look_up(command, args)
        return bool(known)

    def _look_up(self, command: Command, args: Args) -> bool:
        """Return whether this selector allows a command. The last rule that matches the command decides.

        The result is cached by command, unless a rule such as `+select|0` makes it depend on the arguments.
        """
        begins = (f"+{command.lower_name}|".encode(), f"-{command.lower_name}|".encode())
        allowed = self._selector.all_commands
        for word in reversed(self._selector.commands):
            if matches(word, command, args):
                allowed = word[:1] == b"+"
                break
        if not any(word.startswith(begins) for word in self._selector.commands):
            self._commands[command.name] = allowed
        return allowed

    def forbidden_key(self, needed: Sequence[tuple[bytes, int]]) -> int | None:
        """Return the index of the first key that the selector does not allow for its use, or None."""
        if self._selector.all_keys:
            return None
        for index, (key, uses) in enumerate(needed):
            if not self._keys[uses].match(key):
                return index
        return None

    def forbidden_prefix(self, prefixes: Sequence[bytes], uses: int) -> bytes | None:
        """Return the first of `prefixes` under which this selector does not allow every key, or None.

        `prefixes` are the key prefixes that a search index covers, and `uses` are the permissions that are
        needed for those keys. As in Redis, only a key pattern that is plain text followed by a star can allow
        a whole prefix: `user:*` allows the prefix `user:eu:`, but `u?er:*` does not.
        """
        if self._selector.all_keys or any(
            pattern == b"*" and granted & uses == uses for granted, pattern in self._selector.keys
        ):
            return None
        return next((prefix for prefix in prefixes if not prefix.startswith(self._keys[uses].prefixes)), None)

    def prefixes(self, command: Command, uses: int) -> tuple[bytes, ...]:
        """Return the prefixes of keys with which a command is allowed, whatever its other arguments are."""
        allowed = self.allows(command, [command.wire_name])
        depends = self._commands.get(command.name) is None and "no_auth" not in command.flags
        if depends or not allowed:
            return ()
        return (b"",) if self._selector.all_keys else self._keys[uses].prefixes

    def reads_all_keys(self) -> bool:
        return self._selector.all_keys or any(
            uses & READ and pattern == b"*" for uses, pattern in self._selector.keys
        )

    def forbidden_channel(self, channels: Sequence[bytes], *, patterns: bool) -> int | None:
        """Return the index of the first of `channels` that this selector does not allow, or None.

        Set `patterns` for PSUBSCRIBE. As in Redis, each requested pattern must then be identical to one of
        the selector's patterns, instead of merely matching it.
        """
        if self._selector.all_channels:
            return None
        for index, channel in enumerate(channels):
            allowed = channel in self._channel_patterns if patterns else self._channels.match(channel)
            if not allowed:
                return index
        return None


class Permissions:
    """Permissions of a user."""

    def __init__(self, user: User) -> None:
        self.user = user
        self._is_unrestricted = user.unrestricted
        self._selectors = [Rules(selector) for selector in (user.root, *user.selectors)]
        self.plain: dict[str, tuple[bytes, ...]] = {}
        """By command name: prefixes of the first argument that suffice to allow it (`allows_plainly`)."""
        self._keys_of: dict[str, Callable[[Args], Sequence[tuple[bytes, int]]]] = {}

    def allows_plainly(self, command: Command, args: Args) -> bool:
        """Return whether the command and its first argument allow a request. If not, `refusal` decides."""
        prefixes = self.plain.get(command.name)
        if prefixes is None:
            prefixes = self.plain[command.name] = self._prefixes(command)
        return (args[1] if len(args) > 1 else b"").startswith(prefixes)

    def _prefixes(self, command: Command) -> tuple[bytes, ...]:
        specs = key_specs(command)
        if command.heads_group:  # open to every user, and in front of each request group of a proxy
            return (b"",)
        if command.subcommands or command.find_keys is not None or "|" in command.name:
            return ()
        if not specs and command.maximum == 1:  # such as MULTI, which names no key and no channel
            return (b"",) * any(rules.allows(command, [command.wire_name]) for rules in self._selectors)
        if (
            command.keys != (1, 1, 1)
            or len(specs) != 1
            or READS_BY_PATTERN in command.own_traits
            or "not_key" in specs[0].flags
        ):
            return ()
        # If the use depends on the arguments, only a pattern for both reading and writing is sufficient.
        uses = READ | WRITE if "variable_flags" in specs[0].flags else _uses(specs[0].flags)
        return tuple(prefix for rules in self._selectors for prefix in rules.prefixes(command, uses))

    def denial(self, command: Command, args: Args) -> Denial | None:
        """Return why the user may not run a request, or None if the request is allowed.

        If the user has several selectors, the reason comes from the one that passed the most checks, in the
        order command, keys, channels.
        """
        user = self.user
        if self._is_unrestricted:
            return None
        needed: Sequence[tuple[bytes, int]] | None = None
        channels = args[1:2] if command.publishes else args[1:] if command.subscribes else ()
        key = channel = -1
        for rules in self._selectors:
            if not rules.allows(command, args):
                continue
            if needed is None:
                needed = (self._keys_of.get(command.name) or self._keys(command))(args)
            index = rules.forbidden_key(needed)
            if index is not None:
                key = max(key, index)
                continue
            if READS_ALL_KEYS in command.own_traits and not rules.reads_all_keys():
                continue
            index = (
                rules.forbidden_channel(channels, patterns=TAKES_PATTERNS in command.own_traits)
                if channels
                else None
            )
            if index is None:
                return None
            channel = max(channel, index)
        if channel >= 0:
            return Denial(user.name, Reason.CHANNEL, channels[channel])
        if needed is not None:
            return Denial(user.name, Reason.KEY, needed[key][0] if key >= 0 else b"*")
        return Denial(user.name, Reason.COMMAND, command.lower_name.encode())

    def index_denial(self, command: Command, args: Args, tables: Tables) -> Denial | None:
        """Return why the user may not run a command on a search index, such as FT.SEARCH, or None.

        Such a request names no keys, but can read or delete any key with one of the index's prefixes. So one
        selector must allow both the command and all keys with these prefixes.
        """
        assert command.find_prefixes is not None
        try:
            prefixes, uses = command.find_prefixes(tables, args)
        except CommandError:  # the request will fail anyway
            prefixes, uses = (), READ
        denial = Denial(self.user.name, Reason.COMMAND, command.lower_name.encode())
        for rules in self._selectors:
            if rules.allows(command, args):
                forbidden = rules.forbidden_prefix(prefixes, uses)
                if forbidden is None:
                    return None
                denial = Denial(self.user.name, Reason.KEY, forbidden + b"*")
        return denial

    def refusal(self, command: Command, args: Args) -> tuple[CommandError, Denial | None] | None:
        """Return the error for the client and the denial for ACL LOG, or None if the request is allowed."""
        denial = self.denial(command, args)
        if denial is not None:
            return denial.error(), denial
        if READS_BY_PATTERN in command.own_traits and not self._may_sort_by_any_key(command, args):
            for option in _names_keys(args):
                return CommandError(
                    f"ERR {option} option of SORT denied due to insufficient ACL permissions."
                ), None
        return None

    def _may_sort_by_any_key(self, command: Command, args: Args) -> bool:
        """Return whether a selector that allows this SORT also allows it to read all keys."""
        needed = self._keys(command)(args)
        return any(
            rules.reads_all_keys() and rules.allows(command, args) and rules.forbidden_key(needed) is None
            for rules in self._selectors
        )

    def may_read_all_keys_with(self, command: Command, args: Args) -> bool:
        """Return whether one selector allows both a command and the reading of all keys."""
        return any(rules.allows(command, args) and rules.reads_all_keys() for rules in self._selectors)

    def may_subscribe(self, channels: Sequence[bytes], *, patterns: bool) -> bool:
        """Return whether one selector allows all of these channels or patterns."""
        return any(rules.forbidden_channel(channels, patterns=patterns) is None for rules in self._selectors)

    def _keys(self, command: Command) -> Callable[[Args], Sequence[tuple[bytes, int]]]:
        found = self._keys_of.get(command.name)
        if found is None:
            found = self._keys_of[command.name] = _finder(command)
        return found


@lru_cache(USERS_KNOWN)
def permissions_of(user: User) -> Permissions:
    """Return the permissions of a user, cached for recent users."""
    return Permissions(user)


@lru_cache(1024)
def _finder(command: Command) -> Callable[[Args], Sequence[tuple[bytes, int]]]:
    """Return a function that finds the keys of a request and their uses."""
    specs = key_specs(command)
    if not specs and command.find_keys is None:
        return lambda args: ()
    first, last, step = command.keys
    if first and len(specs) == 1 and "variable_flags" not in specs[0].flags and command.find_keys is None:
        if "not_key" in specs[0].flags:
            return lambda args: ()
        uses = _uses(specs[0].flags)
        if (first, last, step) == (1, 1, 1):
            return lambda args: ((args[1], uses),)
        return lambda args: [(key, uses) for key in command.key_args(args)]
    if command.runs_lua:
        return partial(_declared_keys, command, _uses(specs[0].flags))
    return lambda args: [
        (key, _uses(flags)) for key, flags in keys_and_uses(command, args) if "not_key" not in flags
    ]


def _declared_keys(command: Command, uses: int, args: Args) -> Sequence[tuple[bytes, int]]:
    """Return the keys of a script. A malformed request has none, as in `keys_and_uses`."""
    try:
        return [(key, uses) for key in command.key_args(args)]
    except CommandError:
        return ()


@lru_cache(1024)
def _uses(flags: tuple[str, ...]) -> int:
    """Return the permissions that a key with these key-spec flags requires: READ, WRITE, both or 0.

    The result is 0 for commands such as EXISTS, which do not access the value. Either permission for the key
    is then enough.
    """
    return READ * ("access" in flags) | WRITE * (not _CHANGES.isdisjoint(flags))


def _names_keys(args: Args) -> list[str]:
    """Return the options of a SORT that make it read keys which it does not name."""
    found = []
    for index in range(2, len(args) - 1):
        option = args[index].upper()
        pattern = args[index + 1]
        if (option == b"BY" and b"*" in pattern) or option == b"GET":
            found.append(option.decode())
    return found
