"""`ironkv restore` explains the point that it was given, and reads an archive that was copied on a Mac."""

from contextlib import closing

import pytest

from ironkv.modules.archive.store.catalog import shown_time
from ironkv.testing import Server
from tests.modules.archive.helpers import catch_up, ironkv, restore, state_of, uploader_of
from tests.support.archives import catalog_of

pytestmark = pytest.mark.system


def test_restore_explains_the_point(tmp_path):
    url = (tmp_path / "archive").as_uri()
    with (
        Server(parent=tmp_path) as node,
        node.connect() as client,
        closing(uploader_of(url, node)) as uploader,
    ):
        catch_up(uploader)
        client.call("SET", "a", 1)
        good = state_of(node)
        catch_up(uploader)
    whole = catalog_of(url).ranges[0]
    for file in [*(tmp_path / "archive").rglob("*")]:
        file.with_name(f"._{file.name}").write_bytes(b"\0\5\26\7\0\2\0\0Mac OS X")

    assert ": ok;" in ironkv("archive", "verify", url).out
    restored = ironkv(
        "restore", url, "--cluster=new", f"--into=n={tmp_path}/new", "--json", "--at", good.index
    )
    assert restored.json["digest"] == good.digest.hex()
    assert f"entry {good.index}, written at {shown_time(good.stamp_ms)}" in restored.err
    assert "warning" not in restored.err
    for at in ("2001-01-01 10:15", "2200-01-01 10:15", 1799154060):
        error = restore(url, tmp_path / "refused", "--at", at).err
        assert f"begins with {whole.begin}" in error
        assert f"ends with {whole.end}" in error
    assert "If you mean Unix seconds, write 2027-01-05T13:01:00Z" in error
    assert "omit" not in error
