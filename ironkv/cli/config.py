"""`ironkv config`: shows the settings with which a node would start, and converts a redis.conf to TOML.

`online.settings` has the subcommands for a running cluster.
"""

import argparse
import json
import os
import textwrap
from collections.abc import Sequence

import msgspec
import tomlkit

from ironkv.cli import arguments, output
from ironkv.cli.failure import Refused
from ironkv.cli.online import settings as running
from ironkv.config.settings import ConfigError, Settings
from ironkv.config.sources import load, load_here
from ironkv.config.validation import DEFAULT, SECRETS, keys, nest
from ironkv.system.file_status import exists


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = parser.add_subparsers(
        title="commands", metavar="COMMAND", required=True, parser_class=arguments.CommandLineParser
    )
    running.add_commands(commands)
    shown = arguments.add_command(
        commands, "print", "Show the settings with which a node would start, and their sources"
    )
    shown.epilog = (
        "This command takes the same arguments and environment variables as `ironkv serve`, but does not "
        "start a node. Passwords are hidden. The exit status is 64 if a setting is invalid."
    )
    shown.add_argument(
        "file",
        nargs="?",
        metavar="FILE",
        help="a redis.conf or a TOML file, followed by any flags of `ironkv serve`",
    )
    arguments.add_json(shown)
    converted = arguments.add_command(
        commands, "convert", "Write the settings of a redis.conf as TOML", _convert
    )
    converted.add_argument(
        "file", type=arguments.path, metavar="FILE", help="redis.conf; - for standard input"
    )
    converted.add_argument(
        "target",
        nargs="?",
        type=arguments.path_or_stream,
        metavar="TOML",
        help="file to create (default: standard output)",
    )
    converted.add_argument("--force", action="store_true", help="overwrite the TOML file if it exists")


def run(options: argparse.Namespace) -> int:
    words: list[str] = options.words
    parser = arguments.CommandLineParser(options.program, "Show or change settings, or convert a redis.conf.")
    add_arguments(parser)
    try:
        if words[:1] == ["print"] and not {"--help", "-h", "--version"} & {*words}:
            return _print([word for word in words[1:] if word != "--json"], as_json="--json" in words)
        parsed = parser.parse_words(words or ["--help"])
        return int(parsed.run(parsed))
    except ConfigError as error:
        return error.report(options.program)


def _print(words: Sequence[str], *, as_json: bool) -> int:
    settings = load_here(words, os.environ)
    for remark in settings.remarks:
        output.warn(remark)
    values = {key: msgspec.to_builtins(settings.value(key)) for key in keys(Settings)}
    values |= {key: "***" for key in SECRETS if values[key]}
    found = {key: {"value": values[key], "source": settings.sources.get(key, DEFAULT)} for key in values}
    if as_json:
        output.as_json({"settings": found, "ignored": settings.ignored})
        return 0
    for key, each in found.items():
        print(f"{f'{key} = {json.dumps(values[key])}':<59} # {each['source']}")
    print(_ignored(settings), end="")
    return 0


def _convert(options: argparse.Namespace) -> int:
    settings = load([f"--config={options.file}"], {})
    given = nest({key: msgspec.to_builtins(settings.value(key)) for key in settings.sources})
    if "nodes" in given.get("cluster", {}):  # TOML has no null
        members = given["cluster"]["nodes"]
        given["cluster"]["nodes"] = [{k: v for k, v in each.items() if v is not None} for each in members]
    text = tomlkit.dumps(given) + _ignored(settings)
    if options.target is None:
        print(text, end="")
        return 0
    if exists(options.target) and not options.force:
        raise Refused(f"{options.target} exists; --force overwrites it")
    options.target.write_text(text, encoding="utf-8")
    return 0


def _ignored(settings: Settings) -> str:
    """Return a comment that lists the directives without an effect; empty if there are none."""
    if not settings.ignored:
        return ""
    lines = textwrap.wrap(" ".join(settings.ignored), 100, break_on_hyphens=False)
    return "\n# These directives have no effect in IronKV:\n" + "".join(f"#   {line}\n" for line in lines)
