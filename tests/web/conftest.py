"""Cluster with HTTP ports, shared by all tests here that only read."""

import base64
import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest

from ironkv.admin.client.connection import Client
from ironkv.testing import Cluster, Node, wait_for
from tests.cluster.conftest import CALM
from tests.node.conftest import cluster as cluster
from tests.node.conftest import make_cluster as make_cluster
from tests.web.chromium import Page

TOKEN = "a token of this test"


class Answer(NamedTuple):
    status: int
    text: str
    headers: dict[str, str]

    @property
    def json(self) -> Any:
        return json.loads(self.text)


def get(
    node: Node,
    path: str,
    token: str | None = None,
    method: str = "GET",
    body: bytes | None = None,
    **headers: str,
) -> Answer:
    """Send a request for `path` to the HTTP port of a node."""
    if token is not None:
        headers["Authorization"] = f"Bearer {token}"
    request = urllib.request.Request(
        f"http://127.0.0.1:{node.settings.http_port}{path}", body, headers, method=method
    )
    try:
        with urllib.request.urlopen(request, timeout=30) as response:
            return Answer(response.status, response.read().decode(), dict(response.headers))
    except urllib.error.HTTPError as refused:
        with refused:
            return Answer(refused.code, refused.read().decode(), dict(refused.headers))


def post(node: Node, path: str, token: str | None = TOKEN, **fields: object) -> Answer:
    """Send fields as JSON, with bytes in base64."""
    body = json.dumps(fields, default=lambda data: base64.b64encode(data).decode()).encode()
    return get(node, path, token, "POST", body, **{"Content-Type": "application/json"})


def settled(cluster: Cluster) -> Cluster:
    """Wait until the HTTP port of each node answers, and all nodes know a leader."""

    def is_ready(node: Node) -> bool:
        try:
            return get(node, "/readyz").status == 200
        except OSError:
            return False

    cluster.wait_until_level()
    wait_for(lambda: all(map(is_ready, cluster.nodes)), "all nodes are ready")
    return cluster


@pytest.fixture(scope="module")
def browser() -> Iterator[Page]:
    with Page() as opened:
        yield opened


@pytest.fixture
def page(browser: Page) -> Iterator[Page]:
    """Return the browser. The test fails if a script fails, or the page's policy blocks anything."""
    browser.problems.clear()
    browser.emulate()
    yield browser
    browser.leave()
    assert not [each for each in browser.problems if not each.startswith("Failed to load resource")]


@pytest.fixture(scope="package")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {"http": {"enabled": True, "token": TOKEN}}
    with Cluster(1, parent=tmp_path_factory.mktemp("single"), settings=settings) as running:
        yield settled(running)


@pytest.fixture
def node(single: Cluster) -> Node:
    """Return a node with a token and without keys."""
    single.write("FLUSHALL")
    return single.nodes[0]


@pytest.fixture
def client(node: Node) -> Iterator[Client]:
    with node.connect() as connected:
        yield connected


@pytest.fixture(scope="package")
def watched(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {**CALM, "http": {"enabled": True}}
    with Cluster(parent=tmp_path_factory.mktemp("watched"), settings=settings) as running:
        yield running


@pytest.fixture(scope="package")
def with_token(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {
        **CALM,
        "http": {"enabled": True, "token": TOKEN},
        "node": {"start_command": "start {id} now"},
    }
    with Cluster(parent=tmp_path_factory.mktemp("console"), settings=settings) as running:
        yield running


@pytest.fixture(scope="package")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """Start a node whose clients need a password, and whose console has no token."""
    settings = {**CALM, "http": {"enabled": True}}
    with Cluster(1, parent=tmp_path_factory.mktemp("guarded"), settings=settings) as alone:
        node = settled(alone).nodes[0]
        with node.connect() as client:
            client.call("SET", "a", "secret")
            assert post(node, "/api/value", None, key=b"a").status == 200
            for rule, status in (("-debug", 403), ("+@all", 200), (">password", 403)):
                client.call("ACL", "SETUSER", "default", rule)
                assert post(node, "/api/value", None, key=b"a").status == status, rule
        yield node
