"""No field that a subcommand of an earlier 1.x printed with `--json` has disappeared.

The test runs each subcommand on a small cluster, so it knows the fields of the ordinary result. A field that
only a rare case has, such as an entry that `ironkv skip` finds, is left to the tests of that subcommand.
`python -m tests.stability.test_json_fields` adds the fields of this version to `json_fields.txt`. It removes
none. A new subcommand with `--json` must be run here, and recorded.
"""

import json
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import pytest

from ironkv.cli.parser import SUBCOMMANDS, build_parser, subparsers
from ironkv.testing import Cluster, free_ports, wait_for
from tests.guides.installation import link_to_checkout
from tests.guides.machines import machines
from tests.modules.migration.source_server import PASSWORD, running_source
from tests.stability import FOLDER
from tests.stability.record_contents import IRONKV, wait_for_upload
from tests.support.ports import port_for_a_cluster

RECORDED: Final = FOLDER / "json_fields.txt"
LINE_BY_LINE: Final = ("archive run", "dump --keys", "dump --log", "watch")
"""Subcommands that print one JSON document on each line."""
MAPS: Final = (".addresses", ".bundles", ".change feeds", ".digests", ".directories", ".nodes", ".settings")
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

    def add(self, subcommand: str, *arguments: object) -> Any:
        """Run a subcommand, and return the last document that it has printed."""
        words = [*IRONKV, *subcommand.split(), *map(str, arguments), "--json"]
        # The exit status may be 1 with a complete document, for example if the doctor finds the disk slow.
        done = subprocess.run(words, cwd=self.directory, capture_output=True, text=True, check=False)
        printed = done.stderr if subcommand == "archive run" else done.stdout  # its JSON is its log
        assert printed, f"ironkv {subcommand}: {done.stderr}"
        return self.add_printed(subcommand, printed)

    def add_printed(self, subcommand: str, printed: str) -> Any:
        documents = [*map(json.loads, printed.splitlines() if subcommand in LINE_BY_LINE else [printed])]
        self.found.update(f"{subcommand} {path}" for each in documents for path in paths_in(each))
        return documents[-1]


def _use_running_nodes(fields: Fields, cluster: Cluster, archive: Path) -> None:
    port = ("--port", cluster.nodes[0].port)
    cluster.write("CHANGEFEED", "CREATE", "changes", "PREFIX", "order", "MAXLEN", 10, "VALUES", 100)
    cluster.write("SET", "order", "paid", "EX", 3_600)
    cluster.write("XGROUP", "CREATE", "changes", "readers", "0", "MKSTREAM")
    cluster.wait_until_level()
    cluster.proxy()
    wait_for(lambda: fields.add("status", *port)["proxies"], "the proxy has reported to the nodes")
    for subcommand in ("doctor", "members", "members found", "snapshot"):
        fields.add(subcommand, *port)
    fields.add("watch", "order", "--after", "0-0", "--count", 1, *port)
    fields.add("backup", "backup", *port)
    fields.add("backup --verify", "backup")
    fields.add("export", "backup", "dump.rdb")
    fields.add("import", "dump.rdb", "--replace", "--yes", *port)
    wait_for_upload(archive, 0)
    fields.add("archive list", archive.as_uri())
    fields.add("archive verify", archive.as_uri())
    _use_second_archive(fields, port)
    wait_for(lambda: fields.add("queues", *port)["queues"], "the consumer group is listed", 60, pause=1)
    cluster.write("XADD", "changes", "*", "task", "send")
    fields.add("queues changes", *port)
    fields.add("config set", "maxmemory-samples", 7, *port)
    fields.add("config get", "maxmemory-samples", *port)
    fields.add("members transfer", *port)
    fields.add("members add", "node4", "127.0.0.1", *free_ports(2), "--standby", *port)
    fields.add("members remove", "node4", "--yes", *port)
    cluster.nodes.append(cluster.newcomer("node5", by=cluster.nodes[0], otherwise={"standby": True}))
    cluster.start()
    cluster.wait_until_level()
    fields.add("members promote", "node5", *port)
    fields.add("members remove", "node5", "--yes", *port)
    cluster.nodes.pop().stop()


def _use_second_archive(fields: Fields, port: tuple[object, ...]) -> None:
    url = (fields.directory / "second").as_uri()
    fields.add("archive run", url, "--once", *port)
    history = ("--history", fields.add("archive list", url)["history"])
    fields.add("archive accept", url, *history)
    fields.add("archive forget", url, *port)
    fields.add("archive delete", url, *history, "--yes")


