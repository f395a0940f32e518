"""Adds connection options to the commands that messages recommend, so that these can be pasted and run.

A message puts a command in backticks, as in "To abort it, run `ironkv shards cancel`". Many such messages
come from nodes or from health checks, which cannot know how the operator has connected. After `ironkv doctor
-h node1 --tls`, the bare command would go to 127.0.0.1, or to a different cluster that the environment names.
So a tool adds its own connection options to these commands before it prints a message.

In such a command, a word in capitals, such as FILE, is left as it is. It stands for a value that only the
operator knows.
"""

import argparse
import contextlib
import io
import re
import shlex
from typing import Final

from ironkv.cli.parser import SUBCOMMANDS, parse
from ironkv.cli.subcommand import Heading

COMMAND: Final = re.compile(r"`ironkv ([^`]+)`")
_ADDRESS: Final = ("host", "port", "dir")
_LOGIN_AND_TLS: Final = ("user", "tls", "sni", "cacert", "cacertdir", "insecure", "cert", "key")


def with_connection(message: str, options: argparse.Namespace) -> str:
    """Add the connection options in `options` to the commands in `message` that connect to a cluster.

    For example, `ironkv shards cancel` becomes `ironkv shards cancel --host node1 --tls`. A password is never
    printed: the command gets --askpass instead. Values from the environment are left out, because the next
    command will find them there, too.
    """
    if "has_connection_options" not in options:
        return message
    address = _words_for(options, _ADDRESS)
    login = _words_for(options, _LOGIN_AND_TLS)
    if "password" in options or "askpass" in options:
        login.append("--askpass")
    if not (address or login):
        return message

    def complete(found: re.Match[str]) -> str:
        advised = parse_advice(found[1])
        if advised is None or not connects(advised):
            return found[0]
        has_own_address = any(name in advised for name in _ADDRESS)
        added = login if has_own_address else [*address, *login]
        return f"`ironkv {found[1]} {shlex.join(added)}`" if added else found[0]

    return COMMAND.sub(complete, message)


def parse_advice(command: str) -> argparse.Namespace | None:
    """Parse the words after `ironkv`. Return None for a mere name, such as `backup` without its file."""
    with contextlib.redirect_stdout(io.StringIO()), contextlib.redirect_stderr(io.StringIO()):
        try:
            return parse(shlex.split(command))
        except SystemExit, ValueError:
            return None


def connects(command: argparse.Namespace) -> bool:
    """Return whether a parsed command needs a running cluster.

    `recover` and `restore` need one only with --rejoin.
    """
    if not getattr(command, "rejoin", True):
        return False
    name = command.program.split()[1]
    return "has_connection_options" in command and SUBCOMMANDS[name].heading is not Heading.REPAIR


def _words_for(options: argparse.Namespace, names: tuple[str, ...]) -> list[str]:
    """Return those of the named options that were on the command line, as words for another command line."""
    words = []
    for name in names:
        value = getattr(options, name, None)
        if value is True:
            words.append(f"--{name}")
        elif value is False:
            words.append(f"--no-{name}")
        elif value is not None:
            words += [f"--{name}", str(value)]
    return words
