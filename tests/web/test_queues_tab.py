"""The console's tab Queues, in Chromium. With SCREENSHOTS=FOLDER, the tests also save what they see."""

import json
import os
import time
from pathlib import Path
from typing import Any

import pytest
import redis
from celery import Celery
from rq import Queue

from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.modules.queues import checks
from ironkv.testing import Cluster, Node
from tests.support.real_jobs import INSTALLED, ORDERS, SHOPS, run_shop
from tests.support.web_console import MARKUP, confirm, url
from tests.web.chromium import Page
from tests.web.conftest import TOKEN, post, settled

pytestmark = pytest.mark.system

ROW = {
    "name": "mail", "db": 0, "kind": "RQ", "key": "", "waiting": 0, "running": None, "delayed": None,
    "failed": None, "workers": None, "idle": None, "oldest_s": None, "oldest_is_minimum": False,
    "state": "ok", "remark": "", "advice": "", "history": [0], "place": ["RQ", 0, "bWFpbA=="],
}  # fmt: skip
STUCK = ROW | {
    "name": "счета", "place": ["RQ", 0, ""], "waiting": 1200, "running": 0, "oldest_s": 560,
    "oldest_is_minimum": True, "state": "stuck", "remark": "stuck: none taken for 9 min",
    "advice": "Start or restart its workers, unless all of them are busy with long jobs",
    "history": [0, 600, None, 1200],
}  # fmt: skip


def save(page: Page, name: str) -> None:
    if folder := os.environ.get("SCREENSHOTS"):
        page.picture(Path(folder, f"{name}.png"))


def fits(page: Page, name: str) -> None:
    """Assert that nothing on the tab is cut off, or needs scrolling sideways, at any width."""
    cells = "[...document.querySelectorAll('#queues :is(td, button)')].filter((it) => it.checkVisibility())"
    is_cut = "it.getBoundingClientRect().right > innerWidth || it.scrollWidth > it.clientWidth + 8"
    for width in (360, 770, 1280):
        page.emulate(width, 760, phone=width == 360, dark=width == 770)
        save(page, f"{name}-{width}")
        assert page.look("document.documentElement.scrollWidth") == width
        assert not page.look(f"{cells}.filter((it) => {is_cut}).map((it) => it.textContent)"), width


def click_figure(page: Page, row: str, title: str) -> None:
    page.click("#tabs a", "Queues")
    page.look("import('/console/address.js').then((it) => it.go('/queues'))")
    page.find(
        f"#queue-list tr:has([data-title={title}] a)",
        row,
        f"it.querySelector('[data-title={title}] a').click()",
    )


@pytest.mark.parametrize("library", INSTALLED)
def test_figures_lead_to_the_real_jobs_which_can_be_removed(library, page: Page, with_token: Cluster) -> None:
    shop = SHOPS[library]
    leader = settled(with_token).wait_for_leader()
    run_shop(library, leader.port)
    page.log_in(url(with_token.followers(leader)[0], "/queues"), TOKEN)
    row = f"{library} in db{shop.place.db}"
    click_figure(page, row, "Waiting")
    for stage in shop.stages:
        page.click("#queue-jobs .segments button", stage.title())
        page.find("#job-list td.call", str(ORDERS[stage][0]))
        assert page.texts("#job-list td.call code") == [*map(shop.arguments.format, ORDERS[stage])]
        assert set(page.texts("#job-list td.task b")) == {shop.task}
        fits(page, f"{library}-{stage}")
    if library in ("RQ", "BullMQ"):
        for stage in ("running", "delayed", "failed"):
            click_figure(page, row, stage.title())
            page.find("#job-list td.call", str(ORDERS[stage][0]))
        page.click("[aria-label='View job']")
        page.find("dialog pre", "Connection unexpectedly closed")
        save(page, f"{library}-details")
        page.click("dialog [aria-label=Close]")

    click_figure(page, row, "Waiting")
    page.find("#job-list tr", "1043", "it.querySelector('.risky').click()")
    page.find("dialog", f"Queuemail ({library}, db{shop.place.db})Task{shop.task}")
    save(page, f"{library}-removal")
    job_id = page.texts("#job-list td.task small")[0]
    confirm(page)
    page.wait("document.querySelectorAll('#job-list td.call').length === 1")
    page.find("#job-list td.call", "1044")
    with redis.Redis(port=leader.port, db=shop.place.db) as client:
        assert not client.keys(f"*{job_id}*")
    page.click("[aria-label='Back to the queues']")
    page.find("#queue-list tr", row)
    fits(page, "table")


