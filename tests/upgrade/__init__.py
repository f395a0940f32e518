"""Upgrades from the previous minor version, with the real code of that version.

    test_data_directories   the present code reads directories that the previous version wrote
    test_rolling_upgrade    the nodes of a running cluster are upgraded one by one (nightly)
    record                  writes those directories; it runs with the previous version's package

After a release, name it below, adapt the imports of `record`, and run `python -m tests.upgrade`. Never record
the directories again to make a test pass: users have such directories, too.
"""

from pathlib import Path
from typing import Final

PREVIOUS_VERSION: Final = "0.3.0"
PREVIOUS_COMMIT: Final = "210437b29aadadab2c1866e61140d6fa184edac9"
PREVIOUS_LEVEL: Final = 3
"""Highest feature level of the previous version."""
RECORDING: Final = Path(__file__).with_name(f"written-by-{PREVIOUS_VERSION}.tar.xz")
"""Data directories, each with the file `NAME.digests` beside it: the digest after each entry, one a line."""
