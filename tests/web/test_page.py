"""Page of the console in Chromium, connected to real nodes. All tests share one browser."""

import json
import re
import time
import urllib.error
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from ironkv.admin.client.connection import Client
from ironkv.testing import Cluster, Node, Server, wait_for
from ironkv.web.history import History
from tests.cluster.conftest import CALM
from tests.modules.migration.source_server import PASSWORD, running_source
from tests.support.web_console import MARKUP, confirm, run, url, wait_for_blocked, wait_until_missed
from tests.support.web_console import cluster as cluster
from tests.web.chromium import Page
from tests.web.conftest import TOKEN, get, post, settled

pytestmark = pytest.mark.system

TABS = {
    "/": "Overview",
    "/queues": "Queues",
    "/keys": "Keys",
    "/indexes": "Indexes",
    "/commands": "Commands",
    "/cluster": "Cluster",
    "/shell": "Shell",
}


def press(page: Page, selector: str, key: str) -> None:
    page.find(selector, then=f"it.dispatchEvent(new KeyboardEvent('keydown', {{key: '{key}'}}))")


# -- the frame


@pytest.mark.slow
def test_tabs_have_addresses(page: Page, node: Node) -> None:
    page.log_in(url(node, "/cluster"), TOKEN)
    page.find("#storage", " free of ")
    for path, title in TABS.items():
        page.click("#tabs a", title)
        assert page.look("[location.pathname, document.title]") == [path, f"{title} · IronKV"]
        assert page.look(
            "[...document.querySelectorAll('section:not([hidden])')].map((it) => it.ariaLabel)"
        ) == [title]
    page.look("history.back()")
    page.find("#members")
    assert page.texts("#cluster-name") == [""], "the default name would repeat that of the product"


@pytest.mark.slow
def test_wrong_token_is_refused(page: Page, node: Node) -> None:
    page.log_in(url(node), TOKEN)
    page.look("sessionStorage.setItem('ironkv-token', 'wröng €')")
    page.find("#login-error")
    assert not page.look("document.getElementById('content').checkVisibility()")
    page.enter("#token", TOKEN)
    page.click("#login button")
    page.find(".node")


@pytest.mark.slow
def test_link_with_the_token_logs_in(page: Page, node: Node) -> None:
    page.log_in(url(node), TOKEN)
    page.look("sessionStorage.clear()")
    page.open(url(node, f"/#token={quote(TOKEN)}"))
    page.find(".node")
    assert page.look("[location.hash, sessionStorage.getItem('ironkv-token')]") == ["", TOKEN]


def test_page_says_that_http_token_is_not_set(page: Page, guarded: Node) -> None:
    page.open(url(guarded))
    page.find("#banner", "http.token")
    assert page.texts("#verdict") == ["No access"]


@pytest.mark.nightly
def test_phone_scrolls_only_within_tables(page: Page, watched: Cluster) -> None:
    settled(watched).write("HSET", "k" * 300, "f" * 300, "v" * 300)
    page.emulate(390, 760, phone=True, dark=True)
    page.open(url(watched.nodes[0], "/keys#key=" + "k" * 300))
    page.find("#elements", "vvv")
    assert not page.look("document.getElementById('tree').checkVisibility()")
    assert not page.texts("#edit, #ttl, #value .risky"), "there is no token"
    for title in TABS.values():
        page.click("#tabs a", title)
        assert page.look("document.documentElement.scrollWidth") == 390, title
    page.click("#tabs a", "Cluster")
    box = "document.getElementById('storage').parentElement"
    assert page.look(f"{box}.scrollLeft = 200; {box}.scrollLeft") == 200
    left = "document.querySelector('#storage td').getBoundingClientRect().left"
    assert page.look(f"{left} >= {box}.getBoundingClientRect().left"), "the node's name stays in view"


# -- indexes


