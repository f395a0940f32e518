"""The console in an incident, in Chromium: queues that move, nodes that fail, and an operator in a hurry."""

import json
from pathlib import Path

import pytest
from celery import Celery

from ironkv.admin.client.connection import Client
from ironkv.testing import Cluster, Node, wait_for
from tests.cluster.conftest import CALM
from tests.support.web_console import confirm, run, url
from tests.web.chromium import Page
from tests.web.conftest import TOKEN, get, post, settled

pytestmark = pytest.mark.system

HTTP = {"http": {"enabled": True, "token": TOKEN}}


def click_in_row(page: Page, text: str, label: str) -> None:
    page.find("#elements tr", text, f"it.querySelector(`[aria-label='{label}']`).click()")


def refused(page: Page, reason: str) -> None:
    """Submit the open dialog, and wait until it shows an error."""
    page.click("dialog [value=yes]")
    page.find("dialog .error", reason)


# -- lists that move


def test_job_is_removed_from_a_list_that_has_moved(page: Page, node: Node, client: Client) -> None:
    client.call("LPUSH", "jobs", "a1", "b2", "c3", "d4")
    page.log_in(url(node, "/keys#key=jobs"), TOKEN)
    click_in_row(page, "a1", "Remove element")
    client.call("LPUSH", "jobs", "e5")
    confirm(page)
    page.find("#elements", "e5")
    click_in_row(page, "c3", "Edit element")
    client.pipeline([["LPUSH", "jobs", "f6"], ["RPOP", "jobs"]])
    page.enter("dialog [name=value]", "edited")
    confirm(page)
    assert client.call("LRANGE", "jobs", 0, -1) == [b"f6", b"e5", b"d4", b"edited"]


def test_dialog_shows_the_new_state_after_a_conflict(page: Page, node: Node, client: Client) -> None:
    client.call("RPUSH", "jobs", "a1", "b2", "c3")
    page.log_in(url(node, "/keys#key=jobs"), TOKEN)
    click_in_row(page, "a1", "Remove element")
    client.call("LPOP", "jobs")
    refused(page, "has changed")
    page.find("#news", "b2")
    assert "a1" not in page.look("document.querySelector('dialog').innerText")
    second_click = "it.dispatchEvent(new MouseEvent('click', {detail: 2, cancelable: true}))"
    page.find("dialog [value=yes]", then=f"{second_click}; window.isSent = it.disabled")
    assert not page.look("isSent")
    assert client.call("LLEN", "jobs") == 2
    confirm(page)
    assert client.call("LRANGE", "jobs", 0, -1) == [b"c3"]

    client.call("SET", "text", "first")
    page.log_in(url(node, "/keys#key=text"), TOKEN)
    page.click("#edit")
    page.enter("dialog [name=value]", "mine")
    client.call("SET", "text", "second")
    refused(page, "has changed")
    page.find("#news", "second")
    confirm(page)
    assert client.call("GET", "text") == b"mine"


def test_twin_beyond_the_page_is_not_taken_for_a_job(page: Page, node: Node, client: Client) -> None:
    client.call("RPUSH", "jobs", "user7", *(f"x{number}." for number in range(500)), "user7")
    page.log_in(url(node, "/keys#key=jobs"), TOKEN)
    click_in_row(page, "x3.", "Remove element")
    client.pipeline([["LPOP", "jobs"], ["RPUSH", "jobs", "new"]])
    confirm(page)
    assert client.call("LPOS", "jobs", "x3.") is None

    client.call("LPUSH", "jobs", "user7")
    page.log_in(url(node, "/keys#key=jobs"), TOKEN)
    click_in_row(page, "user7", "Remove element")
    client.call("LPOP", "jobs")
    refused(page, "has changed")
    page.find("#news", "x0.")
    held = "new KeyboardEvent('keydown', {key: 'Enter', ctrlKey: true, repeat: true, bubbles: true})"
    page.find("dialog [value=yes]", then=f"it.dispatchEvent({held}); window.isSent = it.disabled")
    assert not page.look("isSent")
    assert client.call("LLEN", "jobs") == 501


