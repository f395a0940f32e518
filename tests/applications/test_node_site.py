"""The application of docs/nodejs.md, with all its processes, through the faults that it names.

Each test runs with ioredis and with node-redis. It installs the page's packages for only that library in
build/applications, and saves the page's three files.
programs/node_shop has what a reader would add: the job, more pages, and a browser.
"""

import contextlib
import re
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import pytest
import redis

from ironkv.testing import Cluster, free_ports, wait_for
from tests.applications.catalog import NODE_FILE_FOR, OWN, PROGRAMS, code_of
from tests.applications.sites import PATIENCE_S, Site, create_app_user, with_urls
from tests.programs import NODE

pytestmark = [pytest.mark.system, pytest.mark.nightly, pytest.mark.timeout(900)]


class Visitor:
    """A browser that keeps its cookie from one web process to the next."""

    def __init__(self) -> None:
        self._headers: dict[str, str] = {}

    def visit(self, port: int, page: str) -> str:
        """Return the text of a page, or an empty string if the server does not listen yet."""
        with contextlib.closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)) as connection:
            try:
                connection.request("POST", f"/{page}", headers=self._headers)
            except ConnectionRefusedError:
                return ""
            response = connection.getresponse()
            if cookie := response.getheader("Set-Cookie"):
                self._headers["Cookie"] = cookie.split(";")[0]
            return response.read().decode()


class NodeSite(Site):
    """The guide's files in a folder, and their processes."""

    def __init__(self, folder: Path, library: str, waiting_url: str, fail_fast_url: str) -> None:
        shutil.copytree(PROGRAMS / "node_shop", folder)
        super().__init__(folder, {"SECRET": "of the cookies"})
        (folder / "node_modules").symlink_to(install_packages(library))
        web, worker = code_of("nodejs.md", "Use it")
        (folder / "ironkv.mjs").write_text(with_urls(NODE_FILE_FOR[library], waiting_url, fail_fast_url))
        (folder / "web.mjs").write_text(web + (folder / "pages.mjs").read_text())
        (folder / "worker.mjs").write_text(worker)

    def start_web_process(self) -> int:
        """Start web.mjs, and return its port as soon as it answers."""
        (port,) = free_ports(1)
        self.start_process(["env", f"PORT={port}", "node", "web.mjs"])
        wait_for(lambda: Visitor().visit(port, "missing"), "the web process answers", PATIENCE_S)
        return port


def install_packages(library: str) -> Path:
    """Run the page's `npm install` for all readers and the one for `library`, and return `node_modules`."""
    commands = code_of("nodejs.md", "Install")[0]
    (common,) = re.findall("(?m)^npm install ([^#\n]*)$", commands)
    (own,) = re.findall(f"(?m)^npm install (.*)#.* with {library}", commands)
    packages = f"{common} {own} socket.io-client"
    folder = OWN / library
    installed = folder / "installed"
    if not installed.exists() or installed.read_text() != packages:
        options = ["--ignore-scripts", "--no-audit", "--no-fund", "--prefix", str(folder)]
        subprocess.run(["npm", "install", *packages.split(), *options], check=True)
        installed.write_text(packages)
    return folder / "node_modules"


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    NODE.require()
    with Cluster(parent=tmp_path) as started:
        yield started


@pytest.fixture(params=NODE_FILE_FOR)
def site(request: pytest.FixtureRequest, cluster: Cluster, tmp_path: Path) -> Iterator[NodeSite]:
    with contextlib.closing(NodeSite(tmp_path / "site", request.param, *create_app_user(cluster))) as created:
        yield created


def mails(*names: str) -> list[str]:
    """Return what is recorded for these jobs: by the worker, and by the browser through QueueEvents."""
    return [*names, *(f"sent-{name}" for name in names)]


