"""Web console in a real browser, connected to three real nodes. One test kills the leader."""

from __future__ import annotations

import os
import re
import urllib.error
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ironkv.testing import Cluster, Node, wait_for
from tests.cluster.conftest import CALM
from tests.http import chromium
from tests.http.conftest import TOKEN, get
from tests.migration.source_server import PASSWORD, running_source

PAGE = Path(__file__).resolve().parents[2] / "ironkv" / "http" / "page"
OWN = [path for path in PAGE.iterdir() if not path.name.startswith("uplot")]
browser = pytest.mark.skipif(
    chromium.PROGRAM is None and not os.environ.get("CI"), reason="needs chromium (apt install chromium)"
)


@pytest.fixture
def cluster(with_token: Cluster) -> Cluster:
    return with_token


def test_page_loads_nothing_from_other_hosts(watched: Cluster) -> None:
    """The page must work without internet access, and must not reveal to other hosts that it is used."""
    for path in OWN:
        text = path.read_text().replace("http://www.w3.org/2000/svg", "")
        assert not re.search(r"https?:|//cdn|@import|url\(", text), path.name
        assert "innerHTML" not in text, "what clients wrote is never HTML"
    node = watched.nodes[0]
    page = get(node, "/")
    assert page.headers["Content-Type"] == "text/html; charset=utf-8"
    assert page.headers["Content-Security-Policy"].startswith("default-src 'none'; script-src 'self'")
    for name in re.findall(r'"(/console/[^"]+)"', page.text):
        assert get(node, name).status == 200, name
    assert "MIT" in get(node, "/console/uplot.LICENSE.txt").text
    for name in ("/console/nothing.js", "/console/..%2f..%2fserver.py", "/console/%00"):
        assert get(node, name).status == 404


def test_keys_are_shown_in_pages_and_never_changed(watched: Cluster) -> None:
    leader = watched.wait_for_leader()
    with leader.connect() as client:
        client.call("FLUSHALL")
        client.pipeline([["SET", f"many:{n}", "x"] for n in range(300)])
        client.call("SET", b"\xff\0binary", b"\xfe" * 10_000, "EX", 1000)
        client.call("RPUSH", "list", *map(str, range(500)))
        client.call("HSET", "hash", "field", "<img src=x onerror=alert(1)>")
        client.call("ZADD", "zset", 1.5, "a", 2, "b")
        client.call("SADD", "set", "m")
        client.call("XADD", "stream", "1-1", "f", "v")
        before = client.call("DBSIZE")
    seen: dict[str, dict[str, object]] = {}
    cursor = "0"
    while True:
        page = get(leader, f"/api/keys?cursor={cursor}&match=*").json
        seen |= {each["key"]["b64"]: each for each in page["keys"]}
        cursor = page["cursor"]
        if cursor == "0":
            break
    assert len(seen) == 306
    binary = next(each for each in seen.values() if each["key"]["text"].startswith("\\xff"))  # type: ignore[index]
    told = get(leader, f"/api/key?key={binary['key']['b64']}").json  # type: ignore[index]
    assert told["size"] == 10_000
    assert told["value"][0][0]["text"] == "\\xfe" * 4096
    assert 990_000 < told["ttl_ms"] <= 1_000_000
    by_name = {each["key"]["text"]: each["key"]["b64"] for each in seen.values()}  # type: ignore[index]
    values = {
        name: [
            [cell["text"] for cell in row]
            for row in get(leader, f"/api/key?key={by_name[name]}").json["value"]
        ]
        for name in ("list", "hash", "zset", "set", "stream")
    }
    assert values["list"] == [[str(n)] for n in range(100)]
    assert values["hash"] == [["field", "<img src=x onerror=alert(1)>"]]
    assert values["zset"] == [["a", "1.5"], ["b", "2"]]
    assert values["set"] == [["m"]]
    assert values["stream"] == [["1-1", "f", "v"]]
    with leader.connect() as client:
        assert client.call("DBSIZE") == before
    for wrong in ("/api/keys?db=16", "/api/keys?cursor=-1", "/api/keys?cursor=x", "/api/key?key=%21"):
        assert get(leader, wrong).status == 400, wrong
    assert get(leader, "/api/key?key=bm90aGluZw==").status == 404


