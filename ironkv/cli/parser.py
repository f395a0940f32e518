"""The table of subcommands, and the parser of the command line."""

import argparse
import re
from collections.abc import Collection, Mapping, Sequence
from itertools import chain
from typing import Final

from ironkv import exit_status
from ironkv.cli.arguments import CommandLineParser, add_command, suggestion
from ironkv.cli.pages import installed_folder
from ironkv.cli.subcommand import Heading, Subcommand
from ironkv.hooks.registry import provided
from ironkv.system.redaction import without_secrets

_is_url = re.compile(r"(redis|valkey)s?://").match
_is_address = re.compile(r"([\w.-]+|\[[0-9A-Fa-f:.]+\]):[0-9]{1,5}").fullmatch


_OF_THE_CORE: Final = (
    Subcommand(Heading.RUN, "serve", "ironkv.cli.serve", "Run one node", parses_itself=True),
    Subcommand(
        Heading.RUN,
        "proxy",
        "ironkv.cli.proxy",
        "Give applications one address that survives the loss of any node",
    ),
    Subcommand(
        Heading.RUN,
        "cluster",
        "ironkv.cli.local.start_cluster",
        "Start, stop and check a cluster on this machine",
    ),
    Subcommand(
        Heading.RUN,
        "init",
        "ironkv.cli.production.init",
        "Create the certificates, secrets and settings of a cluster",
    ),
    Subcommand(
        Heading.RUN,
        "install",
        "ironkv.cli.production.install",
        "Set up this machine with its bundle from `ironkv init`",
    ),
    Subcommand(
        Heading.RUN,
        "config",
        "ironkv.cli.config",
        "Show or change settings, or convert a redis.conf",
        parses_itself=True,
    ),
    Subcommand(
        Heading.MANAGE,
        "status",
        "ironkv.cli.online.status",
        "Show the nodes, their roles and their replication lag",
    ),
    Subcommand(
        Heading.MANAGE, "doctor", "ironkv.cli.online.doctor", "Diagnose problems and suggest how to fix them"
    ),
    Subcommand(
        Heading.MANAGE,
        "members",
        "ironkv.cli.online.members",
        "List, add or remove nodes, or transfer leadership",
    ),
    Subcommand(Heading.MANAGE, "snapshot", "ironkv.cli.online.snapshot", "Take a snapshot now"),
    Subcommand(
        Heading.REPAIR,
        "dump",
        "ironkv.cli.offline.dump",
        "Show the keys and the log in a data directory or backup",
    ),
    Subcommand(
        Heading.REPAIR,
        "verify",
        "ironkv.cli.offline.verify",
        "Check data directories or backups, and compare them",
    ),
    Subcommand(Heading.REPAIR, "compact", "ironkv.cli.offline.compact", "Shrink a data directory"),
    Subcommand(
        Heading.REPAIR,
        "recover",
        "ironkv.cli.offline.recover",
        "Create a new cluster after a majority of the nodes is lost",
    ),
    Subcommand(
        Heading.REPAIR,
        "skip",
        "ironkv.cli.offline.skip",
        "Find and skip a log entry that crashes or hangs every node",
    ),
    Subcommand(
        Heading.REPAIR,
        "relocate",
        "ironkv.cli.offline.relocate",
        "Update a node after most or all addresses of the cluster have changed",
        parses_itself=True,
    ),
    Subcommand(Heading.SHELL, "completion", "ironkv.cli.completion", "Print a completion script for a shell"),
)
_ALL: Final[list[Subcommand]] = [*chain(_OF_THE_CORE, *provided(lambda module: module.subcommands))]
GROUPS: Final = {heading.value: [each for each in _ALL if each.heading is heading] for heading in Heading}
SUBCOMMANDS: Final = {each.name: each for group in GROUPS.values() for each in group}