def test_indexes_are_listed_and_queried(page: Page, node: Node, client: Client) -> None:
    page.log_in(url(node, "/indexes"), TOKEN)
    page.find("#index-list", "There are no search indexes")
    name = b"it's \"\xff" + MARKUP.encode()
    client.pipeline([["HSET", f"book:{n:02}", "title", MARKUP, "year", 2000 + n] for n in range(12)])
    client.call("HSET", "book:bad", "year", "soon")
    client.call("FT.CREATE", name, "PREFIX", 1, "book:", "SCHEMA", "title", "TEXT", "year", "NUMERIC")
    page.find("#index-list tr", f"{MARKUP}12Ready1")
    page.find("#index-failure", "book:bad")
    page.find("#index-fields", "yearNUMERIC")
    page.click("#query-form button")
    page.find("#result-pages", "1–10 of 12 documents")
    page.click("#result-pages [title='Next page']")
    page.find("#results", "book:11")
    page.enter("#query", "@year:[2003")
    page.click("#query-form button")
    page.find("#query-error", "Syntax error")
    page.enter("#query", "@year:[2003 2003]")
    page.click("#query-form button")
    page.find("#result-pages", "1 document")
    page.log_in(page.look("location.href"), TOKEN)
    page.find("#results", f"title{MARKUP}year2003")
    page.click("#results a", "book:03")
    page.find("#elements", "2003")


def test_query_of_large_documents_shows_their_keys(node: Node, client: Client) -> None:
    client.call("FT.CREATE", "large", "ON", "JSON", "SCHEMA", "$.n", "AS", "n", "NUMERIC")
    client.call("JSON.SET", "a", "$", '{"n":1,"text":"%s"}' % ("x" * 1_100_000))
    found = post(node, "/api/query", index=b"large").json
    assert (found["total"], found["has_contents"], found["documents"][0]["key"]) == (1, False, "YQ==")
    assert post(node, "/api/query", index=b"none").status == 409
    assert post(node, "/api/query", None, index=b"large").status == 401


# -- keys


@pytest.mark.slow
def test_tree_opens_prefixes_and_values_have_pages(page: Page, node: Node, client: Client) -> None:
    client.call("SELECT", 3)
    client.call("MSET", *(word for n in range(120) for word in (f"shop:user:{n}", "x")), "other", "x")
    client.call("RPUSH", "shop:orders", *(f"order {n}" for n in range(250)))
    page.log_in(url(node, "/keys"), TOKEN)
    page.find("#tree", "db0 is empty, but db3 has 122 keys")
    assert page.texts("#analysis :is(#prefixes, #biggest)").count("No keys") == 0
    page.click("#tree a", "db3")
    page.click("#tree button", "shop121")
    page.click("#tree button", "user120")
    assert page.texts("#tree .name")[:5] == ["shop", "user", "0", "1", "2"]
    page.click("#tree button", "Show 20 more")
    page.find("#tree a", "stringshop:user:119")
    page.click("#tree a", "orders")
    assert page.look("location.hash") == "#db=3&key=shop:orders"
    for button, shown in (("Next", "101–200"), ("Last", "201–250"), ("Previous", "101–200")):
        page.click(f"[aria-label='{button} page']")
        page.find("#value .foot", f"Elements {shown} of 250")
    assert page.texts("#elements td")[:2] == ["100", "order 100"]
    page.enter("#pattern", "user:11")
    page.click("[aria-label='Scan again']")
    page.find("#scanned", "11 keys")


def test_tree_has_folders_for_the_keys_of_celery_and_django(page: Page, node: Node, client: Client) -> None:
    results = ["celery-task-meta-4f2a0c1e-77", "celery-task-meta-abcdefab-cafe-12"]
    for key in (*results, "celery-1", "celery-2", ":1:page", ":1:menu"):
        client.call("SET", key, "x")
    page.log_in(url(node, f"/keys#db=0&key={results[0]}"), TOKEN)
    page.find("#tree a[aria-current]", "4f2a0c1e-77")
    assert page.texts("#tree button .name") == [":1", "celery", "celery-task-meta"]
    assert page.texts("#tree [aria-expanded=true] .name") == ["celery-task-meta"]


def test_empty_tree_shows_the_first_keys_that_arrive(page: Page, node: Node, client: Client) -> None:
    page.log_in(url(node, "/keys"), TOKEN)
    page.find("#tree", "db0 is empty")
    client.call("SET", "first", "x")
    page.find("#tree a", "first")


def test_data_of_clients_is_never_markup(page: Page, node: Node, client: Client) -> None:
    key = f"{MARKUP}:{MARKUP}"
    client.call("XADD", key, "1-1", MARKUP, MARKUP)
    client.call("XGROUP", "CREATE", key, MARKUP, 0)
    client.call("SET", f"{MARKUP}:json", f'{{"{MARKUP}":[12345678901234567890,{{}}]}}')
    page.log_in(url(node, "/keys"), TOKEN)
    page.click("#tree a", key)
    page.find("#groups", MARKUP)
    page.click("[aria-label='Delete key']")
    page.find("dialog", key)
    assert page.look("document.images.length") == 1
    page.click("dialog [value=no]")
    page.click("#tree a", "json")
    page.find(".viewer", f'{{\n  "{MARKUP}": [\n    12345678901234567890,\n    {{}}\n  ]\n}}')
    assert page.look("document.images.length") == 1
    assert client.call("EXISTS", key) == 1