def test_odd_names_huge_jobs_and_a_job_that_has_left(page: Page, node: Node) -> None:
    name = f'büro "`счета`" {MARKUP}{"x" * 100}'
    with Celery(broker=node.url, set_as_current=False) as app:
        for task, size in (("shop.upload", 2_000_000), (MARKUP, 200_000), *[("shop.mail", 1)] * 60):
            app.send_task(task, ["x" * size], queue=name)
    with redis.Redis(port=node.port) as client:
        Queue("reports", connection=client).enqueue("shop.report")
        page.log_in(url(node, "/queues"), TOKEN)
        page.find("#queue-list tr", f"{name}62")
        fits(page, "odd-table")
        click_figure(page, name, "Waiting")
        page.find("#queue-jobs .foot", "The first 50 jobs")
        page.click("#queue-jobs .more")
        page.find("#queue-jobs .foot", "62 jobs")
        assert page.texts("#job-list td.task b")[:3] == ["shop.upload", MARKUP, "shop.mail"]
        assert page.look("document.images.length") == 1
        fits(page, "odd-jobs")
        page.find("#job-list tr", "shop.upload", "it.querySelector('.risky').click()")
        confirm(page)
        page.find("#queue-jobs .foot", "61 jobs")

        page.find("#job-list tr", MARKUP, "it.querySelector('.risky').click()")
        client.rpop(name)
        page.click("dialog [value=yes]")
        page.find("dialog .error", "A worker has taken this job")
        assert client.llen(name) == 60

    click_figure(page, "reports", "Waiting")
    page.find("#job-list", "shop.report")
    page.log_in(url(node, "/keys#key=rq:queue:reports"), TOKEN)
    page.click("[aria-label='Remove element']")
    page.find("dialog", "only the id of a job in the queue reports")
    page.click("dialog [value=no]")
    page.click("#value .note a", "Show its jobs")
    page.find("#job-list", "shop.report")


def test_jobs_can_be_seen_but_not_removed_without_a_token(watched: Cluster) -> None:
    node = settled(watched).followers(watched.wait_for_leader())[0]
    watched.write("RPUSH", "jobs", "a" * 1_500_000, "b" * 1_500_000)
    queue = {"db": 0, "place": ["list", 0, b"jobs", b"", b"left"], "stage": "waiting"}
    first, second = post(node, "/api/jobs", None, **queue).json["jobs"]
    assert first["arguments"].endswith("a… (1,500,000 bytes)")
    assert second["arguments"].startswith("b")
    assert post(node, "/api/jobs/remove", None, **queue, handle=first["handle"]).status == 403
    assert post(node, "/api/jobs", None, **queue, count=1_001).status == 400
    assert post(node, "/api/jobs", None, **queue | {"stage": "failed"}).status == 409
    assert watched.write("DEL", "jobs") == 1


