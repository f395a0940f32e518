"""Parses the rules of ACL SETUSER, such as `on`, `>password`, `~key*`, `+@read` and `(…)`.

As in Redis 7.2, a user's command rules are stored as a list, in the order given, and the last matching rule
decides. Adding a rule removes earlier ones for the same name: for example, `-get` replaces `+get`.

Which commands a rule may name depends on the cluster's *feature level*: a version number that is raised only
when all nodes are upgraded and know the new commands.

https://redis.io/docs/latest/commands/acl-setuser/
"""

import re
from collections.abc import Iterable
from dataclasses import replace
from hashlib import sha256
from typing import Final

from ironkv.errors import CommandError
from ironkv.resp.inline import split_words
from ironkv.resp.quoting import decode_text
from ironkv.state.commands.acl.names import is_absent
from ironkv.state.commands.table import CATEGORIES, CATEGORY_LEVELS, TABLE, Command
from ironkv.state.tables.users import READ, WRITE, Selector, User

UNKNOWN: Final = "Unknown command or category name in ACL"
SYNTAX: Final = "Syntax error"
NO_SUBCOMMAND: Final = "Allowing first-arg of a subcommand is not supported"
NO_SUCH_PASSWORD: Final = "The password you are trying to remove from the user does not exist"
NO_HASH: Final = (
    "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
)
AFTER_ALL_KEYS: Final = (
    "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. "
    "Try 'resetkeys' to start with an empty list of patterns"
)
AFTER_ALL_CHANNELS: Final = (
    "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any "
    "effect. Try 'resetchannels' to start with an empty list of channels"
)
_CATEGORIES_OF_ADMINISTRATION: Final = frozenset({"admin", "dangerous", "slow"})
"""The categories that allow REPLICAOF and CONFIG SET in Redis. No other one allows administration by IRONKV.

IRONKV FOLLOW is also in `@write`, but it would let any user who may write one key replace all of them.
"""
_is_hash = re.compile(rb"[0-9a-f]{64}").fullmatch
_has_password = re.compile(rb"[<>]").search
_has_blank = re.compile(rb"[\t-\r \0]").search


class InvalidRule(Exception):
    """Error for an invalid rule, with Redis's message."""


def hashed(password: bytes) -> bytes:
    """Return the stored form of a password: SHA-256 in hexadecimal."""
    return sha256(password).hexdigest().encode()


_AS_HASH: Final = {b">": b"#", b"<": b"!"}


def without_passwords(words: list[bytes]) -> list[bytes]:
    """Return the same rules with hashes in place of passwords, so that they may be logged."""
    return [_without_password_in(word) for word in words]


def _without_password_in(word: bytes) -> bytes:
    """Return an ACL rule with any plaintext password in it replaced by its hash.

    This also covers a password inside a selector, as in `(>secret)`. Such a rule is invalid, but a follower
    forwards it to the leader.
    """
    if word[:1] != b"(":
        return _as_hash(word)
    inner = split_words(word[1:-1])
    if inner is None:  # an unclosed quote: Redis takes the selector as empty
        return b"()"
    # A selector within a selector fails, too. No recursion: its limit would depend on the caller's stack.
    hidden = [b"()" if each[:1] == b"(" and _has_password(each) else _as_hash(each) for each in inner]
    return word if hidden == inner else b"(" + b" ".join(hidden) + b")"


def _as_hash(word: bytes) -> bytes:
    return _AS_HASH[word[:1]] + hashed(word[1:]) if word[:1] in _AS_HASH else word


def merged(words: list[bytes]) -> list[bytes]:
    """Join the arguments of each selector `( … )` into one. Raises CommandError."""
    found: list[bytes] = []
    opened: list[bytes] = []
    for word in words:
        if opened or (word.startswith(b"(") and not word.endswith(b")")):
            opened.append(word)
            if word.endswith(b")"):
                found.append(b" ".join(opened))
                opened = []
        else:
            found.append(word)
    if opened:
        first = decode_text(opened[0])
        raise CommandError(f"ERR Unmatched parenthesis in acl selector starting at '{first}'.")
    return found


def changed(user: User, words: Iterable[bytes], level: int) -> User:
    """Return a copy of `user` with the ACL rules in `words` applied in order.

    Raises CommandError, which names the first invalid rule. `level` is the cluster's feature level. It
    decides which commands and categories the rules may name.
    """
    editor = UserEditor(user, level)
    for word in words:
        try:
            editor.apply(word)
        except InvalidRule as wrong:
            raise CommandError(f"ERR Error in ACL SETUSER modifier '{decode_text(word)}': {wrong}") from None
    return editor.user()


def are_invalid(words: Iterable[bytes], level: int) -> bool:
    """Return whether `changed` rejects these ACL rules for every user. Their passwords must be hashed."""
    # Whether a password can be removed depends on the user.
    others = (word for word in words if not (word[:1] == b"!" and _is_hash(word[1:])))
    try:
        changed(User(b""), others, level)
    except CommandError:
        return True
    return False