@pytest.mark.slow
def test_value_without_listable_contents_has_a_summary(page: Page, node: Node, client: Client) -> None:
    client.call("BF.INSERT", "seen", "CAPACITY", 321, "NONSCALING", "ITEMS", "a", "b")
    page.log_in(url(node, "/keys"), TOKEN)
    page.click("#tree a", "seen")
    page.find("#elements", "Capacity321")
    page.find("#value .facts", "2 items")
    page.find("#value .badge", "bloom")
    assert page.look("document.querySelector('#type [value=MBbloom--]').text") == "Bloom filter"


@pytest.mark.slow
def test_editor_keeps_all_other_bytes(page: Page, node: Node, client: Client) -> None:
    key = b"\xff\x00&#%\\"
    client.call("SET", key, "", "EX", 3_600)
    deadline = client.call("PEXPIRETIME", key)
    page.log_in(url(node, "/keys#key=%FF%00%26%23%25%5C"), TOKEN)
    page.find("#edit")
    for value in (bytes(range(256)), "\ufeffa\r\nb".encode(), "C:\\new é 😀\n".encode()):
        client.call("SET", key, value, "KEEPTTL")
        page.click("[aria-label=Reload]")
        page.find(".facts", f"Length{len(value)} bytes")
        page.click("#edit")
        page.find("dialog textarea", then="it.value += '!'")
        confirm(page)
        assert (client.call("GET", key), client.call("PEXPIRETIME", key)) == (value + b"!", deadline)


@pytest.mark.slow
def test_json_document_is_created_shown_and_edited(page: Page, node: Node, client: Client) -> None:
    client.call("SELECT", 8)
    page.log_in(url(node, "/keys#db=8"), TOKEN)
    page.click("#create")
    for name, text in (("key", "doc"), ("type", "ReJSON-RL"), ("value", '{"n": 9007199254740993, "é": [1]}')):
        page.enter(f"dialog [name={name}]", text)
    confirm(page)
    page.find("#value .badge", "json")
    page.find("#value .json-literal", "9007199254740993")
    client.call("EXPIRE", "doc", 3_600)

    page.click("#edit")
    page.find("dialog textarea", then="it.value = it.value.replace('    1', '2,')")
    page.click("dialog [value=yes]")
    page.find("dialog .error", "line 5")
    page.find("dialog textarea", then="it.value = it.value.replace('2,', '2')")
    confirm(page)
    assert client.call("JSON.GET", "doc") == '{"n":9007199254740993,"é":[2]}'.encode()
    assert client.call("TTL", "doc") != -1


@pytest.mark.slow
def test_key_is_created_edited_expired_and_deleted(page: Page, node: Node, client: Client) -> None:
    client.call("SELECT", 9)
    page.log_in(url(node, "/keys#db=9"), TOKEN)
    page.click("#create")
    for name, text in (("key", "user:1"), ("type", "hash"), ("name", "city"), ("value", "Oslo")):
        page.enter(f"dialog [name={name}]", text)
    confirm(page)
    page.find("#tree [aria-current]", "user:1")

    page.click("[aria-label='Edit field']")
    client.call("HSET", "user:1", "city", "Bergen")
    page.enter("dialog [name=value]", "Tromsø")
    page.click("dialog [value=yes]")
    page.find("dialog .error", "has changed")
    page.find("#news", "Bergen")
    confirm(page)
    page.find("#elements", "Tromsø")

    page.click("#ttl")
    page.enter("dialog [name=ttl]", 2.5)
    page.enter("dialog [name=unit]", 86_400)
    confirm(page)
    page.find("#ttl", "2 d")
    assert client.call("TTL", "user:1") in range(200_000, 216_001)

    page.click("[aria-label='Delete key']")
    confirm(page)
    page.find("#tree", "db9 is empty")
    assert client.call("DBSIZE") == 0


# -- the shell


