"""Each file of a data directory has a format version, or may be deleted (design/data-format.md)."""

import io
import json
import re
from fnmatch import fnmatch
from pathlib import Path
from typing import Final

import pytest

from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.errors import FatalError
from ironkv.modules.archive.store import backup_file
from ironkv.raft.configuration import Address
from ironkv.storage import archive_evidence, directory, origins, relocation_record, skips
from ironkv.storage.archive_marks import load_by_name
from ironkv.testing import Cluster, wait_for
from tests.support.virtual_cluster import Maker

ROOT: Final = Path(__file__).parents[2]
PAGE: Final = (ROOT / "design/data-format.md").read_text()
VERSION_OF: Final = dict(re.findall(r"^\| `(\S+)` \| (own|identity|none) \|", PAGE, re.MULTILINE))
"""Where the page says that each file has its format version, by a pattern for the file's name."""
DELETABLE: Final = [pattern for pattern, version in VERSION_OF.items() if version == "none"]
FORMAT_3: Final = {
    "archive-evidence": '{"s3://b":{"branch":"","reached":[9,2,70],"offered":null,"lacks":[11,3,80],'
    '"cluster_id":"0a","noted_us":5}}',
    "origins": '{"incarnation":7,"origins":[{"cluster_id":"0a","entry":9,"time_ms":70,"continued_ms":80}]}\n',
    "relocation": '{"own": ["new", 1, 2], "old": {"node1": ["old", 3, 4]}}\n',
    "skips": "9-2-0000abcd-1 compared\n",
    "refetch": "9\n",
}
"""Files as they are in a directory of format 3. Every 1.x must read them."""


@pytest.mark.lint
def test_page_lists_each_file_that_the_code_names() -> None:
    names = {
        name
        for source in (ROOT / "ironkv").rglob("*.py")
        for name in re.findall(r'^(?:\w+_)?FILE: Final = "([a-z.-]+)"$', source.read_text(), re.MULTILINE)
    }
    assert len(names) > 10
    assert names <= {pattern.removeprefix("journal/") for pattern in VERSION_OF}


def test_small_files_of_format_3_are_read(tmp_path: Path, make_cluster: Maker) -> None:
    for name, content in FORMAT_3.items():
        (tmp_path / name).write_text(content)
    evidence = load_by_name(tmp_path / "archive-evidence", dict[str, archive_evidence.Evidence], "")
    assert evidence == {"s3://b": archive_evidence.Evidence("", (9, 2, 70), None, (11, 3, 80), "0a", 5)}
    assert origins.read_origins(tmp_path, 7) == (origins.Origin("0a", 9, 70, 80),)
    relocation = relocation_record.read_relocation(tmp_path)
    assert relocation == (Address("new", 1, 2), (("node1", Address("old", 3, 4)),))
    assert skips.read_skips(tmp_path) == [skips.Skip(9, 2, "0000abcd", 1)]

    cluster = make_cluster().boot()
    cluster.crash("node1")
    (cluster.path / "node1" / "refetch").write_text(FORMAT_3["refetch"])
    assert cluster.boot("node1").nodes["node1"].group.machine.suspect_index == 9


def test_node_and_tools_refuse_a_directory_of_another_format(tmp_path: Path) -> None:
    directory.DataDirectory(tmp_path, "node1", "c").close()
    identity = json.loads((tmp_path / "identity").read_text())
    (tmp_path / "identity").write_text(json.dumps(identity | {"format": 99}))
    with pytest.raises(FatalError, match="has format 99, but this version of IronKV reads format"):
        directory.DataDirectory(tmp_path, "node1", "c")
    with pytest.raises(FatalError, match="has format 99, but this version of IronKV reads format"):
        OfflineNode(tmp_path)


def test_backup_of_another_format_is_refused() -> None:
    with pytest.raises(FatalError, match="A newer version of IronKV has written"):
        backup_file.Reader(io.BytesIO(b"IRONKV BACKUP 2\n"), "monday.backup")


def files_of(path: Path) -> list[str]:
    return [str(file.relative_to(path)) for file in path.rglob("*") if file.is_file()]


@pytest.mark.system
def test_files_without_a_version_may_be_unreadable_or_deleted(tmp_path: Path) -> None:
    with Cluster(settings={"archive": {"url": tmp_path.as_uri()}}) as cluster:
        cluster.write("SET", "flushed", 1)
        cluster.write("FLUSHALL")
        cluster.write("SET", "counter", 0)
        for node in cluster.nodes:
            wait_for((node.data_dir / "archives").exists, "the node knows of the archive")
        for expected, damage in enumerate((overwrite_deletable, delete_deletable), 1):
            cluster.kill_all()
            for node in cluster.nodes:
                names = files_of(node.data_dir)
                assert not [name for name in names if not any(fnmatch(name, each) for each in VERSION_OF)]
                assert (node.data_dir / "address").read_text().startswith(f"{node.host}:")
                damage(node.data_dir)
            cluster.start()
            assert cluster.write("INCR", "counter") == expected
            cluster.wait_until_level()


def overwrite_deletable(path: Path) -> None:
    """Give each file a content that another version might write, and create the file if it is missing."""
    for name in DELETABLE:
        if "*" not in name:
            (path / name).write_text('{"format": 99, "x": [1]}\n')


def delete_deletable(path: Path) -> None:
    for pattern in DELETABLE:
        for file in path.glob(pattern):
            file.unlink()