class UserEditor:
    """Mutable copy of a user, to which rules are applied one by one.

    A `User` is immutable. If each of 20,000 key patterns made a new one, with a copy of the patterns before
    it, one ACL SETUSER would block every node for a minute.
    """

    def __init__(self, user: User, level: int) -> None:
        self._level = level
        self._begin_with(user)

    def _begin_with(self, user: User) -> None:
        self._flags = User(user.name, user.enabled, user.nopass, user.trusted_payloads)
        self._passwords = dict.fromkeys(user.passwords)
        self._root = _SelectorEditor(user.root, self._level)
        self._selectors = list(user.selectors)

    def user(self) -> User:
        """Return the user with the rules that were applied so far."""
        return replace(
            self._flags,
            passwords=tuple(self._passwords),
            root=self._root.selector(),
            selectors=tuple(self._selectors),
        )

    def apply(self, word: bytes) -> None:
        """Apply one rule. Raises InvalidRule."""
        match rule := word.lower():
            case b"on" | b"off":
                self._flags = replace(self._flags, enabled=rule == b"on")
            case b"nopass" | b"resetpass":
                self._flags = replace(self._flags, nopass=rule == b"nopass")
                self._passwords = {}
            case b"skip-sanitize-payload" | b"sanitize-payload":
                self._flags = replace(self._flags, trusted_payloads=rule == b"skip-sanitize-payload")
            case b"clearselectors":
                self._selectors = []
            case b"reset":
                self._begin_with(User(self._flags.name))
            case _ if word[:1] in (b">", b"#"):
                self._passwords[_password_hash(word)] = None
                self._flags = replace(self._flags, nopass=False)
            case _ if word[:1] in (b"<", b"!"):
                self._remove_password(_password_hash(word))
            case _ if word[:1] == b"(":
                self._add_selector(word)
            case _:
                self._root.apply(word)

    def _remove_password(self, password: bytes) -> None:
        if password not in self._passwords:
            raise InvalidRule(NO_SUCH_PASSWORD)
        del self._passwords[password]

    def _add_selector(self, word: bytes) -> None:
        if word[-1:] != b")" or len(word) < 2:
            raise InvalidRule(SYNTAX)
        editor = _SelectorEditor(Selector(), self._level)
        for inner in split_words(word[1:-1]) or ():
            editor.apply(inner)
        self._selectors.append(editor.selector())


def _password_hash(word: bytes) -> bytes:
    """Return the hash of the password that a rule such as `>secret` or `#hash` names. Raises InvalidRule."""
    password = _as_hash(word)[1:]
    if not _is_hash(password):
        raise InvalidRule(NO_HASH)
    return password


class _SelectorEditor:
    """Mutable copy of a selector."""

    def __init__(self, selector: Selector, level: int) -> None:
        self._level = level
        self._all_commands = selector.all_commands
        self._commands = list(selector.commands)
        """Command rules in the order given, including those that a later rule overrides."""
        self._all_keys = selector.all_keys
        self._keys = {pattern: uses for uses, pattern in selector.keys}
        self._all_channels = selector.all_channels
        self._channels = dict.fromkeys(selector.channels)

    def selector(self) -> Selector:
        return Selector(
            self._all_commands,
            without_overridden(self._commands),
            self._all_keys,
            tuple((uses, pattern) for pattern, uses in self._keys.items()),
            self._all_channels,
            tuple(self._channels),
        )

    def apply(self, word: bytes) -> None:
        match rule := word.lower():
            case b"allkeys" | b"~*" | b"resetkeys":
                self._all_keys = rule != b"resetkeys"
                self._keys = {}
            case b"allchannels" | b"&*" | b"resetchannels":
                self._all_channels = rule != b"resetchannels"
                self._channels = {}
            case b"allcommands" | b"+@all" | b"nocommands" | b"-@all":
                self._all_commands = rule in (b"allcommands", b"+@all")
                self._commands = []
            case b"alldbs":  # Valkey 9.1 writes this, and every user has all databases
                pass
            case _ if word[:1] in (b"~", b"%"):
                self._add_keys(word)
            case _ if word[:1] == b"&":
                self._add_channel(word[1:])
            case _ if word[:1] in (b"+", b"-"):
                self._add_command(word, self._level)
            case _:
                raise InvalidRule(SYNTAX)

    def _add_keys(self, word: bytes) -> None:
        if self._all_keys:
            raise InvalidRule(AFTER_ALL_KEYS)
        letters, tilde, pattern = word.partition(b"~")
        letters = letters.upper()
        if not tilde or letters not in (b"", b"%R", b"%W", b"%RW", b"%WR") or _has_blank(pattern):
            raise InvalidRule(SYNTAX)
        uses = READ * (b"R" in letters) | WRITE * (b"W" in letters) if letters else READ | WRITE
        self._keys[pattern] = self._keys.get(pattern, 0) | uses

    def _add_channel(self, pattern: bytes) -> None:
        if self._all_channels:
            raise InvalidRule(AFTER_ALL_CHANNELS)
        if _has_blank(pattern):
            raise InvalidRule(SYNTAX)
        self._channels[pattern] = None

    def _add_command(self, word: bytes, level: int) -> None:
        if not is_absent(word[1:].lower(), level):
            _check_level(word.lower(), level)
            _check_name(word.lower())
        self._commands.append(word.lower())