def test_list_of_celery_begins_with_its_next_job(page: Page, node: Node, client: Client) -> None:
    with Celery(broker=node.url, set_as_current=False) as app:
        ids = [app.send_task(f"shop.task{number}", [number]).id for number in range(3)]
    page.log_in(url(node, "/keys#key=celery"), TOKEN)
    page.find("#value [aria-pressed=true]", "Next job first")
    previews = page.texts("#elements td.rest")
    assert [each.split()[0] for each in previews] == ["shop.task0", "shop.task1", "shop.task2"]
    assert all(job_id in preview for job_id, preview in zip(ids, previews, strict=True))
    assert page.texts("#elements td.number") == ["-1", "-2", "-3"]
    click_in_row(page, ids[0], "Remove element")
    page.find("dialog .quote", f"shop.task0 {ids[0]}")
    client.call("LPUSH", "celery", json.dumps({"class": "Sidekiq::Mail", "jid": "b4a577"}))
    confirm(page)
    page.find("#elements", "Sidekiq::Mail b4a577")
    assert json.loads(client.call("RPOP", "celery"))["headers"]["id"] == ids[1]


# -- names


def test_exact_name_always_matches(page: Page, node: Node, client: Client) -> None:
    names = ["tag[1]", "a\\b", "[*"]
    for name in [*names, "tag1"]:
        client.pipeline([["SET", name, 1], ["HSET", "hash", name, 1], ["SADD", "set", name]])
        client.call("ZADD", "zset", 1, name)
    page.log_in(url(node, "/keys"), TOKEN)
    for name in names:
        page.enter("#pattern", name)
        page.click("[aria-label='Scan again']")
        page.wait("document.querySelectorAll('#tree a').length === 1")
        page.find("#tree a", name)
    for key in ("hash", "set", "zset"):
        page.log_in(url(node, f"/keys#key={key}"), TOKEN)
        page.enter("#value [type=search]", "tag[1]")
        page.find("#value form", then="it.requestSubmit()")
        page.find("#value .foot", "1 of 4")
        assert [text[:4] for text in page.texts("#elements td.wrap") if "tag" in text] == ["tag["]


def test_filter_finds_a_part_of_a_name_with_brackets(page: Page, node: Node, client: Client) -> None:
    for name in ("rq:mail[eu]:1", "rq:maile", "q:App\\Jobs\\Mail", "a\0b"):
        client.call("SET", name, 1)
    page.log_in(url(node, "/keys"), TOKEN)
    for text, found in (
        ("mail[eu]", "[eu]:1"),
        ("*l[eu]", "maile"),
        ("App\\Jobs", "Mail"),
        ("\\x00", "a\\x00b"),
    ):
        page.enter("#pattern", text)
        page.click("[aria-label='Scan again']")
        page.find("#tree a", found)
        assert len(page.texts("#tree a")) == 1


def test_slow_command_shows_a_long_name_of_its_client(page: Page, node: Node, client: Client) -> None:
    client.call("CLIENT", "SETNAME", "celery@" + "w" * 50)
    client.call("EVAL_RO", "local n = 0 for i = 1, 3000000 do n = n + i end return n", 0)
    page.log_in(url(node, "/commands"), TOKEN)
    page.find("#slow tr", "celery@www")
    assert "[object" not in page.texts("#slow")[0]


# -- dialogs


def test_dialogs_say_what_has_happened(page: Page, node: Node, client: Client) -> None:
    client.call("SADD", "tags", "red", "blue")
    client.call("EXPIRE", "tags", 10 * 365 * 86_400)
    page.log_in(url(node, "/keys#key=tags"), TOKEN)
    page.click("#ttl")
    assert page.look("document.querySelector('dialog form').checkValidity()")
    confirm(page)
    assert client.call("TTL", "tags") // 86_400 in (3_649, 3_650)

    click_in_row(page, "red", "Edit member")
    page.enter("dialog [name=name]", "blue")
    refused(page, "This member already exists")
    assert client.call("SCARD", "tags") == 2
    page.click("dialog [value=no]")

    page.click("[aria-label='Delete key']")
    client.call("DEL", "tags")
    refused(page, "The key does not exist any more")


def test_login_form_says_where_the_token_is_and_status_opens(page: Page, node: Node) -> None:
    page.open(url(node, "/cluster"))
    for place in ("data/console.token", "http.secret", "IRONKV_HTTP_TOKEN", "http-token"):
        page.find("#login", place)
    page.log_in(url(node, "/cluster"), TOKEN)
    page.click("footer > *", "/status")
    page.find("dialog .viewer", f'"id": "{node.id}"')


