"""`ironkv completion`: prints a script that completes the subcommands and their options in a shell."""

import argparse

import shtab

from ironkv.cli import arguments
from ironkv.cli.parser import build_parser, subparsers

EPILOG = """\
examples:
  ironkv completion bash > ~/.local/share/bash-completion/completions/ironkv
  ironkv completion zsh > "${fpath[1]}/_ironkv"
  ironkv completion fish > ~/.config/fish/completions/ironkv.fish

The script does not start Python, so completion is immediate. Generate it again after an upgrade."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.epilog = EPILOG
    parser.add_argument("shell", choices=("bash", "zsh", "fish"), help="the shell that will read the script")


def run(options: argparse.Namespace) -> int:
    parser = build_parser()
    for action in (action for each in subparsers(parser).values() for action in each._actions):
        if action.metavar == "DIR":
            action.complete = shtab.DIRECTORY  # type: ignore[attr-defined]
        elif action.metavar == "FILE" or action.type is arguments.path:
            action.complete = shtab.FILE  # type: ignore[attr-defined]
    print(shtab.complete(parser, options.shell))
    return 0
