"""This version applies many forms of each write as the recording version did.

If this fails, a handler gives another reply or another state than before. Old logs would then rebuild other
data, so the change needs a new feature level (design/recipes.md#add-a-command).
"""

import json
from pathlib import Path

import pytest

from tests.stability import unpack, versions_of
from tests.stability.results import results_of

pytestmark = pytest.mark.system


@pytest.mark.extended
@pytest.mark.parametrize("version", versions_of("forms"))
def test_each_entry_gives_the_same_replies_and_digest(version: str, tmp_path: Path) -> None:
    folder = unpack("forms", version, tmp_path)
    expected = json.loads((folder / "forms.results").read_text())
    for (items, result), before in zip(results_of(folder / "forms"), expected, strict=True):
        assert result == before, f"{items!r:.500}"


def test_every_version_has_its_forms() -> None:
    """0.10.0 has the feature level of 1.0.0rc1."""
    assert set(versions_of("forms")) >= set(versions_of("logs", since="0.4")) - {"0.10.0"}
