"""Sections of the guides, whose commands a test runs as an operator would.

    section = Section("offline-tools.md", "Shrink a data directory", cluster.directory)
    section.run("ironkv compact", {"DIR": "data/node1"})

A test names a command by its beginning, and gives its own values for the page's examples. The rest comes from
the page, so the test fails if the page shows a command that does not work.
"""

import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator, Mapping
from pathlib import Path

from ironkv.testing import surroundings

GUIDES = Path(__file__).resolve().parents[2] / "docs"
SHARDS = "../ironkv/modules/shards/README.md"
_CODE = re.compile(r"^ *```(\w*)\n(.*?)^ *```|`([^`]+)`", re.MULTILINE | re.DOTALL)

Values = Mapping[str, object]
"""Text of the page, and what takes its place: `{"DIR": node.data_dir}`."""


def sections_of(page: str) -> dict[str, str]:
    """Return the text below each heading of a guide, up to the next heading of any level."""
    _, *parts = re.split(r"(?m)^##+ (.*)\n", (GUIDES / page).read_text())
    return dict(zip(parts[::2], parts[1::2], strict=True))


def commands_in(text: str) -> Iterator[str]:
    """Yield the commands of the code blocks, and all code within sentences, in the order of the text."""
    for language, block, inline in _CODE.findall(text):
        lines = [" ".join(line.split()) for line in block.replace("\\\n", "").splitlines()]
        if inline:
            yield " ".join(inline.split())
        elif language == "bash":
            yield from lines
        else:
            yield from (line[2:] for line in lines if line.startswith(("$ ", "> ")))


def command_of(page: str, heading: str, beginning: str) -> str:
    """Return the first command below a heading that has this beginning."""
    found = [each for each in commands_in(sections_of(page)[heading]) if each.startswith(beginning)]
    assert found, f"the section has no command that begins with {beginning!r}"
    return found[0]


def blocks_of(page: str, heading: str) -> list[str]:
    """Return the code blocks below a heading. Of a console session, only the commands are returned."""
    blocks = []
    for language, block, _ in _CODE.findall(sections_of(page)[heading]):
        if language == "console":
            blocks.append("".join(f"{command}\n" for command in commands_in(f"```console\n{block}```")))
        elif block:
            blocks.append(textwrap.dedent(block))
    return blocks


def filled(text: str, values: Values | None) -> str:
    """Replace whole words and phrases, all at once. Each of them must occur."""
    if not values:
        return text
    longest_first = "|".join(map(re.escape, sorted(values, key=len, reverse=True)))
    pattern = re.compile(rf"(?<!\w)(?:{longest_first})(?!\w)")
    assert {*pattern.findall(text)} == {*values}, f"{text!r} lacks some of {[*values]}"
    return pattern.sub(lambda found: str(values[found[0]]), text)


def shell(command: str, folder: Path, *, status: int = 0, typed: str = "") -> str:
    """Run a command line in `folder`, and check its exit status. Return its output, then its errors.

    The guides' `$DATA` is `data`, where a test cluster has its data directories.
    """
    environment = {
        **surroundings(),
        "DATA": "data",
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
    }
    done = subprocess.run(
        ["bash", "-o", "pipefail", "-c", command], cwd=folder, env=environment, input=typed,
        capture_output=True, text=True, errors="replace", timeout=300, check=False,
    )  # fmt: skip
    output = done.stdout + done.stderr
    assert done.returncode == status, f"$ {command}\n{output}"
    return output


class Section:
    """The text below one heading of a guide. Its commands run in `folder`."""

    def __init__(self, page: str, heading: str, folder: Path) -> None:
        self.text = sections_of(page)[heading]
        self._page = page
        self._heading = heading
        self._folder = folder

    def command(self, beginning: str, values: Values | None = None) -> str:
        """Return the first command that has this beginning, with `values` in place of the page's examples."""
        return filled(command_of(self._page, self._heading, beginning), values)

    def run(
        self,
        beginning: str,
        values: Values | None = None,
        *,
        options: str = "",
        status: int = 0,
        typed: str = "",
    ) -> str:
        """Run a `command` with `shell`. `options` are those that the page leaves out, such as the port."""
        return shell(f"{self.command(beginning, values)} {options}", self._folder, status=status, typed=typed)

    def block(self, language: str, values: Values | None = None) -> str:
        """Return the first code block in this language, such as a settings file."""
        return filled(next(block for kind, block, _ in _CODE.findall(self.text) if kind == language), values)
