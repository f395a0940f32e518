"""Checks that all bugs can still be planted.

Otherwise only a run of `./tools/mutate` would show a stale bug.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.mutation.__main__ import ROOT, planted
from tests.mutation.plants import PLANTS, Plant


@pytest.mark.parametrize("plant", PLANTS, ids=lambda plant: plant.name)
def test_every_bug_can_be_planted(plant: Plant, tmp_path: Path) -> None:
    file = tmp_path / "ironkv" / plant.file
    for name in (plant.file, *(each[0] for each in plant.also)):
        (tmp_path / "ironkv" / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / "ironkv" / name, tmp_path / "ironkv" / name)
    planted(plant, tmp_path)
    compile(file.read_text(), plant.file, "exec")
    assert file.read_text() != (ROOT / "ironkv" / plant.file).read_text()
