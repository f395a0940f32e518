"""`ironkv serve`: the same as the program `ironkv-server`."""

from __future__ import annotations

import argparse
import sys

from ironkv import __main__ as server
from ironkv.config import settings


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Describe the server's own flags, for the reference and for completion."""
    own = settings._parser()
    parser.description, parser.epilog = own.description, own.epilog
    parser._add_container_actions(own)


def run(options: argparse.Namespace) -> int:
    sys.argv[1:] = options.words
    server.main()
    return 0
