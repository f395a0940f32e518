"""No command, setting, option, exit status or metric of an earlier 1.x has disappeared.

The names come from the generated pages of the reference, which `tests/test_documentation.py` keeps current.
`python -m tests.stability.test_names` adds the names of this version to `names.txt`. It removes none.
"""

import re
from collections.abc import Iterator
from typing import Final

import pytest

from tests.stability import FOLDER

pytestmark = pytest.mark.lint

RECORDED: Final = FOLDER / "names.txt"
REFERENCE: Final = FOLDER.parents[1] / "docs"
WITHOUT_PROMISE: Final = re.compile(
    r"command (FT\.|SHARDS)|setting (search\.|cluster\.sharded)|metric ironkv_(search|shard)_"
    r"|ironkv shards|.* --(shards|rejoin|unsharded)$|command (IRONKV|RAFT JOIN|RAFT CHALLENGE)"
)
"""Names of the experimental features, and the commands that IronKV's programs send to each other."""


def _found(page: str, pattern: str) -> list[str]:
    return re.findall(pattern, (REFERENCE / page).read_text(), re.MULTILINE)


def _command_line() -> Iterator[str]:
    """Yield each subcommand, and each option behind its subcommand or its section of common options."""
    for section in re.split(r"(?m)^#+ ", (REFERENCE / "command-line.md").read_text()):
        heading = section.partition("\n")[0]
        if heading.startswith("ironkv "):
            yield heading
        for options in re.findall(r"(?m)^\| `(-[^`]*)`", section):
            yield from (f"{heading} {option}" for option in re.findall(r"(?:^| )(--?\w[\w-]*)", options))


def current_names() -> set[str]:
    commands = _found("commands.md", r"^\| ([^|`]+?) (?:`.*` )?\| (?:done|differs|IronKV's own) \|")
    names = {f"command {name}" for name in commands}
    names.update(f"setting {name}" for name in _found("settings.md", r"^### `(\S+)`"))
    for row in _found("metrics.md", r"^\| (`ironkv_\w+` \| \w+ \|[^|]*)\|"):
        names.add(" ".join(["metric", *re.findall(r"\w+", row)]))  # with the type and the labels
    names.update(_command_line())
    names.update(f"exit status {number}" for number in _found("command-line.md", r"^\| (\d+) \|"))
    return {name for name in names if not WITHOUT_PROMISE.match(name)}


def test_every_recorded_name_still_exists() -> None:
    assert not set(RECORDED.read_text().splitlines()) - current_names()


if __name__ == "__main__":
    all_names = current_names().union(RECORDED.read_text().splitlines())
    RECORDED.write_text("".join(f"{name}\n" for name in sorted(all_names)))
