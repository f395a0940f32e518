"""The shell examples of the README and of the first pages, run in a new folder as a reader runs them.

Each command must succeed, unless the page shows a line of its output that begins with `!` or `✗`. Replies of
redis-cli and of Python programs must be those on the page, except for times.

A comment `<!-- not run here: … -->` before a block names what covers it instead. A block of Python that
begins with a file name in a comment is saved under that name. A page that installs packages runs only at
night, in a new virtual environment, with the newest releases of these packages.

Each page must work alone, and also behind the pages before it, whose folder and keys it then finds.
"""

import contextlib
import re
from pathlib import Path
from xml.etree import ElementTree

import pytest

from ironkv.cli.local.ports import PROXY_ABOVE
from tests.support.page_examples import PAGES, ROOT, SEARCH, Terminal, examples, text_of
from tests.support.ports import port_for_a_cluster
from tools.docs import recording

GUIDES = ["docs/json-and-bloom.md", SEARCH, "docs/change-feed.md"]
"""Guides whose examples need only a server. Readers try them on the cluster of the tutorial."""


def installs_packages(page: str) -> bool:
    return any("pip install" in command for command, _ in examples(text_of(page)))


@pytest.mark.system
@pytest.mark.parametrize(
    "page",
    [pytest.param(page, marks=pytest.mark.nightly) if installs_packages(page) else page for page in PAGES],
)
def test_examples_work_as_shown(page: str, tmp_path: Path) -> None:
    with contextlib.closing(Terminal(tmp_path)) as terminal:
        if installs_packages(page):
            terminal.enter_new_environment()
        terminal.follow_page(page, port_for_a_cluster())


@pytest.mark.system
@pytest.mark.parametrize("with_packages", [False, pytest.param(True, marks=pytest.mark.nightly)])
def test_examples_work_in_a_readers_order_on_one_cluster(with_packages: bool, tmp_path: Path) -> None:
    port = port_for_a_cluster()
    with contextlib.closing(Terminal(tmp_path)) as terminal:
        if with_packages:
            terminal.enter_new_environment()
            assert terminal.run("pip install pytest redis").returncode == 0
        for page in PAGES:
            if with_packages or not installs_packages(page):
                terminal.follow_page(page, port)
        assert terminal.run("ironkv cluster start --dir demo").returncode == 0
        for page in GUIDES:
            text = re.sub("(?m)^    ", "", text_of(page))  # blocks within a numbered list
            terminal.follow(text.replace("redis-cli ", f"redis-cli -p {port + PROXY_ABOVE} "))


def test_recording_shows_the_commands_of_the_readme() -> None:
    picture = ElementTree.parse(recording.PICTURE)
    rows = ["".join(row.itertext()) for row in picture.iterfind("{*}text")]
    _, recorded, _ = recording.split_commands((ROOT / "README.md").read_text())
    assert recording.commands_in("\n".join(rows)) == recorded, "run python -m tools.docs.recording"
