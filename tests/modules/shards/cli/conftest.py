"""The fixtures of the tests of the command line."""

from tests.cli.conftest import builder

__all__ = ["builder"]