DESCRIPTION: Final = "A replicated, durable key-value store that any Redis client can use."
EPILOG: Final = """\
Commands that talk to a node accept its address as HOST:PORT or redis://..., or with -h, -p and -u as \
redis-cli does. Without an address, they use the list of nodes in IRONKV_ENDPOINTS. IRONKV_USER, \
IRONKV_PASSWORD, IRONKV_CACERT, IRONKV_CERT, IRONKV_KEY and IRONKV_SNI stand in for the options of those \
names. You can instead give the folder of `ironkv init` or `ironkv cluster start` with --dir. On a machine \
that `ironkv install` has set up, root needs none of these. --json prints the result as JSON, and - in \
place of a file name means standard input or output. `ironkv COMMAND --help` describes a command.

exit status:
""" + "\n".join(f"  {status:<5}{meaning}" for status, meaning in exit_status.MEANINGS.items())


class _Program(CommandLineParser):
    """Parser of the whole program, whose help lists the subcommands under headings."""

    def format_help(self, formatter: argparse.HelpFormatter | None = None) -> str:
        formatter = formatter or self.formatter_class(prog=self.prog)
        formatter.add_text(f"usage: {self.prog} COMMAND [OPTION ...]\n  or:  {self.prog} --help | --version")
        formatter.add_text(self.description)
        for title, group in GROUPS.items():
            formatter.add_text("\n".join([f"{title}:", *(f"  {e.name:<12}{e.summary}" for e in group)]))
        if folder := installed_folder():
            formatter.add_text(f"The documentation (docs/) and the files for deployment are in\n  {folder}")
        formatter.add_text(self.epilog)
        return formatter.format_help()


def build_parser(only: Collection[str] = SUBCOMMANDS) -> CommandLineParser:
    """Return the parser of `ironkv`, with the arguments of the subcommands in `only`, by default all.

    Naming fewer subcommands avoids importing the others. The program's help still lists all of them.
    """
    parser = _Program(prog="ironkv", description=DESCRIPTION, epilog=EPILOG)
    commands = parser.add_subparsers(title="commands", metavar="COMMAND", parser_class=CommandLineParser)
    for name in only:
        module = SUBCOMMANDS[name].load()
        module.add_arguments(add_command(commands, name, SUBCOMMANDS[name].summary, module.run))
    return parser


def subparsers(parser: argparse.ArgumentParser) -> dict[str, argparse.ArgumentParser]:
    """Return the parsers of all subcommands by their names, such as `members` and `members add`."""
    found = {}
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for name, command in action.choices.items():
                found[name] = command
                found |= {f"{name} {below}": each for below, each in subparsers(command).items()}
    return found


def parse(words: Sequence[str]) -> argparse.Namespace:
    """Return the options of a command line. `options.run(options)` executes it.

    Raises SystemExit after --help, --version, or the message about wrong usage.
    """
    words = _command_first([*words])
    chosen = SUBCOMMANDS.get(words[0])
    if chosen is None:
        parser = build_parser(only=())
        if words[0].startswith("-"):
            parser.parse_args(words[:1])  # --help and --version exit here
        parser.error(f"unknown command {without_secrets(words[0])!r}{suggestion(words[0], SUBCOMMANDS)}")
    if chosen.name == "config" and words[1:2] not in (["print"], ["convert"]):
        words[1:] = _moved_to_front(words[1:], ("get", "set")) or words[1:]
    # Of the subcommands of `config`, those for a running cluster have the usual options.
    if chosen.parses_itself and words[:2] not in (["config", "get"], ["config", "set"]):
        return argparse.Namespace(program=f"ironkv {chosen.name}", run=chosen.load().run, words=words[1:])
    if words[-1] == "-h":  # without a host it asks for help, as in redis-cli
        words[-1] = "--help"
    parser = build_parser(only=[chosen.name])
    if chosen.default_action and words[1:] not in (["--help"], ["--version"]):
        actions = subparsers(subparsers(parser)[chosen.name])
        words[1:] = _moved_to_front(words[1:], actions) or [chosen.default_action, *words[1:]]
    commands = subparsers(parser)
    if chosen.name == "proxy":
        words = _with_joined_bind(words)
    return parser.parse_words(_with_url_option(_with_bare_directories(words, commands), commands))


