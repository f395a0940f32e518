"""The previous version and this one agree about each name in an ACL rule that a leader may log."""

import json
import subprocess
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path

import pytest

from ironkv.state.commands.acl.rules import level_of
from ironkv.testing import surroundings
from tests.upgrade import PREVIOUS_COMMIT, PREVIOUS_LEVEL, environment_of

ACCEPTED = """
import contextlib, json, sys
import ironkv.state.commands.registry
from ironkv.errors import CommandError
from ironkv.state.commands.acl.names import ABSENT
from ironkv.state.commands.acl.rules import changed
from ironkv.state.commands.table import CATEGORIES, every
from ironkv.state.tables.users import User

names = [row.lower_name for each in every() for row in (each, *each.subcommands.values())]
names += [*("@" + each for each in CATEGORIES), *map(bytes.decode, ABSENT)]
accepted = []
for rule in [*sys.argv[2:], *("-" + name for name in names)]:
    with contextlib.suppress(CommandError):
        changed(User(b"u"), [rule.encode()], int(sys.argv[1]))
        accepted.append(rule)
print(json.dumps(accepted))
"""
"""Program that prints which rules a version accepts at a level, of its own names and of the given rules."""


@pytest.mark.system
def test_a_rule_that_the_previous_version_refuses_is_not_logged(tmp_path: Path) -> None:
    level = PREVIOUS_LEVEL

    def accepted(environment: Mapping[str, str], rules: Iterable[str] = ()) -> set[str]:
        command = [sys.executable, "-c", ACCEPTED, str(level), *rules]
        return {*json.loads(subprocess.check_output(command, cwd=tmp_path, env=environment))}

    present = surroundings()
    by_earlier = accepted({**present, **environment_of(PREVIOUS_COMMIT, tmp_path)}, accepted(present))
    logged = {rule for rule in accepted(present, by_earlier) if level_of([rule.encode()]) <= level}
    assert logged == by_earlier, "a new row needs `level=`, and a removed one belongs in ABSENT"
