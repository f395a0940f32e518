"""No variable chooses the format of new LMDB files, and files in the format of LMDB 1.0 open, too."""

import os
import subprocess
import sys
from pathlib import Path

import lmdb
import pytest

from ironkv.storage import lmdb_env, lmdb_pages
from ironkv.storage.integrity_check import check_files
from tests.node.conftest import make_cluster as make_cluster
from tests.support.disk_faults import saved
from tests.support.virtual_cluster import Maker

CREATE = """
import sys, pathlib
from ironkv.storage.lmdb_env import open_env
print(open_env(pathlib.Path(sys.argv[1]), 1 << 20, (b"table",), readonly=False).lib_version()[0])
"""


@pytest.mark.system
@pytest.mark.parametrize("has_empty_file", [False, True])
def test_the_variable_of_lmdb_has_no_effect(tmp_path: Path, has_empty_file: bool) -> None:
    path = tmp_path / "store"
    if has_empty_file:
        path.mkdir()
        (path / "data.mdb").touch()
    environment = os.environ | {"LMDB_DEFAULT_LIB_VERSION": "1"}
    assert subprocess.check_output([sys.executable, "-c", CREATE, path], env=environment) == b"0\n"


@pytest.mark.parametrize("version", [0, 1])
def test_the_page_reader_reads_both_formats(tmp_path: Path, version: int) -> None:
    """The file has branches, large values, and keys of odd and even sizes."""
    values = {b"%d" % n: b"<%d>" % n * (2_000 if n % 50 == 0 else n % 7) for n in range(1_000)}
    with lmdb.open(str(tmp_path), max_dbs=1, sync=False, lib_version=version) as env:
        table = env.open_db(b"table")
        with env.begin(write=True, db=table) as txn:
            txn.cursor().putmulti(values.items())
    assert list(lmdb_pages.read_table(tmp_path / "data.mdb", b"table")) == sorted(values.items())
    assert list(lmdb_pages.check_pages(tmp_path / "data.mdb")) == []


@pytest.mark.system
def test_a_directory_in_the_other_format_opens_and_passes_the_daily_check(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(lmdb_env, "LIB_VERSION", 1)
        cluster = saved(make_cluster(1)).cluster
    cluster.crash("node1")
    check_files(cluster.path / "node1")
    node = cluster.boot().elect()
    assert node.journal._env.lib_version()[0] == 1
    node.settings.disk.scrub_interval_s = 1
    cluster.advance(6_000)
    status = node.persistence.status()
    assert (status.scrubbed_s > 0, status.damage_count) == (True, 0)
    assert node.client().ask("SET new 1", "GET key7") == [b"OK", b"value7"]
