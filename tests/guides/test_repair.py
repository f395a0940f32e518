"""The remedies of docs/guides/repair.md."""

from __future__ import annotations

import pytest

from ironkv.testing import Cluster
from tests.guides.history import assert_has_all_data
from tests.guides.sections import Section

pytestmark = pytest.mark.system


def test_shrink_a_data_directory(cluster: Cluster) -> None:
    section = Section("repair.md", "Shrink a data directory", cluster.directory)
    cluster["node3"].stop()
    section.run("ironkv compact DIR", {"DIR": "data/node3"})
    cluster.start()
    assert_has_all_data(cluster)
