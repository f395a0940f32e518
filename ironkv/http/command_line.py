"""Command line of the console: which commands need a token, and replies as redis-cli prints them."""

from __future__ import annotations

from functools import cache
from typing import Final

from ironkv.commands.command_info import documentation
from ironkv.commands.table import Args, Route, every, find
from ironkv.errors import CommandError
from ironkv.resp.inline import split_words
from ironkv.resp.quoting import quoted

LINE_MAX: Final = 32 << 10
"""Maximum bytes of a line."""


class Unsuitable(Exception):
    """A line that is not run. The message is for the user."""


def parse(line: str, *, may_write: bool) -> Args:
    """Return the words of a line. Raises Unsuitable."""
    words = split_words(line.encode("utf-8", "surrogateescape"))
    if words is None:
        raise Unsuitable("Invalid argument(s)")
    if not words:
        raise Unsuitable("")
    try:
        row = find(words)
    except CommandError:
        return words  # the node replies with the error
    if row.needs_connection:
        raise Unsuitable(f"(error) {row.name.replace('|', ' ')} needs a connection that lasts: use redis-cli")
    reads = row.route is Route.READ and "write" not in row.flags and not row.runs_lua
    if not (may_write or reads or row.harmless):
        name = row.name.replace("|", " ")
        raise Unsuitable(f"(error) {name} needs the setting http.token: without it, the console only reads")
    return words


def is_raw(args: Args) -> bool:
    """Return whether redis-cli prints the reply to a command without quotes."""
    try:
        return find(args).text_reply
    except CommandError:
        return False


@cache
def usages() -> dict[str, str]:
    """Return the arguments of each command, by its name as typed: `CONFIG GET` → `parameter …`."""
    docs = documentation()
    rows = [row for row in every() if not row.subcommands or row.name in docs]
    return {row.name.replace("|", " "): str(docs.get(row.name, {}).get("syntax", "")) for row in rows}


# -- replies


def printed(wire: bytes, *, raw: bool = False) -> str:
    """Return a RESP2 reply as redis-cli prints it, or a notice if the reply was cut."""
    try:
        text, _ = _printed(wire, 0, "", raw)
    except (IndexError, ValueError):
        return "(error) the reply is too long for the console: use redis-cli"
    return text


def _printed(wire: bytes, at: int, indent: str, raw: bool) -> tuple[str, int]:
    """Return the text of the reply at an offset, and the offset after it."""
    end = wire.index(b"\r\n", at)
    kind, head, after = wire[at : at + 1], wire[at + 1 : end], end + 2
    match kind:
        case b"+":
            return _text(head), after
        case b"-":
            return f"(error) {_text(head)}", after
        case b":":
            return f"(integer) {_text(head)}", after
        case b"$":
            size = int(head)
            if size < 0:
                return "(nil)", after
            data = wire[after : after + size]
            if len(data) < size:
                raise IndexError
            return _text(data).rstrip("\r\n") if raw else quoted(data), after + size + 2
        case b"*":
            return _list(wire, after, int(head), indent)
    raise ValueError(f"unknown reply type {kind!r}")


def _list(wire: bytes, at: int, count: int, indent: str) -> tuple[str, int]:
    if count < 0:
        return "(nil)", at
    if not count:
        return "(empty array)", at
    width = len(str(count))
    lines = []
    for number in range(1, count + 1):
        # Nested lists begin on the line of their number, as in redis-cli.
        prefix = f"{number:>{width}}) "
        text, at = _printed(wire, at, indent + " " * len(prefix), False)
        lines.append(("" if number == 1 else indent) + prefix + text)
    return "\n".join(lines), at


def _text(data: bytes) -> str:
    return data.decode("utf-8", "replace")
