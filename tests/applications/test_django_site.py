"""The site of docs/django.md, with all its processes, through a failover and an outage.

The test installs the page's packages in build/applications/django, and builds the project as the page says.
programs/shop has what a reader would write: pages, tasks and a consumer.
"""

import contextlib
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from ironkv.testing import Cluster, free_ports, wait_for
from tests.applications.catalog import CELERY_IN_THE_WEB, OWN, PROGRAMS, code_of
from tests.applications.sites import PATIENCE_S, Site, create_app_user, with_urls

PACKAGES = OWN / "django"
OF_THIS_SITE = """
INSTALLED_APPS += ["shop"]
CELERY_WORKER_CONCURRENCY = 1
CELERY_BEAT_SCHEDULE = {"tick": {"task": "shop.tasks.record", "schedule": 2, "args": ["tick"]}}
"""
ROUTING = """
from channels.routing import ProtocolTypeRouter
from shop.consumers import News
application = ProtocolTypeRouter({"http": application, "websocket": News.as_asgi()})
"""
A_READERS_TEST = """
import redis
from shop import guide, tasks

def test_all_goes_to_the_test_server(ironkv_url):
    assert guide.is_allowed(7)
    tasks.record.delay("job")
    guide.announce("news")
    with redis.Redis.from_url(ironkv_url) as client:
        assert client.llen("celery") == len(client.keys("*rate:7*")) == 1
"""


def settings_of(code: str) -> dict[str, Any]:
    names: dict[str, Any] = {}
    exec(code, names)
    del names["__builtins__"]
    return names


@pytest.mark.parametrize("is_web", [False, True])
def test_the_django_page_has_all_settings_of_the_celery_page(
    is_web: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_web:
        monkeypatch.setenv("WEB_PROCESS", "1")
    of_django = settings_of(code_of("django.md", "Settings")[0])
    of_celery = settings_of(CELERY_IN_THE_WEB)
    del of_celery["os"]
    found = {name[7:].lower(): value for name, value in of_django.items() if name.startswith("CELERY_")}
    assert {name: found.get(name) for name in of_celery} == of_celery


class DjangoSite(Site):
    """The project `shop` in a folder, and its processes."""

    def __init__(self, folder: Path, waiting_url: str, fail_fast_url: str) -> None:
        super().__init__(folder, {"PYTHONPATH": f"{PACKAGES}{os.pathsep}{folder}"})
        self.run("django startproject shop .")
        shop = folder / "shop"
        shutil.copytree(PROGRAMS / "shop", shop, dirs_exist_ok=True)
        settings, web_process = code_of("django.md", "Settings")
        settings = with_urls(settings, waiting_url, fail_fast_url)
        for name, before, after in (
            ("settings.py", "", settings + OF_THIS_SITE),
            ("wsgi.py", web_process, ""),
            ("asgi.py", web_process, ROUTING),
            ("__init__.py", "", "from .celery import app as celery_app\n"),
        ):
            (shop / name).write_text(before + (shop / name).read_text() + after)
        (shop / "celery.py").write_text(code_of("django.md", "Celery, beat and Flower")[0])
        helpers = code_of("django.md", "Channels") + code_of("django.md", "Locks and rate limits")
        (shop / "guide.py").write_text("".join(helpers))

    def run(self, command: str) -> None:
        words = [sys.executable, "-m", *shlex.split(command)]
        subprocess.run(words, cwd=self.folder, env=self._environment, check=True, timeout=PATIENCE_S)

    def start(self, command: str) -> None:
        self.start_process([sys.executable, "-m", *shlex.split(command)])


def visit(port: int, page: str) -> str:
    """Return the text of a page, or an empty string if the server does not listen yet."""
    with contextlib.closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)) as connection:
        try:
            connection.request("GET", f"/{page}")
        except ConnectionRefusedError:
            return ""
        response = connection.getresponse()
        text = response.read().decode()
    assert response.status == 200, text[:1_000]
    return text


