"""The package never takes a file that it cannot examine for a missing one."""

import re
from pathlib import Path

import pytest

PACKAGE = Path(__file__).resolve().parents[1] / "ironkv"
HARMLESS = {"cli/pages.py", "system/process_info.py", "version.py"}
"""Files that only look for parts of the installation or the system, which may be hidden."""


@pytest.mark.lint
def test_the_package_uses_no_query_of_pathlib_that_hides_errors():
    found = {
        str(path.relative_to(PACKAGE))
        for path in PACKAGE.rglob("*.py")
        if re.search(r"\.(exists|is_file|is_dir)\(\)", path.read_text())
    }
    assert found == HARMLESS, "use ironkv.system.file_status"
