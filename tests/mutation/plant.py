"""A planted bug, and the search for all of them. Each is a likely mistake, or was found in another system."""

from importlib import import_module
from pathlib import Path
from typing import Final, NamedTuple

ROOT: Final = Path(__file__).resolve().parents[2]

STORIES: Final = "stories"
CORE: Final = "core"
WHOLE: Final = "whole"
SHARDS: Final = "shards"
RAFT: Final = (STORIES, CORE, WHOLE)


class Plant(NamedTuple):
    """A bug: replaces `old`, which occurs once in ironkv/`file`, by `new`. The `suites` run in this order."""

    name: str
    file: str
    old: str
    new: str
    suites: tuple[str, ...] = RAFT
    also: tuple[tuple[str, str, str], ...] = ()
    """Further (file, old, new), for a bug that two places prevent."""


def all_plants() -> list[Plant]:
    """Return the `PLANTS` of every file `plants*.py` below `tests/`."""
    files = sorted(path.relative_to(ROOT) for path in ROOT.glob("tests/**/plants*.py"))
    return [plant for file in files for plant in import_module(".".join(file.with_suffix("").parts)).PLANTS]
