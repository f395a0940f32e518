"""Generated requests for a command, some of which have a long string in place of an argument."""

from collections.abc import Iterator
from typing import Final

from ironkv.state.commands.table import Args, Command
from tests.rows.data import Data
from tests.rows.requests import Requests

NAME_BYTES: Final = 1_024
"""Length of a long name. An image repeats that of a consumer for each of its pending entries."""


def hostile(row: Command, data: Data, drawn: int) -> Iterator[Args]:
    """Yield generated requests, and a short one with a long string in place of each argument."""
    requests = Requests(row, data, 0)
    short = [args for args in requests.ordinary() if len(args) < 12]
    yield from short
    yield from requests.drawn(drawn)
    for args in short[:1]:
        for at in range(row.name.count("|") + 1, len(args)):
            yield [*args[:at], b"n" * NAME_BYTES, *args[at + 1 :]]