def test_nodes_ask_each_other_at_their_own_addresses(tmp_path: Path) -> None:
    """In containers, an announced address is valid for clients only."""
    cluster = Cluster(parent=tmp_path, settings={**CALM, "http": {"enabled": True}})
    try:
        for file in (cluster.directory / "config").iterdir():
            # TEST-NET-1: an address that no machine has.
            file.write_text(
                re.sub(r"^host = .*$", r'\g<0>\nannounce_host = "192.0.2.1"', file.read_text(), flags=re.M)
            )
        cluster.start()
        shown = get(cluster.nodes[0], "/api/cluster").json
        assert {each["host"] for each in shown["node"]["nodes"]} == {"192.0.2.1"}
        assert {name: each["id"] for name, each in shown["others"].items()} == {
            "node2": "node2",
            "node3": "node3",
        }
    finally:
        cluster.close()


def test_changes_need_a_token(watched: Cluster, cluster: Cluster) -> None:
    follower = cluster.followers()[0]
    leader = cluster.wait_for_leader()
    transfer, remove = f"/api/members/transfer?id={follower.id}", f"/api/members/remove?id={follower.id}"
    for path in (transfer, remove, "/api/members/add?id=x&host=h&port=1&cluster_port=2"):
        assert post(watched.wait_for_leader(), path) == 403
        assert post(leader, path) == 401
        assert get(leader, path, TOKEN).status == 405, "a link must not do it"
    for path in ("/api/node", "/api/cluster", "/api/keys", "/api/key?key=YQ=="):
        assert get(leader, path).status == 401, path


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """Start a node whose clients need a password, and whose console has no token."""
    settings = {**CALM, "http": {"enabled": True}}
    with Cluster(1, parent=tmp_path_factory.mktemp("guarded"), settings=settings) as alone:
        node = alone.nodes[0]
        with node.connect() as client:
            client.call("SET", "a", "secret")
            assert get(node, "/api/key?key=YQ==").json["value"][0][0]["text"] == "secret"
            for rule, status in (("-debug", 403), ("+@all", 200), (">password", 403)):
                client.call("ACL", "SETUSER", "default", rule)
                assert get(node, "/api/keys").status == status, rule
        yield node


def test_password_protected_data_needs_a_token(guarded: Node) -> None:
    for path in ("/api/node", "/api/cluster", "/api/keys", "/api/key?key=YQ=="):
        answer = get(guarded, path)
        assert answer.status == 403
        assert "http.token" in answer.text
    assert get(guarded, "/status").status == 200


@browser
def test_page_says_that_http_token_is_not_set(guarded: Node) -> None:
    with chromium.Page() as page:
        page.open(f"http://127.0.0.1:{guarded.settings.http_port}/")
        page.wait("document.getElementById('banner')?.textContent.includes('http.token')")
        assert page.look("document.getElementById('verdict').textContent") == "not shown"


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


def samples(node: Node) -> dict[str, Any]:
    """Return the samples that a node has of all nodes, nothing while it starts."""
    try:
        found: dict[str, Any] = get(node, "/api/history?span=3600", TOKEN).json["nodes"]
    except urllib.error.URLError:
        return {}
    return found


@browser
def test_page_shows_a_failover(cluster: Cluster) -> None:
    leader = cluster.wait_for_leader()
    follower, other = cluster.followers(leader)
    with leader.connect() as client:
        client.call("FLUSHALL")
        for number in range(30):
            client.call("SET", f"seen:{number}", "<b>bold</b>")
    cluster.wait_until_level()
    with chromium.Page() as page:
        page.open(f"http://127.0.0.1:{follower.settings.http_port}/")
        page.wait("document.getElementById('login') && !document.getElementById('login').hidden")
        page.look(f"document.getElementById('token').value = {TOKEN!r}")
        page.look("document.querySelector('#login button').click()")
        page.wait("document.querySelectorAll('.node').length === 3")
        page.wait(f"document.getElementById('verdict').textContent === 'healthy, {leader.id} leads'")
        assert page.look(role_of(leader.id)) == "leader"
        assert page.look(role_of(other.id)) == "follower"
        page.wait("document.querySelectorAll('#keys tbody tr').length === 30")
        page.look("document.querySelector('#keys button').click()")
        page.wait("document.getElementById('value').innerText.includes('<b>bold</b>')")
        page.wait("document.querySelectorAll('.chart canvas').length === 6")
        page.wait("document.querySelector('#prefixes td').textContent === 'seen:'")
        wait_for(lambda: leader.id in samples(follower), "samples of the leader on another node")

        leader.kill()
        page.wait(f"{role_of(leader.id)} === 'out of reach'")
        page.wait(f"[{role_of(follower.id)}, {role_of(other.id)}].includes('leader')")
        now = cluster.wait_for_leader(other_than=leader)
        page.wait(f"document.getElementById('verdict').textContent === '{now.id} leads, 1 of 3 out of reach'")
        page.wait(f"document.getElementById('timeline').innerText.includes('{now.id} leads in term')")
        found = "document.getElementById('findings').innerText"
        page.wait(f"{found}.includes('{leader.id} is down since')")
        told = page.look(found)
        assert re.search(
            r"is down since \d+:\d\d:\d\d.*\. If one more fails, writes stop\. Start it with: ", told
        )
        assert page.look("document.querySelector('#findings code').textContent") == f"start {leader.id} now"

        # The line of the dead node stays, because the others have its samples.
        page.look("document.querySelector('#span [value=\"3600\"]').click()")
        for chart in ("rates", "memory", "disk"):
            page.wait(f"document.getElementById('{chart}').innerText.includes('{leader.id}')")

        leader.start()
        page.wait(f"document.getElementById('verdict').textContent === 'healthy, {now.id} leads'")
        refused = [each for each in page.problems if "401" not in each]
        assert not refused, "nothing else was complained of: no error, nothing that the policy refused"
    before = samples(follower)[leader.id]
    follower.stop()
    follower.start()
    wait_for(lambda: leader.id in samples(follower), "the samples from before the restart")
    assert samples(follower)[leader.id][: len(before)] == before


