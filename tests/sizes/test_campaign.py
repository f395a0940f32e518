"""The campaign with a key of a few pieces. `python -m tests.sizes` is the large version."""

import sys
from pathlib import Path

import pytest

from tests.sizes import campaign
from tests.sizes.keys import KINDS, MB


@pytest.mark.nightly  # tests/modules/shards/node/test_large_values.py has the moves in virtual time
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_key_goes_through_all_stages(tmp_path: Path) -> None:
    figures = campaign.run(KINDS["long-elements"], 4 * MB, tmp_path)
    assert figures.copies == "done, done"
