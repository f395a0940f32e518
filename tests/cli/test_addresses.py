"""The ways to name a cluster or a data directory on the command line."""

import re
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.parser import parse
from tests.support.ports import port_for_a_cluster


@pytest.mark.parametrize("address", ["db:7000", "redis://db:7000/0"])
@pytest.mark.parametrize(
    "line",
    [
        "status @", "doctor --json @", "members @", "members transfer @ node1", "snapshot @",
        "backup @ file", "backup file @", "import file @", "watch @ user:1", "archive s3://bucket @",
        "status -a x:1 @", "shards status @",
    ],
)  # fmt: skip
def test_an_address_needs_no_option(line: str, address: str) -> None:
    options = parse(line.replace("@", address).split())
    assert (options.host, options.port) == ("db", 7000)


def test_other_arguments_that_look_like_addresses_stay() -> None:
    assert "host" not in parse(["watch", "user:1"])
    assert parse(["shards", "add", "redis://db:7000"]).address == ("db", 7000)
    assert parse(["migrate", "db:7000"]).source[:2] == ("db", 7000)
    assert parse(["proxy", "redis://db:7000", "db:7002"]).nodes == [("db", 7000), ("db", 7002)]


def test_a_data_directory_may_have_the_option() -> None:
    assert parse(["dump", "--json", "--dir", "d"]).directory == Path("d")
    assert parse(["export", "out.rdb", "--dir=d"]).directory == Path("d")
    assert parse(["verify", "--dir", "a", "--dir", "b"]).directories == [Path("a"), Path("b")]


@pytest.mark.system
def test_a_local_cluster_by_its_directory(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    here = ["--dir", str(tmp_path)]
    port = port_for_a_cluster()
    try:
        # In a process of its own, because the node outlives the command.
        start = ["cluster", "start", *here, "--nodes", "1", "--port", str(port)]
        subprocess.run([sys.executable, "-m", "ironkv.cli", *start], check=True)
        link = re.search(r"the console is at (\S+)#token=(\w+)", capfd.readouterr().out)
        assert link is not None
        request = urllib.request.Request(
            f"{link[1]}api/cluster", headers={"Authorization": f"Bearer {link[2]}"}
        )
        with urllib.request.urlopen(request) as answer:
            assert b'"may_change":true' in answer.read().replace(b" ", b"")
        assert main(["members", *here]) == 0
        assert main(["backup", str(tmp_path / "backup"), *here]) == 0
        second = [sys.executable, "-m", "ironkv", "--port", "0", "--dir", str(tmp_path / "data" / "node1")]
        assert subprocess.run(second, check=False).returncode == 69
    finally:
        main(["cluster", "stop", *here])


@pytest.mark.parametrize("options", ["--failed", "-n 5", "-p 7000", "--dir=a", "--from a", "--", "db:7000"])
def test_the_name_of_a_queue_is_not_taken_for_an_address(options: str) -> None:
    assert getattr(parse(["queues", *options.split(), "tenant:42"]), "name", None) == "tenant:42"
    assert parse(["queues", "db:7000"]).host == "db"
