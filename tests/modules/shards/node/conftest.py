"""Shards of virtual nodes."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.node.conftest import make_cluster  # noqa: F401
from tests.support.virtual_cluster import directory_for_nodes
from tests.support.virtual_shards import Shard, Shards


@pytest.fixture
def shards(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shards]:
    with directory_for_nodes(tmp_path) as directory:
        made = Shards(Path(directory), monkeypatch)
        with made.clock.applied():
            yield made
            made.close()


@pytest.fixture
def first(shards: Shards) -> Shard:
    """Return the first shard, which owns all slots."""
    return shards.add()


@pytest.fixture
def second(shards: Shards, first: Shard) -> Shard:
    """Return a shard without slots."""
    return shards.add()