def test_shell_has_history_and_completion(page: Page, node: Node) -> None:
    line = "document.getElementById('line').value"
    page.log_in(url(node, "/shell"), TOKEN)
    page.find("#reference", "HGETALL")
    run(page, "SET typed <b>", "OK")
    run(page, "GET typed", '"<b>"')
    run(page, "AUTH secret", "(error)")
    for key, recalled in (("ArrowUp", "GET typed"), ("ArrowUp", "SET typed <b>"), ("ArrowDown", "GET typed")):
        press(page, "#line", key)
        assert page.look(line) == recalled
    page.enter("#line", "incrbyf")
    press(page, "#line", "Tab")
    assert (page.look(line), page.texts("#usage")) == ("INCRBYFLOAT ", ["INCRBYFLOAT key increment"])
    run(page, "SELECT 2", "OK")
    assert page.texts("#prompt") == ["node1[2]>"]


def press_really(page: Page, key: str, code: int, **more: object) -> None:
    """Press a key as a user does, so that the browser also takes its default action."""
    for kind in ("keyDown", "keyUp"):
        page.do("Input.dispatchKeyEvent", type=kind, key=key, windowsVirtualKeyCode=code, **more)


@pytest.mark.parametrize("end", ["reload", "leave", "Stop", "Ctrl+C"])
def test_command_ends_and_a_line_typed_meanwhile_never_runs(
    page: Page, node: Node, client: Client, end: str
) -> None:
    page.log_in(url(node, "/shell"), TOKEN)
    run(page, "BRPOP jobs 0", "…")
    wait_for_blocked(client, 1)
    page.enter("#line", "SET unseen 1")
    press_really(page, "Enter", 13, text="\r")
    page.click("#clear")
    if end == "reload":
        page.do("Page.reload")
    elif end == "leave":
        page.leave()
    elif end == "Stop":
        page.click("#stop")
    else:
        press_really(page, "c", 67, modifiers=2)
    wait_for_blocked(client, 0)
    client.call("LPUSH", "jobs", "job")
    if end in ("Stop", "Ctrl+C"):
        page.find("#output", "BRPOP jobs 0(error) interrupted")
        assert page.look("document.getElementById('line').value") == "SET unseen 1"
        run(page, "LLEN jobs", "(integer) 1")
    assert client.call("KEYS", "*") == [b"jobs"]


# -- the cluster


def samples(node: Node) -> dict[str, Any]:
    """Return the samples that a node has of all nodes, nothing while it starts."""
    try:
        found: dict[str, Any] = get(node, "/api/history?span=3600", TOKEN).json["nodes"]
    except urllib.error.URLError:
        return {}
    return found


def test_overview_shows_a_stop_of_all_nodes_as_a_gap(page: Page, tmp_path: Path) -> None:
    server = Server(parent=tmp_path, settings={"http": {"enabled": True, "token": TOKEN}})
    now = int(time.time())
    rows = [[now - ago, 5, 0, 0, 1_000, 0, None, 0, 0, server.id] for ago in (210, 180, 150, 120)]
    server.data_dir.mkdir(parents=True)
    history = History(server.id, server.data_dir)
    history.write(history.add(server.id, rows), anew=True)
    with server:
        page.log_in(url(server), TOKEN)
        page.wait("document.querySelectorAll('#timeline > *').length === 2")
        before, after = page.look(
            "[...document.querySelectorAll('#timeline > *')].map((it) => it.getBoundingClientRect().toJSON())"
        )
        assert after["left"] - before["right"] > before["width"]
        line = "[[[0, 5], [30, 5], [150, 7]]]"
        drawn = page.look(f"import('/console/charts.js').then((it) => it.together({line}, 1))")
        assert drawn == [[0, 30, 31, 150], [5, 5, None, 7]]
        # The time of a sample is rounded, so the first one may seem to precede the node's first event.
        events = [[rows[0][0] + 0.3, "leader", 1, server.id]]
        state = json.dumps({"nodes": [], "mine": {"id": server.id, "time": now, "events": events}})
        reigns = page.look(f"import('/console/charts.js').then((it) => it.reigns({state}))")
        assert [each["term"] for each in reigns] == [1]


