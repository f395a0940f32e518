"""The console's shell: parses a typed line, checks whether the command is allowed, and formats the reply.

Replies look as in redis-cli. Without `http.token`, the shell runs only commands that change nothing.
"""

from functools import cache
from typing import Final

from ironkv.admin.client.connection import ErrorReply
from ironkv.errors import CommandError
from ironkv.resp.inline import split_words
from ironkv.resp.quoting import quoted
from ironkv.state.commands.command_info import documentation
from ironkv.state.commands.table import Args, Route, every, find
from ironkv.state.commands.traits import OwnTrait
from ironkv.web.replies import Decoded, Value

LINE_MAX: Final = 32 << 10
"""Maximum bytes of a line."""

HARMLESS: Final = OwnTrait("harmless")
"""Marks a command that has no keys and changes nothing, such as INFO. The console runs it without a token."""
TEXT_REPLY: Final = OwnTrait("text_reply")
"""Marks a command whose reply is text for people, such as INFO, which redis-cli prints without quotes."""
NEEDS_CONNECTION: Final = OwnTrait("needs_connection")
"""Marks a command that needs a persistent connection, such as AUTH. The console refuses such a command."""


class Unsuitable(Exception):
    """The console refuses to run a line. The message is shown to the user in place of a reply."""


def parse(line: str, *, may_write: bool) -> Args:
    """Return the words of a line. Raises Unsuitable."""
    words = split_words(line.encode("utf-8", "surrogateescape"))
    if words is None:
        raise Unsuitable("Invalid argument(s)")
    if not words:
        raise Unsuitable("")
    check(words, may_write=may_write)
    return words


def check(words: Args, *, may_write: bool) -> None:
    """Raise Unsuitable if the console must not run a command."""
    try:
        command = find(words)
    except CommandError:
        return  # the node replies with the error
    if NEEDS_CONNECTION in command.own_traits:
        raise Unsuitable(
            f"(error) {command.name.replace('|', ' ')} needs a persistent connection: use redis-cli"
        )
    reads = command.route is Route.READ and "write" not in command.flags and not command.runs_lua
    if not (may_write or reads or HARMLESS in command.own_traits):
        name = command.name.replace("|", " ")
        raise Unsuitable(f"(error) {name} needs the setting http.token: without it, the console is read-only")


def is_raw(args: Args) -> bool:
    """Return whether redis-cli prints the reply to a command without quotes."""
    try:
        return TEXT_REPLY in find(args).own_traits
    except CommandError:
        return False


@cache
def usages() -> dict[str, dict[str, str]]:
    """Return the syntax, summary and complexity of each command, by its name as typed: `CONFIG GET`."""
    docs = documentation()
    commands = [command for command in every() if not command.subcommands or command.name in docs]
    return {
        command.name.replace("|", " "): {
            part: str(docs.get(command.name, {}).get(part, ""))
            for part in ("syntax", "summary", "complexity")
        }
        for command in commands
    }


# -- replies


def printed(reply: Decoded, *, raw: bool = False) -> str:
    """Return a reply as redis-cli prints it, or a notice if the reply was cut off."""
    if not reply.complete:
        return "(error) the reply is too long for the console: use redis-cli"
    if raw and isinstance(reply.value, bytes):
        return reply.value.decode("utf-8", "replace").rstrip("\r\n")
    return _printed(reply.value, "")


def _printed(value: Value, indent: str) -> str:
    match value:
        case str():
            return value
        case ErrorReply():
            return f"(error) {value}"
        case int():
            return f"(integer) {value}"
        case bytes():
            return quoted(value)
        case list():
            # Nested lists begin on the line of their number, as in redis-cli.
            width = len(str(len(value)))
            inner = indent + " " * (width + 2)
            lines = [f"{number:>{width}}) {_printed(each, inner)}" for number, each in enumerate(value, 1)]
            return f"\n{indent}".join(lines) or "(empty array)"
    return "(nil)"