def _with_joined_bind(words: list[str]) -> list[str]:
    """Rewrite `--bind 127.0.0.1 -::1`, as in redis.conf, to one word.

    The addresses end at the next option, or at the address of a node, which has a port. argparse would take
    the second address for a node, or for an option.
    """
    joined: list[str] = []
    for word in words:
        last = joined[-1] if joined else ""
        is_host = not (word.startswith("--") or word == "-h" or _is_url(word) or _is_address(word))
        if is_host and last == "--bind":
            joined[-1] = f"--bind={word}"
        elif is_host and last.startswith("--bind="):
            joined[-1] = f"{last} {word}"
        else:
            joined.append(word)
    return joined


def _with_bare_directories(words: list[str], commands: Mapping[str, argparse.ArgumentParser]) -> list[str]:
    """Rewrite `--dir DIR` to `DIR` for a subcommand whose first argument is a data directory."""
    if not any(action.dest in ("directory", "directories") for action in commands[words[0]]._actions):
        return words
    directories = []
    others = []
    rest = iter(words[1:])
    for word in rest:
        if word == "--dir":
            directories.append(next(rest, ""))
        elif word.startswith("--dir="):
            directories.append(word.removeprefix("--dir="))
        else:
            others.append(word)
    return [words[0], *directories, *others]


def _with_url_option(words: list[str], commands: Mapping[str, argparse.ArgumentParser]) -> list[str]:
    """Rewrite a bare `HOST:PORT` or `redis://...` to the option --url, if the subcommand has that option.

    For example, `members db:7000 remove n3` becomes `members --url=redis://db:7000 remove n3`. argparse
    cannot do this by itself, because the address may come before, between or after the positional arguments.
    """
    actions = [action for command in commands.values() for action in command._actions]
    with_value = {flag for action in actions if action.nargs != 0 for flag in action.option_strings}
    if "--url" not in with_value:
        return words
    bare = [
        index
        for index, word in enumerate(words)
        if not word.startswith("-") and (index == 0 or words[index - 1] not in with_value)
    ]
    names = [words[index] for index in bare]
    chosen = SUBCOMMANDS[names[0]]
    if chosen.names_other_server or "add" in names[1:3]:  # their own argument is an address
        return words
    flags = {word.partition("=")[0] for word in words}
    needs_word = chosen.needs_word or not flags.isdisjoint(chosen.word_options)
    for index in bare:
        word = words[index]
        if "--" in words[:index]:
            break
        if "set" in names and words[index - 1].lower().endswith("requirepass"):  # it is the password
            continue
        if _is_url(word):
            return [*words[:index], f"--url={word}", *words[index + 1 :]]
        if _is_address(word) and not (needs_word and len(names) < 3):
            return [*words[:index], f"--url=redis://{word}", *words[index + 1 :]]
    return words


def _command_first(words: list[str]) -> list[str]:
    """Move the subcommand to the front: users of redis-cli write `ironkv -p 7000 status`."""
    if words[:1] in ([], ["help"]):
        return [*words[1:], "--help"]
    return (words[0].startswith("-") and _moved_to_front(words, SUBCOMMANDS)) or words


def _moved_to_front(words: list[str], names: Collection[str]) -> list[str]:
    """Move the first word that is in `names` to the front. Return an empty list if there is no such word."""
    for index, word in enumerate(words):
        is_value = index > 0 and re.fullmatch("-[ahpu]|--(host|user|pass(word)?)", words[index - 1])
        if word in names and not is_value:
            return [word, *words[:index], *words[index + 1 :]]
    return []
