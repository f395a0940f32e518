"""The memory of the indexes, as it counts against `maxmemory`."""

from unittest import mock

import pytest

from ironkv.modules.search.state.contents import IndexContents
from ironkv.modules.search.state.indexer import indexer_of
from tests.modules.search.node.requests import CREATE
from tests.state.commands.local import Local


def test_an_index_is_counted_after_its_measurement_has_run_out_of_memory() -> None:
    local = Local()
    local.do(CREATE)
    indexer = indexer_of(local.keyspace)
    contents = indexer.indexes[b"i"].ensure_contents()
    failing = mock.PropertyMock(side_effect=MemoryError)
    with mock.patch.object(IndexContents, "size_bytes", failing), pytest.raises(MemoryError):
        _ = indexer.size_bytes
    assert indexer.size_bytes == contents.size_bytes > 0