def _use_stopped_nodes(fields: Fields, cluster: Cluster) -> None:
    first, *others = (node.data_dir for node in cluster.nodes)
    fields.add("dump", first)
    fields.add("dump --log", first)
    fields.add("dump --keys", "*", first)
    fields.add("dump --key", "order", first)
    fields.add("verify", first, *others)
    fields.add("skip", first)
    fields.add("compact", first)
    fields.add("relocate", cluster.directory / "config" / "node2.toml", "--dir", others[0])
    fields.add("recover", first, "--into", "recovered", "--cluster", "recovered", "--yes")
    fields.add("restore", "backup", "--into", "node1=restored", "--cluster", "restored")
    fields.add("import --into", "node1=imported", "dump.rdb")


def _use_local_cluster(fields: Fields) -> None:
    try:
        fields.add("cluster start", "--nodes", 1, "--port", port_for_a_cluster())
        for subcommand in ("cluster status", "cluster test", "cluster restart"):
            fields.add(subcommand)
    finally:
        fields.add("cluster stop")


def _use_ordinary_cluster(fields: Fields) -> None:
    archive = fields.directory / "archive"
    archive.mkdir()
    with Cluster(settings={"archive": {"url": archive.as_uri()}}) as cluster:
        _use_running_nodes(fields, cluster, archive)
        cluster.wait_until_level()
        cluster.stop()
        _use_stopped_nodes(fields, cluster)
    _use_local_cluster(fields)
    fields.add("init", "node1", "node2", "node3")
    fields.add("config print")


def _use_shards(fields: Fields) -> None:
    with Cluster(1) as cluster:
        fields.add("shards check", "--port", cluster.nodes[0].port)
    folder = ("--dir", "sharded")
    try:
        fields.add("cluster start --shards", 2, "--nodes", 1, "--port", port_for_a_cluster(), *folder)
        fields.add("shards add", "--yes", *folder)
        for subcommand in ("shards", "shards status"):
            fields.add(subcommand, *folder)
        fields.add("shards move", "0-9", "--to", "shard2", "--yes", *folder)
        fields.add("shards rebalance", "--dry-run", *folder)
        fields.add("shards cancel", *folder)
        for shard in ("shard3", "shard2"):
            fields.add("shards remove", shard, "--yes", *folder)
        fields.add("shards disable", "--yes", *folder)
    finally:
        fields.add("cluster stop", *folder)


def _migrate(fields: Fields) -> None:
    with running_source(fields.directory / "redis") as source, Cluster(1) as cluster:
        fields.add("migrate", f"redis://:{PASSWORD}@127.0.0.1:{source.port}", "--port", cluster.nodes[0].port)


def _install(fields: Fields) -> None:
    ironkv = "/opt/ironkv/bin/ironkv"
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder, machines(Path(folder), ["node1"]) as network:
        link_to_checkout(network, network.shared / "installed")
        network.run("node1", f"cp -aT {network.shared}/installed /opt/ironkv && chmod 755 /opt/ironkv")
        network.run("node1", f"{ironkv} init node1 10.0.0.2 10.0.0.3 --maxmemory 64mb")
        install = f"{ironkv} install ironkv-production/node1.tar --dry-run --json 2>/dev/null"
        fields.add_printed("install", network.run("node1", install))


SCENARIOS: Final[dict[tuple[str, ...], Callable[[Fields], None]]] = {
    ("shards ", "cluster start --shards "): _use_shards,
    ("migrate ",): _migrate,
    ("install ",): _install,
    ("",): _use_ordinary_cluster,
}
"""What prints the recorded lines, by their beginnings. The first match counts."""


def _scenario_of(line: str) -> Callable[[Fields], None]:
    return next(scenario for beginnings, scenario in SCENARIOS.items() if line.startswith(beginnings))


@pytest.mark.system
@pytest.mark.parametrize(
    "scenario",
    [
        _use_ordinary_cluster,
        _migrate,
        *(pytest.param(each, marks=pytest.mark.slow) for each in (_use_shards, _install)),
    ],
)
def test_every_recorded_field_is_still_printed(scenario: Callable[[Fields], None], tmp_path: Path) -> None:
    fields = Fields(tmp_path)
    scenario(fields)
    assert (
        not {line for line in RECORDED.read_text().splitlines() if _scenario_of(line) is scenario}
        - fields.found
    )


@pytest.mark.lint
def test_every_subcommand_with_json_is_recorded() -> None:
    parsers = subparsers(build_parser())
    with_json = {name for name, parser in parsers.items() if "--json" in parser._option_string_actions}
    with_json -= {name for name, each in SUBCOMMANDS.items() if each.default_action}  # short for that action
    recorded = {line.partition(" .")[0] for line in RECORDED.read_text().splitlines()}
    assert not with_json - recorded, (
        "run it in this file, and then `python -m tests.stability.test_json_fields`"
    )


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        current = Fields(Path(folder))
        for collect in SCENARIOS.values():
            collect(current)
    all_fields = current.found.union(RECORDED.read_text().splitlines())
    RECORDED.write_text("".join(f"{field}\n" for field in sorted(all_fields)))