@browser
def test_page_shows_a_migration(tmp_path: Path) -> None:
    http = {"http": {"enabled": True, "token": TOKEN}}
    with (
        running_source(tmp_path / "redis") as source,
        Cluster(parent=tmp_path, settings=CALM | http) as cluster,
        chromium.Page() as page,
    ):
        with source.connect() as client:
            client.call("SET", "a", 1)
        follower = cluster.followers()[0]
        page.open(f"http://127.0.0.1:{follower.settings.http_port}/")
        page.wait("document.getElementById('login') && !document.getElementById('login').hidden")
        page.look(f"document.getElementById('token').value = {TOKEN!r}")
        page.look("document.querySelector('#login button').click()")
        page.wait("document.querySelectorAll('.node').length === 3")
        assert page.look("document.getElementById('migration').hidden")
        shown = "document.getElementById('migration').innerText"
        cluster.write("IRONKV", "FOLLOW", "127.0.0.1", source.port, "AUTH", "default", "wrong")
        page.wait(f"{shown}.includes('WRONGPASS')")
        cluster.write("IRONKV", "FOLLOW", "127.0.0.1", source.port, "AUTH", "default", PASSWORD)
        page.wait(f"{shown}.includes('Following Redis at 127.0.0.1:{source.port}')")
        page.wait(f"{shown}.includes('1 keys were transferred, under 1 s behind the source')")
        cluster.write("IRONKV", "FOLLOW", "NO", "ONE")
        page.wait("document.getElementById('migration').hidden")


@browser
def test_command_line_has_history_and_completion(cluster: Cluster) -> None:
    node = cluster.followers()[0]
    line, usage = "document.getElementById('line')", "document.getElementById('usage').textContent"
    with chromium.Page() as page:

        def press(key: str) -> None:
            page.look(
                f"{line}.dispatchEvent(new KeyboardEvent('keydown', {{key: '{key}', cancelable: true}}))"
            )

        def enter(text: str, reply: str) -> None:
            page.look(f"{line}.value = {text!r}; document.querySelector('#command button').click()")
            page.wait(f"document.getElementById('output').innerText.trimEnd().endsWith({reply!r})")

        page.open(f"http://127.0.0.1:{node.settings.http_port}/")
        page.wait("document.getElementById('login') && !document.getElementById('login').hidden")
        page.look(f"document.getElementById('token').value = {TOKEN!r}")
        page.look("document.querySelector('#login button').click()")
        page.wait("document.getElementById('rights').textContent.includes('reads and writes')")
        enter("SET typed <b>", "OK")
        enter("GET typed", '"<b>"')
        press("ArrowUp")
        press("ArrowUp")
        assert page.look(f"{line}.value") == "SET typed <b>"
        press("ArrowDown")
        assert page.look(f"{line}.value") == "GET typed"
        page.look(f"{line}.value = 'incrbyf'")
        press("Tab")
        page.wait(f"{line}.value === 'INCRBYFLOAT '")
        assert page.look(usage) == "INCRBYFLOAT key increment"
        enter("SELECT 2", "OK")
        assert page.look("document.getElementById('prompt').textContent") == "[2]> "

        leader = cluster.wait_for_leader()
        leader.kill()
        cluster.wait_for_leader(other_than=leader)
        enter("INCR after", "(integer) 1")
        enter("GET after", '"1"')
        leader.start()
        assert not [each for each in page.problems if "401" not in each]


