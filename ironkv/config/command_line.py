"""Parses the arguments of `ironkv serve`, as redis-server does: `[FILE] [--DIRECTIVE VALUE…]…`.

argparse cannot parse them, because a flag may have several values, and a value may begin with a dash, as in
`--bind 127.0.0.1 -::1`.
"""

import argparse
import re
from collections.abc import Sequence
from typing import Final

from ironkv.config import redis_conf
from ironkv.config.redis_conf import Directive
from ironkv.config.settings import ConfigError
from ironkv.resp.inline import split_words
from ironkv.resp.quoting import decode_text
from ironkv.system.redaction import without_secrets

_COMMON_FLAGS: Final = (
    ("--port", "PORT", "client port (default: 6379); 0 means a free port, or no port with --unixsocket"),
    (
        "--bind",
        "ADDRESS",
        "one or more addresses of the client port and the cluster port (default: 127.0.0.1)",
    ),
    ("--unixsocket", "FILE", "also listen on a Unix socket"),
    ("--dir", "DIR", "directory for this node's data (default: data/ID)"),
    ("--requirepass", "PASSWORD", "password of the default user"),
    ("--maxmemory", "SIZE", "memory limit, such as 1gb"),
    ("--loglevel", "LEVEL", "debug, verbose, notice, warning or nothing (default: notice)"),
    ("--logfile", "FILE", "append the log to a file instead of standard error"),
    ("--pidfile", "FILE", "keep the process id in a file"),
    ("--node-id", "ID", "this node's id in cluster.nodes (default: node1)"),
    ("--cluster-port", "PORT", "port for the other nodes (default: 6380)"),
    ("--join", "HOST:PORT", "join the running cluster that has a node at this client address"),
    ("--recover-snapshot", "INDEX", "load the older snapshot with this log index instead of the newest"),
    ("--override", "'NAME VALUE'", "use this value instead of the cluster's, such as 'maxclients 1000'"),
    ("--config", "FILE", "the settings file; unlike FILE, this may come after other flags"),
)
_SECRET_FLAGS: Final = ("requirepass", "masterauth", "primaryauth", "secret", "token", "-pass")
"""Endings of the flags whose value is a secret."""
_MAY_CONTAIN_FLAGS: Final = ("requirepass", "server.requirepass", "node.start_command")
"""Flags whose value may contain text such as ` --port`, which is not taken for another flag.

For a password that is safe: even if the user meant a second flag, the node still requires a password.
"""
_has_values = re.compile(r"\s*--[^\s=]+\s").match
_has_further_flag = re.compile(r"\s--[A-Za-z]").search


def describe(parser: argparse.ArgumentParser) -> None:
    """Add the most common arguments to a parser, for --help, the reference and completion."""
    parser.usage = "%(prog)s [FILE] [--DIRECTIVE VALUE ...]"
    parser.description = (
        "Run one node in the foreground, with the arguments of redis-server. Without --cluster, --join or "
        "cluster.enabled, it is a standalone durable server."
    )
    parser.epilog = (
        "Every other directive of redis.conf is a flag, too, and so is every setting: `--raft.priority 1`. "
        "Flags override the environment (IRONKV_SECTION_KEY), which overrides the file. "
        "`ironkv config print` with the same arguments shows the result."
    )
    parser.add_argument(
        "file", nargs="?", metavar="FILE", help="redis.conf or TOML file; - for standard input"
    )
    for flag, metavar, text in _COMMON_FLAGS:
        parser.add_argument(flag, metavar=metavar, help=text)
    parser.add_argument(
        "--cluster",
        action="store_true",
        help="run as a node of a cluster. Without a settings file, the cluster consists of node1, node2 and "
        "node3 on this machine. In a directory made by `ironkv cluster start`, the node uses the settings "
        "and the secret of that cluster",
    )


def _wants_secret(word: str) -> bool:
    """Return whether `word` is a flag such as `--requirepass`, after which the next argument is a secret."""
    return word.startswith("--") and "=" not in word and word.lower().endswith(_SECRET_FLAGS)


def _has_several_flags(argument: str) -> bool:
    """Return whether a single argument contains several flags, such as `"--appendonly=yes --requirepass x"`.

    The result is False if the first flag takes a secret, because the rest may be part of that secret.
    """
    flag = argument.lstrip().partition("=")[0]
    is_whole = _wants_secret(flag) or flag[2:] in _MAY_CONTAIN_FLAGS
    return flag.startswith("--") and not is_whole and bool(_has_further_flag(argument))


def _split(argv: Sequence[str]) -> list[str]:
    """Split each argument that contains both a flag and its values, such as `"--maxmemory 128mb"`.

    Docker Compose files often have such arguments, and redis-server reads them like a line of redis.conf.
    Raises ConfigError for unbalanced quotes.
    """
    found: list[str] = []
    for argument in argv:
        is_secret = bool(found) and _wants_secret(found[-1])
        if is_secret or not (_has_values(argument) or _has_several_flags(argument)):
            found.append(argument)
            continue
        words = split_words(argument.strip().encode("utf-8", "surrogateescape"))
        if words is None:
            raise ConfigError(f"{argument.split()[0]}: unbalanced quotes")
        found += map(decode_text, words)
    return found


def parse_arguments(argv: Sequence[str]) -> tuple[str, list[Directive]]:
    """Return the name of the settings file ("" if there is none) and the flags.

    Raises ConfigError. The message never repeats a flag's value, which may be a password.
    """
    files: list[str] = []
    flags: list[Directive] = []
    for word in _split(argv):
        if flags and not flags[-1].words and _wants_secret(flags[-1].source):
            flags[-1] = flags[-1]._replace(words=(word,))  # a password may begin with dashes
        elif word.startswith("--"):
            name, equals, value = word[2:].partition("=")
            flags.append(Directive(name.lower(), (value,) if equals else ()))
        elif flags:
            flags[-1] = flags[-1]._replace(words=(*flags[-1].words, word))
        elif word.startswith("-") and word != "-":
            raise ConfigError(f"{word[:2]}: no such flag; see --help")
        else:
            files.append(word)
    found: list[Directive] = []
    for flag in flags:
        # The further flag may be --requirepass, and the node would start without a password.
        if flag.name not in _MAY_CONTAIN_FLAGS and any(map(_has_further_flag, flag.words)):
            source = without_secrets(flag.source)
            raise ConfigError(f"{source}: the value contains another flag; pass each flag separately")
        if flag.name == "include":
            redis_conf.include(flag, found)
        elif flag.name != "config":
            found.append(flag)
        elif flag.words:
            files += flag.words
        else:
            raise ConfigError("--config: needs a file name")
    if len(files) > 1:
        raise ConfigError("only one settings file may be given; see --help")
    return "".join(files), found
