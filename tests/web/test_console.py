"""Routes of the console: the files of the page, access, and changes of members."""

import re
from pathlib import Path

import pytest

from ironkv.testing import Cluster, Node, wait_for
from ironkv.web.auth import TABS
from tests.cluster.conftest import CALM
from tests.web.conftest import TOKEN, get, post, settled

pytestmark = pytest.mark.system

PAGE = Path(__file__).resolve().parents[2] / "ironkv" / "web" / "page"
OWN = [path for path in PAGE.iterdir() if not path.name.startswith(("uplot", "inter."))]


@pytest.fixture
def cluster(with_token: Cluster) -> Cluster:
    return settled(with_token)


def test_page_loads_nothing_from_other_hosts(watched: Cluster) -> None:
    """The page must work without internet access, and must not reveal to other hosts that it is used."""
    for path in OWN:
        text = path.read_text().replace("http://www.w3.org/2000/svg", "")
        assert not re.search(r"https?:|//cdn|@import|url\((?!/console/)", text), path.name
        assert not re.search("(inner|outer|Adjacent)HTML|document.write", text), (
            "what clients wrote is never HTML"
        )
    node = watched.nodes[0]
    page = get(node, "/")
    assert page.headers["Content-Type"] == "text/html; charset=utf-8"
    assert page.headers["Content-Security-Policy"].startswith("default-src 'none'; script-src 'self'")
    for name in set(re.findall(r'"(/console/[^"#]+)', page.text)):
        assert get(node, name).status == 200, name
    assert {get(node, path).text for path in TABS} == {page.text}
    assert "Open Font License" in get(node, "/console/inter.LICENSE.txt").text
    assert "MIT" in get(node, "/console/uplot.LICENSE.txt").text
    for name in ("/console/nothing.js", "/console/..%2f..%2fserver.py", "/console/%00"):
        assert get(node, name).status == 404


@pytest.mark.slow
def test_nodes_ask_each_other_at_their_own_addresses(tmp_path: Path) -> None:
    """In containers, an announced address is valid for clients only."""
    cluster = Cluster(parent=tmp_path, settings={**CALM, "http": {"enabled": True, "token": TOKEN}})
    try:
        for file in (cluster.directory / "config").iterdir():
            # TEST-NET-1: an address that no machine has.
            file.write_text(
                re.sub(r"^host = .*$", r'\g<0>\nannounce_host = "192.0.2.1"', file.read_text(), flags=re.M)
            )
        cluster.start()
        shown = get(settled(cluster).nodes[0], "/api/cluster", TOKEN).json
        assert {each["host"] for each in shown["node"]["nodes"]} == {"192.0.2.1"}
        assert {name: each["id"] for name, each in shown["others"].items()} == {
            "node2": "node2",
            "node3": "node3",
        }
        assert post(cluster.followers()[0], "/api/command", line="SET a 1").json["reply"] == "OK"
        wait_for(lambda: get(cluster.nodes[0], "/health", TOKEN).status == 200, "all nodes give their facts")
    finally:
        cluster.close()


@pytest.mark.slow
def test_nodes_tell_each_other_their_http_ports(tmp_path: Path) -> None:
    cluster = Cluster(parent=tmp_path, settings={**CALM, "http": {"enabled": True, "token": TOKEN}})
    try:
        for node in cluster.nodes:  # each file has only its own node's HTTP port
            file = node.settings.config
            file.write_text(re.sub(r"^http_port = .*$", "", file.read_text(), flags=re.M))
        cluster.start()
        first = settled(cluster).nodes[0]

        def answers() -> list[str | None]:
            return [each.get("id") for each in get(first, "/api/cluster", TOKEN).json["others"].values()]

        wait_for(lambda: answers() == ["node2", "node3"], "the console reaches the other nodes")
    finally:
        cluster.close()


@pytest.mark.smoke
def test_changes_need_a_token(watched: Cluster, cluster: Cluster) -> None:
    follower = cluster.followers()[0]
    leader = cluster.wait_for_leader()
    transfer = f"/api/members/transfer?id={follower.id}"
    remove = f"/api/members/remove?id={follower.id}"
    for path in (transfer, remove, "/api/members/add?id=x&host=h&port=1&cluster_port=2"):
        assert post(watched.wait_for_leader(), path, None).status == 403
        assert post(leader, path, None).status == 401
        assert get(leader, path, TOKEN).status == 405, "a link must not do it"
    for path in ("/api/node", "/api/cluster"):
        assert get(leader, path).status == 401, path


def test_password_protected_data_needs_a_token(guarded: Node) -> None:
    for path in ("/api/node", "/api/cluster", "/api/keys", "/api/types", "/api/value", "/api/run"):
        answer = get(guarded, path)
        assert answer.status == 403
        assert "http.token" in answer.text
    assert get(guarded, "/status").status == 200


@pytest.mark.parametrize(
    ("change", "status", "why"),
    [
        ("transfer?id=nobody", 409, "no such follower"),
        ("promote?id=nobody", 409, "not a learner"),
        ("remove", 400, "this needs id"),
        ("add?id=x&host=h&port=1", 400, "cluster_port"),
        ("add?id=-x&host=h&port=1&cluster_port=2", 409, "a letter or digit first"),
        ("add?id=x&host=h&port=0&cluster_port=2", 409, "Invalid port"),
        ("add?id=x&host=h&port=one&cluster_port=2", 409, "not an integer"),
        ("dissolve?id=x", 404, "must be one of: add"),
    ],
)
def test_impossible_change_is_refused_with_the_reason(
    cluster: Cluster, change: str, status: int, why: str
) -> None:
    for node in (cluster.wait_for_leader(), cluster.followers()[0]):
        answer = get(node, f"/api/members/{change}", TOKEN, method="POST")
        assert answer.status == status
        assert why in answer.text
