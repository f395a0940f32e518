"""`ironkv serve`: the same as the program `ironkv-server`."""

import argparse

from ironkv.__main__ import serve
from ironkv.config.command_line import describe


def add_arguments(parser: argparse.ArgumentParser) -> None:
    describe(parser)


def run(options: argparse.Namespace) -> int:
    return serve(options.words, options.program)
