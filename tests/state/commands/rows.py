"""All rows of the command table, for checks of each."""

from collections.abc import Callable

from ironkv.state.commands.table import Command, commands


def rows() -> list[Command]:
    return [row for top in commands() for row in (top, *top.subcommands.values())]


def check_each(check: Callable[[Command], None]) -> None:
    """Run a check for each row. A test for each would need much more time than the check.

    If a check fails, its error names the row.
    """
    for row in rows():
        try:
            check(row)
        except AssertionError as error:
            error.add_note(f"command: {row.name}")
            raise
