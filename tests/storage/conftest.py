"""Fixtures of the tests of storage."""

from pathlib import Path

import pytest

from tests.storage.lossy.disk import compiled


@pytest.fixture(scope="session")
def recorder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the library that records the changes of a process to its files."""
    return compiled(tmp_path_factory.mktemp("recorder"))
