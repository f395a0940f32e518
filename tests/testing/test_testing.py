"""ironkv.testing and the pytest plugin, as their users see them."""

import importlib.metadata
import inspect
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import redis

from ironkv import pytest_plugin
from ironkv.admin.local.processes import Process
from ironkv.testing import Cluster, Server, wait_for
from tests.guides.sections import SHARDS, sections_of

ROOT = Path(__file__).resolve().parents[2]
GUIDE = (ROOT / "docs/testing.md").read_text() + sections_of(SHARDS)["Test with shards"]
BLOCKS = re.findall(r"```python\n(.*?)```", GUIDE, re.DOTALL)
EXAMPLES = [block for block in BLOCKS if "def test_" in block]
"""The remaining block is the fixture for Django, which tests/applications/test_django_site.py runs."""
ABANDONING = """
import os, sys, threading
from pathlib import Path
from ironkv.testing import Server
server = Server(parent=Path(sys.argv[1]))
starter = threading.Thread(target=server.start)
starter.start()
starter.join()
server.flush()
server.pause()
if not os.fork():
    os.setsid()
    os.close(1)
    sys.stdin.read()
    os._exit(0)
pid = server.process().pid
print(pid, os.getpgid(pid), flush=True)
if sys.argv[2] == "killed":
    sys.stdin.read()
"""
"""A test run that never closes its server. The server is paused, and a fork of the run lives longer."""


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("example", EXAMPLES, ids=lambda text: re.findall(r"def (\w+)", text)[0])
def test_examples_of_the_guide(example: str, request: pytest.FixtureRequest) -> None:
    names: dict[str, Any] = {}
    exec(example, names)
    (test,) = (value for name, value in names.items() if name.startswith("test_"))
    test(*map(request.getfixturevalue, test.__code__.co_varnames[: test.__code__.co_argcount]))


@pytest.mark.system
@pytest.mark.parametrize(
    "leave", [Server.pause, Server.kill, lambda server: None], ids=["pause", "kill", "run"]
)
def test_each_test_gets_an_empty_server(
    ironkv_url: str, ironkv_server: Server, leave: Callable[[Server], None]
) -> None:
    with redis.Redis.from_url(ironkv_url, db=3) as client:
        assert client.incr("key") == 1
        client.function_load("#!lua name=a\nredis.register_function('f', function() return 1 end)")
    leave(ironkv_server)


@pytest.mark.system
def test_the_url_of_a_cluster_survives_the_death_of_its_leader(ironkv_cluster: Cluster) -> None:
    with redis.Redis.from_url(ironkv_cluster.url, socket_timeout=None) as client:
        id_ = client.client_id()
        assert client.incr("key") == 1
        killed = ironkv_cluster.kill_leader()
        assert killed.process() is None
        assert client.incr("key") == 2
        assert client.client_id() == id_


@pytest.mark.system
def test_the_fail_fast_url_of_a_cluster_refuses_requests_in_an_outage(ironkv_cluster: Cluster) -> None:
    with redis.Redis.from_url(ironkv_cluster.fail_fast_url, socket_timeout=60, retry=None) as client:
        assert client.incr("key") == 1
        ironkv_cluster.kill_all()
        with pytest.raises(redis.exceptions.ClusterDownError):
            client.get("key")


@pytest.mark.system
def test_the_urls_of_a_cluster_lead_to_the_one_that_is_founded_anew(ironkv_cluster: Cluster) -> None:
    urls = ironkv_cluster.url, ironkv_cluster.fail_fast_url

    def count(url: str) -> object:
        with redis.Redis.from_url(url, socket_timeout=20, retry=None) as client:
            return client.incr("key")

    assert [*map(count, urls)] == [1, 2]
    ironkv_cluster.kill_all()
    for node in ironkv_cluster.nodes:
        shutil.rmtree(node.data_dir)
    ironkv_cluster.found()
    assert [*map(count, urls)] == [1, 2]


@pytest.mark.system
@pytest.mark.parametrize("kind", [Server, Cluster])
def test_a_failed_start_is_reported_at_once_and_leaves_nothing(
    kind: type[Server | Cluster], tmp_path: Path
) -> None:
    with (
        pytest.raises(RuntimeError, match=r"did you mean limits\.maxmemory"),
        kind(parent=tmp_path, settings={"limits": {"maxmemmory": 1}}),
    ):
        pass
    assert not any(tmp_path.iterdir())


@pytest.mark.system
def test_the_url_has_the_password(tmp_path: Path) -> None:
    password = 'a"b\\/@ é'
    server = Server(parent=tmp_path, settings={"server": {"requirepass": password}})
    assert redis.connection.parse_url(server.url)["password"] == password


@pytest.mark.system
@pytest.mark.parametrize("end", ["killed", "returns"])
def test_nothing_outlives_the_test_run(tmp_path: Path, end: str) -> None:
    command = [sys.executable, "-c", ABANDONING, str(tmp_path), end]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
    ) as run:
        assert run.stdout is not None
        node, watchdog = map(int, run.stdout.readline().split())
        if end == "killed":
            os.killpg(run.pid, signal.SIGKILL)
        run.wait()
        wait_for(lambda: not Process.seen(node) and not Process.seen(watchdog), "the processes have ended")
        wait_for(lambda: not any(tmp_path.iterdir()), "the directory is deleted")


def test_the_annotations_of_the_fixtures_need_no_import() -> None:
    """Versions of pytest before 8.4.2 evaluate them in every run, even of an unrelated project."""
    fixtures = [each for name, each in vars(pytest_plugin).items() if name.startswith("ironkv_")]
    assert len(fixtures) == 4
    for fixture in fixtures:
        assert inspect.signature(inspect.unwrap(fixture)).return_annotation


@pytest.mark.system
def test_the_plugin_is_registered_and_imports_nothing_else() -> None:
    assert importlib.metadata.entry_points(group="pytest11")["ironkv"].value == "ironkv.pytest_plugin"
    code = (
        "import sys, pytest; old = {*sys.modules}; import ironkv.pytest_plugin; print(*{*sys.modules} - old)"
    )
    imported = subprocess.check_output([sys.executable, "-c", code], cwd=ROOT, text=True).split()
    assert sorted(imported) == ["ironkv", "ironkv.pytest_plugin"]


def test_the_code_under_test_is_not_rewritten() -> None:
    assert "@pytest_ar" not in vars(sys.modules[Server.__module__])


@pytest.mark.system
@pytest.mark.parametrize("kind", [Server, Cluster])
def test_a_setting_outside_of_a_section_gets_an_example(kind: Any, tmp_path: Path) -> None:
    with pytest.raises(TypeError, match=r"""'maxmemory' is not a section: .*{"limits": {"maxmemory"""):
        kind(parent=tmp_path, settings={"maxmemory": "100mb"})
