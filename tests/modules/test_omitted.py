"""The core works without each module, and refuses data that needs a missing one."""

import subprocess
import sys
from pathlib import Path

import pytest

from ironkv.admin.client.connection import encode
from ironkv.hooks.registry import MODULES, in_order
from ironkv.modules.json.state.document import JsonDocument
from ironkv.state.rdb import payload
from tests.support.package_source import ROOT
from tests.support.virtual_cluster import Cluster

DATA = {
    "json": [b"JSON.SET", b"document", b"$", b"[1]"],
    "json by RESTORE": [b"RESTORE", b"document", b"0", payload.dump(JsonDocument(b"[1]"))],
    "bloom": b"BF.RESERVE filter 0.01 100".split(),
    "search": b"FT.CREATE index SCHEMA name TAG".split(),
    "feeds": b"CHANGEFEED CREATE stream PREFIX a MAXLEN 10".split(),
    "migration": b"IRONKV FOLLOW source.invalid 6379".split(),
    "shards": b"SHARDS INIT c 0123456789abcdef".split(),
}
"""A write that leaves data of a module. The archive has no replicated state."""


def with_dependents(name: str) -> list[str]:
    """Return the name of a module, and those of all that need it."""
    names = [name]
    for module in MODULES:
        if set(module.needs) & set(names):
            names.append(module.name)
    return names


def run_without(names: list[str], action: str, folder: Path) -> list[str]:
    """Run an action of `tests.modules.without` for each directory in `folder`, and return its output."""
    words = [sys.executable, "-m", "tests.modules.without", action, str(folder), *names]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def test_module_cannot_be_listed_without_one_that_it_needs() -> None:
    with pytest.raises(ValueError, match="the module search needs json"):
        in_order(["search"])


@pytest.mark.system
@pytest.mark.parametrize("name", [*(module.name for module in MODULES), "all"])
def test_cluster_starts_fails_over_and_restarts(tmp_path: Path, name: str) -> None:
    (tmp_path / "cluster").mkdir()
    names = [module.name for module in MODULES] if name == "all" else with_dependents(name)
    run_without(names, "serve", tmp_path)


def write(path: Path, request: list[bytes], *, takes_snapshot: bool) -> None:
    """Leave the directory of a node that has applied a request."""
    cluster = Cluster(path, 1)
    with cluster.clock.applied():
        node = cluster.boot().elect()
        client = node.client()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(node.parts.shards, "_obstacle", lambda name: None)
            patch.setattr(node.parts.shards, "_follow", lambda: None)
            client.raw(encode(request))
            cluster.advance(100)
            assert client.take() == [b"OK"]
            if takes_snapshot:
                client.send("SAVE")
                cluster.advance(1_000)
                assert client.take() == [b"OK"]
        node.persistence.note_commit()
        cluster.crash("node1")


def stored(folder: Path) -> dict[Path, bytes]:
    """Return the contents of all files with entries or keys."""
    files = (path for path in folder.rglob("*") if path.is_file() and "lock" not in path.name)
    return {path: path.read_bytes() for path in files if {"journal", "snapshots"} & set(path.parts)}


@pytest.mark.system
@pytest.mark.parametrize("what", DATA)
def test_data_of_a_missing_module_is_refused_and_left_untouched(tmp_path: Path, what: str) -> None:
    name = what.split()[0]
    write(tmp_path / "in the log", DATA[what], takes_snapshot=False)
    write(tmp_path / "in a snapshot", DATA[what], takes_snapshot=True)
    before = stored(tmp_path)
    assert before

    errors = run_without(with_dependents(name), "refuse", tmp_path)
    assert len(errors) == 2
    for error in errors:
        assert "run a build that includes the missing modules" in error
        assert name in error.partition("missing modules")[2]
    after = stored(tmp_path)
    assert [path for path in before | after if before.get(path) != after.get(path)] == []
