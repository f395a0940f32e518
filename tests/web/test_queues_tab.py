"""The console's tab Queues, in Chromium."""

import json
from typing import Any

import pytest
import redis
from celery import Celery
from rq import Queue

from ironkv.testing import Cluster, Node
from tests.support.web_console import MARKUP, url
from tests.web.chromium import Page
from tests.web.conftest import TOKEN, settled

pytestmark = pytest.mark.system

ROW = {
    "name": "mail", "db": 0, "kind": "RQ", "key": "", "waiting": 0, "running": None, "delayed": None,
    "failed": None, "workers": None, "idle": None, "oldest_s": None, "oldest_is_minimum": False,
    "state": "ok", "remark": "", "history": [0],
}  # fmt: skip


def open_jobs(page: Page, queue: str) -> None:
    page.click("#tabs a", "Queues")
    page.find("#queue-list tr:has(a)", queue, "it.querySelector('a').click()")
    page.find("#value [aria-pressed=true]", "Next job first")


def test_follower_shows_the_queues_and_leads_to_their_jobs(page: Page, with_token: Cluster) -> None:
    leader = settled(with_token).wait_for_leader()
    name = MARKUP + "x" * 100
    with Celery(broker=leader.url, set_as_current=False) as app:
        first, *_ = [app.send_task("shop.mail", queue=name).id for _ in range(3)]
    with redis.Redis(port=leader.port, db=2) as client:
        oldest, _ = [Queue("reports", connection=client).enqueue("shop.report").id for _ in range(2)]
        client.hset("bull:thumbnails:meta", "version", "bullmq:5.0.0")
        client.lpush("bull:thumbnails:wait", "11", "12")
    page.log_in(url(with_token.followers(leader)[0], "/queues"), TOKEN)
    page.find("#queue-list tr", f"{name}Celery3")
    page.find("#queue-list tr", "reportsRQ in db22")
    assert page.look("document.images.length") == 1

    for width in (390, 770, 1120):
        page.emulate(width, 760, phone=width == 390)
        assert page.look("document.documentElement.scrollWidth") == width
        right = "document.querySelector('#queue-list .backlog').getBoundingClientRect().right"
        assert page.look(right) < width, "the name, the backlog and its chart need no scrolling"

    for queue, next_job in ((name, first), ("reports", oldest), ("thumbnails", "11")):
        open_jobs(page, queue)
        page.find("#elements tbody tr:first-child .rest", next_job)
    with_token.write("FLUSHALL")


def drawn(page: Page, queues: object, expression: str) -> Any:
    """Draw the tab with this table, and evaluate an expression before the node's own table replaces it."""
    state = json.dumps({"mine": {"queues": queues}})
    return page.look(f"import('/console/queues.js').then((it) => (it.draw({state}), {expression}))")


def test_table_shows_states_gaps_and_what_is_not_known(page: Page, node: Node) -> None:
    page.log_in(url(node, "/queues"), TOKEN)
    stuck = ROW | {
        "waiting": 1200, "running": 0, "oldest_s": 560, "oldest_is_minimum": True, "state": "stuck",
        "remark": "stuck: none taken for 9 min", "history": [0, 600, None, 1200],
    }  # fmt: skip
    table = {"rows": [stuck, ROW], "total": 300, "is_complete": True}
    rows = "[...document.querySelectorAll('#queue-list tbody tr')]"
    cells = rows + ".map((row) => [...row.cells].map((it) => it.textContent))"
    assert drawn(page, table, cells) == [
        ["mailRQStuck: none taken for 9 min", "1,200", "", "≥ 9 min", "0", "–", "–", "–", "–"],
        ["mailRQ", "0", "", "–", "–", "–", "–", "–", "–"],
    ]
    line = "document.querySelector('.backlog.bad path').getAttribute('d')"
    assert drawn(page, table, line) == "M26 10.00h0L27 5.00M29 0.00h0"
    text = "document.getElementById('queues').textContent"
    assert "the 2 most urgent of 300" in drawn(page, table, text)
    assert "no current table" in drawn(page, None, text)
    assert "No job queue" in drawn(page, {"rows": [], "total": 0, "is_complete": True}, text)