@browser
def test_tables_scroll_on_a_phone_and_show_it(watched: Cluster) -> None:
    node, lost = watched.wait_for_leader(), watched.followers()[0]
    with chromium.Page(390, 844, phone=True) as page:
        page.open(f"http://127.0.0.1:{node.settings.http_port}/")
        page.wait("document.querySelectorAll('#storage tbody tr').length === 3")
        lost.kill()
        page.wait(f"document.getElementById('findings').innerText.includes('{lost.id} is down since')")
        box = "document.getElementById('storage').parentElement"
        assert page.look(f"{box}.scrollWidth > {box}.clientWidth")
        assert page.look("document.documentElement.scrollWidth") <= 390
        assert "gradient" in page.look(f"getComputedStyle({box}).backgroundImage"), "the shadow at the edge"
        page.look(f"{box}.scrollLeft = 200")
        left = "document.querySelector('#storage td').getBoundingClientRect().left"
        assert page.look(f"{left} >= {box}.getBoundingClientRect().left"), "the node's name stays"
        lost.start()


@browser
def test_leadership_is_transferred_after_a_confirmation(cluster: Cluster) -> None:
    leader = cluster.wait_for_leader()
    cluster.wait_until_level()
    to = cluster.followers(leader)[0]
    with chromium.Page(390, 844, phone=True) as page:
        page.open(f"http://127.0.0.1:{leader.settings.http_port}/")
        page.wait("document.getElementById('login') && !document.getElementById('login').hidden")
        page.look(f"document.getElementById('token').value = {TOKEN!r}")
        page.look("document.querySelector('#login button').click()")
        button = f"document.querySelector('[data-node={to.id}] button')"
        page.wait(f"{button} !== null")
        wide = page.look("document.documentElement.scrollWidth")
        assert wide <= 390, "nothing sticks out of a phone"
        page.look(f"{button}.click()")
        page.wait("document.getElementById('sure').open")
        assert to.id in page.look("document.getElementById('question').textContent")
        page.look("document.querySelector('#sure button[value=no]').click()")
        page.look(f"{button}.click()")
        page.wait("document.getElementById('sure').open")
        page.look("document.querySelector('#sure button[value=yes]').click()")
        page.wait(f"{role_of(to.id)} === 'leader'")


@browser
def test_page_removes_a_member_and_adds_it_again(cluster: Cluster) -> None:
    """The test uses the page of a follower."""
    cluster.wait_until_level()
    asked, gone = cluster.followers()
    members = "[...document.querySelectorAll('#members tbody tr')].map((row) => row.innerText)"
    row = f"{members}.find((text) => text.startsWith('{gone.id}'))"
    with chromium.Page() as page:
        page.open(f"http://127.0.0.1:{asked.settings.http_port}/")
        page.wait("document.getElementById('login') && !document.getElementById('login').hidden")
        page.look(f"document.getElementById('token').value = {TOKEN!r}")
        page.look("document.querySelector('#login button').click()")
        page.wait(f"{members}.length === 3 && {row}.includes('voter')")
        button = (
            f"document.querySelectorAll('#members tbody tr')[{int(gone.id[-1]) - 1}].querySelector('button')"
        )
        for answer in ("no", "yes"):
            page.look(f"{button}.click()")
            page.wait("document.getElementById('sure').open")
            assert f"Remove {gone.id}" in page.look("document.getElementById('question').textContent")
            assert page.look(f"{members}.length") == 3
            page.look(f"document.querySelector('#sure button[value={answer}]').click()")
        page.wait(f"{members}.length === 2")
        given = {
            "id": gone.id, "host": "127.0.0.1", "port": gone.port, "cluster_port": gone.settings.cluster_port
        }  # fmt: skip
        for name, value in given.items():
            page.look(f"document.querySelector('#add [name={name}]').value = {str(value)!r}")
        page.look("document.querySelector('#add button').click()")
        page.wait("document.getElementById('sure').open")
        page.look("document.querySelector('#sure button[value=yes]').click()")
        page.wait(f"{members}.length === 3 && {row}.includes('voter') && {row}.includes('online')")
        assert page.look("document.getElementById('banner').hidden")


def role_of(node_id: str) -> str:
    return f"document.querySelector('[data-node={node_id}]').dataset.role"


def post(node: Node, path: str, token: str | None = None) -> int:
    return get(node, path, token, method="POST").status
