"""A new section of these guides needs a test in this folder."""

from itertools import takewhile
from pathlib import Path

import pytest

from tests.guides.sections import sections_of
from tests.support import archived_shop

WITHOUT_COMMANDS = {
    "Copy a cluster",
    "Read the report",
    "Job queues",
    "Keep a standby in another region",
    "Read from a standby",
    "Users from a file",
    "Renew certificates and rotate secrets",
    "A connection fails",
    "An internal error",
    "Host names and DNS",
    "Change an address in the production setup",
}
"""Sections that only explain or introduce, or whose tests take their commands from other sections."""
RULES = {"Changes of users", "What an undo can change"}
"""From these headings on, a page has rules and no procedures."""


@pytest.mark.parametrize("page", ["repair.md", "undo.md", "members.md", "security.md"])
def test_each_section_is_named_by_a_test(page: str) -> None:
    this = Path(__file__)
    files = [*this.parent.glob("*.py"), Path(archived_shop.__file__)]
    code = "".join(file.read_text() for file in files if file != this)
    guide = takewhile(lambda heading: heading not in RULES, sections_of(page))
    assert {heading for heading in guide if f'"{heading}"' not in code} <= WITHOUT_COMMANDS
