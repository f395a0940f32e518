"""Checks that all bugs can still be planted.

Otherwise only a run of `./tools/mutate` would show a stale bug.
"""

import pytest
from lupa import lua51

from tests.mutation.__main__ import planted
from tests.mutation.plant import ROOT, Plant, all_plants

pytestmark = pytest.mark.lint


@pytest.mark.parametrize("plant", all_plants(), ids=lambda plant: plant.name)
def test_every_bug_can_be_planted(plant: Plant) -> None:
    text = planted(plant)[plant.file]
    if plant.file.endswith(".lua"):
        lua51.LuaRuntime().compile(text)
    else:
        compile(text, plant.file, "exec")
    assert text != (ROOT / "ironkv" / plant.file).read_text()
