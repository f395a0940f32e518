"""The commands that `test_production.py` runs in production also work on the cluster of the tutorial."""

import re
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ironkv.testing import free_ports
from tests.guides.sections import blocks_of, command_of, filled, shell
from tests.programs import ANY_REDIS
from tests.support.page_examples import with_ports_from
from tests.support.ports import port_for_a_cluster

pytestmark = [pytest.mark.system, pytest.mark.slow]

Run = Callable[[str], str]


@pytest.fixture
def run(tmp_path: Path) -> Iterator[Run]:
    """Start the cluster of the tutorial. Provide a function that runs commands in the guides' environment."""
    port = port_for_a_cluster()
    _, environment = blocks_of("production.md", "Set up the tools")
    profile = f"set -e\nPATH=$PATH:{ANY_REDIS.require().directory}\n{with_ports_from(port, environment)}"
    try:
        shell(f"ironkv cluster start --dir demo --port {port}", tmp_path)
        yield lambda commands: shell(profile + commands, tmp_path)
    finally:
        shell("ironkv cluster stop --dir demo", tmp_path)


@pytest.fixture
def redis_port(tmp_path: Path) -> Iterator[int]:
    (port,) = free_ports(1)
    command = [ANY_REDIS.require().program("server"), "--bind", "127.0.0.1", "--port", str(port)]
    with subprocess.Popen(
        [*command, "--requirepass", "old"], cwd=tmp_path, stdout=subprocess.DEVNULL
    ) as server:
        yield port
        server.kill()


def test_the_commands_of_the_guides_run_unchanged(redis_port: int, run: Run) -> None:
    assert "node3" in run(command_of("monitoring.md", "Check the status", "ironkv status"))

    set_password, _, copy, _, switch, _ = blocks_of("migration.md", "From a running Redis to IronKV")
    run(f"REDISCLI_AUTH=old redis-cli -e -p {redis_port} RPUSH orders 1")
    run(f"IRONKV_SOURCE_PASSWORD=old\n{set_password}")
    login = "export IRONKV_SOURCE_PASSWORD=old REDISCLI_AUTH=old\n"
    run(login + filled(copy, {"10.0.0.5:6379": f"127.0.0.1:{redis_port}"}) + switch)

    (change,) = blocks_of("configure.md", "Change a setting while a node runs")
    assert f"maxmemory {300 << 20} CONFIG SET all" in " ".join(
        run(login + filled(change, {"4gb": "300mb"})).split()
    )
    run(login + command_of("backup.md", "Take a backup", "ironkv backup monday"))

    blocks = blocks_of("undo.md", "Undo from a node's directory")
    stop, find, export, start_and_import = (
        re.sub(r"systemctl .* in the tutorial: ", "", each) for each in blocks
    )
    run(f"{login}redis-cli -e FLUSHALL\nredis-cli -e RPUSH orders 2\nredis-cli -e WAIT 2 0")
    run(login + stop)
    *_, mistake = run(find).splitlines()  # the migration has flushed, too
    place = mistake.split()[0]
    run(filled(export, {"4711": place}))
    run(login + filled(start_and_import, {"--replace": "--replace --yes"}))
    assert run(f"{login}redis-cli LRANGE orders 0 -1").split() == ["1", "2"]

    run(login + command_of("backup.md", "Restore into a running cluster", "ironkv import monday") + " --yes")
    assert run(f"{login}redis-cli LRANGE orders 0 -1").split() == ["1"]