@pytest.fixture
def packages() -> None:
    (line,) = re.findall("(?m)^pip install .*", code_of("django.md", "Install")[0])
    words = [*shlex.split(line), "pytest-django", "--quiet", "--upgrade", "--target", str(PACKAGES)]
    installed = PACKAGES / "installed"
    if not installed.exists() or installed.read_text() != line:
        subprocess.run([sys.executable, "-m", *words], check=True)
        installed.write_text(line)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(parent=tmp_path) as started:
        yield started


@pytest.mark.system
@pytest.mark.nightly
@pytest.mark.timeout(900)
@pytest.mark.usefixtures("packages")
def test_all_processes_of_the_site_live_through_an_outage(cluster: Cluster, tmp_path: Path) -> None:
    urls = create_app_user(cluster)
    (tmp_path / "site").mkdir()
    wsgi, asgi, flower = free_ports(3)
    with contextlib.closing(DjangoSite(tmp_path / "site", *urls)) as site:
        site.run("manage migrate --verbosity 0")
        commands = code_of("django.md", "Celery, beat and Flower")[1]
        gunicorn, uvicorn, worker, beat, monitor = re.findall(r"(?:\w+corn|celery) [^#\n]*", commands)
        site.start(f"{gunicorn} --bind 127.0.0.1:{wsgi} --timeout {PATIENCE_S} --no-control-socket")
        site.start(f"{uvicorn} --port {asgi}")
        site.start(worker)
        site.start(beat)
        site.start(f"{monitor} --port={flower}")
        for port in (wsgi, asgi):
            wait_for(lambda port=port: visit(port, "limit/1") == "True", "the site is up", PATIENCE_S)
        site.start(f"shop.listener ws://127.0.0.1:{asgi}/")
        site.wait_for("listening", "tick")
        sessions = {engine: visit(wsgi, f"login/{engine}") for engine in ("db", "cached_db", "cache")}
        assert visit(wsgi, "clear/all") == "error NoPermissionError"
        assert int(visit(wsgi, "forget/rate")) >= 1

        cluster.kill_leader()
        for page in ("job/first", "countdown/later", "chord/4", "announce/hello", "lock/a"):
            assert not visit(wsgi, page).startswith("error")
        site.wait_for("first", "later", "sum-14", "hello")

        cluster.kill_leader()
        began = time.monotonic()
        wait_for(lambda: visit(wsgi, "limit/1") == "error ClusterDownError", "the port fails fast")
        for port in (wsgi, asgi):
            for page in ("job/refused", "chord/3", "announce/refused", "limit/1", "lock/a"):
                visited = time.monotonic()
                assert visit(port, page).startswith("error"), page
                assert time.monotonic() - visited < 4, f"{page} has waited for its timeout"
        users = [visit(wsgi, f"user/{engine}-{key}") for engine, key in sessions.items()]
        assert users == ["ada", "error ClusterDownError", "None"]
        time.sleep(max(began + 30 - time.monotonic(), 0))  # longer than the timers of the libraries

        cluster.start()
        ticks = site.done()["tick"]
        wait_for(lambda: visit(wsgi, "limit/1") == "True", "the outage is over", PATIENCE_S)
        for page in ("job/last", "chord/5", "announce/again"):
            assert not visit(asgi, page).startswith("error")
        site.wait_for("last", "sum-30", "again")
        wait_for(lambda: site.done()["tick"] > ticks + 1, "beat goes on", PATIENCE_S)

        def is_worker_shown() -> bool:
            return any(each["status"] for each in json.loads(visit(flower, "workers?json=1"))["data"])

        wait_for(is_worker_shown, "Flower shows the worker", PATIENCE_S)
        assert [process.poll() for process in site.processes] == [None] * 6
        once = "listening first later sum-14 hello last sum-30 again"
        assert site.done() - Counter(tick=1_000) == Counter(once.split())


@pytest.mark.system
@pytest.mark.nightly
@pytest.mark.usefixtures("packages")
def test_the_pytest_example_sends_everything_to_the_test_server(tmp_path: Path) -> None:
    nowhere = f"redis://127.0.0.1:{free_ports(1)[0]}"
    site = DjangoSite(tmp_path, nowhere, nowhere)
    (tmp_path / "conftest.py").write_text(code_of("testing.md", "Django")[0])
    (tmp_path / "test_shop.py").write_text(A_READERS_TEST)
    site.run("pytest --ds shop.settings")
