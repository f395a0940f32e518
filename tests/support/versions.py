"""Two versions of IronKV in one process: the next one has one more command, `MARK`, at the next level.

Each node runs `as_version` of its own level. Outside of that, the process runs the present version.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Final

from ironkv.state.commands.strings.strings import append
from ironkv.state.commands.table import ONE_KEY, TABLE, Command, Route
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.tables import feature_level

OLD: Final = feature_level.LEVEL
NEW: Final = OLD + 1
NAME: Final = b"MARK"
MARK: Final = Command(
    "MARK",
    3,
    Route.WRITE,
    "write fast denyoom @string",
    append,
    keys=ONE_KEY,
    level=NEW,
)


def new_machine() -> StateMachine:
    """Return an empty state machine that applies writes at once, as after the first item of a real log."""
    machine = StateMachine()
    machine.keyspace.feature_level = feature_level.LEVEL
    return machine


def as_version(level: int) -> AbstractContextManager[None]:
    """Run the version that supports `level`."""
    return nullcontext() if level == feature_level.LEVEL == OLD else _as_other_version(level)


@contextmanager
def _as_other_version(level: int) -> Iterator[None]:
    before = feature_level.LEVEL
    knew = NAME in TABLE
    _become(level, knows=level >= NEW)
    try:
        yield
    finally:
        _become(before, knows=knew)


def _become(level: int, *, knows: bool) -> None:
    feature_level.LEVEL = level
    if knows:
        TABLE[NAME] = MARK
    else:
        TABLE.pop(NAME, None)