def test_overview_shows_a_failover_on_one_screen(page: Page, cluster: Cluster) -> None:
    leader = cluster.wait_for_leader()
    follower = cluster.followers(leader)[0]
    page.log_in(url(follower), TOKEN)
    page.find(f"[data-node={leader.id}][data-role=leader]")
    assert re.search(r"CPU\d+%", page.texts(f"[data-node={leader.id}]")[0])
    page.find("#memory figcaption", " KB")
    assert not [text for text in page.texts("figcaption") if "–" in text], (
        "idle charts name their last values"
    )
    assert len(page.texts("#overview canvas")) == 4
    wait_for(lambda: samples(follower).get(leader.id), "samples of the leader on another node")

    leader.kill()
    page.find(f"[data-node={leader.id}][data-role=unreachable]")
    now = cluster.wait_for_leader(other_than=leader)
    page.find("#verdict", "Needs attention")
    page.find("#timeline > :last-child", f"{now.id} · term")
    page.find("#findings", f"{leader.id} is down since")
    (text,) = page.texts("#findings")
    assert re.search(
        r"is down since [\d :-]+\d\d:\d\d.*\. If one more node fails, writes stop\. Start it with ", text
    )
    assert f"start {leader.id} now" in page.texts("#findings code")
    page.emulate(1280, 800)
    assert page.look("document.getElementById('failures').getBoundingClientRect().bottom") <= 800
    page.click("#tabs a", "Shell")
    run(page, "SET after 1", "OK")

    leader.start()
    page.click("#tabs a", "Overview")
    page.find(f"[data-node={leader.id}][data-role=follower]")
    before = samples(follower)[leader.id]
    follower.stop()
    page.find("#banner", "This node has not answered since")
    follower.start()
    wait_for(lambda: leader.id in samples(follower), "the samples from before the restart")
    assert samples(follower)[leader.id][: len(before)] == before


@pytest.mark.nightly
def test_overview_shows_change_feeds(page: Page, cluster: Cluster) -> None:
    cluster.write("CHANGEFEED", "CREATE", "changes", "PREFIX", "user:", "MAXLEN", 1000, "VALUES", 64)
    cluster.write("SET", "user:1", "Ada")
    page.log_in(url(cluster.wait_for_leader()), TOKEN)
    page.find("#change-feed-list", "user:")
    cluster.write("CHANGEFEED", "DROP", "changes")
    cluster.write("DEL", "changes", "user:1")


@pytest.mark.slow
def test_overview_shows_a_migration(page: Page, tmp_path: Path) -> None:
    http = {"http": {"enabled": True, "token": TOKEN}}
    with (
        running_source(tmp_path / "redis") as source,
        Cluster(2, parent=tmp_path, settings=CALM | http) as cluster,
    ):
        with source.connect() as client:
            client.call("SET", "a", 1)
        page.log_in(url(settled(cluster).followers()[0]), TOKEN)
        assert page.look("document.getElementById('migration').hidden")
        cluster.write("IRONKV", "FOLLOW", "127.0.0.1", source.port, "AUTH", "default", "wrong")
        page.find("#migration", "WRONGPASS")
        cluster.write("IRONKV", "FOLLOW", "127.0.0.1", source.port, "AUTH", "default", PASSWORD)
        page.find("#migration", f"Following Redis at 127.0.0.1:{source.port}")
        page.find("#migration", "1 key transferred, under 1 s behind the source")
        cluster.write("IRONKV", "FOLLOW", "NO", "ONE")
        page.wait("document.getElementById('migration').hidden")


@pytest.mark.nightly
def test_overview_shows_an_archive(page: Page, cluster: Cluster) -> None:
    leader = cluster.wait_for_leader()
    page.log_in(url(leader), TOKEN)
    with leader.connect() as client:
        client.call("IRONKV", "ARCHIVED", "s3://backups/shop", 1, 1)
        page.find("#archives", "behind, uploaded through log entry 1")
        client.call("IRONKV", "FORGET-ARCHIVE", "s3://backups/shop")
    page.wait("document.getElementById('archives').hidden")


@pytest.mark.slow
def test_leadership_is_transferred_after_a_confirmation(page: Page, cluster: Cluster) -> None:
    leader = cluster.wait_for_leader()
    to = cluster.followers(leader)[0]
    page.log_in(url(leader, "/cluster"), TOKEN)
    page.click(f"[data-change='transfer {to.id}']")
    page.find("dialog", f"Make {to.id} the leader?")
    confirm(page)
    page.find("#members tr", f"{to.id}Leader")


def test_page_of_a_follower_removes_a_member_and_adds_it_again(page: Page, cluster: Cluster) -> None:
    asked, gone = cluster.followers()
    page.log_in(url(asked, "/cluster"), TOKEN)
    page.click(f"[data-change='remove {gone.id}']")
    page.find("dialog", f"Remove {gone.id}")
    confirm(page)
    page.find("#quorum", "2 of 2 voters")
    page.click("#add")
    given = {
        "id": gone.id,
        "host": "127.0.0.1",
        "port": gone.port,
        "cluster_port": gone.settings.cluster_port,
    }
    for name, value in given.items():
        page.enter(f"dialog [name={name}]", value)
    confirm(page)
    page.find("#members tr", f"{gone.id}Followervoter")


