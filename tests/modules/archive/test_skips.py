"""A restore leaves out what `ironkv skip` has removed, although the archive has the original entry."""

from pathlib import Path

import pytest

from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.storage.codec import checksum_of
from tests.modules.archive.helpers import ironkv
from tests.support.archive_copies import Shop
from tests.support.archive_copies import make as make
from tests.support.archive_copies import shop as shop

pytestmark = pytest.mark.system


@pytest.mark.sweep
@pytest.mark.smoke
@pytest.mark.parametrize("is_last", [True, False], ids=["at the archive's end", "before it"])
@pytest.mark.parametrize(("options", "expected"), [((), b"common"), (("--item", 2), b"common1")])
def test_a_restore_does_not_bring_a_skipped_write_back(
    shop: Shop,
    is_last: bool,
    options: tuple[object, ...],
    expected: bytes,
) -> None:
    leader = shop.cluster.leader()
    shop.cluster.advance(5)
    leader.client().ask("APPEND a 1", "APPEND a bad")
    index = leader.group.machine.applied
    directory: Path = leader.group.persistence.directory.path
    if not is_last:
        shop.cluster.advance(5)
        shop.call("SET", "other", "1")
    shop.upload()
    assert shop.restored() == b"common1bad"

    with shop.stopped():
        with OfflineNode(directory) as node:
            (entry,) = node.entries(index, index)
        named = "--index", index, "--term", entry.term, "--checksum", checksum_of(entry)
        assert ironkv("skip", directory, *named, *options, "--force").status == 0
    assert shop.call("APPEND", "a", "2") == len(expected) + 1
    shop.upload()

    assert shop.restored() == expected + b"2"
    assert shop.restored("--at", index) == expected
    assert ironkv("archive", "verify", shop.url).status == 0
    assert ironkv("archive", "delete", shop.url, "--history", *shop.histories(), "--yes").status == 0
    assert not shop.objects()