class Table:
    """The tab, with tables that the test supplies in place of the node's."""

    def __init__(self, page: Page, node: Node) -> None:
        self.page = page
        page.log_in(url(node, "/queues"), TOKEN)
        page.look("""{
          const real = fetch;
          window.fetch = async (path, options) => {
            const answer = await real(path, options);
            if (!window.given || !["/api/cluster", "/api/findings"].includes(path)) return answer;
            const data = await answer.json();
            if (path === "/api/findings") return Response.json({ ...data, findings: given.findings });
            data.node.raft.leader = given.leader;
            window.served = given.number;
            return Response.json({ ...data, node: { ...data.node, queues: given.queues } });
          };
        }""")
        self.show(queues=None)  # which drops the rows of the node's own table

    def show(self, *rows: object, leader: str | None = "node1", age_s: int = 0, **more: Any) -> None:
        number = time.time()
        queues = {
            "rows": rows,
            "total": len(rows),
            "is_complete": True,
            "sampled_ms": (number - age_s) * 1000,
        }
        given = {"queues": queues | more.pop("table", {}), "leader": leader, "findings": [], "number": number}
        self.page.look(f"window.given = {json.dumps(given | more)}")
        for _ in range(2):  # the second request begins when the first one is drawn
            self.page.look("window.served = null")
            self.page.wait("served === given.number")

    def cells(self) -> Any:
        rows = "[...document.querySelectorAll('#queue-list tbody tr')]"
        return self.page.look(f"{rows}.map((row) => [...row.cells].map((it) => it.textContent))")


def test_table_shows_states_scales_and_what_is_not_known(page: Page, node: Node) -> None:
    table = Table(page, node)
    table.show(STUCK, ROW | {"waiting": 3, "history": [3]}, table={"total": 300})
    state = f"RQStuck: none taken for 9 min{STUCK['advice']}"
    assert table.cells() == [
        ["счета", "1,200", "max 1.2Klast 4 min", "≥ 9 min", "0", "–", "–", "–", "–", state],
        ["mail", "3", "max 3last 1 min", "–", "–", "–", "–", "–", "–", "RQ"],
    ]
    lines = "[...document.querySelectorAll('.backlog .line')].map((it) => it.getAttribute('d'))"
    assert page.look(lines) == ["M0 10.00h1V5.00h1M3 0.00h1", "M0 0.00h1"]
    page.find("#queues", "the 2 most urgent of 300")
    assert page.texts("#queues-age") == [""]
    large = dict.fromkeys(("waiting", "delayed", "failed"), 1_234_567)
    table.show(STUCK, ROW | large, leader=None, age_s=70)
    page.find("#queues-age", "No leader: the figures are 1 min old")
    fits(page, "stuck")
    table.show(queues=None)
    page.find("#queues", "no current table")
    table.show()
    page.find("#queues", "No job queue")


def test_a_row_keeps_its_target(page: Page, node: Node) -> None:
    table = Table(page, node)
    first, second, third = (ROW | {"name": name, "place": [name], "waiting": 1} for name in "abc")
    links = "[...document.querySelectorAll('#queue-list .queue a')]"
    targets = f"{links}.map((it) => [it.hash, it.getBoundingClientRect().top])"
    table.show(first, second, third)
    before = page.look(targets)
    table.show(STUCK, third, STUCK | {"name": "b", "place": ["b"]}, leader=None)
    assert page.look(targets)[:3] == before
    assert table.cells()[0][:2] == ["a", "–"], "its queue is gone"
    page.click("#sort-queues")
    assert [row[0] for row in table.cells()] == ["счета", "c", "b"]


def test_a_warning_shows_the_name_as_it_is_and_links_to_the_jobs(page: Page, node: Node) -> None:
    stuck = STUCK | {"name": 'büro `a` "{since}"', "db": 2, "next_end": "left", "unmoved_s": 560}
    info = {
        "raft_role": "leader",
        "queues_count": "1",
        "queues_stuck": "1",
        "queues_stuck0": json.dumps(stuck),
    }
    (finding,) = checks.judge([NodeStatus("node1", "", 0, info)])
    Table(page, node).show(stuck, findings=[finding._asdict() | {"level": "warning"}])
    page.click("#tabs a", "Overview")
    page.find("#findings summary", finding.text)
    save(page, "warning")
    page.click("#findings summary a", 'büro `a` "{since}" in database 2')
    page.find("#queue-jobs h2", f"{stuck['name']}RQ in db2Stuck: none taken for 9 min{STUCK['advice']}")
