"""Upgrades from the previous minor version, with the real code of that version.

    test_data_directories   the present code reads directories of the previous and the oldest version
    test_refusals           it refuses data that is older, or that it would replay with another result
    test_acl_names          both versions agree about each ACL rule that a leader logs
    test_rolling_upgrade    the nodes of a running cluster are upgraded one by one (nightly)
    test_remedy             data of version 0.3.0 loads once it has passed through 0.4.0 (nightly)
    record                  writes those directories; it runs with the previous version's package

After a release, name it below, adapt the imports of `record`, and run `python -m tests.upgrade`. Never record
the directories again to make a test pass: users have such directories, too.
"""

from pathlib import Path
from typing import Final

import pytest

from bench import history

PREVIOUS_VERSION: Final = "0.5.0"
PREVIOUS_COMMIT: Final = "6f965c6c8e7e96839279b77a9acfaded9958b89f"
PREVIOUS_LEVEL: Final = 5
"""Highest feature level of the previous version."""
RECORDING: Final = Path(__file__).with_name(f"written-by-{PREVIOUS_VERSION}.tar.xz")
"""Data directories, each with the file `NAME.digests` beside it: the digest after each entry, one a line."""
OLDEST_COMMIT: Final = "d9c51fb9ec7a210aecf97f7fa6fb5d61969d1fc0"
"""Version 0.4.0, the oldest one that is supported."""
OLDEST_RECORDING: Final = Path(__file__).with_name("written-by-0.4.0.tar.xz")
UNSUPPORTED_COMMIT: Final = "210437b29aadadab2c1866e61140d6fa184edac9"
"""Version 0.3.0, whose data is refused until it has passed through version 0.4.0."""
UNSUPPORTED_RECORDING: Final = Path(__file__).with_name("written-by-0.3.0.tar.xz")


def environment_of(commit: str, parent: Path) -> dict[str, str]:
    """Return the environment in which a node runs the code of a commit, or skip the test without it."""
    if not history.extract(commit, parent / commit):
        pytest.skip(f"this tree lacks the commit {commit} (git fetch --unshallow)")
    return {"PYTHONPATH": str(parent / commit)}