def test_all_processes_of_the_site_live_through_an_outage(cluster: Cluster, site: NodeSite) -> None:
    """Of three web processes, `busy` has writes in flight when the outage begins, and `late` starts in it."""
    with ThreadPoolExecutor(5) as threads:
        visit = Visitor().visit
        site.start_process(["node", "worker.mjs"])
        busy = site.start_web_process()
        idle = site.start_web_process()
        site.start_process(["node", "listener.mjs", f"http://127.0.0.1:{idle}"])
        site.wait_for("listening")
        assert visit(busy, "account/login/ada") == "OK"
        assert visit(idle, "account/name") == "ada"
        assert [visit(busy, "count"), visit(idle, "count")] == ["1", "2"]

        cluster.kill_leader()
        pages = ("mail/first", "order/first", "announce/first", "account/name", "count")
        assert [*threads.map(partial(visit, busy), pages)] == ["Accepted", "Accepted", "OK", "ada", "3"]
        expected = ["listening", "news-first", *mails("welcome-first", "confirmation-first", "invoice-first")]
        site.wait_for(*expected)

        # A call waits for a brief reconnect, which it would not do with `enableOfflineQueue: false`.
        assert visit(busy, "mail-while-reconnecting/patient") == "OK"
        site.processes[0].terminate()
        assert site.processes[0].wait(PATIENCE_S) == 0
        del site.processes[0]
        with redis.Redis.from_url(cluster.url, socket_timeout=None) as admin:
            admin.script_flush()  # so that the cluster's first flow is one that the outage refuses
            admin.client_kill_filter(user="app")
        # With node-redis, BullMQ loads the scripts of flows only when one of its processes starts.
        site.start_process(["node", "worker.mjs"])
        expected += mails("welcome-patient")
        site.wait_for(*expected)
        assert visit(busy, "account/name") == visit(idle, "account/name") == "ada"

        cluster.wait_for_leader().pause()
        began = time.monotonic()
        for reply in threads.map(partial(Visitor().visit, busy), ("mail/unknown", "account/login/eve")):
            assert reply.startswith("error")
        assert time.monotonic() - began < 15
        for node in cluster.nodes:
            node.kill()
        late = site.start_web_process()
        for port in (busy, idle, late):
            for page in ("mail/refused", "order/refused", "account/name") * 2:
                visited = time.monotonic()
                assert visit(port, page).startswith("error"), page
                assert time.monotonic() - visited < 4, f"{page} has waited for a timeout"
            assert visit(port, "count") == "1"
        assert visit(busy, "announce/waiting") == visit(late, "announce/early") == "OK"
        time.sleep(max(began + 40 - time.monotonic(), 0))  # longer than the timers of the libraries

        cluster.start()
        expected += ["news-waiting", "news-early"]
        site.wait_for(*expected)
        for count, port in enumerate((idle, busy, late), 4):
            wait_for(lambda port=port: visit(port, "account/name") == "ada", "the outage is over", PATIENCE_S)
            replies = [visit(port, f"{page}/{port}") for page in ("order", "mail", "announce")]
            assert replies == ["Accepted", "Accepted", "OK"]
            assert visit(port, "count") == str(count)
            expected += [f"news-{port}", *mails(f"welcome-{port}", f"confirmation-{port}", f"invoice-{port}")]
        site.wait_for(*expected)
        assert [process.poll() for process in site.processes] == [None] * 5
        assert site.done() - Counter(mails("welcome-unknown")) == Counter(expected)


def test_all_processes_of_the_site_live_through_a_crash_of_the_proxy(
    cluster: Cluster, site: NodeSite
) -> None:
    """In flight are the result of a job, a message of `busy`, and the subscriptions of `late`."""
    visit = Visitor().visit
    proxy = cluster.proxy()
    job = f"freeze-{proxy.child.pid}"
    site.start_process(["node", "worker.mjs"])
    busy = site.start_web_process()
    assert visit(busy, f"mail/{job}") == "Accepted"
    site.wait_for(f"welcome-{job}")
    assert visit(busy, "announce/unknown") == "OK"
    late = site.start_web_process()
    site.start_process(["node", "listener.mjs", f"http://127.0.0.1:{late}"])
    site.wait_for("listening")

    proxy.kill()
    time.sleep(6)  # longer than node-redis keeps a request by default
    assert [process.poll() for process in site.processes] == [None] * 4
    assert isinstance(proxy.child.args, list)
    site.start_process(proxy.child.args)

    def late_receives_again() -> bool:
        assert [visit(busy, "announce/again"), visit(busy, "mail/again")] == ["OK", "Accepted"]
        return {"news-again", "sent-welcome-again"} <= {*site.done()}

    wait_for(late_receives_again, "messages and events arrive again", PATIENCE_S, pause=0.5)
    with redis.Redis.from_url(cluster.url, socket_timeout=None) as admin:
        wait_for(lambda: admin.zscore("bull:mail:completed", "1"), "the first job is complete", PATIENCE_S)
    assert site.done()[f"welcome-{job}"] == 1
    assert [process.poll() for process in site.processes] == [None] * 5