def level_of(words: Iterable[bytes]) -> int:
    """Return the lowest feature level at which all nodes know the commands that these ACL rules name.

    The leader rejects an ACL SETUSER before logging it if the cluster is below that level. Do not repeat this
    check when the logged command is applied. Version 0.5.0 did not require the level for some rules, so an
    old log may contain an ACL SETUSER that fails the check. Suppose that this command took a permission away
    from a user. If a replay of the log rejected the command, the user would have the permission again.
    """
    level = 0
    for word in words:
        rules = (split_words(word[1:-1]) or []) if word[:1] == b"(" else [word]
        for rule in rules:
            if rule[:1] in (b"+", b"-"):
                level = max(level, _level_of_name(rule[1:].lower()))
    return level


def _level_of_name(name: bytes) -> int:
    container, _, sub = name.upper().partition(b"|")
    command = TABLE.get(container)
    if command is None:
        return 0
    rows = command, command.subcommands.get(sub, command)
    level = max(row.level if isinstance(row.level, int) else 0 for row in rows)
    return 0 if is_absent(name, level - 1) else level


def _check_level(word: bytes, level: int) -> None:
    """Raise InvalidRule if the rule `word` names a command or category of a data type that is too new.

    A data type is too new if it needs a higher feature level than `level`. During a rolling upgrade, nodes
    with an older version do not know the type, and reject the rule. This version must reject the rule too, or
    replicas would end up with different users. The same applies when this version replays a log that the
    older version has written.
    """
    if word[1:2] == b"@":
        categories = frozenset([decode_text(word[2:])])
    else:
        command = TABLE.get(word[1:].partition(b"|")[0].upper())
        rows = [] if command is None else [command, *command.subcommands.values()]
        categories = frozenset().union(*(row.acl_categories for row in rows))
    if any(CATEGORY_LEVELS.get(category, 0) > level for category in categories):
        raise InvalidRule(UNKNOWN)


def without_overridden(commands: list[bytes]) -> tuple[bytes, ...]:
    """Drop the command rules that a later rule overrides by name: `-config` overrides `+config|get`."""
    # The names form a tree, in which `config|get` is a child of `config`. Each name has a number.
    numbers: dict[tuple[int, bytes], int] = {}
    later: set[int] = set()
    kept = []
    for word in reversed(commands):
        number = -1
        for part in word[1:].split(b"|"):
            number = numbers.setdefault((number, part), len(numbers))
            if number in later:
                break
        else:
            later.add(number)
            kept.append(word)
    return tuple(reversed(kept))


def _check_name(word: bytes) -> None:
    if word[1:2] == b"@":
        if decode_text(word[2:]) not in CATEGORIES:
            raise InvalidRule(UNKNOWN)
        return
    container, bar, rest = word[1:].partition(b"|")
    command = TABLE.get(container.upper())
    if command is None:
        raise InvalidRule(UNKNOWN)
    if not bar:
        return
    if b"|" in rest:
        raise InvalidRule(
            NO_SUBCOMMAND if rest.partition(b"|")[0].upper() in command.subcommands else UNKNOWN
        )
    if command.subcommands:
        subcommand = command.subcommands.get(rest.upper())
        if rest and (subcommand is None or subcommand.unknown_to_acl):
            raise InvalidRule(UNKNOWN)
    elif word[:1] == b"-":  # rules can allow a single first argument, but not deny one
        raise InvalidRule(UNKNOWN)
    if not rest:
        raise InvalidRule(SYNTAX)


def matches(word: bytes, command: Command, args: list[bytes]) -> bool:
    """Return whether a rule `+…` or `-…` applies to this request."""
    name = decode_text(word[1:])
    allows = word[:1] == b"+"
    if name[0] == "@":
        is_administration = command.name.startswith("IRONKV|") and "admin" in command.flags
        if allows and is_administration and name[1:] not in _CATEGORIES_OF_ADMINISTRATION:
            return False
        return name[1:] in command.acl_categories
    if name == command.lower_name or (not allows and name in command.counterparts):
        return True
    container, bar, _ = name.partition("|")
    if not bar:
        return command.lower_name.partition("|")[0] == name
    # The first argument of a command without subcommands: `+select|0`.
    return container == command.lower_name and len(args) > 1 and args[1].lower() == word[2 + len(container) :]
