"""The handlers of COMMAND and its subcommands, such as COMMAND INFO, COMMAND DOCS and COMMAND GETKEYS.

The replies are built from the command table and from the file `command_docs.json`. For each command, that
file has the fields of COMMAND DOCS, in the order of the reply. It also has `tips` and `key_spec_notes` (one
note per key specification) for COMMAND INFO, and `syntax` for IronKV's reference pages.
"""

import json
from collections.abc import Callable, Iterable
from functools import cache
from importlib.resources import files
from typing import Any, Final

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.hooks.registry import MODULES
from ironkv.resp.replies import Members, Reply
from ironkv.state.commands.containers import help_of
from ironkv.state.commands.key_specs import key_specs, keys_and_uses, statuses
from ironkv.state.commands.local import declare
from ironkv.state.commands.patterns import matcher
from ironkv.state.commands.table import CATEGORIES, TABLE, Args, Command, Route, command, commands

FLAGS: Final = (
    "write", "readonly", "denyoom", "module", "admin", "pubsub", "noscript", "blocking", "loading", "stale",
    "skip_monitor", "skip_slowlog", "asking", "fast", "no_auth", "no_mandatory_keys", "no_async_loading",
    "no_multi", "movablekeys", "allow_busy",
)  # fmt: skip
"""Command flags in the order of COMMAND INFO."""

DOCS_FIELDS: Final = (
    "summary", "since", "group", "complexity", "doc_flags", "deprecated_since", "replaced_by", "arguments",
)  # fmt: skip
"""Fields in the order of COMMAND DOCS."""

HELP: Final = help_of(
    "COMMAND",
    """
(no subcommand)
    Return details about all Redis commands.
COUNT
    Return the total number of commands in this Redis server.
LIST
    Return a list of all commands in this Redis server.
INFO [<command-name> ...]
    Return details about multiple Redis commands.
    If no command names are given, documentation details for all
    commands are returned.
DOCS [<command-name> ...]
    Return documentation details about multiple Redis commands.
    If no command names are given, documentation details for all
    commands are returned.
GETKEYS <full-command>
    Return the keys from a full Redis command.
GETKEYSANDFLAGS <full-command>
    Return the keys and the access flags from a full Redis command.
""",
)


@cache
def documentation() -> dict[str, dict[str, Any]]:
    """Return the documentation by command name. Only the first call reads it, so nodes start faster."""
    folders = [files(__package__), *(files(each.package) / "commands" for each in MODULES if each.commands)]
    found: dict[str, dict[str, Any]] = {}
    for folder in folders:
        found |= json.loads((folder / "command_docs.json").read_bytes())
    return dict(sorted(found.items()))


def named(name: bytes) -> Command | None:
    """Return the command with a name such as `get` or `client|list`, in upper or lower case."""
    container, _, sub = name.upper().partition(b"|")
    command = TABLE.get(container)
    return command.subcommands.get(sub) if command is not None and sub else command


# -- COMMAND INFO


@command("COMMAND", -1, Route.LOCAL, "loading stale @connection +describes_node +harmless")
def command_(client: object, args: Args) -> Reply:
    return [described(command) for command in commands()]


@command("COMMAND|INFO", -2, Route.LOCAL, "loading stale @connection +harmless")
def command_info(client: object, args: Args) -> Reply:
    """COMMAND INFO [command-name [command-name ...]]."""
    chosen: Iterable[Command | None] = commands() if len(args) == 2 else map(named, args[2:])
    return [None if command is None else described(command) for command in chosen]


def described(command: Command) -> list[Any]:
    """Return a command in the form of COMMAND INFO."""
    docs = documentation()[command.name]
    specs = key_specs(command)
    notes = docs.get("key_spec_notes") or [""] * len(specs)
    return [
        command.lower_name.encode(),
        command.arity,
        statuses(name for name in FLAGS if name in command.flags),
        *command.keys,
        statuses(f"@{name}" for name in CATEGORIES if name in command.acl_categories),
        Members(tip.encode() for tip in docs.get("tips", ())),
        Members(spec.described(note) for spec, note in zip(specs, notes, strict=True)),
        [described(sub) for sub in _subcommands(command)] or Members(),
    ]