def test_dialog_refuses_to_remove_a_healthy_node_while_another_is_down(page: Page, cluster: Cluster) -> None:
    leader = cluster.wait_for_leader()
    healthy, down = cluster.followers(leader)
    down.kill()
    try:
        wait_until_missed(leader, down)
        page.log_in(url(leader, "/cluster"), TOKEN)
        page.click(f"[data-change='remove {healthy.id}']")
        page.click("dialog [value=yes]")
        page.find("dialog .error", f"no majority, because {down.id} is down")
    finally:
        cluster.start()


def test_dialog_offers_no_cancel_once_its_request_is_sent(page: Page, node: Node) -> None:
    usable = "dialog[open] button:enabled"
    page.log_in(url(node), TOKEN)
    submit = "() => new Promise((_, reject) => { window.fail = reject; })"
    page.look(f"import('/console/dialog.js').then((it) => it.openDialog({{action: 'Go', submit: {submit}}}))")
    assert page.texts(usable) == ["", "Cancel", "Go"]
    page.click("dialog [value=yes]")
    assert page.texts(usable) == []
    for _ in range(2):  # a page cannot prevent the second one by its `cancel` event
        press_really(page, "Escape", 27)
    page.look("fail(new Error('the outcome is unknown'))")
    page.find("dialog[open] .error", "The outcome is unknown")
    assert page.texts(usable) == ["", "Close", "Go"]
    press_really(page, "Escape", 27)
    page.wait("!document.querySelector('dialog')")


def test_closed_browser_leaves_no_connection_to_the_garbage_collector() -> None:
    with Page() as closed:
        pass
    assert closed._socket.closed


def test_percentiles_cover_the_calls_of_all_nodes(page: Page, cluster: Cluster) -> None:
    """One slow call on a follower is not the median of a thousand fast ones on the leader."""
    leader = cluster.wait_for_leader()
    with leader.connect() as client:
        client.call("MSET", "{lcs}long", "ab" * 2_000, "{lcs}other", "ba" * 2_000)
        client.pipeline([("LCS", "{lcs}none", "{lcs}none", "LEN")] * 1_000)
    with cluster.followers(leader)[0].connect() as client:
        assert client.call("LCS", "{lcs}long", "{lcs}other")
    page.log_in(url(leader, "/commands"), TOKEN)
    page.find("#calls td")
    page.look("document.getElementById('all-calls').click()")
    page.find("#calls tr", "LCS1,001", "window.median = it.cells[4].textContent")
    assert page.look("median").endswith("µs")


def test_slow_call_shows_its_client_and_a_close_bound_for_its_median(page: Page, cluster: Cluster) -> None:
    leader = cluster.wait_for_leader()
    with leader.connect() as client:
        client.call("CLIENT", "SETNAME", "nightly-report")
        client.call("EVAL_RO", "local n = 0 for i = 1, 3000000 do n = n + i end return n", 0)
    page.log_in(url(leader, "/commands"), TOKEN)
    page.find("#slow tr", "nightly-report 127.0.0.1:")
    page.look("document.getElementById('all-calls').click()")
    page.find("#calls tr", "EVAL_RO1", "window.times = [3, 4].map((at) => it.cells[at].textContent)")
    mean, median = page.look("times")
    assert median.startswith("≤ ")
    mean_ms, median_ms = (
        float(each.split()[-2]) * (1 if each.endswith("ms") else 1000) for each in (mean, median)
    )
    assert 0.95 * mean_ms <= median_ms <= 1.35 * mean_ms  # a quarter for the bucket, the rest for rounding


def test_biggest_keys_say_that_the_scan_is_incomplete(page: Page, tmp_path: Path) -> None:
    with Server(parent=tmp_path, settings={"http": {"enabled": True, "token": TOKEN}}) as server:
        with server.connect() as client:
            client.call("MSET", *(word for n in range(50_000) for word in (f"user:{n}", "x")))
        page.log_in(url(server, "/keys"), TOKEN)
        page.find("#biggest-among", "of the keys scanned so far")
        page.find("#prefixes tr", "user:≈ ")
