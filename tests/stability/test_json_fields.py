"""No field that a subcommand of an earlier 1.x printed with `--json` has disappeared.

The test runs each subcommand on a small cluster, so it knows the fields of the ordinary result. A field that
only a rare case has, such as an entry that `ironkv skip` finds, is left to the tests of that subcommand.
`python -m tests.stability.test_json_fields` adds the fields of this version to `json_fields.txt`. It removes
none.
"""

from __future__ import annotations

import json
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from ironkv.testing import Cluster, free_ports
from tests.cli.ports import port_for_a_cluster
from tests.stability import FOLDER
from tests.stability.record_contents import IRONKV, wait_for_upload

RECORDED: Final = FOLDER / "json_fields.txt"
LINE_BY_LINE: Final = ("dump --keys", "dump --log", "watch")
"""Subcommands that print one JSON document on each line."""
MAPS: Final = (".bundles", ".change feeds", ".digests", ".directories", ".settings")
"""Fields with an object whose names are data, such as the ids of nodes. Those names are not recorded."""


def paths_in(value: object, prefix: str = "") -> Iterator[str]:
    """Yield the path of each field in jq's notation, such as `.nodes[].role`."""
    if isinstance(value, list):
        for element in value:
            yield from paths_in(element, f"{prefix or '.'}[]")
    elif isinstance(value, dict):
        for name, element in value.items():
            path = f"{prefix}[]" if prefix.endswith(MAPS) else f"{prefix}.{name}"
            yield path
            yield from paths_in(element, path)


class Fields:
    """Runs subcommands in a directory, and collects lines such as `status .nodes[].role` in `found`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.found: set[str] = set()

    def add(self, subcommand: str, *arguments: object) -> None:
        words = [*IRONKV, *subcommand.split(), *map(str, arguments), "--json"]
        # The exit status may be 1 with a complete document, for example if the doctor finds the disk slow.
        done = subprocess.run(words, cwd=self.directory, capture_output=True, text=True, check=False)
        assert done.stdout, f"ironkv {subcommand}: {done.stderr}"
        for document in done.stdout.splitlines() if subcommand in LINE_BY_LINE else [done.stdout]:
            self.found.update(f"{subcommand} {path}" for path in paths_in(json.loads(document)))


def _use_running_nodes(fields: Fields, cluster: Cluster, archive: Path) -> None:
    port = ("--port", cluster.nodes[0].port)
    cluster.write("CHANGEFEED", "CREATE", "changes", "PREFIX", "order", "MAXLEN", 10, "VALUES", 100)
    cluster.write("SET", "order", "paid", "EX", 3_600)
    cluster.wait_until_level()
    for subcommand in ("status", "doctor", "members", "snapshot"):
        fields.add(subcommand, *port)
    fields.add("watch", "order", "--after", "0-0", "--count", 1, *port)
    fields.add("backup", "backup", *port)
    fields.add("backup --verify", "backup")
    fields.add("export", "backup", "dump.rdb")
    fields.add("import", "dump.rdb", "--replace", "--yes", *port)
    wait_for_upload(archive, 0)
    fields.add("archive list", archive.as_uri())
    fields.add("archive verify", archive.as_uri())
    fields.add("members transfer", *port)
    fields.add("members add", "node4", "127.0.0.1", *free_ports(2), "--standby", *port)
    fields.add("members remove", "node4", "--yes", *port)


def _use_stopped_nodes(fields: Fields, cluster: Cluster) -> None:
    first, *others = (node.data_dir for node in cluster.nodes)
    fields.add("dump", first)
    fields.add("dump --log", first)
    fields.add("dump --keys", "*", first)
    fields.add("dump --key", "order", first)
    fields.add("verify", first, *others)
    fields.add("skip", first)
    fields.add("compact", first)
    fields.add("recover", first, "--into", "recovered", "--cluster", "recovered", "--yes")
    fields.add("restore", "backup", "--into", "node1=restored", "--cluster", "restored")
    fields.add("import --into", "node1=imported", "dump.rdb")


def _use_local_cluster(fields: Fields) -> None:
    try:
        fields.add("cluster start", "--nodes", 1, "--port", port_for_a_cluster())
        fields.add("cluster status")
    finally:
        fields.add("cluster stop")


def current_fields(directory: Path) -> set[str]:
    fields = Fields(directory)
    archive = directory / "archive"
    archive.mkdir()
    with Cluster(settings={"archive": {"url": archive.as_uri()}}) as cluster:
        _use_running_nodes(fields, cluster, archive)
        cluster.wait_until_level()
        cluster.stop()
        _use_stopped_nodes(fields, cluster)
    _use_local_cluster(fields)
    fields.add("init", "node1", "node2", "node3")
    fields.add("config print")
    return fields.found


@pytest.mark.system
def test_every_recorded_field_is_still_printed(tmp_path: Path) -> None:
    assert not set(RECORDED.read_text().splitlines()) - current_fields(tmp_path)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        all_fields = current_fields(Path(folder)).union(RECORDED.read_text().splitlines())
    RECORDED.write_text("".join(f"{field}\n" for field in sorted(all_fields)))