def _subcommands(command: Command) -> list[Command]:
    return sorted(command.subcommands.values(), key=lambda sub: sub.name)


# -- COMMAND DOCS


@command("COMMAND|DOCS", -2, Route.LOCAL, "loading stale @connection +harmless")
def command_docs(client: object, args: Args) -> Reply:
    """COMMAND DOCS [command-name [command-name ...]]: the reply omits unknown names."""
    chosen = commands() if len(args) == 2 else filter(None, map(named, args[2:]))
    return {command.lower_name.encode(): documented(command) for command in chosen}


def documented(command: Command) -> dict[bytes, Any]:
    """Return a command in the form of COMMAND DOCS."""
    docs = documentation()[command.name]
    found = {field.encode(): _encoded(docs[field]) for field in DOCS_FIELDS if field in docs}
    if command.subcommands:
        found[b"subcommands"] = {sub.lower_name.encode(): documented(sub) for sub in _subcommands(command)}
    return found


def _encoded(value: Any) -> Any:
    """Return a value of the documentation as a reply. The display text of a plain argument is its name."""
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, list):
        return statuses(value) if isinstance(value[0], str) else [_encoded(each) for each in value]
    if isinstance(value, dict):
        display = {} if "arguments" in value else {"display_text": value["name"]}
        fields = {"name": value["name"], "type": value["type"], **display, **value}
        return {name.encode(): _encoded(each) for name, each in fields.items()}
    return value


# -- COMMAND COUNT, LIST


@command("COMMAND|COUNT", 2, Route.LOCAL, "loading stale @connection +harmless")
def command_count(client: object, args: Args) -> Reply:
    """COMMAND COUNT: a container and its subcommands count as one."""
    return len(commands())


declare("COMMAND|LIST", -2, "loading stale @connection +harmless")


def listed(args: Args) -> list[bytes]:
    """Return the reply to COMMAND LIST. Raises CommandError."""
    wanted = _filter(args[2:])
    chosen = [command for top in commands() for command in (top, *_subcommands(top))]
    return [command.lower_name.encode() for command in chosen if wanted(command)]


def _filter(words: Args) -> Callable[[Command], object]:
    if not words:
        return lambda command: True
    if len(words) != 3 or words[0].upper() != b"FILTERBY":
        raise CommandSyntaxError
    kind = words[1].upper()
    text = words[2].lower()
    if kind == b"MODULE":  # no command comes from a module
        return lambda command: False
    if kind == b"ACLCAT":
        return lambda command: text.decode("utf-8", "replace") in command.acl_categories
    if kind == b"PATTERN":
        matches = matcher(text)
        return lambda command: matches(command.lower_name.encode())
    raise CommandSyntaxError


# -- COMMAND GETKEYS


@command("COMMAND|GETKEYS", -3, Route.LOCAL, "loading stale @connection")
def command_getkeys(client: object, args: Args) -> Reply:
    """COMMAND GETKEYS command [arg ...]."""
    return [key for key, _ in _keys_of(args[2:])]


@command("COMMAND|GETKEYSANDFLAGS", -3, Route.LOCAL, "loading stale @connection")
def command_getkeysandflags(client: object, args: Args) -> Reply:
    """COMMAND GETKEYSANDFLAGS command [arg ...]."""
    return [[key, statuses(uses)] for key, uses in _keys_of(args[2:])]


def _keys_of(request: Args) -> list[tuple[bytes, tuple[str, ...]]]:
    """Return the keys of a request, each with its flags. Raises CommandError, checks in Redis's order."""
    command = TABLE.get(request[0].upper())
    if command is not None and command.subcommands and len(request) > 1:
        command = command.subcommands.get(request[1].upper())
    if command is None:
        raise CommandError("ERR Invalid command specified")
    if not command.keys[0] and command.find_keys is None:
        raise CommandError("ERR The command has no key arguments")
    if not command.minimum <= len(request) <= command.maximum:
        raise CommandError("ERR Invalid number of arguments specified for command")
    found = keys_and_uses(command, request)
    if not found and "no_mandatory_keys" not in command.flags:
        raise CommandError("ERR Invalid arguments specified for command")
    return found


@command("COMMAND|HELP", 2, Route.LOCAL, "loading stale @connection +harmless")
def command_help(client: object, args: Args) -> Reply:
    return HELP
