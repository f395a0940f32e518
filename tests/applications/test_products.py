"""The products of docs/clients.md, unmodified behind the proxy, while the leader is killed.

The first run installs each product in build/applications. A test adds only settings that do not concern
IronKV, such as ports and paths.
"""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import HTTPCookieProcessor, ProxyHandler, Request, build_opener

import pytest
import redis

from ironkv.admin.client.connection import info
from ironkv.testing import Cluster, free_ports, wait_for
from tests.applications.products import PATIENCE_S, Product

pytestmark = [pytest.mark.system, pytest.mark.nightly]


class Browser:
    """An HTTP client for a free port, which keeps cookies. Its requests raise OSError for an error status."""

    def __init__(self) -> None:
        [self.port] = free_ports(1)
        self.url = f"http://127.0.0.1:{self.port}"
        self._opener = build_opener(ProxyHandler({}), HTTPCookieProcessor())

    def request(self, path: str, body: str | None = None, headers: dict[str, str] | None = None) -> str:
        request = Request(self.url + path, None if body is None else body.encode(), headers or {})
        with self._opener.open(request, timeout=PATIENCE_S) as response:
            return str(response.read().decode())

    def call(self, path: str, document: object = None) -> Any:
        """Send a GET, or a POST if there is a document, and return the reply's JSON."""
        body = None if document is None else json.dumps(document)
        return json.loads(self.request(path, body, {"Content-Type": "application/json"}))

    def wait_for(self, path: str) -> None:
        def is_served() -> bool:
            with suppress(OSError):
                self.request(path)
                return True
            return False

        wait_for(is_served, f"{path} is served", PATIENCE_S, pause=0.05)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(parent=tmp_path) as running:
        yield running


@pytest.fixture
def product(request: pytest.FixtureRequest, cluster: Cluster, tmp_path: Path) -> Iterator[Product]:
    """Yield the product that the test is named after, and check that it has logged no error."""
    product = Product(request.node.name.split("_")[1].title(), cluster, tmp_path)
    yield product
    print(product.log())
    errors = re.findall(r".*(?:ERR|\[E\]|Traceback).*", product.log())
    assert [line for line in errors if "running Gitea using the root user" not in line] == []


def served_commands(cluster: Cluster) -> set[str]:
    """Return the commands that the running nodes have served.

    A product that ignores a setting would otherwise pass its test without IronKV.
    """
    names = set()
    for node in cluster.nodes:
        with node.connect() as client:
            names |= {name.removeprefix("cmdstat_") for name in info(client.call("INFO", "commandstats"))}
    return names


def test_feast_returns_every_feature(product: Product, cluster: Cluster, tmp_path: Path) -> None:
    product.install_from_pypi()
    own = "project: rides\nprovider: local\nregistry: registry.db\nentity_key_serialization_version: 3\n"
    (tmp_path / "feature_store.yaml").write_text(own + product.settings)
    with product.jobs_of("feast_features.py") as job:
        product.work_under_kills(job)
    assert {"hset", "hmget"} <= served_commands(cluster)


def test_gitea_keeps_the_session_and_indexes_every_issue(
    product: Product, cluster: Cluster, tmp_path: Path
) -> None:
    product.install_from_conda_forge()
    browser = Browser()
    own = f"""
        I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
        WORK_PATH = {tmp_path}
        [server]
        HTTP_ADDR = 127.0.0.1
        HTTP_PORT = {browser.port}
        DISABLE_SSH = true
        [database]
        DB_TYPE = sqlite3
        SQLITE_JOURNAL_MODE = WAL
        SQLITE_TIMEOUT = 60000
        [security]
        INSTALL_LOCK = true
        [cron.update_checker]
        ENABLED = false
    """
    (tmp_path / "app.ini").write_text(f"{own}\n{product.settings}")
    with product.running("gitea", "web", "--config", str(tmp_path / "app.ini")):
        browser.wait_for("/api/healthz")

        def submit(path: str, **fields: str) -> str:
            token = re.search(r'name="_csrf" value="(.*?)"', browser.request(path))
            assert token is not None
            return browser.request(path, urlencode({"_csrf": token[1], **fields}))

        password = "a long password"
        submit("/user/sign_up", user_name="ada", email="ada@example.com", password=password, retype=password)
        submit("/repo/create", uid="1", repo_name="notes")

        def open_issue(number: int) -> None:
            reply = submit("/ada/notes/issues/new", title=f"failover {number}")
            assert json.loads(reply) == {"redirect": f"/ada/notes/issues/{number + 1}"}

        count = product.work_under_kills(open_issue)
        last_hit = f"/api/v1/repos/ada/notes/issues?q=failover&limit=1&page={count}"
        wait_for(lambda: browser.call(last_hit), f"a search finds {count} issues", PATIENCE_S, pause=0.2)
    assert {"get", "rpush", "lpop"} <= served_commands(cluster)


def test_prefect_records_every_task_run(product: Product, cluster: Cluster) -> None:
    product.install_from_pypi()
    browser = Browser()
    own = {
        "PREFECT_API_URL": f"{browser.url}/api",
        "PREFECT_SERVER_ANALYTICS_ENABLED": "false",
        "DO_NOT_TRACK": "1",
    }
    settings = dict(line.split("=", 1) for line in product.settings.splitlines())
    start = ("prefect", "server", "start", "--no-ui", "--port", str(browser.port))
    with product.running(*start, environment=own | settings):
        browser.wait_for("/api/health")
        browser.call("/api/v2/concurrency_limits/", {"name": "slot", "limit": 1})
        with product.jobs_of("prefect_flows.py", own) as job:
            count = product.work_under_kills(job)
            completed = {"task_runs": {"state": {"type": {"any_": ["COMPLETED"]}}}}
            wait_for(
                lambda: browser.call("/api/task_runs/count", completed) == count,
                f"{count} completed task runs",
                PATIENCE_S,
                pause=0.2,
            )
    assert {"xadd", "xreadgroup", "xack"} <= served_commands(cluster)


def test_traefik_serves_every_route(product: Product, cluster: Cluster, tmp_path: Path) -> None:
    product.install_from_conda_forge()
    browser = Browser()
    own = f"""
entryPoints: {{web: {{address: "127.0.0.1:{browser.port}"}}}}
ping: {{manualRouting: true}}
global: {{checkNewVersion: false}}
"""
    (tmp_path / "traefik.yml").write_text(own + product.settings)
    with redis.Redis.from_url(cluster.url, socket_timeout=PATIENCE_S) as client:

        def add_route(number: int) -> None:
            router = f"traefik/http/routers/route{number}"
            client.mset({f"{router}/rule": f"Path(`/{number}`)", f"{router}/service": "ping@internal"})

        def add_and_use_route(number: int) -> None:
            add_route(number + 1)
            browser.wait_for(f"/{number + 1}")
            assert {browser.request(f"/{each}") for each in range(number + 2)} == {"OK"}

        add_route(0)  # Traefik logs an error while its root key is empty
        with product.running("traefik", "--configfile", "traefik.yml"):
            product.work_under_kills(add_and_use_route)