# -- the cluster


def test_write_from_a_follower_counts_no_error(page: Page, with_token: Cluster) -> None:
    follower = settled(with_token).followers()[0]
    before = get(follower, "/api/node", TOKEN).json["errors"]
    page.log_in(url(follower, "/shell"), TOKEN)
    run(page, "SET greeting hello", "OK")
    assert post(follower, "/api/edit", key=b"greeting", edit={"do": "delete"}).status == 200
    assert get(follower, "/api/node", TOKEN).json["errors"] == before


def test_stop_of_the_only_proxy_is_a_warning(page: Page, tmp_path: Path) -> None:
    with Cluster(1, parent=tmp_path, settings=HTTP) as cluster:
        proxy = cluster.proxy()
        page.log_in(url(settled(cluster).nodes[0]), TOKEN)
        page.find("#proxy-list", "Up")
        proxy.child.terminate()
        page.find("#findings", "no proxy serves the application")
        page.find("#verdict", "Has warnings")


def elections(page: Page) -> list[tuple[str, float]]:
    """Return the rows of the table, oldest first, as (leader, seconds)."""
    state = "{mine: it.node, nodes: Object.values(it.others).map((told) => ({told: !told.error && told}))}"
    reigns = page.look(
        "Promise.all([import('/console/api.js'), import('/console/charts.js')]).then(([api, charts]) =>"
        f" api.ask('/api/cluster').then((it) => charts.reigns({state})))"
    )
    return [(each["leader"], each["to"]) for each in reigns if each["term"] or not each["leader"]]


@pytest.mark.slow
def test_elections_are_true_on_a_leader_that_was_frozen(page: Page, tmp_path: Path) -> None:
    with Cluster(parent=tmp_path, settings=CALM | HTTP) as cluster:
        frozen = settled(cluster).wait_for_leader()
        frozen.pause()
        others = [each for each in cluster.nodes if each is not frozen]
        wait_for(lambda: any(get(each, "/leader").status == 200 for each in others), "another leader")
        [successor] = [each for each in others if get(each, "/leader").status == 200]
        thawed_at = get(successor, "/api/node", TOKEN).json["time"]
        frozen.resume()
        page.log_in(url(settled(cluster).nodes[cluster.nodes.index(frozen)], "/cluster"), TOKEN)
        page.find("#elections tbody tr:first-child", successor.id)
        *earlier, (last, _) = elections(page)
        assert last == successor.id
        assert frozen.id in dict(earlier)
        assert max(until for _, until in earlier) < thawed_at


def reigns_of(page: Page, *nodes: tuple[str, int, list[tuple[int, int, str | None]]]) -> list[list[object]]:
    """Return [from, to, leader] at the time 100, for nodes that are given as (id, uptime, events)."""
    told = [
        {"id": name, "time": 100, "uptime": uptime, "events": [[at, "", *rest] for at, *rest in events]}
        for name, uptime, events in nodes
    ]
    state = json.dumps({"mine": told[0], "nodes": [{"told": each} for each in told]})
    found = page.look(f"import('/console/charts.js').then((it) => it.reigns({state}))")
    return [[each["from"], each["to"], each["leader"]] for each in found]


def test_elections_combine_what_the_nodes_have_seen(page: Page, node: Node) -> None:
    page.open(url(node))
    restarted = ("a", 40, [(61, 1, None), (63, 2, "b")])
    follower = ("c", 100, [(1, 1, "a"), (50, 1, None), (52, 2, "b")])
    cut_off = ("d", 100, [(1, 1, "a"), (20, 1, None), (70, 2, "b"), (80, 2, None), (90, 2, "b")])
    assert reigns_of(page, restarted, cut_off, follower) == [[1, 50, "a"], [50, 52, None], [52, 100, "b"]]
    assert reigns_of(page, restarted) == [[63, 100, "b"]], "what happened before is not known"
    frozen = ("c", 100, [(1, 1, "a")])
    assert reigns_of(page, frozen, ("a", 40, [(61, 1, None)])) == [[1, 60, "a"], [60, 100, None]]
