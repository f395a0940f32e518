"""Clusters with an index."""

import pytest

from ironkv.modules.search.node import indexing
from ironkv.modules.search.state.indexer import import_engine

import_engine()  # otherwise the first test of a process would wait for the import in a thread


@pytest.fixture
def slowly(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a node index one key in 10 ms of virtual time."""
    monkeypatch.setattr(indexing, "SLICE_STEPS", 1)
    monkeypatch.setattr(indexing, "PAUSE_S", 0.01)
